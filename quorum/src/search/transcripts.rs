//! Runs the scripts in `quorum/transcripts`, one per rule, and compares their output with the recorded one.
//! `quorum/transcripts/README.md` explains the commands. The runs compare exact times, so they are not reseeded.

use std::fs;
use std::path::PathBuf;

use rumormill_sim::{Condition, Micros};

use super::RULES;
use super::dice::Dice;
use super::network::Cut;
use super::outside::Milestone;
use super::process::Process;
use super::setup::{MS, SECOND, Setup, seat_of};
use super::world::World;
use crate::rule::{Rule, SWITCHED_OFF};

const SEED: u64 = 1;
const OUTPUT_INDENT: &str = "    ";
const MILESTONE_TIMEOUT_US: Micros = 20 * SECOND;

fn parse_duration(text: &str) -> Micros {
    match text.strip_suffix("ms") {
        Some(ms) => ms.parse::<Micros>().unwrap() * MS,
        None => text.strip_suffix('s').unwrap().parse::<Micros>().unwrap() * SECOND,
    }
}

fn start_cluster(size: &str, options: &[&str]) -> World {
    let mut setup = Setup::calm(size.parse().unwrap());
    for option in options {
        match option.split_once('=').unwrap() {
            ("library", name) => setup.first_library = seat_of(name),
            ("fast-clock", name) => setup.clocks[seat_of(name)].offset_us = 100 * SECOND as i64,
            ("detection", duration) => setup.detection_us = parse_duration(duration),
            _ => panic!("unknown option {option}"),
        }
    }

    let mut world = World::new(setup, Dice::new(SEED));
    world.outside.logs_writes = true;
    world.settle();
    world
}

/// Returns whether the script has to show the output of this command.
fn execute(world: &mut World, words: &[&str]) -> bool {
    let seats = |names: &[&str]| Vec::from_iter(names.iter().map(|name| seat_of(name)));
    match *words {
        ["command", name] => world.act(seat_of(name), Process::run_command),
        ["commands", name, count] => {
            for _ in 0..count.parse().unwrap() {
                world.act(seat_of(name), Process::run_command);
            }
            return false;
        }
        ["read", name] => world.act(seat_of(name), |process, outside| process.run_read(None, outside)),
        ["write", name] => world.act(seat_of(name), Process::run_write),
        ["leave", name] => world.request_leave(seat_of(name)),
        ["resume", name] => world.start(seat_of(name)),
        ["run", duration] => world.run(parse_duration(duration)),
        ["skip", duration] => {
            world.run(parse_duration(duration));
            return false;
        }
        ["settle"] => world.settle(),
        ["await", milestone] => {
            let milestone = match milestone {
                "take-over" => Milestone::TakeOver,
                "discard" => Milestone::Discard,
                "restore" => Milestone::Restore,
                _ => panic!("unknown milestone {milestone}"),
            };
            world.await_milestone(MILESTONE_TIMEOUT_US, milestone);
        }
        _ => {
            match *words {
                ["start", name] => world.start(seat_of(name)),
                ["crash", name] => world.crash(seat_of(name)),
                ["wipe", name] => world.wipe(seat_of(name)),
                ["pause", name] => world.pause(seat_of(name)),
                ["stall", name] => world.set_disk(seat_of(name), Condition::Stands),
                ["isolate", ref names @ ..] => world.isolate(&seats(names), Cut::Everything),
                ["starve", name] => world.isolate(&[seat_of(name)], Cut::Gossip),
                ["link", name, ref others @ ..] => world.cut(&[seat_of(name)], &seats(others), Cut::Nothing),
                ["heal"] => world.heal(),
                _ => panic!("unknown command {words:?}"),
            }
            return false;
        }
    }
    true
}

/// Returns the script with its output, and the failure of the run, if any. The cluster starts with all rules.
fn run(script: &[&str], switched_off: Option<Rule>) -> (String, Option<String>) {
    let start = script.iter().position(|line| line.starts_with("cluster ")).expect("a script starts with `cluster`");
    let words = Vec::from_iter(script[start].split_whitespace());
    let mut world = start_cluster(words[1], &words[2..]);
    let mut text = script[..=start].join("\n") + "\n";

    SWITCHED_OFF.set(switched_off);
    for line in &script[start + 1..] {
        text += &format!("{line}\n");
        let words = Vec::from_iter(line.split_whitespace());
        if matches!(words[..], [] | ["#", ..]) {
            continue;
        }

        world.outside.log.clear();
        let is_shown = execute(&mut world, &words);
        for event in world.outside.log.iter().filter(|_| is_shown) {
            text += &format!("{OUTPUT_INDENT}{event}\n");
        }
    }
    world.finish();
    SWITCHED_OFF.set(None);

    let failure = world.outside.violation.map(|violation| match violation.rule {
        Some(rule) => format!("{rule:?} fails at {}", violation.text),
        None => violation.text,
    });
    (text, failure)
}

fn path_of(rule: Rule) -> PathBuf {
    let mut name = String::new();
    for letter in format!("{rule:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    PathBuf::from(format!("{}/transcripts/{name}.txt", env!("CARGO_MANIFEST_DIR")))
}

#[test]
fn each_rule_has_a_transcript_that_fails_without_it() {
    const VERDICT: &str = "Without the rule: ";
    let mut wrong = Vec::new();
    for rule in RULES {
        let path = path_of(rule);
        let recorded = fs::read_to_string(&path).unwrap();
        let is_input = |line: &&str| !line.starts_with(OUTPUT_INDENT) && !line.starts_with(VERDICT);
        let script = Vec::from_iter(recorded.lines().filter(is_input));

        let (mut text, failure) = run(&script, None);
        wrong.extend(failure.map(|why| format!("{rule:?} fails with all rules: {why}")));
        match run(&script, Some(rule)) {
            (_, Some(why)) => text += &format!("{VERDICT}{why}\n"),
            (text, None) => wrong.push(format!("{rule:?} passes without its rule:\n{text}")),
        }

        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&path, text).unwrap();
        } else if text != recorded {
            wrong.push(format!("{} has changed; UPDATE_EXPECT=1 rewrites it to:\n{text}", path.display()));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
