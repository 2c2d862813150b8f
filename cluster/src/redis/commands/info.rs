//! Commands that describe the server.

use std::fmt::Write as _;

use super::client::{REDIS_VERSION, unknown_subcommand};
use crate::counts::Count;
use crate::redis::context::{Context, DATABASES};
use crate::redis::error::Result;
use crate::redis::glob::Pattern;
use crate::redis::parser::Args;

const SECTIONS: [&str; 8] =
    ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Cluster", "Keyspace"];

fn eviction_policy(cx: &Context<'_, '_>) -> &'static str {
    if cx.shared.config.evicts_volatile_keys { "volatile-ttl" } else { "noeviction" }
}

fn write_section(cx: &Context<'_, '_>, section: &str, text: &mut String) {
    let (handle, counts) = (&cx.shared.handle, cx.shared.handle.counts());
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{name}:{value}\r\n");
    };
    match section {
        "Server" => {
            field("redis_version", &REDIS_VERSION);
            field("redis_mode", &"standalone");
            field("process_id", &std::process::id());
            field("uptime_in_seconds", &handle.status().started.elapsed().as_secs());
            field("rumormill_version", &env!("CARGO_PKG_VERSION"));
            field("rumormill_node", &handle.name());
        }
        "Clients" => {
            field("connected_clients", &counts.redis_clients());
            field("maxclients", &cx.shared.connections_max);
        }
        "Memory" => {
            if let Some((used, limit)) = cx.tx.view().memory() {
                field("used_memory", &used);
                field("maxmemory", &limit);
            }
            field("maxmemory_policy", &eviction_policy(cx));
        }
        "Persistence" => {
            field("loading", &u8::from(cx.restrictions.is_loading));
            field("aof_enabled", &u8::from(handle.0.has_disk));
        }
        "Stats" => {
            let commands = [Count::RedisRead, Count::RedisWrite, Count::RedisOther].map(|count| counts.get(count));
            field("total_connections_received", &counts.get(Count::RedisAccepted));
            field("total_commands_processed", &commands.iter().sum::<u64>());
            field("rejected_connections", &counts.get(Count::RedisRefused));
            field("evicted_keys", &counts.get(Count::RedisEvicted));
        }
        "Replication" => {
            field("role", &"master");
            field("rumormill_members", &handle.status().replica().members.len());
        }
        "Cluster" => field("cluster_enabled", &0),
        _ => {
            let sizes = (0..DATABASES).map(|database| (database, cx.tx.view().len(database)));
            for (database, keys) in sizes.filter(|(_, keys)| *keys > 0) {
                field(&format!("db{database}"), &format_args!("keys={keys}"));
            }
        }
    }
}

pub(in crate::redis) fn info(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let asks_for = |name: &str| args.skip(1).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = args.len() == 1 || ["all", "default", "everything"].into_iter().any(asks_for);
    let mut text = String::new();
    for section in SECTIONS.into_iter().filter(|section| wants_all || asks_for(section)) {
        text.extend([if text.is_empty() { "# " } else { "\r\n# " }, section, "\r\n"]);
        write_section(cx, section, &mut text);
    }
    cx.out.verbatim(&text);
    Ok(())
}

/// `CONFIG GET`, for the settings that tools read.
pub(in crate::redis) fn config(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if !args.get(1).eq_ignore_ascii_case(b"get") || args.len() < 3 {
        return Err(unknown_subcommand(args, "CONFIG GET. A node is configured by its options"));
    }
    let patterns = args.skip(2).map(Pattern::new).collect::<Result<Vec<_>>>()?;
    let mut settings = vec![
        ("appendonly", if cx.shared.handle.0.has_disk { "yes" } else { "no" }.to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", cx.shared.connections_max.to_string()),
        ("maxmemory-policy", eviction_policy(cx).to_owned()),
        ("save", String::new()),
    ];
    settings.extend(cx.tx.view().memory().map(|(_, limit)| ("maxmemory", limit.to_string())));
    settings.retain(|(name, _)| patterns.iter().any(|pattern| pattern.matches(name.as_bytes())));
    cx.out.map(settings.len());
    for (name, value) in settings {
        cx.out.bulk(name.as_bytes());
        cx.out.bulk(value.as_bytes());
    }
    Ok(())
}

/// The clock on which deadlines are kept, which has whole milliseconds.
pub(in crate::redis) fn time(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    let now_ms = cx.tx.now_ms();
    cx.out.array(2);
    cx.out.bulk((now_ms / 1_000).to_string().as_bytes());
    cx.out.bulk((now_ms % 1_000 * 1_000).to_string().as_bytes());
    Ok(())
}
