//! A node with a client that removes members, and a second client that works meanwhile.
//!
//! All tasks share one thread, so the second client's commands run between the steps of a removal, and never within one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_cluster::front_end::Policy;
use tokio::io::AsyncBufReadExt as _;
use tokio::time::advance;

use crate::tests::memory::start;
use crate::tests::{Client, Server, encode};

/// The size of a large set. Removing all but 1,000 members still takes steps.
pub(super) const MEMBERS: usize = 68_000;
/// The smallest budget. Its store has 16 MiB, and its indexes may take 8 MiB.
pub(super) const SMALL_BUDGET_MIB: usize = 32;
pub(super) const LARGE_BUDGET_MIB: usize = 1_024;
/// Far more rounds of the second client than any removal here has steps.
const ROUNDS_MAX: usize = 10_000;
/// The time that passes in each round. The paused clock would otherwise stand still while a client is busy.
const ROUND_TIME: Duration = Duration::from_millis(1);

/// A sorted set whose members are numbers, padded so that they sort like their scores.
#[derive(Clone, Copy, Debug)]
pub(super) struct Board {
    pub(super) key: &'static str,
    pub(super) name_bytes: usize,
    pub(super) has_equal_scores: bool,
}

impl Board {
    pub(super) const SHORT_NAMES: Self = Self { key: "z", name_bytes: 6, has_equal_scores: false };
    /// One index of [`MEMBERS`] of these fits the small budget, but two do not.
    pub(super) const MEDIUM_NAMES: Self = Self { name_bytes: 30, ..Self::SHORT_NAMES };
    /// The index of [`MEMBERS`] of these exceeds the small budget.
    pub(super) const LONG_NAMES: Self = Self { name_bytes: 100, ..Self::SHORT_NAMES };

    pub(super) fn name(self, number: usize) -> String {
        format!("{number:0width$}", width = self.name_bytes)
    }

    pub(super) async fn add(self, client: &mut Client, numbers: Range<usize>) {
        let numbers: Vec<_> = numbers.collect();
        for batch in numbers.chunks(100_000 / self.name_bytes.max(100)) {
            let mut words = vec!["ZADD".to_owned(), self.key.to_owned()];
            for &number in batch {
                let score = if self.has_equal_scores { 0 } else { number };
                words.extend([score.to_string(), self.name(number)]);
            }
            client.send(request(&words)).await;
            assert_eq!(client.reply().await, format!(":{}", batch.len()));
        }
    }

    /// Checks that the members with these numbers are missing, and that their neighbors exist.
    pub(super) async fn expect_gap(self, client: &mut Client, gap: Range<usize>) {
        let edges = [(gap.start - 1, true), (gap.start, false), (gap.end - 1, false), (gap.end, true)];
        for (number, should_exist) in edges {
            let score = client.ask(&[b"ZSCORE", self.key.as_bytes(), self.name(number).as_bytes()]).await;
            assert_eq!(score != "$-1", should_exist, "member {number} at the gap {gap:?}");
        }
    }
}

pub(super) fn request(words: &[String]) -> Vec<u8> {
    encode(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
}

pub(super) async fn ask_count(client: &mut Client, command: &str) -> usize {
    client.send(format!("{command}\r\n")).await;
    count_in(&client.reply().await)
}

fn count_in(reply: &str) -> usize {
    reply.strip_prefix(':').and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("not a count: {reply}"))
}

/// What the second client uses during a removal.
#[derive(Clone, Copy, Debug)]
pub(super) enum Uses {
    SameKey,
    /// It also reads the top of this large set, which needs an index.
    OtherSet(Board),
}

pub(super) const CASES: [Uses; 2] = [Uses::SameKey, Uses::OtherSet(Board { key: "w", ..Board::SHORT_NAMES })];

/// A removal, as the two clients have seen it.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) reply: String,
    /// How often the second client has run its commands meanwhile.
    pub(super) rounds: usize,
    /// The counts that the second client has read, including those before and after the removal.
    counts: BTreeSet<usize>,
}

impl Outcome {
    pub(super) fn removed(&self) -> usize {
        count_in(&self.reply)
    }

    pub(super) fn was_atomic(&self) -> bool {
        self.counts.len() <= 2
    }
}

/// See the [module](self).
pub(super) struct Scene {
    /// The client that removes.
    pub(super) job: Client,
    pub(super) other: Client,
    /// The command with which the second client counts what is being removed.
    pub(super) count: String,
    uses: Uses,
}

impl Scene {
    pub(super) async fn on(server: &Server, uses: Uses) -> Self {
        println!("the second client uses {uses:?}");
        let mut scene = Self { job: server.connect(), other: server.connect(), count: "ZCARD z".into(), uses };
        if let Uses::OtherSet(board) = uses {
            board.add(&mut scene.other, 0..MEMBERS).await;
        }
        scene
    }

    /// Starts a node without keys to remove.
    pub(super) async fn start(budget_mib: usize, uses: Uses) -> (Server, Self) {
        let (server, _) = start(budget_mib, Policy::NoEviction).await;
        let scene = Self::on(&server, uses).await;
        (server, scene)
    }

    /// Starts a node with a large set.
    pub(super) async fn start_with(budget_mib: usize, board: Board, uses: Uses) -> (Server, Self) {
        let (server, mut scene) = Self::start(budget_mib, uses).await;
        board.add(&mut scene.job, 0..MEMBERS).await;
        (server, scene)
    }

    /// Runs the commands of the second client once, and returns its count.
    async fn run_round(&mut self) -> usize {
        advance(ROUND_TIME).await;
        if let Uses::OtherSet(board) = self.uses {
            self.other.expect(&format!("ZREVRANGE {} 0 0 => *1 {}", board.key, board.name(MEMBERS - 1))).await;
        }
        ask_count(&mut self.other, &self.count).await
    }

    /// Sends a removal, and returns the first count that shows its effect.
    pub(super) async fn begin(&mut self, removal: impl AsRef<[u8]>) -> usize {
        let before = self.run_round().await;
        self.job.send(removal).await;

        for _ in 0..ROUNDS_MAX {
            let count = self.run_round().await;
            if count != before {
                return count;
            }
        }
        panic!("the count stays at {before}");
    }

    /// Waits for the reply to a removal.
    pub(super) async fn finish(&mut self) -> Outcome {
        let mut counts = BTreeSet::new();
        for rounds in 0..ROUNDS_MAX {
            let is_answered = self.job.0.fill_buf().now_or_never().is_some();
            counts.insert(self.run_round().await);
            if is_answered {
                return Outcome { reply: self.job.reply().await, rounds, counts };
            }
        }
        panic!("the removal gets no reply");
    }

    pub(super) async fn send_and_finish(&mut self, removal: impl AsRef<[u8]>) -> Outcome {
        let before = self.run_round().await;
        self.job.send(removal).await;

        let mut outcome = self.finish().await;
        outcome.counts.insert(before);
        outcome
    }

    /// Like [`Scene::send_and_finish`] for an inline command.
    pub(super) async fn run(&mut self, removal: &str) -> Outcome {
        self.send_and_finish(format!("{removal}\r\n")).await
    }
}
