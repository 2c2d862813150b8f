//! Commands that describe the server.

use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, View};

use super::client::{REDIS_VERSION, unknown_subcommand};
use crate::counts::Count;
use crate::redis::context::{Context, DATABASES};
use crate::redis::error::Result;
use crate::redis::glob;
use crate::redis::parser::Args;
use crate::redis::pubsub::Scope;
use crate::redis::refusals::KEYSPACE_NOTIFICATIONS;
use crate::redis::stats::{SLOW_COMMAND, SLOW_ENTRIES_MAX};

const SECTIONS: [&str; 10] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Commandstats",
    "Cluster",
    "Keyspace",
];
/// Beyond this many keys with a TTL, their number and their mean TTL are estimated from this many slots.
const EXPIRING_SAMPLES: usize = 2_048;
/// The unit of the CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// For each database, the number of keys with a TTL, and their mean TTL in milliseconds.
fn expiring(view: View<'_, Heap>) -> [(usize, u64); DATABASES as usize] {
    /// For each database: the keys, those with a TTL, and the sum of their TTLs.
    fn count<'k>(
        view: View<'_, Heap>,
        keys: impl Iterator<Item = Key<'k>>,
    ) -> [(usize, usize, u128); DATABASES as usize] {
        let mut sums = [(0, 0, 0); DATABASES as usize];
        for key in keys {
            if let Some((sum, found)) = sums.get_mut(usize::from(key.database())).zip(view.get(&key)) {
                let ttl_ms = found.remaining_ms();
                *sum = (sum.0 + 1, sum.1 + usize::from(ttl_ms.is_some()), sum.2 + u128::from(ttl_ms.unwrap_or(0)));
            }
        }
        sums
    }
    let earliest = count(view, view.expiring_keys().take(EXPIRING_SAMPLES));
    let samples = if view.expiring_keys().nth(EXPIRING_SAMPLES).is_some() { EXPIRING_SAMPLES as u64 } else { 0 };
    // Steps of the golden ratio spread evenly, and do not align with a pattern in the slots.
    let slots = (0..samples).map(|step| ((step * 0x9e37_79b9 % (1 << 32) * u64::from(view.slots())) >> 32) as u32);
    let sampled = count(view, slots.filter_map(|slot| view.key_in(slot)));
    std::array::from_fn(|database| {
        let ((seen, seen_expiring, _), keys) = (sampled[database], view.len(database as u8));
        let estimate = (keys * seen_expiring / seen.max(1)).max(earliest[database].1).min(keys);
        let (_, expiring, ttls_ms) = if seen_expiring > 0 { sampled[database] } else { earliest[database] };
        (estimate, (ttls_ms / expiring.max(1) as u128) as u64)
    })
}

/// The resident bytes of this process, on Linux.
fn resident_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    Some(status.split_once("VmRSS:")?.1.split_whitespace().next()?.parse::<usize>().ok()? << 10)
}

/// The CPU time of this process in user mode and in the kernel, in seconds, on Linux.
fn cpu_seconds() -> Option<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let mut ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).map(|field| field.parse::<f64>().ok());
    Some((ticks.next()?? / TICKS_PER_SECOND, ticks.next()?? / TICKS_PER_SECOND))
}

fn human(bytes: usize) -> String {
    let unit = [(30, 'G'), (20, 'M'), (10, 'K')].into_iter().find(|(bits, _)| bytes >> bits > 0);
    unit.map_or_else(
        || format!("{bytes}B"),
        |(bits, letter)| format!("{:.2}{letter}", bytes as f64 / f64::from(1 << bits)),
    )
}

fn eviction_policy(cx: &Context<'_, '_>) -> &'static str {
    cx.shared.handle.0.eviction.name()
}

fn write_section(cx: &Context<'_, '_>, section: &str, text: &mut String) {
    let (handle, counts, stats) = (&cx.shared.handle, cx.shared.handle.counts(), &cx.shared.stats);
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{name}:{value}\r\n");
    };
    match section {
        "Server" => {
            field("redis_version", &REDIS_VERSION);
            field("redis_mode", &"standalone");
            field("os", &std::env::consts::OS);
            field("arch_bits", &usize::BITS);
            field("run_id", &stats.run_id);
            field("tcp_port", &cx.client.profile.addresses.map_or(0, |(_, local)| local.port()));
            field("process_id", &std::process::id());
            field("uptime_in_seconds", &handle.status().started.elapsed().as_secs());
            field("uptime_in_days", &(handle.status().started.elapsed().as_secs() / 86_400));
            field("rumormill_version", &env!("CARGO_PKG_VERSION"));
            field("rumormill_node", &handle.name());
        }
        "Clients" => {
            field("connected_clients", &counts.redis_clients());
            field("maxclients", &cx.shared.connections_max);
            field("blocked_clients", &cx.shared.clients.all().values().filter(|it| it.activity().is_blocked).count());
        }
        "Memory" => {
            if let Some((used, limit)) = cx.tx.view().memory() {
                field("used_memory", &used);
                field("used_memory_human", &human(used));
                field("maxmemory", &limit);
                field("maxmemory_human", &human(limit));
            }
            if let Some(bytes) = resident_bytes() {
                field("used_memory_rss", &bytes);
            }
            field("maxmemory_policy", &eviction_policy(cx));
        }
        "Persistence" => {
            field("loading", &u8::from(cx.restrictions.is_loading));
            field("aof_enabled", &u8::from(handle.0.has_disk));
            field("rdb_bgsave_in_progress", &0);
            field("aof_rewrite_in_progress", &0);
        }
        "Stats" => {
            field("total_connections_received", &counts.get(Count::RedisAccepted));
            field("total_commands_processed", &counts.redis_commands());
            field("instantaneous_ops_per_sec", &stats.rate(counts.redis_commands()));
            let errors = counts.all().filter(|((metric, _), _)| *metric == "redis_errors");
            field("total_error_replies", &errors.map(|(_, count)| count).sum::<u64>());
            field("total_net_input_bytes", &stats.input_bytes.load(Relaxed));
            field("total_net_output_bytes", &stats.output_bytes.load(Relaxed));
            field("keyspace_hits", &counts.get(Count::RedisHit));
            field("keyspace_misses", &counts.get(Count::RedisMiss));
            field("expired_keys", &stats.expired.get());
            field("rumormill_refused_commands", &counts.refusals().values().sum::<u64>());
            field("rejected_connections", &counts.get(Count::RedisRefused));
            field("evicted_keys", &counts.evicted_keys());
            for (name, scope) in [
                ("pubsub_channels", Scope::Channel),
                ("pubsub_patterns", Scope::Pattern),
                ("pubsubshard_channels", Scope::Shard),
            ] {
                field(name, &cx.shared.hub.registry().names(scope).len());
            }
        }
        "Replication" => {
            field("role", &"master");
            field("connected_slaves", &0);
            field("master_repl_offset", &0);
            field("rumormill_members", &handle.status().replica().members.len());
        }
        "CPU" => {
            if let Some((user, system)) = cpu_seconds() {
                field("used_cpu_sys", &format_args!("{system:.6}"));
                field("used_cpu_user", &format_args!("{user:.6}"));
            }
        }
        "Commandstats" => {
            for stats in stats.commands.iter().filter(|it| it.calls.get() > 0) {
                let (calls, micros, failures) = (stats.calls.get(), stats.nanos.get() / 1_000, stats.failures.get());
                let mean = micros as f64 / calls as f64;
                let value = format!(
                    "calls={calls},usec={micros},usec_per_call={mean:.2},rejected_calls=0,failed_calls={failures}"
                );
                field(&format!("cmdstat_{}", stats.name), &value);
            }
        }
        "Cluster" => field("cluster_enabled", &0),
        _ => {
            let sizes = (0..DATABASES).map(|database| (database, cx.tx.view().len(database)));
            for ((database, keys), (expires, ttl_ms)) in
                sizes.zip(expiring(cx.tx.view())).filter(|((_, keys), _)| *keys > 0)
            {
                field(&format!("db{database}"), &format_args!("keys={keys},expires={expires},avg_ttl={ttl_ms}"));
            }
        }
    }
}

pub(in crate::redis) fn info(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let asks_for = |name: &str| args.skip(1).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let (wants_all, wants_default) =
        (asks_for("all") || asks_for("everything"), args.len() == 1 || asks_for("default"));
    let is_wanted = |section: &&str| wants_all || wants_default && *section != "Commandstats" || asks_for(section);
    let mut text = String::new();
    for section in SECTIONS.into_iter().filter(is_wanted) {
        text.extend([if text.is_empty() { "# " } else { "\r\n# " }, section, "\r\n"]);
        write_section(cx, section, &mut text);
    }
    cx.out.verbatim(&text);
    Ok(())
}

/// `CONFIG GET`, for the settings that tools read.
pub(in crate::redis) fn config(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if args.get(1).eq_ignore_ascii_case(b"set") && args.get(2).eq_ignore_ascii_case(b"notify-keyspace-events") {
        return Err(KEYSPACE_NOTIFICATIONS);
    }
    if !args.get(1).eq_ignore_ascii_case(b"get") || args.len() < 3 {
        return Err(unknown_subcommand(args, "CONFIG GET. A node is configured by its options"));
    }
    let lowercase: Vec<_> = args.skip(2).map(<[u8]>::to_ascii_lowercase).collect();
    let mut settings = vec![
        ("appendonly", if cx.shared.handle.0.has_disk { "yes" } else { "no" }.to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", cx.shared.connections_max.to_string()),
        ("maxmemory-policy", eviction_policy(cx).to_owned()),
        ("notify-keyspace-events", String::new()),
        ("save", String::new()),
        ("slowlog-log-slower-than", SLOW_COMMAND.as_micros().to_string()),
        ("slowlog-max-len", SLOW_ENTRIES_MAX.to_string()),
        ("timeout", "0".into()),
    ];
    settings.extend(cx.tx.view().memory().map(|(_, limit)| ("maxmemory", limit.to_string())));
    settings.retain(|(name, _)| lowercase.iter().any(|pattern| glob::matches(pattern, name.as_bytes())));
    cx.out.map(settings.len());
    for (name, value) in settings {
        // As in Redis, a name is repeated as it was spelled.
        cx.out.bulk(args.skip(2).find(|word| word.eq_ignore_ascii_case(name.as_bytes())).unwrap_or(name.as_bytes()));
        cx.out.bulk(value.as_bytes());
    }
    Ok(())
}

pub(in crate::redis) fn time(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.array(2);
    cx.out.bulk(itoa::Buffer::new().format(cx.wall_us / 1_000_000).as_bytes());
    cx.out.bulk(itoa::Buffer::new().format(cx.wall_us % 1_000_000).as_bytes());
    Ok(())
}
