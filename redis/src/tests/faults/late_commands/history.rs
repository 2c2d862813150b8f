//! Clients that change one set, and the checks of what they see.
//!
//! Each transaction adds a new member, and some also remove an acknowledged one. Its member thus shows whether a
//! transaction has taken effect, and a missing member needs a transaction that explains it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

use super::super::world::{NAMES, World};
use super::{has_key, put};

/// A primary is read in one of this many steps, and in the first step of each term.
const READ_INTERVAL: usize = 20;

enum Command {
    Add(String),
    /// With the members that were acknowledged before it was sent.
    Read(BTreeSet<String>),
}

struct Pending {
    command: Command,
    at: usize,
    /// The term of the node when the command was sent. `None` if it ended before the command had surely reached it.
    term: Option<u64>,
    reply: JoinHandle<String>,
}

#[derive(Default)]
pub(super) struct History {
    pending: Vec<Pending>,
    /// The number of the next member or key.
    next: usize,
    /// The term in which each transaction has run, if at all, by its member. It is not known for all.
    terms: BTreeMap<String, u64>,
    acknowledged: BTreeSet<String>,
    /// The member that each transaction removes.
    removals: BTreeMap<String, String>,
    /// The members that a primary has served without, each with the earliest term that did.
    absent: BTreeMap<String, u64>,
    read_terms: BTreeSet<u64>,
    /// The writes of the other interfaces.
    pending_keys: Vec<(String, JoinHandle<bool>)>,
    keys: Vec<String>,
}

impl World {
    /// The term in which a node executes commands. While full disks leave no majority, a primary serves reads although
    /// its term may never be confirmed, so they promise nothing.
    fn term(&self, at: usize) -> Option<u64> {
        let process = self.processes[at].as_ref()?.node.handle.status().process();
        process.election.term_ended.as_ref().filter(|_| process.election.full_disks.is_none())?;
        Some(process.election.ballot.claim_of(NAMES[at])?.since)
    }
}

fn members_of(reply: &str) -> Option<BTreeSet<String>> {
    reply.starts_with('*').then(|| reply.split(' ').skip(1).map(String::from).collect())
}

impl History {
    /// Sends some commands, lets the world take a step, and checks the replies.
    pub(super) fn step(&mut self, world: &mut World) {
        let first_new = self.pending.len();
        for at in (0..NAMES.len()).filter(|at| world.is_running(*at)).collect::<Vec<_>>() {
            if let Some(term) = world.term(at) {
                self.send_commands(world, at, term);
            }
            if world.below(16) == 0 {
                let key = format!("key:{}", self.take_number());
                self.pending_keys.push((key.clone(), put(world, at, &key)));
            }
        }

        world.advance();

        // A node that has lost its term in this step may forward the command to a successor.
        for pending in &mut self.pending[first_new..] {
            pending.term = pending.term.filter(|term| world.term(pending.at) == Some(*term));
            if let (Command::Add(member), Some(term)) = (&pending.command, pending.term) {
                self.terms.insert(member.clone(), term);
            }
        }
        self.collect_replies();
    }

    fn take_number(&mut self) -> usize {
        self.next += 1;
        self.next
    }

    fn send_commands(&mut self, world: &mut World, at: usize, term: u64) {
        let is_new_term = self.read_terms.insert(term);
        if is_new_term || world.below(READ_INTERVAL) == 0 {
            let reply = world.send(at, "SMEMBERS set").unwrap();
            self.pending.push(Pending {
                command: Command::Read(self.acknowledged.clone()),
                at,
                term: Some(term),
                reply,
            });
        }
        if world.below(3) > 0 {
            return;
        }

        // The members of removing transactions stay, so that they can explain their removals.
        let number = self.take_number();
        let victim =
            self.acknowledged.range(format!("a{}", world.below(number))..).next().filter(|it| it.starts_with('a'));
        let (member, command) = match victim.filter(|_| world.below(3) == 0) {
            Some(victim) => {
                let member = format!("r{number}");
                self.removals.insert(member.clone(), victim.clone());
                (member, format!("MULTI\nSADD set r{number}\nSREM set {victim}\nEXEC"))
            }
            None => (format!("a{number}"), format!("SADD set a{number}")),
        };
        let reply = world.send(at, &command).unwrap();
        self.pending.push(Pending { command: Command::Add(member), at, term: Some(term), reply });
    }

    fn collect_replies(&mut self) {
        let finished: Vec<_> = self.pending.extract_if(.., |pending| pending.reply.is_finished()).collect();
        for Pending { command, term, reply, .. } in finished {
            let reply = reply.now_or_never().unwrap().unwrap_or_default();
            match (command, term) {
                (Command::Add(member), _) if reply.starts_with([':', '*']) && !reply.contains('-') => {
                    self.acknowledged.insert(member);
                }
                (Command::Read(acknowledged), Some(term)) => {
                    if let Some(found) = members_of(&reply) {
                        self.check_read(&found, &acknowledged, term);
                    }
                }
                _ => {}
            }
        }

        for (key, write) in self.pending_keys.extract_if(.., |(_, write)| write.is_finished()) {
            if write.now_or_never().unwrap().unwrap_or(false) {
                self.keys.push(key);
            }
        }
    }

    /// Checks the set that the primary of `term` has served.
    fn check_read(&mut self, found: &BTreeSet<String>, acknowledged: &BTreeSet<String>, term: u64) {
        let done = self.removals.iter().filter(|(member, _)| found.contains(*member));
        let removed: BTreeSet<_> = done.map(|(_, victim)| victim).collect();
        let shows = |member: &String| found.contains(member) || removed.contains(member);

        for victim in &removed {
            assert!(!found.contains(*victim), "term {term} has a part of the transaction that removes {victim}");
        }
        // A deposed primary does not know the writes of later terms.
        for member in acknowledged.iter().filter(|member| self.terms.get(*member).is_some_and(|own| *own <= term)) {
            assert!(shows(member), "term {term} has lost the acknowledged member {member}");
        }
        for (member, since) in self.absent.iter().filter(|(_, since)| **since <= term) {
            assert!(!found.contains(member), "{member} is late: term {since} has served without it, and {term} has it");
        }

        for (member, _) in self.terms.iter().filter(|(member, own)| **own < term && !shows(member)) {
            let since = self.absent.entry(member.clone()).or_insert(term);
            *since = term.min(*since);
        }
    }

    /// Checks a cluster that has settled. Returns how many transactions have never taken effect.
    pub(super) fn check_end(mut self, world: &mut World) -> usize {
        self.collect_replies();
        let primary = world.primaries()[0];
        let found = members_of(&world.ask(primary, "SMEMBERS set")).unwrap();

        // Every term is over, and the terms of all members are known to be no later.
        for member in &self.acknowledged {
            self.terms.entry(member.clone()).or_insert(0);
        }
        self.check_read(&found, &self.acknowledged.clone(), u64::MAX);

        for at in (0..NAMES.len()).filter(|at| world.is_running(*at)).collect::<Vec<_>>() {
            let missing: Vec<_> = self.keys.iter().filter(|key| !has_key(world, at, key)).collect();
            assert!(missing.is_empty(), "{} has lost the acknowledged writes {missing:?}", NAMES[at]);
        }
        world.until(30, World::agrees);
        self.absent.len()
    }
}
