//! Formats, parses, replays and shortens trails.
//!
//! A trail lists the node options first and then the steps, one per line. `#` starts a comment.

use rumormill_core::data_type::Application;
use std::fmt;
use std::fmt::Write as _;
use std::str::FromStr;

use clap::ValueEnum;
use rumormill_core::ConfigError;
use rumormill_core::storage::{Heap, Limits, Storage as _};

use super::contents::Kind;
use super::recipe::Recipe;
use super::snapshot::StepCache;
use super::step::{Step, node};
use super::violation::Violation;
use super::world::{Left, World};
use super::{Few, HEAP_LIMITS, Options, fair, rule_name, rule_named};

/// A sequence of steps, with the options of the nodes that execute them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trail {
    /// The options of the nodes. The search bounds, faults and writes are ignored.
    pub options: Options,
    /// The steps.
    pub steps: Vec<Step>,
}

/// The result of replaying a trail.
#[derive(Clone, Debug)]
pub(crate) struct Replayed {
    /// The first violation, during the trail or in the fair run after it.
    pub violation: Option<Violation>,
    /// The step that caused the violation. `None` if it occurred in the fair run.
    pub broken_at: Option<usize>,
    /// The steps that were executed.
    pub taken: Vec<Step>,
    /// The steps that were not possible at their position.
    pub skipped: Vec<Step>,
    /// A transcript: one line per step, and one per line that a node sent.
    pub told: String,
    /// Hash of all lines that nodes sent.
    pub lines: u128,
}

/// The storage on which a trail is replayed.
#[derive(Clone, Copy)]
pub(super) enum Memory {
    Fixed,
    Heap,
}

#[derive(Clone, Copy)]
enum Transcript {
    On,
    Off,
}

/// Replays a trail on the search's fixed storage or on the heap.
///
/// # Errors
/// The node options are invalid.
pub(crate) fn replay(trail: &Trail, on_heap: bool) -> Result<Replayed, ConfigError> {
    if on_heap {
        run::<Heap>(trail, HEAP_LIMITS, Transcript::On)
    } else {
        run::<Few>(trail, Few::LIMITS, Transcript::On)
    }
}

/// Like [`replay`], without the transcript.
pub(super) fn replay_quietly(trail: &Trail, memory: Memory) -> Result<Replayed, ConfigError> {
    match memory {
        Memory::Fixed => run::<Few>(trail, Few::LIMITS, Transcript::Off),
        Memory::Heap => run::<Heap>(trail, HEAP_LIMITS, Transcript::Off),
    }
}

fn run<S: Application>(trail: &Trail, limits: Limits, transcript: Transcript) -> Result<Replayed, ConfigError> {
    let recipe = Recipe::new(&trail.options, limits)?;
    let mut cache = StepCache::<S>::default();
    cache.lines = matches!(transcript, Transcript::On).then(Vec::new);

    let mut done = Replayed {
        violation: None,
        broken_at: None,
        taken: Vec::new(),
        skipped: Vec::new(),
        told: String::new(),
        lines: 0,
    };
    if let Err(violation) = walk::<S>(trail, &recipe, &mut cache, &mut done) {
        done.violation = Some(violation);
    }
    done.lines = cache.hash;
    Ok(done)
}

fn walk<S: Application>(
    trail: &Trail,
    recipe: &Recipe,
    cache: &mut StepCache<S>,
    done: &mut Replayed,
) -> Result<(), Violation> {
    let mut world = World::<S>::start(recipe, Left::UNLIMITED, cache)?;
    transcribe(&mut done.told, "start", &world, cache);

    for step in &trail.steps {
        done.broken_at = Some(done.taken.len());
        let taken = world.take(*step, recipe, cache);
        if matches!(taken, Ok(false)) {
            done.skipped.push(*step);
            continue;
        }

        // A step that violates an invariant is still transcribed.
        done.taken.push(*step);
        transcribe(&mut done.told, &step.to_string(), &world, cache);
        taken?;
    }

    done.broken_at = None;
    let ended = fair::run(&mut world, recipe, cache, |_| fair::Visit::Unjudged);
    transcribe(&mut done.told, "heal, and run fairly", &world, cache);
    if let Some(limit) = world.met_limit() {
        // Writing to a `String` cannot fail.
        let _ = writeln!(done.told, "Documented limit: {limit}.");
    }
    ended
}

/// The maximum number of lines shown per step. A fair run may have thousands.
const LINES_SHOWN: usize = 60;

fn transcribe<S: Application>(told: &mut String, step: &str, world: &World<S>, cache: &mut StepCache<S>) {
    let Some(lines) = &mut cache.lines else { return };
    // Writing to a `String` cannot fail.
    let _ = writeln!(told, "{step:<20} # {}", world.summary());
    for line in lines.iter().take(LINES_SHOWN) {
        let _ = writeln!(told, "    {line}");
    }
    if lines.len() > LINES_SHOWN {
        let _ = writeln!(told, "    … and {} more lines", lines.len() - LINES_SHOWN);
    }
    lines.clear();
}

impl Trail {
    /// Removes steps as long as the trail causes the same violation: first long runs of steps, then single steps, until
    /// none can be removed. This is delta debugging (Zeller and Hildebrandt, 2002).
    #[must_use]
    pub(crate) fn shortened(&self, violation: &Violation) -> (Self, Violation) {
        // A replay alone drops the steps that are impossible or follow the violation.
        let replayed = self.without(&(0..0), violation);
        let (mut best, mut best_violation) = replayed.unwrap_or_else(|| (self.clone(), violation.clone()));

        let mut span = (best.steps.len() / 2).max(1);
        loop {
            let mut at = 0;
            let mut has_shrunk = false;
            while at < best.steps.len() {
                let end = (at + span).min(best.steps.len());
                match best.without(&(at..end), violation) {
                    Some((shorter, found)) => {
                        best = shorter;
                        best_violation = found;
                        has_shrunk = true;
                    }
                    None => at = end,
                }
            }

            if span == 1 && !has_shrunk {
                return (best, best_violation);
            }
            span = span.div_ceil(2);
        }
    }

    /// The trail without a range of steps, and without the steps that become impossible. `None` if it no longer
    /// violates the same invariant.
    fn without(&self, span: &std::ops::Range<usize>, violation: &Violation) -> Option<(Self, Violation)> {
        let kept = self.steps.iter().enumerate().filter(|(at, _)| !span.contains(at)).map(|(_, step)| *step);
        let candidate = Self { options: self.options.clone(), steps: kept.collect() };
        let done = replay_quietly(&candidate, Memory::Fixed).ok()?;
        let broken = done.violation.filter(|broken| broken.is_like(violation))?;
        let shorter = done.taken.len() < self.steps.len() || span.is_empty();
        shorter.then_some((Self { options: candidate.options, steps: done.taken }, broken))
    }

    /// The options as names and values, one per line of the text format.
    fn option_lines(&self) -> Vec<(&'static str, String)> {
        let Options {
            nodes,
            members,
            strategies,
            fanout,
            interval_ms,
            max_message_bytes,
            seed,
            greeted,
            lenient,
            disks,
            small,
            recovery_s,
            clocks,
            without,
            ..
        } = &self.options;
        let name = |value: Option<clap::builder::PossibleValue>| {
            value.map_or(String::new(), |value| value.get_name().to_owned())
        };
        let mut option_lines = vec![
            ("nodes", nodes.to_string()),
            ("strategy", name(strategies.to_possible_value())),
            ("fanout", fanout.to_string()),
            ("clocks", name(clocks.to_possible_value())),
            ("greeted", greeted.to_string()),
            ("lenient", lenient.to_string()),
            ("seed", seed.to_string()),
            ("recovery", recovery_s.to_string()),
        ];

        option_lines.extend(members.map(|members| ("members", members.to_string())));
        if *disks {
            option_lines.push(("disks", disks.to_string()));
        }
        option_lines.extend(small.map(|at| ("small", format!("n{at}"))));
        option_lines.extend(interval_ms.map(|ms| ("interval-ms", ms.to_string())));
        option_lines.extend(max_message_bytes.map(|bytes| ("max-message-bytes", bytes.to_string())));
        option_lines.extend(without.iter().map(|rule| ("without", rule_name(*rule))));
        option_lines
    }
}

impl fmt::Display for Trail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in self.option_lines() {
            writeln!(f, "{name} {value}")?;
        }

        writeln!(f, "steps")?;
        for step in &self.steps {
            writeln!(f, "{step}")?;
        }
        Ok(())
    }
}

impl FromStr for Trail {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut options = Options { without: Vec::new(), writes: Vec::<Kind>::new(), ..Options::default() };
        let mut steps = None;
        for (at, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or("").trim();
            if line.is_empty() {
                continue;
            }

            let in_line = |error: String| format!("line {}: {error}", at + 1);
            match &mut steps {
                None if line == "steps" => steps = Some(Vec::new()),
                None => set_option(&mut options, line).map_err(in_line)?,
                Some(steps) => steps.push(line.parse().map_err(in_line)?),
            }
        }

        let steps = steps.ok_or_else(|| {
            "the line \"steps\" is missing; it must precede the steps, which follow one per line".to_owned()
        })?;
        options.check()?;
        Ok(Self { options, steps })
    }
}

fn set_option(options: &mut Options, line: &str) -> Result<(), String> {
    let (name, value) = line.split_once(' ').ok_or_else(|| format!("\"{line}\" has no value"))?;
    match name {
        "nodes" => options.nodes = number(value)?,
        "members" => options.members = Some(number(value)?),
        "strategy" => options.strategies = ValueEnum::from_str(value, false)?,
        "fanout" => options.fanout = number(value)?,
        "clocks" => options.clocks = ValueEnum::from_str(value, false)?,
        "greeted" => options.greeted = boolean(name, value)?,
        "lenient" => options.lenient = boolean(name, value)?,
        "disks" => options.disks = boolean(name, value)?,
        "small" => options.small = Some(node(value).ok_or_else(|| format!("\"{value}\" is not a node"))?),
        "seed" => options.seed = number(value)?,
        "recovery" => options.recovery_s = number(value)?,
        "interval-ms" => options.interval_ms = Some(number(value)?),
        "max-message-bytes" => options.max_message_bytes = Some(number(value)?),
        "without" => options.without.push(rule_named(value)?),
        _ => return Err(format!("\"{name}\" is not an option of a trail")),
    }
    Ok(())
}

fn number<T: FromStr>(value: &str) -> Result<T, String> {
    value.parse().map_err(|_| format!("\"{value}\" is not a number in the allowed range"))
}

fn boolean(name: &str, value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| format!("\"{name}\" must be true or false"))
}

#[cfg(test)]
mod tests {
    use super::super::{Clocks, Strategies};
    use super::*;

    #[test]
    fn trails_round_trip_through_text() {
        let options = Options {
            nodes: 4,
            members: Some(2),
            strategies: Strategies::Mixed,
            writes: Vec::new(),
            fanout: 1,
            interval_ms: Some(460),
            max_message_bytes: Some(4_000),
            seed: 9,
            greeted: true,
            lenient: true,
            disks: true,
            small: Some(3),
            recovery_s: 77,
            clocks: Clocks::Shared,
            without: vec![rumormill_core::gossip::Rule::Probes],
            ..Options::default()
        };
        let trail = Trail { options, steps: vec![Step::Write(Kind::Set, 0), Step::Wait, Step::Crash(2)] };
        assert_eq!(trail.to_string().parse(), Ok(trail.clone()));
        let commented = trail.to_string().replace("wait", "\nwait # n0@10 holds nothing");
        assert_eq!(commented.parse(), Ok(trail));
        for (wrong, expected) in
            [("nodes 3\n", "steps"), ("nodes 9\nsteps\n", "2 to 4"), ("steps\nfly\n", "line 2: unknown step \"fly\"")]
        {
            assert!(wrong.parse::<Trail>().is_err_and(|error| error.contains(expected)), "{wrong}");
        }
    }
}
