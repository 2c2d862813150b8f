//! Ordinary operation in a store that is 50 to 90 % full: renewed sessions, a cache that turns over, counters of
//! all types and deletions. Some nodes only read. Up to two faults overlap: maintenance stops that outlast the TTL, partitions,
//! single broken links, pauses, old disks, and one wrong clock.
//!
//! A session that is renewed in time never vanishes, a logout stays, and an expired key never returns. Clients move to
//! another node only if it has their latest renewal, so no key is written concurrently except by a logout.
//!
//! Two limits of `docs/concepts/deletion.md` are excused, each recognized by its cause: see `World::expires_late` and
//! `World::has_overflowed`.

use std::sync::atomic::{AtomicU64, Ordering};

use super::super::schedules::{State, seeds};
use super::*;
use crate::support::Rng;

const SLOTS: usize = 240;
const SESSIONS: usize = 12;
const TTL_MS: u64 = 5_000;
const CACHE_TTL_MS: u64 = 3_000;
const TICK_MS: u64 = 250;
/// A copy expires late by its transit time, which includes a pause that is too short to be detected.
const LATENESS_MS: u64 = 2_000;
/// The slots that the sessions and the counters use at most.
const OTHER_SLOTS: usize = 3 * SESSIONS + 30;

/// How many runs have reached each of the two limits.
static EXCUSED: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

type Checked = Result<(), String>;

struct Session {
    /// The node that acknowledged the last renewal.
    home: usize,
    deadline_ms: u64,
    /// Whether the client still renews it.
    is_active: bool,
    logged_out_on: Option<usize>,
    /// Since when each node is known to have stored it.
    seen_ms: Vec<Option<u64>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stopped(usize),
    Paused(usize),
    /// The nodes of this bit set are cut off from those of the second.
    Cut(u64, u64),
}

struct World {
    sim: Sim,
    rng: Rng,
    states: Vec<State>,
    /// Whether a node has caught up with a peer since it started.
    is_ready: Vec<bool>,
    writers: usize,
    backups: Vec<Disk>,
    /// Each with the time at which it ends.
    faults: Vec<(Fault, u64)>,
    /// The node whose clock has jumped, and by how much.
    jump: Option<(usize, i64)>,
    /// Set when a node restarts whose clock has jumped back, or when a pause ends that a small jump may conceal.
    expires_late: bool,
    /// Whether a node's table of holes has overflowed after more than one fault.
    has_overflowed: bool,
    fault_count: usize,
    sessions: Vec<Session>,
    /// The deadline of each cached page.
    pages: Vec<u64>,
    pages_per_tick: u64,
    total: i64,
    is_level_2: bool,
    /// The faults and the commands on sessions, for the report of a failure.
    history: Vec<String>,
}

impl World {
    fn new(seed: u64, level: u8) -> Self {
        let mut rng = Rng(seed);
        let nodes = [3, 3, 3, 4, 5][rng.below(5) as usize];
        // In the service, the budget runs out long before the slots do.
        let budget = StoreBudget { bytes: SLOTS, headroom: 0, entry_bytes: 1, key_copies: 0, value_copies: 0 };
        let budget = rng.chance(700).then_some(budget);
        let mut options = options(Strategy::ALL[seed as usize % 2], if budget.is_some() { 4 * SLOTS } else { SLOTS });
        options.feature_level = level;
        options.limits = options.limits.map(|limits| Limits { store_text_bytes: 1 << 16, ..limits });
        if rng.chance(300) {
            options.config.max_message_bytes = options.min_message_bytes(&options.limits.unwrap()) + 1_000;
        }
        let links = Links { loss: if rng.chance(200) { 0.05 } else { 0.0 }, ..LAN };
        let mut sim = Sim::start_with(vec![options; nodes], links, seed, true);
        sim.budget = budget;
        (0..nodes).for_each(|at| sim.restart(at));
        sim.wait_for_switch();
        let pages_per_tick = 2 + rng.below(4);
        let used = OTHER_SLOTS + (pages_per_tick * CACHE_TTL_MS / TICK_MS) as usize;
        for flag in used..SLOTS * (50 + rng.below(41) as usize) / 100 {
            sim.send(0, &format!("set flag{flag} x"));
        }
        sim.run_for_ms(1_000);
        Self {
            backups: (0..nodes).map(|at| sim.backup(at)).collect(),
            writers: nodes - rng.below(nodes as u64 - 1) as usize,
            states: vec![State::Running; nodes],
            is_ready: vec![true; nodes],
            faults: Vec::new(),
            jump: None,
            expires_late: false,
            has_overflowed: false,
            fault_count: 0,
            sessions: Vec::new(),
            pages: Vec::new(),
            total: 0,
            is_level_2: level == 2,
            history: Vec::new(),
            pages_per_tick,
            sim,
            rng,
        }
    }

    fn now_ms(&self) -> u64 {
        self.sim.now_us() / 1_000
    }

    fn record(&mut self, event: std::fmt::Arguments<'_>) {
        self.history.push(format!("{} ms: {event}", self.now_ms()));
    }

    fn serves(&self, at: usize) -> bool {
        self.states[at] == State::Running && self.is_ready[at]
    }

    /// A random node among the first `count` that serves clients.
    fn pick(&mut self, count: usize) -> Option<usize> {
        let start = self.rng.below(count as u64) as usize;
        (0..count).map(|step| (start + step) % count).find(|at| self.serves(*at))
    }

    /// The last reply, or `None` if the store is full.
    fn send(&mut self, at: usize, lines: &str) -> Option<String> {
        let reply = self.sim.try_run(at, lines).ok().and_then(|mut replies| replies.pop());
        if lines.contains(" s") {
            self.record(format_args!("n{at}: {lines} -> {reply:?}"));
        }
        reply
    }

    fn remaining_ms(&mut self, at: usize, name: &str) -> Option<u64> {
        self.sim.with(at, |watched, now| watched.node.member().unwrap().keys(now).get(&key(name))?.remaining_ms())
    }

    fn log_in(&mut self) {
        let (id, Some(home)) = (self.sessions.len(), self.pick(self.writers)) else { return };
        let login = match id % 6 {
            0 | 2 | 4 => format!("set s{id} x"),
            3 if self.is_level_2 => format!("hset s{id} f x & hincr s{id} g 1"),
            5 if self.is_level_2 => format!("zadd s{id} f 1 & zincr s{id} g 2"),
            _ => format!("hset s{id} f x g y"),
        };
        if self.send(home, &format!("{login} & expire s{id} {TTL_MS}")).is_some() {
            let (deadline_ms, seen_ms) = (self.now_ms() + TTL_MS, vec![None; self.sim.len()]);
            self.sessions.push(Session { home, deadline_ms, is_active: true, logged_out_on: None, seen_ms });
        }
    }

    fn use_session(&mut self, id: usize) {
        let (name, now_ms) = (format!("s{id}"), self.now_ms());
        let Session { home, deadline_ms, logged_out_on, .. } = self.sessions[id];
        let Some(other) = self.pick(self.writers) else { return };
        if self.rng.chance(40) && logged_out_on.is_none() {
            // The home node keeps renewing the session until the logout reaches it.
            let reply = self.sessions[id].seen_ms[other].and_then(|_| self.send(other, &format!("del {name}")));
            // A node that has lost the session's hole has nothing to delete.
            if reply.is_some_and(|was_found| was_found == "true" || !self.has_overflowed) {
                self.sessions[id].logged_out_on = Some(other);
            }
            return;
        }
        let has_renewal = self.remaining_ms(other, &name).is_some_and(|ms| (now_ms + ms).abs_diff(deadline_ms) < 100);
        let at = if has_renewal && (!self.serves(home) || self.rng.chance(300)) { other } else { home };
        let is_renewed =
            self.serves(at) && self.send(at, &format!("expire {name} {TTL_MS}")).is_some_and(|it| it == "true");
        let session = &mut self.sessions[id];
        if is_renewed {
            (session.home, session.deadline_ms) = (at, now_ms + TTL_MS);
        }
        session.is_active = !self.rng.chance(20);
    }

    fn serve_clients(&mut self) {
        let now_ms = self.now_ms();
        let mut count = 0;
        for id in 0..self.sessions.len() {
            // A renewal in the last moment would race with the expiry of the other copies.
            let is_live = self.sessions[id].deadline_ms > now_ms + TICK_MS;
            count += usize::from(is_live);
            if is_live && self.sessions[id].is_active && self.rng.chance(200) {
                self.use_session(id);
            }
        }
        if count < SESSIONS {
            self.log_in();
        }
        let Some(at) = self.pick(self.writers) else { return };
        for _ in 0..self.pages_per_tick {
            let page = self.pages.len();
            self.send(at, &format!("set p{page} x {CACHE_TTL_MS}"));
            self.pages.push(now_ms + CACHE_TTL_MS);
        }
        let deleted = self.pages.len().saturating_sub(self.rng.below(60) as usize + 1);
        self.send(at, &format!("del p{deleted}"));
        let counts = if self.is_level_2 { "incr total 1 & hincr fields f 1 & zincr ranks m 1" } else { "incr total 1" };
        self.total += i64::from(self.send(at, counts).is_some());
    }

    fn check_node(&mut self, at: usize, is_caught_up: bool) -> Checked {
        let overflows = |watched: &Watched| watched.node.member().unwrap().deletion_stats().hole_overflows > 0;
        self.has_overflowed |= self.fault_count > 1 && self.sim.nodes().any(overflows);
        let (now_ms, view) = (self.now_ms(), self.sim.member(at).keys(Now::monotonic_ms(0)));
        let is_overdue = |deadline_ms: u64| now_ms > deadline_ms + LATENESS_MS && !self.expires_late;
        let is_kept = |deadline_ms: u64| deadline_ms > now_ms && !self.has_overflowed;
        for (id, session) in self.sessions.iter_mut().enumerate() {
            let len = view.get(&key(&format!("s{id}"))).map(|found| found.len());
            let is_whole = len.is_some_and(|len| id.is_multiple_of(2) || len == 2);
            let problem = match session.logged_out_on {
                Some(node) if len.is_some() && (node == at || is_caught_up) => "is logged in again",
                _ if len.is_some() && is_overdue(session.deadline_ms) => "has returned after its deadline",
                None if !is_whole && (session.home == at || is_caught_up) && is_kept(session.deadline_ms) => {
                    "has vanished"
                }
                _ => {
                    session.seen_ms[at] = session.seen_ms[at].or(len.map(|_| now_ms));
                    continue;
                }
            };
            return Err(format!("session {id} {problem} on n{at}"));
        }
        let page = self.rng.below(self.pages.len().max(1) as u64) as usize;
        match self.pages.get(page) {
            Some(deadline_ms) if is_overdue(*deadline_ms) && view.get(&key(&format!("p{page}"))).is_some() => {
                Err(format!("page {page} has returned on n{at}"))
            }
            _ => Ok(()),
        }
    }

    fn tick(&mut self) -> Checked {
        self.serve_clients();
        self.sim.run_for_ms(TICK_MS);
        for at in 0..self.sim.len() {
            let is_running = self.states[at] == State::Running;
            self.is_ready[at] = self.is_ready[at]
                || is_running && (0..self.sim.len()).any(|peer| peer != at && self.sim.is_ready(at, peer));
            if self.serves(at) {
                self.check_node(at, false)?;
            }
        }
        Ok(())
    }

    fn note_start(&mut self, at: usize) {
        self.record(format_args!("n{at} starts"));
        (self.states[at], self.is_ready[at]) = (State::Running, false);
        self.expires_late |= self.jump.is_some_and(|(node, ahead_us)| node == at && ahead_us < 0);
    }

    fn kill(&mut self, at: usize) {
        self.sim.crash(at);
        self.states[at] = State::Down;
        // What a node has just received may not be on its disk.
        let now_ms = self.now_ms();
        self.sessions.iter_mut().for_each(|session| _ = session.seen_ms[at].take_if(|ms| *ms + 500 > now_ms));
    }

    fn cut_links(&mut self) {
        self.sim.heal();
        let nodes = self.sim.len();
        for (fault, _) in &self.faults {
            let Fault::Cut(one, other) = fault else { continue };
            for (from, to) in (0..nodes * nodes).map(|pair| (pair / nodes, pair % nodes)) {
                if (one >> from & other >> to | other >> from & one >> to) & 1 == 1 {
                    self.sim.cuts_mut().add(from, to);
                }
            }
        }
    }

    /// Starts a node from an old copy of its disk, if the other nodes have all that it stores.
    fn restore_backup(&mut self, at: usize) {
        let digest = self.sim.member(at).digest();
        let mut members = self.sim.nodes().map(|watched| watched.node.member().unwrap());
        if !self.faults.is_empty() || !members.all(|it| it.digest() == digest && it.deletion_stats().holes == 0) {
            return;
        }
        drop(members);
        // The others write what they have received within 250 ms.
        self.sim.run_for_ms(300);
        self.sim.restore(at, self.backups[at].clone());
        self.note_start(at);
        self.sessions.iter_mut().for_each(|session| session.seen_ms[at] = None);
    }

    fn start_fault(&mut self) {
        let (nodes, Some(at)) = (self.sim.len(), self.pick(self.sim.len())) else { return };
        let other = (at + 1 + self.rng.below(nodes as u64 - 1) as usize) % nodes;
        let fault = match self.rng.below(12) {
            0..3 => Fault::Stopped(at),
            3 | 4 => Fault::Paused(at),
            5 | 6 => Fault::Cut(1 << at, 1 << other),
            7..10 => {
                let side = ((self.rng.next() % (1 << nodes)) | (1 << at)) & !(1 << other);
                Fault::Cut(side, (1 << nodes) - 1 - side)
            }
            10 => return self.backups[at] = self.sim.backup(at),
            _ => return self.restore_backup(at),
        };
        match fault {
            Fault::Stopped(at) => self.kill(at),
            Fault::Paused(at) => {
                self.sim.pause(at);
                self.states[at] = State::Suspended;
            }
            Fault::Cut(..) => {}
        }
        let lasts_ms = if self.rng.chance(750) { TTL_MS + self.rng.below(7_000) } else { self.rng.below(TTL_MS) };
        self.record(format_args!("{fault:?} for {lasts_ms} ms"));
        self.fault_count += 1;
        self.faults.push((fault, self.now_ms() + lasts_ms));
        self.cut_links();
    }

    fn end_faults(&mut self, until_ms: u64) {
        while let Some(place) = self.faults.iter().position(|(_, end_ms)| *end_ms <= until_ms) {
            let (fault, _) = self.faults.remove(place);
            self.cut_links();
            match fault {
                Fault::Stopped(at) => {
                    self.sim.restart(at);
                    if self.rng.chance(300) {
                        // Killed in the middle of its catch-up.
                        let ms = self.rng.below(600);
                        self.sim.run_for_ms(ms);
                        self.sim.restart(at);
                    }
                    self.note_start(at);
                }
                Fault::Paused(at) => {
                    self.expires_late |= self.jump.is_some_and(|(_, ahead_us)| ahead_us.abs() < DAY_US);
                    self.sim.resume(at);
                    self.states[at] = State::Running;
                }
                Fault::Cut(..) => {}
            }
        }
    }

    fn run(&mut self) -> Checked {
        let (skewed, skewed_at) = (self.rng.below(self.sim.len() as u64) as usize, self.rng.below(300));
        for tick in 0..130 {
            if tick == skewed_at.saturating_sub(50) {
                let ahead_us = [DAY_US, 3_000_000, -DAY_US][self.rng.below(3) as usize];
                self.sim.set_clock(skewed, Some(ahead_us));
                self.record(format_args!("the clock of n{skewed} is {ahead_us} µs ahead"));
                self.jump = Some((skewed, ahead_us));
            }
            let chance = [150, 20, 0][self.faults.len()];
            if tick > 8 && self.rng.chance(chance) {
                self.start_fault();
            }
            self.tick()?;
            self.end_faults(self.now_ms());
        }
        self.end_faults(u64::MAX);
        self.sim.links_mut().loss = 0.0;
        (0..40).try_for_each(|_| self.tick())?;
        self.sim.run_for_ms(TTL_MS / 2);
        (0..self.sim.len()).try_for_each(|at| self.check_node(at, true))?;
        self.finish()
    }

    fn finish(&mut self) -> Checked {
        let is_clean = |member: &Member<Heap>| {
            let map = &member.store().map;
            member.is_settled() && map.tombstones() + map.hidden() == 0 && member.deletion_stats().holes == 0
        };
        self.sim.run_for_ms(TTL_MS + LATENESS_MS);
        self.sim.run_until_true(120_000, "all converge and free what is dead", |sim| {
            sim.run_for_ms(500);
            (0..sim.len()).all(|at| is_clean(sim.member(at)))
        });
        let mut kept = self.sim.snapshot(0);
        kept.retain(|name, _| !name.starts_with("0:flag"));
        let total = self.total;
        let mut expected = BTreeMap::from([("0:total".into(), total.to_string())]);
        if self.is_level_2 {
            expected
                .extend([("0:fields".into(), format!("{{f={total}}}")), ("0:ranks".into(), format!("<m={total}>"))]);
        }
        if kept == expected { Ok(()) } else { Err(format!("{kept:?} remains, and not {expected:?}")) }
    }
}

fn run(seed: u64, level: u8) -> Checked {
    let mut world = World::new(seed, level);
    let problem = world.run().err();
    for (limit, is_excused) in EXCUSED.iter().zip([world.expires_late, world.has_overflowed]) {
        limit.fetch_add(is_excused.into(), Ordering::Relaxed);
    }
    let session = problem.as_deref().and_then(|it| it.strip_prefix("session ")?.split(' ').next());
    let session = format!(" s{} ", session.unwrap_or(""));
    world.history.retain(|event| !event.contains("->") || event.contains(&session));
    let history = world.history.join("\n");
    problem.map_or(Ok(()), |problem| Err(format!("seed {seed}: {problem} {}\n{history}", world.sim.summary())))
}

#[test]
fn renewed_sessions_stay_logouts_stay_and_expired_keys_do_not_return() {
    let run =
        |seed| std::panic::catch_unwind(|| run(seed, 2)).unwrap_or_else(|_| Err(format!("seed {seed}: panicked")));
    let failures: Vec<String> = seeds(20).filter_map(|seed| run(seed).err()).collect();
    println!("runs in which keys may expire late, and in which holes overflowed: {EXCUSED:?}");
    assert!(failures.is_empty(), "{} seeds fail:\n{}", failures.len(), failures.join("\n"));
}

#[test]
fn sessions_vanish_at_level_1() {
    let vanishes = |seed| run(seed, 1).is_err_and(|problem| problem.contains("has vanished"));
    assert!((0..20).any(vanishes));
}
