//! Sessions, counters and arbitrary commands under the faults of `keyspace/schedules.rs`.
//!
//! Each increment is a distinct bit, so a total tells which increments it contains.

use super::super::schedules::{Run, State, run_seeds};
use super::*;

const SESSION_TTL_MS: u64 = 1_500;
const LONG_TTL_MS: u64 = 1_000_000_000;
const WINDOW_MS: u64 = 700;
/// Copies expire late by their transit times.
const LATENESS_MS: u64 = 400;

#[derive(Clone, Copy, PartialEq)]
enum Fate {
    /// The session expires unless its home node renews it.
    Open {
        home: usize,
    },
    /// The home node has renewed the session for longer than the run.
    Kept,
    LoggedOut,
}

struct Clients {
    run: Run,
    sessions: Vec<Fate>,
    /// When each bit was added to the rate limiter.
    hits_us: Vec<u64>,
    /// The bits that were added to a counter without a TTL.
    total: i64,
}

impl Clients {
    /// Runs a transaction and waits until it is acknowledged.
    fn send(&mut self, at: usize, lines: &str) -> String {
        let reply = self.run.sim.send(at, lines);
        self.run.sim.run_until_true(5_000, "the write is durable", |sim| sim.member(at).stats().staged == 0);
        reply
    }

    /// Renews or deletes one of the last six sessions. A renewal after a logout must have no effect.
    fn use_session(&mut self, at: usize) {
        let id = self.sessions.len().saturating_sub(1 + self.run.rng.below(6) as usize);
        let Some(fate) = self.sessions.get(id).copied() else { return };
        match (fate, self.run.rng.below(6)) {
            (Fate::LoggedOut, _) => _ = self.send(at, &format!("expire s{id} {LONG_TTL_MS}")),
            (_, 0) if self.run.sim.show(at, &format!("s{id}")) != "-" => {
                self.send(at, &format!("del s{id}"));
                self.sessions[id] = Fate::LoggedOut;
            }
            (Fate::Open { home }, 1 | 2) if home == at => {
                let reply = self.send(at, &format!("expire s{id} {LONG_TTL_MS}"));
                if reply == "true" {
                    self.sessions[id] = Fate::Kept;
                }
            }
            (Fate::Open { home }, _) if home == at => _ = self.send(at, &format!("expire s{id} {SESSION_TTL_MS}")),
            (Fate::Open { .. } | Fate::Kept, _) => {}
        }
    }

    /// Checks that the rate limiter counts no expired hit, and adds a hit.
    fn hit(&mut self, at: usize) {
        let now_us = self.run.sim.now_us();
        // Unlike `show`, a transaction reads at the current time, as the increment below does.
        let shown = self.run.sim.send(at, "get limit");
        let bits: u64 = shown.strip_suffix(" expires").map_or(0, |total| total.parse().unwrap());
        assert_eq!(bits == 0, shown == "-", "a rate-limit window should always have a deadline");

        let counted = self.hits_us.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 == 1);
        let age_ms = counted.map(|(_, hit_us)| (now_us - hit_us) / 1_000).max().unwrap_or(0);
        assert!(
            age_ms <= WINDOW_MS + LATENESS_MS || !self.run.is_punctual,
            "a hit should have expired, but still counts after {age_ms} ms"
        );

        // The next bit has to fit into a positive `i64`.
        if self.hits_us.len() < 62 {
            let expire = if bits == 0 { format!("& expire limit {WINDOW_MS}") } else { String::new() };
            self.send(at, &format!("incr limit {} {expire}", 1_u64 << self.hits_us.len()));
            self.hits_us.push(now_us);
        }
    }

    fn step(&mut self) {
        const ANY: [&str; 10] = [
            "set K 1",
            "set K x 500",
            "incr K 1",
            "hset K f V",
            "hdel K f",
            "sadd K V",
            "srem K 0 1",
            "del K",
            "expire K 600",
            "persist K",
        ];
        let Some(at) = self.run.pick(State::Running) else { return };

        match self.run.rng.below(10) {
            0 => {
                let id = self.sessions.len();
                let login = if id.is_multiple_of(2) { format!("set s{id} x") } else { format!("hset s{id} f x g y") };
                self.send(at, &format!("{login} & expire s{id} {SESSION_TTL_MS}"));
                let home = self.run.pick(State::Running).unwrap_or(at);
                self.sessions.push(Fate::Open { home });
            }
            1..6 => self.use_session(at),
            6 => self.hit(at),
            7 if self.total < 1 << 61 => {
                self.send(at, &format!("incr total {}", self.total + 1));
                self.total = self.total * 2 + 1;
            }
            _ => {
                let rng = &mut self.run.rng;
                let line = rng.pick(&ANY).replace('K', rng.pick(&["any", "1:any"]));
                let line = line.replace('V', &rng.below(2).to_string());
                self.send(at, &line);
            }
        }
    }

    fn finish(mut self) {
        for _ in 0..2 {
            self.run.converge();
            self.run.sim.run_for_ms(10_000);
        }

        let sim = &mut self.run.sim;
        let snapshot = sim.snapshot(0);
        assert!((1..sim.len()).all(|at| sim.snapshot(at) == snapshot), "{}", sim.summary());

        for (id, fate) in self.sessions.iter().enumerate() {
            let kept = ["x expires", "{f=x,g=y} expires"][id % 2];
            sim.assert_shown(&format!("s{id}"), if *fate == Fate::Kept { kept } else { "-" }, &format!("session {id}"));
        }
        sim.assert_shown("limit", "-", "the limiter");
        sim.assert_shown("total", &if self.total == 0 { "-".into() } else { self.total.to_string() }, "the counter");

        for name in snapshot.keys() {
            self.send(0, &format!("del {name}"));
        }
        self.run.converge();
        let sim = &self.run.sim;
        assert!((0..sim.len()).all(|at| sim.used(at) == 0), "all slots should be freed: {}", sim.summary());
    }
}

fn run(seed: u64, strategy: Strategy) {
    let tight_per_mille = 0;
    let run = Run::new(seed, strategy, tight_per_mille);
    let mut clients = Clients { run, sessions: Vec::new(), hits_us: Vec::new(), total: 0 };

    for _ in 0..10 {
        clients.run.fault();
        let pause_ms = clients.run.rng.pick(&[20, 100, 600]);
        for _ in 0..clients.run.rng.below(40) {
            clients.step();
            let ms = clients.run.rng.below(pause_ms);
            clients.run.sim.run_for_ms(ms);
        }
    }

    clients.finish();
}

#[test]
#[ignore = "slow; the gate runs it"]
fn nodes_converge_logouts_last_counts_expire_and_no_space_leaks() {
    run_seeds(15, run);
}
