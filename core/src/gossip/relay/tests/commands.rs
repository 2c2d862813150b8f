//! Tests of runtime configuration, manually triggered rounds and the end of input.

use super::*;

#[test]
fn a_shorter_interval_shortens_armed_timers() {
    let mut bench = bench(2, 0, &[]);
    bench.write();
    bench.run(0);
    bench.write();
    bench.run(0);
    bench.shared.configure(2, Some(50));
    bench.policy.apply_config(&mut bench.shared, bench.now);
    assert_eq!(times(&bench.run(60)), [50]);
}

#[test]
fn a_manual_round_sends_only_missing_data() {
    let mut bench = bench(5, 2, &[]);
    let now = bench.now;
    assert_eq!(bench.policy.round_now(&mut bench.shared, &bench.rows, now), (1, 0));
    assert!(bench.drain().is_empty());
    bench.write();
    assert_eq!(bench.policy.round_now(&mut bench.shared, &bench.rows, now), (1, 1));
    assert_eq!(receivers(&bench.drain()), [0]);
}

#[test]
fn end_of_input_sends_pending_data_once_and_stops_timers() {
    let mut bench = bench(3, 0, &[]);
    bench.write();
    bench.run(0);
    bench.write();
    let now = bench.now;
    bench.policy.finish(&mut bench.shared, &bench.rows, now);
    assert_eq!(receivers(&bench.drain()), [1, 2]);
    assert_eq!(bench.next_timeout(), None);
}
