//! `rumormill-lab explore`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;
use rumormill_core::gossip::Rule;

use super::End;
use super::interrupt;
use super::output::print;
use crate::explore::{
    self, Clocks, Ended, Found, Kind, LimitCounts, Progress, Reach, Replayed, Report, Strategies, Trail, replay,
    rule_named,
};

#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// Number of nodes, 2 to 4, named n0, n1, …
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,

    /// Number of nodes that start as a cluster; the others start alone [default: all]
    #[arg(long, value_name = "N")]
    members: Option<usize>,

    /// Maximum number of join requests
    #[arg(long, default_value_t = 0, value_name = "N")]
    joins: u8,

    /// Maximum number of nodes that are asked to leave
    #[arg(long, default_value_t = 0, value_name = "N")]
    leaves: u8,

    /// Maximum number of nodes that are removed by another node. Data stored only on a removed node may be lost
    #[arg(long, default_value_t = 0, value_name = "N")]
    removals: u8,

    /// Gossip strategy; with `mixed`, n0 and n2 use `relay` and the others `rumor`
    #[arg(long, value_enum, default_value = "rumor")]
    strategy: Strategies,

    /// Up to 8 writes that clients may make at any node and any time, or `none`
    #[arg(long, value_delimiter = ',', default_value = "set,set", value_name = "KIND,…", value_parser = kind)]
    writes: Vec<Option<Kind>>,

    /// Maximum number of lost messages
    #[arg(long, default_value_t = 0, value_name = "N")]
    losses: u8,

    /// Maximum number of messages that arrive twice, or that a third node overhears
    #[arg(long, default_value_t = 0, value_name = "N")]
    duplicates: u8,

    /// Maximum number of crashes. The node restarts immediately with empty memory, a higher incarnation number, and its
    /// disk if it has one
    #[arg(long, default_value_t = 1, value_name = "N")]
    crashes: u8,

    /// Maximum number of crashes after which the node has a lower incarnation number, because its wall clock was set
    /// back
    #[arg(long, default_value_t = 0, value_name = "N")]
    crashes_behind: u8,

    /// Give nodes disks that survive crashes. Making a batch durable is a separate step, so a crash can come before or
    /// after it
    #[arg(long)]
    disk: bool,

    /// Maximum number of crashes that also lose the disk
    #[arg(long, default_value_t = 0, value_name = "N", requires = "disk")]
    crashes_disk: u8,

    /// Maximum number of nodes that die permanently
    #[arg(long, default_value_t = 0, value_name = "N")]
    deaths: u8,

    /// Maximum number of nodes that are partitioned from all others until they are healed or the faults end
    #[arg(long, default_value_t = 0, value_name = "N")]
    cuts: u8,

    /// A node, such as n0, whose capacity is one value and one key
    #[arg(long, value_name = "NODE", value_parser = node_named)]
    small: Option<u8>,

    /// Execute the steps in a file, then search from the resulting state. The file configures the nodes; of the other
    /// options, only writes, faults, bounds and disabled rules apply
    #[arg(long, value_name = "FILE", conflicts_with = "trail")]
    from: Option<PathBuf>,

    /// Peers per gossip round, 1 to 255
    #[arg(long, default_value_t = 2, value_name = "PEERS", value_parser = clap::value_parser!(u8).range(1..))]
    fanout: u8,

    /// Gossip interval in milliseconds, 1 to 60000 [default: that of each data type]
    #[arg(long, value_name = "MS")]
    interval_ms: Option<u32>,

    /// Maximum size of a message between nodes, in bytes [default: 1048576]
    #[arg(long, value_name = "BYTES")]
    max_message_bytes: Option<usize>,

    /// Seed for all random choices of the nodes
    #[arg(long, default_value_t = 0, value_name = "N")]
    seed: u64,

    /// Send a client request to each node right after `init`, as Maelstrom does
    #[arg(long)]
    greeted: bool,

    /// Whether each node has its own clock, which advances when its timer fires, or all nodes share one clock
    #[arg(long, value_enum, default_value = "own")]
    clocks: Clocks,

    /// Maximum number of steps in a trail, 1 to 250
    #[arg(long, default_value_t = 6, value_name = "STEPS", value_parser = clap::value_parser!(u8).range(1..=250))]
    depth: u8,

    /// Instead of --depth: maximum number of steps that deviate from the fair schedule, 0 to 250. The fair schedule
    /// delivers the oldest message or, with none in flight, fires the earliest timer
    #[arg(long, value_name = "N", conflicts_with = "depth", value_parser = clap::value_parser!(u8).range(0..=250))]
    detours: Option<u8>,

    /// With --detours: end a trail when a clock reaches this many seconds of virtual time
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    time_limit: u32,

    /// Seconds of virtual time after the faults end within which all nodes must be equal, settled and silent
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    recovery: u32,

    /// Stop after this many steps
    #[arg(long, value_name = "N")]
    max_states: Option<u64>,

    /// Stop after this many seconds
    #[arg(long, value_name = "SECONDS")]
    max_seconds: Option<u64>,

    /// Stop when the tables of visited states use this many megabytes
    #[arg(long, default_value_t = 2_048, value_name = "MB")]
    max_memory_mb: usize,

    /// Threads [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,

    /// Replay the trail in a file, in the format that this command prints, and show every line that nodes send. Other
    /// options are ignored
    #[arg(long, value_name = "FILE")]
    trail: Option<PathBuf>,

    /// Also write the trail of a violation to a file
    #[arg(long, value_name = "FILE")]
    trail_out: Option<PathBuf>,

    /// Disable a rule of the node, to see what it protects against. An unknown name lists the rules
    #[arg(long, value_name = "RULE", value_parser = rule_named)]
    without: Vec<Rule>,
}

fn node_named(text: &str) -> Result<u8, String> {
    text.strip_prefix('n').and_then(|at| at.parse().ok()).ok_or_else(|| "a node is n0, n1, …".to_owned())
}

fn kind(text: &str) -> Result<Option<Kind>, String> {
    if text == "none" {
        return Ok(None);
    }
    let found = Kind::ALL.into_iter().find(|kind| kind.name() == text);
    found.map(Some).ok_or_else(|| "a write is set, counter, store or delete".to_owned())
}

/// The interval between progress lines when stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn run(options: &Options) -> Result<End, String> {
    match &options.trail {
        Some(file) => run_trail(file),
        None => search(options),
    }
}

fn read(file: &Path) -> Result<Trail, String> {
    let text = crate::saved::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    text.parse().map_err(|error| format!("{}: {error}", file.display()))
}

fn run_trail(file: &Path) -> Result<End, String> {
    let trail = read(file)?;
    let run = |on_heap| replay(&trail, on_heap).map_err(|error| format!("the node: {error}"));
    let fixed = run(false)?;
    let heap = run(true)?;

    print(&fixed.told)?;
    for step in &fixed.skipped {
        print(&format!("\"{step}\" is not possible at its position and was skipped.\n"))?;
    }
    let verdict = |done: &Replayed| match &done.violation {
        Some(violation) => format!("{violation}."),
        None => "No violation found.".to_owned(),
    };
    print(&format!("{}\n", verdict(&fixed)))?;

    if fixed.lines == heap.lines {
        print("On the heap the nodes produce the same output.\n")?;
    } else {
        let lines = fixed.told.lines().zip(heap.told.lines()).find(|(fixed, heap)| fixed != heap);
        let (here, there) = lines.unwrap_or_default();
        print(&format!(
            "On the heap the nodes produce different output: {}\nExpected\n{here}\nbut got\n{there}\n",
            verdict(&heap)
        ))?;
    }

    let is_valid = fixed.violation.is_none() && heap.violation.is_none() && fixed.lines == heap.lines;
    Ok(if is_valid { End::Valid } else { End::Invalid })
}

/// The search options from the command line, merged with those of the `--from` file.
fn search_options(options: &Options) -> Result<explore::Options, String> {
    let search_options = explore::Options {
        nodes: options.nodes,
        members: options.members,
        joins: options.joins,
        leaves: options.leaves,
        removals: options.removals,
        strategies: options.strategy,
        writes: options.writes.iter().copied().flatten().collect(),
        losses: options.losses,
        duplicates: options.duplicates,
        crashes: options.crashes,
        crashes_behind: options.crashes_behind,
        disks: options.disk,
        crashes_disk: options.crashes_disk,
        deaths: options.deaths,
        cuts: options.cuts,
        small: options.small,
        from: Vec::new(),
        fanout: options.fanout,
        interval_ms: options.interval_ms,
        max_message_bytes: options.max_message_bytes,
        seed: options.seed,
        greeted: options.greeted,
        lenient: false,
        clocks: options.clocks,
        reach: options.detours.map_or(Reach::Depth(options.depth), Reach::Detours),
        time_limit_s: options.time_limit,
        recovery_s: options.recovery,
        without: options.without.clone(),
        jobs: options.jobs.unwrap_or(0),
        max_states: options.max_states.unwrap_or(u64::MAX),
        max_time: options.max_seconds.map_or(Duration::MAX, Duration::from_secs),
        max_bytes: options.max_memory_mb.saturating_mul(1 << 20),
    };

    let Some(file) = &options.from else { return Ok(search_options) };
    let Trail { options: of_file, steps } = read(file)?;
    Ok(explore::Options {
        nodes: of_file.nodes,
        members: of_file.members,
        strategies: of_file.strategies,
        small: of_file.small,
        disks: of_file.disks,
        fanout: of_file.fanout,
        interval_ms: of_file.interval_ms,
        max_message_bytes: of_file.max_message_bytes,
        seed: of_file.seed,
        greeted: of_file.greeted,
        lenient: of_file.lenient,
        clocks: of_file.clocks,
        without: of_file.without.into_iter().chain(search_options.without).collect(),
        from: steps,
        ..search_options
    })
}

fn search(options: &Options) -> Result<End, String> {
    let search_options = search_options(options)?;
    let bar = indicatif::ProgressBar::with_draw_target(None, indicatif::ProgressDrawTarget::stderr())
        .with_style(indicatif::ProgressStyle::default_spinner());
    let mut last_printed = Instant::now();
    let interrupts = interrupt::listen()?;

    let report = explore::run(&search_options, &mut |progress| {
        if !bar.is_hidden() {
            bar.set_message(format_progress(progress, search_options.reach));
            bar.tick();
        } else if last_printed.elapsed() >= PROGRESS_INTERVAL {
            last_printed = Instant::now();
            eprintln!("{}", format_progress(progress, search_options.reach));
        }
        interrupts.load(Ordering::Relaxed) == 0
    })?;
    bar.finish_and_clear();

    print(&format_limits(&report.limits))?;
    print(&format_report(&report, search_options.reach))?;
    if let (Some(found), Some(file)) = (&report.found, &options.trail_out) {
        std::fs::write(file, found.trail.to_string()).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    let is_valid = report.found.is_none() && report.other_on_heap.is_none();
    Ok(if is_valid { End::Valid } else { End::Invalid })
}

/// "depth 7" or "3 detours".
fn within(reach: Reach, number: u8) -> String {
    match reach {
        Reach::Depth(_) => format!("depth {number}"),
        Reach::Detours(_) if number == 1 => "1 detour".to_owned(),
        Reach::Detours(_) => format!("{number} detours"),
    }
}

fn format_progress(progress: &Progress, reach: Reach) -> String {
    let Progress { states, distinct, leaves, leaf_steps, share, elapsed, bytes, .. } = progress;
    let seconds = elapsed.as_secs_f64();
    format!(
        "{}: {:.1} %, {states} states, {distinct} distinct, {leaves} leaves, {:.0} steps/s, {} MB, {seconds:.0} s",
        within(reach, progress.reach),
        100.0 * share,
        (states + leaf_steps) as f64 / seconds.max(1e-9),
        bytes >> 20,
    )
}

/// The CPU time of this process in seconds, or `None` if the system does not report it.
fn cpu_seconds() -> Option<f64> {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Some(std::time::Duration::try_from(used).ok()?.as_secs_f64())
}

fn format_limits(limits: &LimitCounts) -> String {
    let mut text = String::new();
    for (limit, leaves) in limits {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "Documented limit: {limit}. Leaves that met it: {leaves}.");
    }
    text
}

fn format_report(report: &Report, reach: Reach) -> String {
    let Report { ended, progress, jobs, found, other_on_heap, .. } = report;
    let mut text = String::new();
    if let Some(found) = found {
        format_violation(&mut text, found, reach);
    }
    if let Some(trail) = other_on_heap {
        let _ = writeln!(text, "This trail produces different output on the heap:\n\n{trail}");
    }

    let so_far = format!("{:.1} % of {}", 100.0 * progress.share, within(reach, progress.reach));
    let so_far = match progress.complete {
        0 => so_far,
        complete => {
            // The first pass has depth 1, or zero detours.
            let last = complete - u8::from(matches!(reach, Reach::Detours(_)));
            format!("all of {} and {so_far}", within(reach, last))
        }
    };
    let _ = match ended {
        Ended::Complete => writeln!(text, "No violation within {}.", within(reach, progress.reach)),
        Ended::Violated => writeln!(text, "Violation found. Searched: {so_far}."),
        Ended::States => writeln!(text, "No violation so far. The state limit was reached: {so_far}."),
        Ended::Time => writeln!(text, "No violation so far. The time limit was reached: {so_far}."),
        Ended::Interrupted => writeln!(text, "Interrupted. No violation so far: {so_far}."),
        Ended::Memory => writeln!(text, "No violation so far. The memory limit was reached: {so_far}."),
    };

    let Progress { states, distinct, leaves, leaf_steps, handled, sampled, elapsed, bytes, .. } = progress;
    let seconds = elapsed.as_secs_f64();
    let steps = (states + leaf_steps) as f64;
    let per_cpu = cpu_seconds().filter(|seconds| *seconds > 0.0);
    let per_cpu = per_cpu.map_or(String::new(), |seconds| format!(" ({:.0} per CPU second)", steps / seconds));
    let _ = writeln!(
        text,
        "{states} states reached, {distinct} distinct, and {leaves} distinct leaves with {leaf_steps} steps of fair \
         runs, in {seconds:.1} s on {jobs} threads: {:.0} states and steps per second and thread{per_cpu}. \
         Nodes handled {handled} inputs; the other steps were cached. {} MB of visited states. {sampled} trails \
         produced the same output on the heap.",
        steps / seconds.max(1e-9) / *jobs as f64,
        bytes >> 20,
    );
    text
}

fn format_violation(text: &mut String, found: &Found, reach: Reach) {
    let Found { violation, trail, found_steps, found_reach, found_after, on_heap } = found;
    let _ = writeln!(
        text,
        "{violation}.\n\nFound after {:.2} s within {}, in a trail of {found_steps} steps; shortened with the same \
         violation, it has {}. {} Replay it with --trail FILE:\n\n{trail}",
        found_after.as_secs_f64(),
        within(reach, *found_reach),
        trail.steps.len(),
        if *on_heap { "It also occurs on the heap." } else { "It does not occur on the heap!" },
    );
}
