//! Commands that describe the server.

use core::fmt::NumBuffer;
use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;

use rumormill_cluster::front_end::Count;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, View};

use super::client::{REDIS_VERSION, unknown_subcommand};
use crate::context::{Context, DATABASES};
use crate::error::Result;
use crate::glob;
use crate::parser::Args;
use crate::pubsub::Scope;
use crate::refusals::KEYSPACE_NOTIFICATIONS;
use crate::stats::{SLOW_COMMAND, SLOW_ENTRIES_MAX};

/// Beyond this many keys with a TTL, their number and their mean TTL are estimated from this many slots.
const EXPIRING_SAMPLES: usize = 2_048;
/// The unit of the CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A section of `INFO`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Server,
    Clients,
    Memory,
    Persistence,
    Stats,
    Replication,
    Cpu,
    Commandstats,
    Cluster,
    Keyspace,
}

/// The sections with their titles, in the order of the reply.
const SECTIONS: [(Section, &str); 10] = [
    (Section::Server, "Server"),
    (Section::Clients, "Clients"),
    (Section::Memory, "Memory"),
    (Section::Persistence, "Persistence"),
    (Section::Stats, "Stats"),
    (Section::Replication, "Replication"),
    (Section::Cpu, "CPU"),
    (Section::Commandstats, "Commandstats"),
    (Section::Cluster, "Cluster"),
    (Section::Keyspace, "Keyspace"),
];

type PerDatabase<T> = [T; DATABASES as usize];

/// Totals over some keys of one database.
#[derive(Clone, Copy, Default)]
struct Sample {
    keys: usize,
    expiring_keys: usize,
    ttl_sum_ms: u128,
}

/// The keys of one database that have a TTL.
struct TtlEstimate {
    keys: usize,
    mean_ttl_ms: u64,
}

fn sample<'k>(view: View<'_, Heap>, keys: impl Iterator<Item = Key<'k>>) -> PerDatabase<Sample> {
    let mut samples = PerDatabase::<Sample>::default();
    for key in keys {
        let Some(sample) = samples.get_mut(usize::from(key.database())) else { continue };
        let Some(found) = view.get(&key) else { continue };
        sample.keys += 1;
        if let Some(ttl_ms) = found.remaining_ms() {
            sample.expiring_keys += 1;
            sample.ttl_sum_ms += u128::from(ttl_ms);
        }
    }
    samples
}

/// The slot of the sample with this number. Steps of the golden ratio spread evenly, and do not align with a pattern in
/// the slots.
fn sampled_slot(number: u32, slots: u32) -> u32 {
    /// 0.618… in units of 2⁻³².
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;

    let fraction = number.wrapping_mul(GOLDEN_RATIO);
    let scaled = u64::from(fraction) * u64::from(slots);
    (scaled >> 32) as u32
}

/// Counts the keys with a TTL if there are few, and otherwise extrapolates from slots all over the store.
fn estimate_expiring(view: View<'_, Heap>) -> PerDatabase<TtlEstimate> {
    let counted = sample(view, view.expiring_keys().take(EXPIRING_SAMPLES));

    let has_more = view.expiring_keys().nth(EXPIRING_SAMPLES).is_some();
    let samples = if has_more { EXPIRING_SAMPLES as u32 } else { 0 };
    let slots = (0..samples).map(|number| sampled_slot(number, view.slots()));
    let sampled = sample(view, slots.filter_map(|slot| view.key_in(slot)));

    std::array::from_fn(|database| {
        let counted = counted[database];
        let sampled = sampled[database];
        let all_keys = view.len(database as u8);
        let extrapolated = all_keys * sampled.expiring_keys / sampled.keys.max(1);
        let for_mean = if sampled.expiring_keys > 0 { sampled } else { counted };
        TtlEstimate {
            keys: extrapolated.max(counted.expiring_keys).min(all_keys),
            mean_ttl_ms: (for_mean.ttl_sum_ms / for_mean.expiring_keys.max(1) as u128) as u64,
        }
    })
}

/// The resident bytes of this process, on Linux.
fn resident_bytes() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let (_, after_label) = status.split_once("VmRSS:")?;
    let kibibytes: usize = after_label.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes << 10)
}

struct CpuSeconds {
    user: f64,
    system: f64,
}

/// The CPU time of this process, on Linux.
fn cpu_seconds() -> Option<CpuSeconds> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let user_ticks: f64 = fields.next()?.parse().ok()?;
    let system_ticks: f64 = fields.next()?.parse().ok()?;
    Some(CpuSeconds { user: user_ticks / TICKS_PER_SECOND, system: system_ticks / TICKS_PER_SECOND })
}

fn human(bytes: usize) -> String {
    let unit = [(30, 'G'), (20, 'M'), (10, 'K')].into_iter().find(|(bits, _)| bytes >> bits > 0);
    match unit {
        Some((bits, letter)) => format!("{:.2}{letter}", bytes as f64 / f64::from(1 << bits)),
        None => format!("{bytes}B"),
    }
}

fn eviction_policy(cx: &Context<'_, '_>) -> &'static str {
    cx.shared.handle.eviction_policy().name()
}

fn write_section(cx: &Context<'_, '_>, section: Section, text: &mut String) {
    let handle = &cx.shared.handle;
    let counts = handle.counts();
    let stats = &cx.shared.stats;
    let mut field = |name: &str, value: &dyn std::fmt::Display| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{name}:{value}\r\n");
    };

    match section {
        Section::Server => {
            field("redis_version", &REDIS_VERSION);
            field("redis_mode", &"standalone");
            field("os", &std::env::consts::OS);
            field("arch_bits", &usize::BITS);
            field("run_id", &stats.run_id);
            field("tcp_port", &cx.client.profile.addresses.map_or(0, |addresses| addresses.local.port()));
            field("process_id", &std::process::id());
            field("uptime_in_seconds", &handle.status().started.elapsed().as_secs());
            field("uptime_in_days", &(handle.status().started.elapsed().as_secs() / 86_400));
            field("rumormill_version", &env!("CARGO_PKG_VERSION"));
            field("rumormill_node", &handle.name());
        }
        Section::Clients => {
            field("connected_clients", &counts.redis_clients());
            field("maxclients", &cx.shared.connections_max);
            let blocked = cx.shared.clients.all().values().filter(|profile| profile.activity().is_blocked).count();
            field("blocked_clients", &blocked);
        }
        Section::Memory => {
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
        Section::Persistence => {
            field("loading", &u8::from(cx.restrictions.is_loading));
            field("aof_enabled", &u8::from(handle.has_disk()));
            field("rdb_bgsave_in_progress", &0);
            field("aof_rewrite_in_progress", &0);
        }
        Section::Stats => {
            field("total_connections_received", &counts.get(Count::RedisAccepted));
            field("total_commands_processed", &counts.redis_commands());
            field("instantaneous_ops_per_sec", &stats.measure_rate(counts.redis_commands()));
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
        Section::Replication => {
            field("role", &"master");
            field("connected_slaves", &handle.status().followers());
            field("master_repl_offset", &0);
            field("rumormill_members", &handle.status().replica().members.len());
        }
        Section::Cpu => {
            if let Some(CpuSeconds { user, system }) = cpu_seconds() {
                field("used_cpu_sys", &format_args!("{system:.6}"));
                field("used_cpu_user", &format_args!("{user:.6}"));
            }
        }
        Section::Commandstats => {
            for command in stats.commands.iter().filter(|command| command.calls.get() > 0) {
                let calls = command.calls.get();
                let micros = command.nanos.get() / 1_000;
                let failures = command.failures.get();
                let mean = micros as f64 / calls as f64;
                let value = format!(
                    "calls={calls},usec={micros},usec_per_call={mean:.2},rejected_calls=0,failed_calls={failures}"
                );
                field(&format!("cmdstat_{}", command.name), &value);
            }
        }
        Section::Cluster => field("cluster_enabled", &0),
        Section::Keyspace => {
            for (database, expiring) in (0..DATABASES).zip(estimate_expiring(cx.tx.view())) {
                let keys = cx.tx.view().len(database);
                if keys > 0 {
                    let value = format_args!("keys={keys},expires={},avg_ttl={}", expiring.keys, expiring.mean_ttl_ms);
                    field(&format!("db{database}"), &value);
                }
            }
        }
    }
}

pub(crate) fn info(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let asks_for = |name: &str| args.skip(1).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = asks_for("all") || asks_for("everything");
    let wants_default = args.len() == 1 || asks_for("default");

    let mut text = String::new();
    for (section, title) in SECTIONS {
        let is_default = section != Section::Commandstats;
        if wants_all || (wants_default && is_default) || asks_for(title) {
            text.extend([if text.is_empty() { "# " } else { "\r\n# " }, title, "\r\n"]);
            write_section(cx, section, &mut text);
        }
    }
    cx.out.verbatim(&text);
    Ok(())
}

/// `CONFIG GET`, for the settings that tools read.
pub(crate) fn config(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if args.get(1).eq_ignore_ascii_case(b"set") && args.get(2).eq_ignore_ascii_case(b"notify-keyspace-events") {
        return Err(KEYSPACE_NOTIFICATIONS);
    }
    if !args.get(1).eq_ignore_ascii_case(b"get") || args.len() < 3 {
        return Err(unknown_subcommand(args, "CONFIG GET. A node is configured by its options"));
    }

    let mut settings = vec![
        ("appendonly", if cx.shared.handle.has_disk() { "yes" } else { "no" }.to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", cx.shared.connections_max.to_string()),
        ("maxmemory-policy", eviction_policy(cx).to_owned()),
        ("notify-keyspace-events", String::new()),
        ("save", String::new()),
        ("slowlog-log-slower-than", SLOW_COMMAND.as_micros().to_string()),
        ("slowlog-max-len", SLOW_ENTRIES_MAX.to_string()),
        ("timeout", "0".into()),
    ];
    if let Some((_, limit)) = cx.tx.view().memory() {
        settings.push(("maxmemory", limit.to_string()));
    }

    let patterns: Vec<_> = args.skip(2).map(<[u8]>::to_ascii_lowercase).collect();
    settings.retain(|(name, _)| patterns.iter().any(|pattern| glob::matches(pattern, name.as_bytes())));

    cx.out.map(settings.len());
    for (name, value) in settings {
        // As in Redis, a name is repeated as it was spelled.
        cx.out.bulk(args.skip(2).find(|word| word.eq_ignore_ascii_case(name.as_bytes())).unwrap_or(name.as_bytes()));
        cx.out.bulk(value.as_bytes());
    }
    Ok(())
}

pub(crate) fn time(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.array(2);
    cx.out.bulk((cx.wall_us / 1_000_000).format_into(&mut NumBuffer::new()).as_bytes());
    cx.out.bulk((cx.wall_us % 1_000_000).format_into(&mut NumBuffer::new()).as_bytes());
    Ok(())
}
