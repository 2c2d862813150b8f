//! Ordinary operation in a store that is 50 to 90 % full: renewed sessions of all types, one large set, keys without a
//! TTL, a cache of strings, counters and small hashes that turns over, and deletions. Some nodes only read. The faults
//! are maintenance stops that outlast the TTL, partitions, single broken links, pauses, old disks, and one wrong clock.
//!
//! A key that is renewed in time or has no TTL never vanishes, a deletion stays, and an expired key never returns.
//! Clients move to another node only if it has their latest renewal, so only deletions are concurrent with other
//! writes.
//!
//! A lost key is never excused. A transaction can reach a client's new node in two steps, so the rest of a hash has
//! `LATENESS_MS` to arrive. If faults overlap, two more limits of `docs/guarantees.md#limits` apply to single keys: see
//! `World::uncounted` and `Session::may_return`.

mod faults;

use rumormill_core::ServiceApi as _;

use super::super::schedules::State;
use super::*;
use crate::support::{Rng, assert_rare, seeds};
use faults::ActiveFault;

const SLOTS: usize = 240;
const SESSIONS: usize = 12;
const TTL_MS: u64 = 5_000;
const CACHE_TTL_MS: u64 = 3_000;
const TICK_MS: u64 = 250;
/// A copy expires late by its transit time, which includes a pause that is too short to be detected.
const LATENESS_MS: u64 = 2_000;
/// If members take no slots, the large set grows until it has more of them than the store has slots.
const MEMBERS_PER_TICK: usize = 10;
const PERMANENT_KEYS: usize = 4;
/// The slots that the sessions, the permanent keys and the counters use at most.
const OTHER_SLOTS: usize = 3 * (SESSIONS + PERMANENT_KEYS) + 40;
/// The deadline of a key without a TTL.
const NEVER_MS: u64 = u64::MAX / 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    SingleFaults,
    /// Up to two faults at a time, in addition to the wrong clock.
    OverlappingFaults,
    /// Overlapping faults on nodes that have almost no memory for holes.
    OverflowingHoles,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Login,
    LargeSet,
    Permanent,
}

/// What a run has reached.
#[derive(Default)]
struct Coverage {
    has_large_set: bool,
    has_restored: bool,
    has_overflowed: bool,
    has_excused_lateness: bool,
    has_excused_return: bool,
    has_excused_partial_hash: bool,
}

type Checked = Result<(), String>;

/// How much a check may demand of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Changes made on other nodes may still be in flight.
    MayBeBehind,
    CaughtUp,
}

/// A copy of a node's disk.
struct Backup {
    disk: Disk,
    taken_at_ms: u64,
}

struct Session {
    role: Role,
    /// The number of fields or members that were added, and how many of them were removed.
    len: usize,
    removed: usize,
    /// Whether the holes of a node have overflowed since it started, so that one of its deletions may be undone.
    may_return: bool,
    /// The node that acknowledged the last renewal.
    home: usize,
    /// If the client has moved to a node that had received only some of the fields, when the others are due.
    whole_at_ms: u64,
    deadline_ms: u64,
    /// Whether the client still renews it.
    is_active: bool,
    logged_out_on: Option<usize>,
    /// Since when each node is known to have stored it.
    seen_ms: Vec<Option<u64>>,
}

struct World {
    sim: Sim,
    rng: Rng,
    states: Vec<State>,
    /// Whether a node has caught up with a peer since it started.
    is_ready: Vec<bool>,
    writers: usize,
    scenario: Scenario,
    backups: Vec<Backup>,
    faults: Vec<ActiveFault>,
    /// The node whose clock has jumped, and by how much.
    jump: Option<(usize, i64)>,
    /// The downtimes of a node whose clock has jumped back, and the pauses that a small jump may conceal. A key whose
    /// TTL ran during such a period may expire late by its length.
    uncounted: Vec<std::ops::Range<u64>>,
    /// Each pause that has ended, with its node.
    pauses: Vec<(usize, std::ops::Range<u64>)>,
    /// The overflows of each node at its last check.
    overflows: Vec<u64>,
    coverage: Coverage,
    /// The number of keys without a TTL that only fill the store.
    flags: usize,
    /// Whether fields take no slots, as in the service.
    is_packed: bool,
    sessions: Vec<Session>,
    /// The deadline of each cached page.
    pages: Vec<u64>,
    pages_per_tick: u64,
    /// The number of accepted increments of each counter.
    total: i64,
    /// The faults and the commands on sessions, for the report of a failure.
    history: Vec<String>,
}

fn add_members(id: usize, first: usize) -> String {
    (first..first + MEMBERS_PER_TICK).fold(format!("sadd s{id}"), |line, member| format!("{line} m{member}"))
}

impl World {
    fn new(seed: u64, scenario: Scenario) -> Self {
        let mut rng = Rng::new(seed);
        let nodes = rng.pick(&[3, 3, 3, 4, 5]);

        // In the service, the budget runs out long before the slots do.
        let budget = StoreBudget { bytes: SLOTS, headroom: 0, entry_bytes: 1, key_copies: 0, value_copies: 0 };
        let budget = rng.chance(500).then_some(budget);
        let mut options = options(Strategy::ALL[seed as usize % 2], if budget.is_some() { 4 * SLOTS } else { SLOTS });
        let is_packed = rng.chance(600);
        // The service sets these options.
        options.keeps_tombstones = is_packed;
        options.packed_sizes = is_packed;
        options.fast_transfers = is_packed;
        options.limits = options.limits.map(|limits| Limits { store_text_bytes: 1 << 16, ..limits });
        if rng.chance(300) {
            // `rumor` paces its messages, so their size has to grow with the load, or a node never catches up.
            let bytes = if is_packed { 6_000 } else { 1_000 };
            options.config.max_message_bytes = min_message_bytes(&options) + bytes;
        }

        let links = Links { loss: if rng.chance(200) { 0.05 } else { 0.0 }, ..LAN };
        let mut sim = Sim::start(Setup {
            nodes: vec![options; nodes],
            links,
            seed,
            form: Form::Compact,
            start: Start::ALL[seed as usize / 2 % 2],
        });
        sim.budget = budget;
        for at in 0..nodes {
            sim.restart(at);
        }
        sim.warm_up();

        // Flags fill what the other keys leave of 50 to 90 % of the slots.
        let pages_per_tick = 2 + rng.below(4);
        let pages = (pages_per_tick * CACHE_TTL_MS / TICK_MS) as usize;
        let used = if is_packed { OTHER_SLOTS / 3 + pages } else { OTHER_SLOTS + pages * 3 / 2 };
        let flags = (SLOTS * (50 + rng.below(41) as usize) / 100).saturating_sub(used);
        for flag in 0..flags {
            sim.send(0, &format!("set flag{flag} x"));
        }
        sim.run_for_ms(1_000);

        Self {
            backups: (0..nodes).map(|at| Backup { disk: sim.backup(at), taken_at_ms: sim.now_us() / 1_000 }).collect(),
            writers: nodes - rng.below(nodes as u64 - 1) as usize,
            states: vec![State::Running; nodes],
            is_ready: vec![true; nodes],
            faults: Vec::new(),
            jump: None,
            uncounted: Vec::new(),
            pauses: Vec::new(),
            overflows: vec![0; nodes],
            coverage: Coverage::default(),
            scenario,
            flags,
            is_packed,
            sessions: Vec::new(),
            pages: Vec::new(),
            total: 0,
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
            self.record(format_args!("n{at}: {lines:.80} -> {reply:?}"));
        }
        reply
    }

    fn remaining_ms(&mut self, at: usize, name: &str) -> Option<u64> {
        self.sim.with_member(at, |member, now| member.keys(now).get(&key(name))?.remaining_ms())
    }

    fn len(&self, at: usize, name: &str) -> Option<usize> {
        self.sim.member(at).keys(Now::monotonic_ms(0)).get(&key(name)).map(|found| found.len())
    }

    fn create(&mut self, role: Role) {
        let id = self.sessions.len();
        let Some(home) = self.pick(self.writers) else { return };

        let (mut lines, len) = match id % 6 {
            _ if role == Role::LargeSet => (add_members(id, 0), MEMBERS_PER_TICK),
            0 | 2 => (format!("set s{id} x"), 0),
            4 => (format!("incr s{id} 1"), 0),
            3 => (format!("hset s{id} f x & hincr s{id} g 1"), 2),
            5 => (format!("zadd s{id} f 1 & zincr s{id} g 2"), 2),
            _ => (format!("hset s{id} f x g y"), 2),
        };
        let mut deadline_ms = NEVER_MS;
        if role != Role::Permanent {
            lines = format!("{lines} & expire s{id} {TTL_MS}");
            deadline_ms = self.now_ms() + TTL_MS;
        }

        let is_accepted = self.send(home, &lines).is_some();
        if is_accepted {
            let seen_ms = vec![None; self.sim.len()];
            self.sessions.push(Session {
                role,
                len,
                removed: 0,
                may_return: false,
                home,
                whole_at_ms: 0,
                deadline_ms,
                is_active: true,
                logged_out_on: None,
                seen_ms,
            });
        }
    }

    fn use_session(&mut self, id: usize) {
        let name = format!("s{id}");
        let now_ms = self.now_ms();
        let Session { role, len, removed, home, deadline_ms, logged_out_on, .. } = self.sessions[id];
        let Some(other) = self.pick(self.writers) else { return };

        if role == Role::LargeSet {
            let removes = removed < len / 2 && self.rng.chance(300);
            if removes {
                let reply = self.send(other, &format!("srem {name} m{}", 2 * removed));
                if reply.as_deref() == Some("Ok(1)") {
                    self.sessions[id].removed += 1;
                }
            }
        } else if self.rng.chance(40) && logged_out_on.is_none() {
            // The home node keeps renewing the session until the logout reaches it.
            if self.sessions[id].seen_ms[other].is_some() {
                let reply = self.send(other, &format!("del {name}"));
                self.sessions[id].logged_out_on = reply.and(Some(other));
            }
            return;
        }

        if role == Role::Permanent {
            return;
        }

        // The large set arrives in several messages.
        let has_renewal = self.remaining_ms(other, &name).is_some_and(|ms| (now_ms + ms).abs_diff(deadline_ms) < 100)
            && (role != Role::LargeSet || self.has_kept_members(other, id));
        let at = if has_renewal && (!self.serves(home) || self.rng.chance(300)) { other } else { home };
        let reply = if self.serves(at) { self.send(at, &format!("expire {name} {TTL_MS}")) } else { None };
        let is_renewed = reply.as_deref() == Some("true");
        if is_renewed && at != home {
            self.sessions[id].whole_at_ms = if self.has_kept_members(at, id) { 0 } else { now_ms + LATENESS_MS };
        }

        let session = &mut self.sessions[id];
        if is_renewed {
            session.home = at;
            session.deadline_ms = now_ms + TTL_MS;
        }
        session.is_active = role == Role::LargeSet || !self.rng.chance(20);
    }

    /// Whether a node stores the session with all fields or members that were not removed.
    fn has_kept_members(&self, at: usize, id: usize) -> bool {
        let Session { len, removed, .. } = &self.sessions[id];
        let name = format!("s{id}");
        self.sim.member(at).keys(Now::monotonic_ms(0)).get(&key(&name)).is_some_and(|found| {
            let stale = (0..*removed).filter(|nth| found.field(format!("m{}", 2 * nth).as_bytes()).is_some());
            found.len() - stale.count() == len - removed
        })
    }

    /// Writes the fields of the hashes in turn, so that the dots of one key are not consecutive.
    fn fill_cache(&mut self, at: usize) {
        let pages = self.pages.len()..self.pages.len() + self.pages_per_tick as usize;
        let mut lines = Vec::new();
        for field in 0..if self.is_packed { 5 } else { 1 } {
            lines.extend(pages.clone().filter(|page| page % 4 < 2).map(|page| format!("hset p{page} f{field} x")));
        }
        lines.extend(pages.clone().map(|page| match page % 4 {
            2 => format!("set p{page} x {CACHE_TTL_MS}"),
            3 => format!("incr p{page} 1&expire p{page} {CACHE_TTL_MS}"),
            _ => format!("expire p{page} {CACHE_TTL_MS}"),
        }));

        self.send(at, &lines.join("&"));
        self.pages.resize(pages.end, self.now_ms() + CACHE_TTL_MS);
    }

    fn serve_clients(&mut self) {
        let now_ms = self.now_ms();
        let mut counts = [0; 3];
        for id in 0..self.sessions.len() {
            // A renewal in the last moment would race with the expiry of the other copies.
            let Session { role, len, home, deadline_ms, logged_out_on, .. } = self.sessions[id];
            let is_live = deadline_ms > now_ms + TICK_MS && (role != Role::Permanent || logged_out_on.is_none());
            counts[role as usize] += usize::from(is_live);

            let grows = is_live && role == Role::LargeSet && self.is_packed && len <= SLOTS && self.serves(home);
            if grows {
                let is_accepted = self.send(home, &add_members(id, len)).is_some();
                if is_accepted {
                    self.sessions[id].len += MEMBERS_PER_TICK;
                    self.coverage.has_large_set |= self.sessions[id].len > SLOTS;
                }
            }

            if is_live && self.sessions[id].is_active && self.rng.chance(200) {
                self.use_session(id);
            }
        }

        for (role, count) in [(Role::Login, SESSIONS), (Role::LargeSet, 1), (Role::Permanent, PERMANENT_KEYS)] {
            if counts[role as usize] < count {
                self.create(role);
            }
        }

        let Some(at) = self.pick(self.writers) else { return };
        self.fill_cache(at);
        let deleted = self.pages.len().saturating_sub(self.rng.below(60) as usize + 1);
        self.send(at, &format!("del p{deleted}"));

        let counts = "incr total 1 & hincr fields f 1 & zincr ranks m 1";
        let is_accepted = self.send(at, counts).is_some();
        if is_accepted {
            self.total += 1;
        }
    }

    /// If a node's holes have overflowed since the last call, excuses the return of each session that was live then.
    fn note_overflows(&mut self, at: usize) {
        let stats = self.sim.member(at).deletion_stats();
        let now_ms = self.now_ms();
        self.coverage.has_restored |= stats.restored > 0;
        self.coverage.has_overflowed |= stats.hole_overflows > 0;

        let has_overflowed = self.overflows[at] < stats.hole_overflows;
        self.overflows[at] = stats.hole_overflows;
        if has_overflowed && self.scenario != Scenario::SingleFaults {
            for id in 0..self.sessions.len() {
                let is_stored = |at| self.states[at] == State::Down || self.len(at, &format!("s{id}")).is_some();
                let deadline_ms = self.sessions[id].deadline_ms;
                let excused_ms = self.excused_until_ms(deadline_ms, TTL_MS);
                let is_late = excused_ms > deadline_ms + LATENESS_MS && now_ms <= excused_ms;
                let is_live = (deadline_ms > now_ms || is_late) && (0..self.sim.len()).any(is_stored);
                self.sessions[id].may_return |= is_live;
            }
        }
    }

    /// The time until which a key may stay visible.
    fn excused_until_ms(&self, deadline_ms: u64, ttl_ms: u64) -> u64 {
        self.uncounted.iter().fold(deadline_ms + LATENESS_MS, |until_ms, period| {
            let is_affected = deadline_ms - ttl_ms <= period.end && period.start < until_ms;
            until_ms + if is_affected { period.end - period.start } else { 0 }
        })
    }

    /// Checks that a key that is still visible need not have expired.
    fn check_lateness(&mut self, deadline_ms: u64, ttl_ms: u64) -> Result<(), &'static str> {
        self.coverage.has_excused_lateness |= self.now_ms() > deadline_ms + LATENESS_MS;
        let is_overdue = self.now_ms() > self.excused_until_ms(deadline_ms, ttl_ms);
        if is_overdue { Err("has returned after its deadline") } else { Ok(()) }
    }

    fn check_session(&mut self, at: usize, id: usize, progress: Progress) -> Result<(), &'static str> {
        let is_caught_up = progress == Progress::CaughtUp;
        let Session { len, removed, may_return, home, whole_at_ms, deadline_ms, logged_out_on, .. } = self.sessions[id];

        let is_kept = logged_out_on.is_none() && deadline_ms > self.now_ms();
        if is_kept && (home == at || is_caught_up) && !self.has_kept_members(at, id) {
            self.coverage.has_excused_partial_hash = true;
            let is_arriving = !is_caught_up && self.now_ms() < whole_at_ms && self.len(at, &format!("s{id}")).is_some();
            if !is_arriving {
                return Err("has vanished");
            }
        }

        let Some(stored) = self.len(at, &format!("s{id}")) else { return Ok(()) };
        let has_seen_logout = logged_out_on.is_some_and(|node| node == at || is_caught_up);
        let has_removed_member = is_caught_up && stored > len - removed;
        if has_seen_logout || has_removed_member {
            self.coverage.has_excused_return = true;
            if !may_return {
                return Err("has returned after a deletion");
            }
        }

        let now_ms = self.now_ms();
        self.sessions[id].seen_ms[at].get_or_insert(now_ms);
        self.check_lateness(deadline_ms, TTL_MS)
    }

    /// Checks all sessions, one random page and one random flag.
    fn check_node(&mut self, at: usize, progress: Progress) -> Checked {
        for id in 0..self.sessions.len() {
            self.check_session(at, id, progress).map_err(|problem| format!("session {id} {problem} on n{at}"))?;
        }

        let [page, flag] = [self.pages.len(), self.flags].map(|count| self.rng.below(count.max(1) as u64) as usize);
        if self.len(at, &format!("p{page}")).is_some() {
            self.check_lateness(self.pages[page], CACHE_TTL_MS)
                .map_err(|problem| format!("page {page} {problem} on n{at}"))?;
        }
        if self.len(at, &format!("flag{flag}")).is_none()
            && flag < self.flags
            && (at == 0 || progress == Progress::CaughtUp)
        {
            return Err(format!("flag {flag} has vanished on n{at}"));
        }
        Ok(())
    }

    fn check_caught_up_nodes(&mut self) -> Checked {
        for at in 0..self.sim.len() {
            self.check_node(at, Progress::CaughtUp)?;
        }
        Ok(())
    }

    fn run_for_ms(&mut self, ms: u64) {
        let running: Vec<_> = (0..self.sim.len()).filter(|at| self.states[*at] == State::Running).collect();
        if self.scenario == Scenario::OverflowingHoles {
            for at in &running {
                self.sim.with_member(*at, |member, _| member.limit_holes(at % 3 * 100));
            }
        }
        // The other nodes show that moving keys changes nothing.
        if let Some(at) = running.first() {
            self.sim.with_member(*at, |member, _| member.compact_slots(8));
        }

        self.sim.run_for_ms(ms);
        for at in running {
            self.note_overflows(at);
        }
    }

    fn tick(&mut self) -> Checked {
        self.serve_clients();
        self.run_for_ms(TICK_MS);

        for at in 0..self.sim.len() {
            let is_running = self.states[at] == State::Running;
            self.is_ready[at] = self.is_ready[at]
                || is_running && (0..self.sim.len()).any(|peer| peer != at && self.sim.is_ready(at, peer));
            if self.serves(at) {
                self.check_node(at, Progress::MayBeBehind)?;
            }
        }
        Ok(())
    }

    fn run(&mut self) -> Checked {
        let skewed = self.rng.below(self.sim.len() as u64) as usize;
        let skewed_at = self.rng.below(300);
        for tick in 0..130 {
            let overlaps = self.scenario != Scenario::SingleFaults;
            if overlaps && tick == skewed_at.saturating_sub(50) {
                let ahead_us = self.skew_clock(skewed);
                self.jump = Some((skewed, ahead_us));
            }

            let chance = match self.faults.len() {
                0 => 150,
                1 if overlaps => 20,
                _ => 0,
            };
            if tick > 8 && self.rng.chance(chance) {
                self.start_fault();
            }

            self.tick()?;
            self.end_faults(self.now_ms());
        }

        self.end_faults(u64::MAX);
        self.sim.links_mut().loss = 0.0;
        for _ in 0..40 {
            self.tick()?;
        }
        self.run_for_ms(TTL_MS / 2);
        self.check_caught_up_nodes()?;
        self.finish()
    }

    fn finish(&mut self) -> Checked {
        self.sim.run_for_ms(TTL_MS + LATENESS_MS);
        self.sim.run_until_true(120_000, "all converge and free what is dead", |sim| {
            sim.run_for_ms(500);
            (0..sim.len()).all(|at| is_clean(sim.member(at)))
        });

        self.check_caught_up_nodes()?;

        // Apart from the permanent keys and the flags, only the counters may remain.
        let mut kept = self.sim.snapshot(0);
        for (id, _) in self.sessions.iter().enumerate().filter(|(_, session)| session.role == Role::Permanent) {
            kept.remove(&format!("0:s{id}"));
        }
        for flag in 0..self.flags {
            let value = kept.remove(&format!("0:flag{flag}"));
            if value.is_none() {
                return Err(format!("flag {flag} has vanished"));
            }
        }

        let total = self.total;
        let expected = BTreeMap::from([
            ("0:total".into(), total.to_string()),
            ("0:fields".into(), format!("{{f={total}}}")),
            ("0:ranks".into(), format!("<m={total}>")),
        ]);
        if kept == expected { Ok(()) } else { Err(format!("{kept:?} remains, and not {expected:?}")) }
    }
}

fn run(seed: u64, scenario: Scenario) -> Result<Coverage, String> {
    let mut world = World::new(seed, scenario);
    let Err(problem) = world.run() else { return Ok(world.coverage) };

    // The report has the faults, and the commands on the session that failed.
    let session = problem.strip_prefix("session ").and_then(|rest| rest.split(' ').next());
    let session = format!(" s{} ", session.unwrap_or(""));
    world.history.retain(|event| !event.contains("->") || event.contains(&session));
    let history = world.history.join("\n");
    Err(format!("seed {seed}: {problem} {}\n{history}", world.sim.summary()))
}

fn run_seeds(count: u64, scenario: Scenario) {
    let mut failures = Vec::new();
    let mut runs = Vec::new();
    for seed in seeds(count) {
        match std::panic::catch_unwind(|| run(seed, scenario)) {
            Ok(Ok(coverage)) => runs.push(coverage),
            Ok(Err(failure)) => failures.push(failure),
            Err(_) => failures.push(format!("seed {seed}: panicked")),
        }
    }

    let count = |is_reached: fn(&Coverage) -> bool| runs.iter().filter(|run| is_reached(run)).count();
    println!(
        "{scenario:?}: {} runs pass; {} filled the large set, {} restored entries, {} overflowed, \
         {} excused a late expiry, {} an undone deletion, {} a partial hash",
        runs.len(),
        count(|run| run.has_large_set),
        count(|run| run.has_restored),
        count(|run| run.has_overflowed),
        count(|run| run.has_excused_lateness),
        count(|run| run.has_excused_return),
        count(|run| run.has_excused_partial_hash),
    );

    assert!(failures.is_empty(), "{} seeds fail:\n{}", failures.len(), failures.join("\n"));

    // Just over half of the runs whose holes overflow undo a deletion. The other excuses need a coincidence.
    let ceiling_of_returns = if scenario == Scenario::OverflowingHoles { 0.6 } else { 0.05 };
    assert_rare("a typed key's deletion is undone", ceiling_of_returns, runs.iter().map(|run| run.has_excused_return));
    assert_rare("a typed key expires late", 0.05, runs.iter().map(|run| run.has_excused_lateness));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn single_faults_lose_no_key_and_undo_no_deletion() {
    run_seeds(10, Scenario::SingleFaults);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn overlapping_faults_lose_no_key() {
    run_seeds(10, Scenario::OverlappingFaults);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn overflowing_holes_lose_no_key() {
    run_seeds(36, Scenario::OverflowingHoles);
}

#[test]
fn the_fields_of_evicted_hashes_do_not_block_a_catch_up() {
    assert_eq!(run(213, Scenario::OverlappingFaults).err(), None);
}

#[test]
fn a_store_with_free_space_takes_back_a_field_with_a_long_key() {
    assert_eq!(run(4_851, Scenario::SingleFaults).err(), None);
}

#[test]
fn a_node_catches_up_after_a_pause_that_follows_a_partition() {
    assert_eq!(run(3_112, Scenario::OverlappingFaults).err(), None);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_member_stays_deleted_if_its_set_is_hidden_and_then_renewed() {
    assert_eq!(run(9_948, Scenario::OverlappingFaults).err(), None);
}

#[test]
fn the_remains_of_expired_keys_give_way_to_a_returned_field() {
    assert_eq!([5_210, 8_430].map(|seed| run(seed, Scenario::SingleFaults).err()), [None, None]);
}

#[test]
fn an_overflow_may_undo_the_deletion_of_a_key_that_expires_late() {
    // Not every schedule overflows, and each one until then has to pass.
    assert!((5_523..5_543).any(|seed| run(seed, Scenario::OverflowingHoles).unwrap().has_overflowed));
}

#[test]
fn a_hash_that_is_renewed_before_its_last_field_has_arrived_becomes_whole() {
    let mut partial_hashes = 0;
    // After a lost change, a node accepts only the next 64. Some of these paddings put that limit between the fields.
    for padding in 58..64 {
        let mut sim = Sim::three(Strategy::Relay, SLOTS);
        sim.partition(&[0]);
        sim.send(0, "set lost x");
        sim.run_for_ms(30);
        sim.heal();

        let pages: String = (0..padding).map(|page| format!("set p{page} x & ")).collect();
        sim.send(0, &format!("{pages}hset s f x g y & expire s {TTL_MS}"));
        let until_us = sim.now_us() + 10_000_000;
        while sim.show(1, "s") == "-" {
            assert!(sim.step(until_us).is_some(), "the hash should arrive");
        }
        if sim.show(1, "s") != "{f=x,g=y} expires" {
            partial_hashes += 1;
        }

        assert_eq!(sim.send(1, &format!("expire s {}", 3 * TTL_MS)), "true");
        for wait_ms in [LATENESS_MS, TTL_MS] {
            sim.run_for_ms(wait_ms);
            for at in 0..3 {
                assert_eq!(sim.show(at, "s"), "{f=x,g=y} expires", "n{at}, padding {padding}");
            }
        }
    }

    assert!(partial_hashes > 0, "a hash should have arrived in two steps");
}
