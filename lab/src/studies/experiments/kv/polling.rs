//! Chooses the key of each poll for a node without `txn`, which returns one key per request.

use serde_json::json;

use super::requests::{KEYS, encode, key, number, written};
use crate::bench::{Probe, Sample, Steering};

/// While other keys are outdated, a key that is up to date waits for this many polls of its node. It is still polled,
/// because a store may replace the newest write with an older one.
const RECHECK_INTERVAL_POLLS: usize = 5 * KEYS;

/// Polls each node for the keys whose newest write it has not returned yet, the least recently polled first.
#[derive(Debug)]
pub(super) struct OutdatedFirst {
    newest: [Option<u64>; KEYS],
    replicas: Vec<Replica>,
}

#[derive(Clone, Debug, Default)]
struct Replica {
    polls: usize,
    /// For each key, the count of polls at its latest one.
    polled_at: [usize; KEYS],
    returned: [Option<u64>; KEYS],
}

impl OutdatedFirst {
    pub(super) fn new(nodes: usize) -> Self {
        Self { newest: [None; KEYS], replicas: vec![Replica::default(); nodes] }
    }
}

impl Steering for OutdatedFirst {
    fn prepare(&mut self, poll: &mut Probe) {
        let replica = &mut self.replicas[poll.node];
        let due = |key: &usize| {
            let is_outdated = replica.returned[*key] < self.newest[*key];
            replica.polled_at[*key] + if is_outdated { 0 } else { RECHECK_INTERVAL_POLLS }
        };
        let key = (0..KEYS).min_by_key(due).unwrap_or(0);

        replica.polls += 1;
        replica.polled_at[key] = replica.polls;
        poll.fields = json!({"key": encode(key, false)});
    }

    fn observe(&mut self, sample: &Sample) {
        let key = key(sample);
        if sample.probe.is_poll {
            self.replicas[sample.probe.node].returned[key] = number(&sample.reply["value"]);
        } else if sample.probe.kind == "bench_write" {
            self.newest[key] = self.newest[key].max(written(sample));
        }
    }
}
