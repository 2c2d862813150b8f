//! Theoretical lower bounds and published results for messages per operation against latency.
//!
//! # The lower bound for any design
//!
//! Consider `n` nodes, a one-way delay `L`, and `λ` writes per second at random nodes. A node learns of the `λᵢ` writes
//! per second made elsewhere only through messages. A message received at `t` was sent no later than `t − L`, so it
//! carries nothing newer; and to meet a latency of `D`, its contents must be no older than `t − D`. One message
//! therefore serves a window of length `D − L`. In the best case a write opens each window, which then serves that
//! write and on average `λᵢ·(D − L)` more. The node thus needs `λᵢ / (1 + λᵢ·(D − L)) = 1 / (D − L + 1/λᵢ)` messages
//! per second, and
//!
//! ```text
//! messages per operation ≥ Σᵢ 1 / (D − L + 1/λᵢ) / rate
//! ```
//!
//! If all nodes write, `λᵢ = λ·(n − 1)/n`. For 25 nodes, 100 ms and 100 operations per second, half of them writes, the
//! bound is `25 / (100·(D − 0.1 + 1/48))`. If only a fraction `q` of the writes must arrive within `D`, only that
//! fraction of the windows is needed, so the bound for the median is half as large. The bound covers only the load;
//! final reads also count as operations and lower all results by a few percent.
//!
//! # One relay
//!
//! All nodes send their writes to one relay, just in time for it to forward them every `T`. A round has `2·(n − 1)`
//! messages. The slowest value just misses a round, so `D = T + 2L`; the median value waits half a round. A node
//! without writes in a round need not send, and the relay already has its own writes, so only the fraction `1 −
//! e^(−λT/n)` of the `n − 1` uplinks is used.

use crate::settings::{LatencyDist, SECOND, Settings, Workload};

/// The parameters of the bounds, in seconds and per second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Floors {
    nodes: f64,
    latency_s: f64,
    rate: f64,
    writes: f64,
    writers: f64,
}

impl Floors {
    /// The bounds for these settings. `None` if the workload has no tracked values, there is only one node, or there
    /// are no writes.
    #[must_use]
    pub(crate) fn new(settings: &Settings) -> Option<Self> {
        let writers = if settings.writers == 0 { settings.nodes } else { settings.writers };
        let writes = settings.rate * settings.write_share;
        let has_gossip = settings.workload.follows_values() && settings.nodes > 1 && writes > 0.0;
        has_gossip.then_some(Self {
            nodes: settings.nodes as f64,
            latency_s: settings.latency_us as f64 / SECOND as f64,
            rate: settings.rate,
            writes,
            writers: writers as f64,
        })
    }

    /// The messages per operation that any design needs to deliver the fraction `share` of all values to all nodes
    /// within `within_s`. `None` if `within_s` does not exceed the network delay.
    #[must_use]
    pub(crate) fn any_design(&self, within_s: f64, share: f64) -> Option<f64> {
        let window = within_s - self.latency_s;
        let heard =
            |writes_elsewhere: f64| if writes_elsewhere > 0.0 { 1.0 / (window + 1.0 / writes_elsewhere) } else { 0.0 };
        let at_writer = heard(self.writes * (1.0 - 1.0 / self.writers));
        let sum = self.writers * at_writer + (self.nodes - self.writers) * heard(self.writes);
        (window > 0.0).then_some(share * sum / self.rate)
    }

    /// Returns the messages per operation and the median and maximum latency in seconds for one relay with rounds
    /// `wait_s` apart. With `skipping`, nodes without new writes do not send.
    #[must_use]
    pub(crate) fn relay(&self, wait_s: f64, skipping: bool) -> (f64, f64, f64) {
        let uplinks = if skipping { 1.0 - (-self.writes * wait_s / self.nodes).exp() } else { 1.0 };
        let messages = (self.nodes - 1.0) * (1.0 + uplinks) / wait_s;
        (messages / self.rate, wait_s / 2.0 + 2.0 * self.latency_s, wait_s + 2.0 * self.latency_s)
    }
}

/// External limits for 25 nodes, a delay of 100 ms, and 100 operations per second for 20 s.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The name in tables.
    pub name: &'static str,
    /// Messages per operation stay below this.
    pub messages_per_op: f64,
    /// The median, as Maelstrom computes it, stays below this.
    pub median_ms: f64,
    /// The maximum, as Maelstrom computes it, stays below this.
    pub max_ms: f64,
}

/// The limits of the Gossip Glomers.
pub(crate) const GLOMERS: [Limits; 2] = [
    Limits { name: "3d", messages_per_op: 30.0, median_ms: 400.0, max_ms: 600.0 },
    Limits { name: "3e", messages_per_op: 20.0, median_ms: 1_000.0, max_ms: 2_000.0 },
];

/// Published results for these settings: the name, the messages per operation, and the median and maximum latency in
/// milliseconds as Maelstrom computes them.
pub(crate) const PUBLISHED: [(&str, f64, f64, f64); 3] = [
    ("published, 21–24", 22.5, 181.0, 207.0),
    ("published, 1.99", 1.99, 339.0, 678.0),
    ("published, 1.92", 1.92, 764.0, 1_087.0),
];

/// Whether these settings, apart from faults, are comparable with [`GLOMERS`] and [`PUBLISHED`].
#[must_use]
pub(crate) fn is_standard(settings: &Settings) -> bool {
    settings.workload == Workload::Broadcast
        && settings.nodes == 25
        && settings.latency_us == SECOND / 10
        && settings.latency_dist == LatencyDist::Constant
        && (settings.rate - 100.0).abs() < 1e-9
        && settings.time_limit_us == 20 * SECOND
        && (settings.write_share - 0.5).abs() < 1e-9
        && settings.writers == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standard() -> Settings {
        Settings { nodes: 25, rate: 100.0, latency_us: SECOND / 10, time_limit_us: 20 * SECOND, ..Settings::default() }
    }

    #[test]
    fn floor_matches_known_values() {
        let floors = Floors::new(&standard()).unwrap();
        for (within_s, known, digits) in
            [(0.58, 0.50, 2), (0.6, 0.48, 2), (0.7, 0.40, 2), (1.0, 0.27, 2), (2.0, 0.13, 2)]
        {
            let floor = floors.any_design(within_s, 1.0).unwrap();
            assert_eq!(format!("{floor:.digits$}"), format!("{known:.digits$}"), "{within_s} s");
            assert!((floor - 25.0 / (100.0 * (within_s - 0.1 + 1.0 / 48.0))).abs() < 1e-12);
        }
        assert_eq!(floors.any_design(0.1, 1.0), None);
    }

    #[test]
    fn relay_cost_matches_the_protocol() {
        let floors = Floors::new(&standard()).unwrap();
        for (max_s, known) in [(0.6, 0.93), (0.7, 0.79), (1.0, 0.55), (2.0, 0.27)] {
            let (messages, median_s, max) = floors.relay(max_s - 0.2, true);
            assert!((messages - known).abs() < 0.015, "{max_s} s: {messages}");
            assert!((max - max_s).abs() < 1e-9 && median_s < max);
            assert!((floors.relay(max_s - 0.2, false).0 - 48.0 / (100.0 * (max_s - 0.2))).abs() < 1e-9);
        }
    }

    #[test]
    fn single_writer_needs_no_messages() {
        let one_writer = Floors::new(&Settings { writers: 1, ..standard() }).unwrap();
        assert!((one_writer.any_design(1.1, 1.0).unwrap() - 24.0 / (100.0 * (1.0 + 1.0 / 50.0))).abs() < 1e-12);
        assert!(Floors::new(&Settings { write_share: 0.0, ..standard() }).is_none());
    }

    #[test]
    fn relay_never_beats_the_floor() {
        let floors = Floors::new(&standard()).unwrap();
        for step in 1..200 {
            let (messages, median_s, max_s) = floors.relay(f64::from(step) * 0.02, true);
            assert!(messages >= floors.any_design(max_s, 1.0).unwrap());
            assert!(messages >= floors.any_design(median_s, 0.5).unwrap());
        }
    }
}
