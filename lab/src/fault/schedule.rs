//! Parses and formats schedules, with one event per line.

use std::str::SplitWhitespace;

use clap::ValueEnum as _;
use rumormill_core::Strategy;

use super::active::ActiveFaults;
use super::clock::FAR_JUMP_US;
use crate::settings::{ClockChange, DiskState, Micros, PartitionKind, Planned, SECOND, Scheduled, Tuning};

const EVENTS: &str = "partition, isolate, one-way, ring, layout, cut, heal, kill, lose-disk, backup, restore, restart, pause, resume, disk, loss, duplicate, clock, configure, join, leave, remove and replace";
const TUNING: &str = "configure needs a node or all, and then fanout, interval or strategy, each followed by its value";
const KINDS: &str = "one, majority, minority-third and majorities-ring";
/// About thirty years: longer than any run, and far from overflowing [`Micros`].
const SECONDS_MAX: f64 = 1e9;
/// A layout takes one event for each blocked link.
const LAYOUT_NODES_MAX: usize = 100;

/// Reads a schedule file.
///
/// One event per line: `<seconds> <what> [arguments]`. `#` starts a comment, and blank lines are allowed. Seconds count
/// from the first moment at which an operation can be invoked, and may have decimals.
///
/// ```text
/// 0   loss 0.3                     # share of messages lost from now on
/// 0   duplicate 0.1                # share of messages that arrive twice from now on
/// 2.5 partition one n3             # isolates n3, or a random node if none is given
/// 4   partition majorities-ring    # replaces the previous partition
/// 5   isolate n1 n2                # isolates both from the rest; replaces the previous partition
/// 5   one-way n1 n2                # nothing gets from n1 and n2 to the rest; replaces the previous partition
/// 5   ring n3 n1 n0 n4 n2          # each sees its neighbours in this ring, so that it sees a majority
/// 5   layout grid                  # or star, line: only neighbours are linked; replaces the previous partition
/// 6   cut n1 n4                    # nothing from n1 to n4, in addition to the current partition
/// 7   heal                         # all links work again
/// 8   kill n1
/// 9   restart n1
/// 10  pause n2
/// 11  resume n2
/// 11  disk n2 full                 # or slow, stalls, fails, works; in simulation
/// 11  kill n3
/// 11  backup n3                    # copies the disk of a killed node
/// 11  restore n3                   # replaces the disk of a killed node with that copy
/// 11  lose-disk n3                 # it restarts with an empty disk
/// 12  clock n1 -61                  # the wall clock of n1 goes back by 61 s, in simulation
/// 13  configure all interval 500 fanout 3
/// 14  configure n1 strategy relay
/// 15  join n5                      # a new node starts, and one of the members lets it join
/// 16  join n6 n2                   # the same through n2
/// 17  leave n1                     # its process exits when it has left
/// 18  remove n2                    # it dies permanently, and a member is asked to remove it
/// 19  replace n3                   # it dies permanently, and a new process takes its name and place
/// ```
///
/// Lines may be in any order, so that the lines about one node can be grouped. The result is sorted by time;
/// simultaneous events keep their order in the file.
///
/// # Errors
/// The message gives the line number, the problem and what is allowed. An event that is invalid at its time, such as
/// killing a dead node, is also an error.
pub(crate) fn parse_schedule(text: &str, nodes: usize) -> Result<Vec<Scheduled>, String> {
    let mut events = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.split('#').next().unwrap_or_default();
        let parsed = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [seconds, "layout", ref shape @ ..] => expand_layout(seconds, shape, nodes),
            _ => parse_event(line).map(Vec::from_iter),
        };
        let parsed = parsed.map_err(|why| format!("line {number}: {why}"))?;
        events.extend(parsed.into_iter().map(|event| (number, event)));
    }
    events.sort_by_key(|(_, event)| event.at_us);

    let mut active = ActiveFaults::new(nodes);
    for (number, event) in &events {
        active.apply(&event.what).map_err(|why| format!("line {number}: {why}"))?;
    }
    Ok(events.into_iter().map(|(_, event)| event).collect())
}

/// Expands a layout into the events that block every link between nodes that are not neighbours.
fn expand_layout(seconds: &str, shape: &[&str], nodes: usize) -> Result<Vec<Scheduled>, String> {
    if nodes > LAYOUT_NODES_MAX {
        return Err(format!("a layout has at most {LAYOUT_NODES_MAX} nodes, not {nodes}"));
    }

    let width = nodes.saturating_sub(1).isqrt() + 1;
    let is_linked: &dyn Fn(usize, usize) -> bool = match shape {
        ["star"] => &|a, b| a == 0 || b == 0,
        ["line"] => &|a, b| a.abs_diff(b) == 1,
        ["grid"] => &|a, b| (a / width).abs_diff(b / width) + (a % width).abs_diff(b % width) == 1,
        _ => return Err("a layout must be star, line or grid, such as 0 layout grid".to_owned()),
    };

    let at_us = parse_time(seconds)?;
    let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
    let cuts = links.filter(|&(from, to)| from != to && !is_linked(from, to)).map(|(from, to)| Planned::Cut(from, to));
    Ok(std::iter::once(Planned::Heal).chain(cuts).map(|what| Scheduled { at_us, what }).collect())
}

/// Parses one line, without its comment. Returns `None` for a blank line. Does not check that the nodes exist.
///
/// # Errors
/// The line is malformed. The message says what is allowed.
pub(crate) fn parse_event(line: &str) -> Result<Option<Scheduled>, String> {
    let mut words = line.split_whitespace();
    let Some(seconds) = words.next() else {
        return Ok(None);
    };
    let at_us = parse_time(seconds)?;
    let what = words.next().ok_or_else(|| format!("no event at {seconds}; the events are {EVENTS}"))?;
    let what = event(what, &mut words)?;
    match words.next() {
        Some(word) => Err(format!("unexpected word '{word}'")),
        None => Ok(Some(Scheduled { at_us, what })),
    }
}

/// The line that [`parse_event`] reads as this event.
#[must_use]
pub(crate) fn event_line(event: &Scheduled) -> String {
    let one = |what: &str, node: &usize| format!("{what} n{node}");
    let several = |what: &str, nodes: &[usize]| {
        std::iter::once(what.to_owned())
            .chain(nodes.iter().map(|node| format!("n{node}")))
            .collect::<Vec<_>>()
            .join(" ")
    };

    let what = match &event.what {
        Planned::Partition(kind, victim) => {
            several(&format!("partition {}", name(kind)), victim.as_ref().map_or(&[], std::slice::from_ref))
        }
        Planned::Isolate(nodes) => several("isolate", nodes),
        Planned::OneWay(nodes) => several("one-way", nodes),
        Planned::Ring(order, None) => several("ring", order),
        Planned::Ring(order, Some(directions)) => several(&format!("ring {directions}"), order),
        Planned::Cut(from, to) => format!("cut n{from} n{to}"),
        Planned::Heal => "heal".to_owned(),
        Planned::Kill(node) => one("kill", node),
        Planned::LoseDisk(node) => one("lose-disk", node),
        Planned::Backup(node) => one("backup", node),
        Planned::Restore(node) => one("restore", node),
        Planned::Disk(node, state) => format!("disk n{node} {}", name(state)),
        Planned::Restart(node) => one("restart", node),
        Planned::Pause(node) => one("pause", node),
        Planned::Resume(node) => one("resume", node),
        Planned::Loss(share) => format!("loss {share}"),
        Planned::Duplicate(share) => format!("duplicate {share}"),
        Planned::Clock(node, ClockChange::Jump(us)) => format!("clock n{node} {}", *us as f64 / SECOND as f64),
        Planned::Clock(node, ClockChange::Rate(rate)) => format!("clock n{node} rate {rate}"),
        Planned::Clock(node, ClockChange::Right) => format!("clock n{node} right"),
        Planned::Join(node, None) => one("join", node),
        Planned::Join(node, Some(through)) => format!("join n{node} n{through}"),
        Planned::Leave(node) => one("leave", node),
        Planned::Remove(node) => one("remove", node),
        Planned::Replace(node) => one("replace", node),
        Planned::Configure(node, Tuning { fanout, interval_ms, strategy }) => {
            let who = node.map_or("all".to_owned(), |node| format!("n{node}"));
            let fanout = fanout.map(|fanout| format!(" fanout {fanout}"));
            let interval = interval_ms.map(|ms| format!(" interval {ms}"));
            let strategy = strategy.as_ref().map(|name| format!(" strategy {name}"));
            let tuning: String = [fanout, interval, strategy].into_iter().flatten().collect();
            format!("configure {who}{tuning}")
        }
    };
    format!("{} {what}", at(event.at_us))
}

/// Formats a time for the start of a line: seconds with microsecond precision.
#[must_use]
pub(crate) fn at(at_us: Micros) -> String {
    format!("{}.{:06}", at_us / SECOND, at_us % SECOND)
}

fn name(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().map_or_default(|value| value.get_name().to_owned())
}

fn event(what: &str, words: &mut SplitWhitespace<'_>) -> Result<Planned, String> {
    Ok(match what {
        "partition" => Planned::Partition(parse_partition_kind(words.next())?, words.next().map(node).transpose()?),
        "isolate" => Planned::Isolate(words.map(node).collect::<Result<_, _>>()?),
        "one-way" => Planned::OneWay(words.map(node).collect::<Result<_, _>>()?),
        "ring" => parse_ring(words)?,
        "cut" => Planned::Cut(required_node(words, "cut")?, required_node(words, "cut")?),
        "heal" => Planned::Heal,
        "kill" => Planned::Kill(required_node(words, "kill")?),
        "lose-disk" => Planned::LoseDisk(required_node(words, "lose-disk")?),
        "backup" => Planned::Backup(required_node(words, "backup")?),
        "restore" => Planned::Restore(required_node(words, "restore")?),
        "disk" => Planned::Disk(required_node(words, "disk")?, parse_disk_state(words.next())?),
        "restart" => Planned::Restart(required_node(words, "restart")?),
        "pause" => Planned::Pause(required_node(words, "pause")?),
        "resume" => Planned::Resume(required_node(words, "resume")?),
        "loss" => Planned::Loss(parse_share(words.next())?),
        "duplicate" => Planned::Duplicate(parse_share(words.next())?),
        "clock" => Planned::Clock(required_node(words, "clock")?, parse_clock(words)?),
        "configure" => parse_configure(words)?,
        "join" => Planned::Join(required_node(words, "join")?, words.next().map(node).transpose()?),
        "leave" => Planned::Leave(required_node(words, "leave")?),
        "remove" => Planned::Remove(required_node(words, "remove")?),
        "replace" => Planned::Replace(required_node(words, "replace")?),
        word => return Err(format!("unknown event '{word}'; the events are {EVENTS}")),
    })
}

/// Parses the order of a ring, preceded by a seed if links are blocked in one direction only.
fn parse_ring(words: &mut SplitWhitespace<'_>) -> Result<Planned, String> {
    let mut words = words.peekable();
    let directions = words.peek().and_then(|word| word.parse::<u64>().ok());
    if directions.is_some() {
        words.next();
    }
    let order = words.map(node).collect::<Result<_, _>>()?;
    Ok(Planned::Ring(order, directions))
}

fn parse_clock(words: &mut SplitWhitespace<'_>) -> Result<ClockChange, String> {
    match words.next() {
        Some("right") => Ok(ClockChange::Right),
        Some("rate") => {
            let rate = words.next().and_then(|word| word.parse::<f64>().ok()).filter(|rate| (0.0..=1e3).contains(rate));
            let wrong = "a clock rate must be from 0 to 1000, such as clock n1 rate 0.5".to_owned();
            rate.map(ClockChange::Rate).ok_or(wrong)
        }
        word => parse_jump(word).map(ClockChange::Jump),
    }
}

fn parse_jump(word: Option<&str>) -> Result<i64, String> {
    let word = word.ok_or_else(|| "missing the clock jump in seconds, such as -61".to_owned())?;
    match word.parse::<f64>().map(|seconds| (seconds * SECOND as f64).round()) {
        Ok(us) if us.abs() <= FAR_JUMP_US as f64 => Ok(us as i64),
        Ok(_) | Err(_) => Err(format!("'{word}' is not a clock jump in seconds, such as -61")),
    }
}

fn parse_disk_state(word: Option<&str>) -> Result<DiskState, String> {
    let state = word.and_then(|word| DiskState::from_str(word, false).ok());
    state.ok_or_else(|| "a disk state must be works, slow, stalls, full or fails, such as disk n1 full".to_owned())
}

fn parse_configure(words: &mut SplitWhitespace<'_>) -> Result<Planned, String> {
    let who = words.next().ok_or_else(|| TUNING.to_owned())?;
    let who = if who == "all" { None } else { Some(node(who)?) };

    let mut tuning = Tuning::default();
    while let Some(what) = words.next() {
        let value = words.next().ok_or_else(|| TUNING.to_owned())?;
        let number = || value.parse::<u32>().map_err(|_| format!("'{value}' is not a valid {what}"));
        match what {
            "fanout" => tuning.fanout = Some(number()?),
            "interval" => tuning.interval_ms = Some(number()?),
            "strategy" => tuning.strategy = Some(parse_strategy(value)?),
            _ => return Err(TUNING.to_owned()),
        }
    }

    if tuning == Tuning::default() { Err(TUNING.to_owned()) } else { Ok(Planned::Configure(who, tuning)) }
}

fn parse_strategy(word: &str) -> Result<String, String> {
    let names = Strategy::ALL.map(Strategy::name);
    if !names.contains(&word) {
        return Err(format!("unknown strategy '{word}'; the strategies are {}", names.join(" and ")));
    }
    Ok(word.to_owned())
}

fn parse_time(word: &str) -> Result<Micros, String> {
    match word.parse::<f64>() {
        Ok(seconds) if (0.0..=SECONDS_MAX).contains(&seconds) => Ok((seconds * SECOND as f64).round() as Micros),
        Ok(_) | Err(_) => {
            Err(format!("'{word}' is not a time; a line starts with seconds from 0 to {SECONDS_MAX}, such as 2.5"))
        }
    }
}

fn parse_partition_kind(word: Option<&str>) -> Result<PartitionKind, String> {
    let word = word.ok_or_else(|| format!("a partition needs a kind: {KINDS}"))?;
    PartitionKind::from_str(word, false)
        .map_err(|_| format!("unknown kind of partition '{word}'; the kinds are {KINDS}"))
}

fn required_node(words: &mut SplitWhitespace<'_>, what: &str) -> Result<usize, String> {
    let form = if what == "cut" { "two nodes, such as cut n1 n4" } else { "one node, such as n1" };
    node(words.next().ok_or_else(|| format!("{what} needs {form}"))?)
}

/// Parses a node name. Whether the node exists is checked later.
fn node(word: &str) -> Result<usize, String> {
    let digits = word.strip_prefix('n').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let number = digits.and_then(|digits| digits.parse::<u32>().ok());
    // `n01` would be a second name of `n1`.
    let number = number.filter(|number| format!("n{number}") == word);
    number.map(|number| number as usize).ok_or_else(|| format!("'{word}' is not a node; nodes are named n0, n1, …"))
}

fn parse_share(word: Option<&str>) -> Result<f64, String> {
    let word = word.ok_or_else(|| "missing a fraction from 0 to 1".to_owned())?;
    let share = word.parse::<f64>().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("'{word}' is not a fraction from 0 to 1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layout_leaves_only_the_links_between_neighbours() {
        let neighbours = |shape: &str, from: usize| -> Vec<usize> {
            let events = parse_schedule(&format!("2 layout {shape} # of eight"), 8).unwrap();
            assert_eq!(events[0], Scheduled { at_us: 2 * SECOND, what: Planned::Heal });
            (0..8)
                .filter(|to| *to != from && events.iter().all(|event| event.what != Planned::Cut(from, *to)))
                .collect()
        };
        assert_eq!([0, 4].map(|node| neighbours("star", node)), [vec![1, 2, 3, 4, 5, 6, 7], vec![0]]);
        assert_eq!([0, 4].map(|node| neighbours("line", node)), [vec![1], vec![3, 5]]);
        assert_eq!([2, 4].map(|node| neighbours("grid", node)), [vec![1, 5], vec![1, 3, 5, 7]]);
        assert!(parse_schedule("0 layout", 8).unwrap_err().contains("star, line or grid"));
        assert!(parse_schedule("0 layout line", 101).unwrap_err().contains("at most 100 nodes"));
    }

    #[test]
    fn every_event_round_trips() {
        let text = "\
# A schedule with everything in it.
0 loss 0.3
0 duplicate 0.1

2.5 partition one n3 # cut off
2.500001 partition majorities-ring
3 isolate n1 n2
3 one-way n1 n2
3 ring n1 n0 n4 n2 n3
3 ring 77 n1 n0 n4 n2 n3
\t3.5  cut   n1 n4
5 heal
6 kill n1
8 restart n1
9 pause n2
11 resume n2
11 disk n2 full
11 kill n3
11 backup n3
11 restore n3
11 lose-disk n3
12 clock n1 -61.5
13 configure all interval 500 fanout 3
13 configure n1 strategy relay
15 join n5
16 join n6 n2
17 leave n1
18 remove n2
19 replace n3
";
        let expected = [
            (0, Planned::Loss(0.3)),
            (0, Planned::Duplicate(0.1)),
            (2_500_000, Planned::Partition(PartitionKind::One, Some(3))),
            (2_500_001, Planned::Partition(PartitionKind::MajoritiesRing, None)),
            (3_000_000, Planned::Isolate(vec![1, 2])),
            (3_000_000, Planned::OneWay(vec![1, 2])),
            (3_000_000, Planned::Ring(vec![1, 0, 4, 2, 3], None)),
            (3_000_000, Planned::Ring(vec![1, 0, 4, 2, 3], Some(77))),
            (3_500_000, Planned::Cut(1, 4)),
            (5_000_000, Planned::Heal),
            (6_000_000, Planned::Kill(1)),
            (8_000_000, Planned::Restart(1)),
            (9_000_000, Planned::Pause(2)),
            (11_000_000, Planned::Resume(2)),
            (11_000_000, Planned::Disk(2, DiskState::Full)),
            (11_000_000, Planned::Kill(3)),
            (11_000_000, Planned::Backup(3)),
            (11_000_000, Planned::Restore(3)),
            (11_000_000, Planned::LoseDisk(3)),
            (12_000_000, Planned::Clock(1, ClockChange::Jump(-61_500_000))),
            (13_000_000, Planned::Configure(None, Tuning { fanout: Some(3), interval_ms: Some(500), strategy: None })),
            (
                13_000_000,
                Planned::Configure(Some(1), Tuning { strategy: Some("relay".to_owned()), ..Tuning::default() }),
            ),
            (15_000_000, Planned::Join(5, None)),
            (16_000_000, Planned::Join(6, Some(2))),
            (17_000_000, Planned::Leave(1)),
            (18_000_000, Planned::Remove(2)),
            (19_000_000, Planned::Replace(3)),
        ];
        let expected = expected.map(|(at_us, what)| Scheduled { at_us, what }).to_vec();
        assert_eq!(parse_schedule(text, 5).as_ref(), Ok(&expected));
        let written: Vec<_> = expected.iter().map(event_line).collect();
        assert_eq!(parse_schedule(&written.join("\n"), 5), Ok(expected), "{written:#?}");
        assert_eq!(parse_schedule("", 5), Ok(Vec::new()));
        assert_eq!(parse_schedule("# nothing\r\n\r\n", 5), Ok(Vec::new()));
    }

    #[test]
    fn events_are_sorted_by_time() {
        let text = "6 kill n1\n8 restart n1\n1 pause n0\n7 resume n0\n8 kill n1\n8 restart n1\n";
        let events = parse_schedule(text, 2).expect("a valid schedule");
        let times: Vec<_> = events.iter().map(|event| event.at_us / SECOND).collect();
        assert_eq!(times, [1, 6, 7, 8, 8, 8]);
        let last: Vec<_> = events[3..].iter().map(|event| event.what.clone()).collect();
        assert_eq!(last, [Planned::Restart(1), Planned::Kill(1), Planned::Restart(1)]);
    }

    #[test]
    fn errors_name_the_line_and_the_allowed_values() {
        let wrong = [
            (
                "\n# x\nsoon heal",
                "line 3: 'soon' is not a time; a line starts with seconds from 0 to 1000000000, such as 2.5",
            ),
            ("-1 heal", "line 1: '-1' is not a time; a line starts with seconds from 0 to 1000000000, such as 2.5"),
            ("NaN heal", "line 1: 'NaN' is not a time; a line starts with seconds from 0 to 1000000000, such as 2.5"),
            (
                "1e300 heal",
                "line 1: '1e300' is not a time; a line starts with seconds from 0 to 1000000000, such as 2.5",
            ),
            (
                "1",
                "line 1: no event at 1; the events are partition, isolate, one-way, ring, layout, cut, heal, kill, \
                 lose-disk, backup, restore, restart, pause, resume, disk, loss, duplicate, clock, configure, join, leave, remove and replace",
            ),
            (
                "1 explode",
                "line 1: unknown event 'explode'; the events are partition, isolate, one-way, ring, layout, cut, heal, kill, \
                 lose-disk, backup, restore, restart, pause, resume, disk, loss, duplicate, clock, configure, join, leave, remove and replace",
            ),
            ("1 partition", "line 1: a partition needs a kind: one, majority, minority-third and majorities-ring"),
            (
                "1 partition half",
                "line 1: unknown kind of partition 'half'; the kinds are one, majority, minority-third and majorities-ring",
            ),
            ("1 partition one 3", "line 1: '3' is not a node; nodes are named n0, n1, …"),
            ("1 kill n+1", "line 1: 'n+1' is not a node; nodes are named n0, n1, …"),
            ("1 kill n01", "line 1: 'n01' is not a node; nodes are named n0, n1, …"),
            ("1 kill n", "line 1: 'n' is not a node; nodes are named n0, n1, …"),
            ("1 lose-disk n1", "line 1: n1 is running; 'kill n1' must come before its disk is lost"),
            (
                "1 disk n1 empty",
                "line 1: a disk state must be works, slow, stalls, full or fails, such as disk n1 full",
            ),
            ("1 backup n1", "line 1: n1 is running; 'kill n1' must come before a backup or a restore"),
            ("1 kill n1\n2 restore n1", "line 2: n1 has no backup; 'backup n1' must come before this"),
            ("1 kill", "line 1: kill needs one node, such as n1"),
            ("1 cut n1", "line 1: cut needs two nodes, such as cut n1 n4"),
            ("1 kill n1 n2", "line 1: unexpected word 'n2'"),
            ("1 loss", "line 1: missing a fraction from 0 to 1"),
            ("1 clock n1", "line 1: missing the clock jump in seconds, such as -61"),
            ("1 clock n1 back", "line 1: 'back' is not a clock jump in seconds, such as -61"),
            ("1 configure all strategy x", "line 1: unknown strategy 'x'; the strategies are rumor and relay"),
            (
                "1 configure n1",
                "line 1: configure needs a node or all, and then fanout, interval or strategy, each followed by its value",
            ),
            ("1 configure n5 fanout 1", "line 1: n5 does not exist; the nodes are n0 to n4"),
            ("1 loss 30", "line 1: '30' is not a fraction from 0 to 1"),
            ("1 duplicate x", "line 1: 'x' is not a fraction from 0 to 1"),
            ("1 kill n5", "line 1: n5 does not exist; the nodes are n0 to n4"),
            ("1 isolate", "line 1: at least one node is needed"),
            ("1 isolate n1 n1", "line 1: n1 is named twice"),
            ("1 ring n1 n2", "line 1: a ring needs every node once, in the order of the ring"),
            ("1 partition majorities-ring n1", "line 1: majorities-ring isolates no side, so it takes no node"),
        ];

        for (text, why) in wrong {
            assert_eq!(parse_schedule(text, 5), Err(why.to_owned()), "{text}");
        }
    }

    #[test]
    fn conflicting_events_are_rejected_with_their_line() {
        let invalid = [
            ("3 kill n1\n1 kill n1", "line 1: n1 is dead; only 'restart n1' can come before this"),
            ("1 restart n1", "line 1: n1 was not killed, so it cannot be restarted"),
            ("2 restart n1\n3 kill n1", "line 1: n1 was not killed, so it cannot be restarted"),
            ("1 kill n1\n2 pause n1", "line 2: n1 is dead; only 'restart n1' can come before this"),
            ("1 pause n1\n2 kill n1", "line 2: n1 is paused; 'resume n1' must come before this"),
            ("1 kill n1\n2 resume n1", "line 2: n1 is not paused, so it cannot be resumed"),
            ("1 join n4", "line 1: n4 is not new; a joining node needs a name that was never used"),
            ("1 remove n4\n2 join n4", "line 2: n4 is not new; a joining node needs a name that was never used"),
            ("1 join n2000", "line 1: n2000 is out of range; new nodes are n5 to n1004"),
            ("1 remove n1\n2 leave n1", "line 2: n1 has departed permanently"),
            ("1 leave n1\n2 replace n1", "line 2: n1 was already asked to leave"),
            ("1 leave n5\n2 join n5", "line 1: n5 does not exist; the nodes are n0 to n4"),
        ];

        for (text, why) in invalid {
            assert_eq!(parse_schedule(text, 5), Err(why.to_owned()), "{text}");
        }
    }

    #[test]
    fn the_largest_random_clock_jumps_can_be_replayed() {
        for (line, us) in [("1 clock n0 1261440000", FAR_JUMP_US), ("1 clock n0 -1261439999.999999", 1 - FAR_JUMP_US)] {
            let event = parse_event(line).unwrap().unwrap();
            assert_eq!(event.what, Planned::Clock(0, ClockChange::Jump(us)));
            assert_eq!(parse_event(&event_line(&event)), Ok(Some(event)));
        }
    }
}
