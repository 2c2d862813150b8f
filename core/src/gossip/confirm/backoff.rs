//! The backoff of the restart, the recovery, the waits and the handover.

const INITIAL_PAUSE_MS: u64 = 200;
pub(super) const MAX_PAUSE_MS: u64 = 8_000;
/// The requests that a check sends before its backoff begins.
const EXTRA_CHECKS: u8 = 3;

/// The pause after `unanswered` requests without progress. Requests go out after 0, 0.2, 0.6, 1.4, 3.0, 6.2 and 12.6 s,
/// and then every 8 s. The third directly follows the 600 ms for which a peer pauses after its longest burst.
pub(super) fn retry_pause_ms(unanswered: u8) -> u64 {
    let doublings = unanswered.saturating_sub(1).min(8);
    (INITIAL_PAUSE_MS << doublings).min(MAX_PAUSE_MS)
}

/// Like [`retry_pause_ms`], for a check that gives up after a second or two, and then presumes that a silent peer is
/// down. Lost messages must not look like that, so requests go out after 0, 0.2, 0.4, 0.6, 0.8 and 1.2 s.
pub(super) fn check_pause_ms(unanswered: u8) -> u64 {
    retry_pause_ms(unanswered.saturating_sub(EXTRA_CHECKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_8_s_and_a_check_starts_that_later() {
        assert_eq!([0, 1, 2, 6, 7, u8::MAX].map(retry_pause_ms), [200, 200, 400, 6_400, 8_000, 8_000]);
        assert_eq!([1, 4, 5, 6].map(check_pause_ms), [200, 200, 400, 800]);
    }
}
