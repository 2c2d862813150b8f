//! The first step of a graceful shutdown: the Redis primary hands its role over.

use std::time::Duration;

use rumormill_quorum::HAND_OVER_TIMEOUT;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::handle::Handle;
use crate::status::{Phase, ProcessStatus};

/// How long shutdown waits for the last replies on forwarded connections.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for the hand-over, and lets forwarded connections deliver their replies.
pub(super) async fn resign(handle: &Handle, process: &watch::Sender<ProcessStatus>) {
    let role = &handle.status().role;
    if !role.is_on() {
        return;
    }

    process.send_modify(|process| {
        process.phase = process.phase.max(Phase::Draining);
        process.election.is_resigning = true;
    });

    // Shutdown continues even if these waits time out.
    let mut process = process.subscribe();
    let withdrawn = process.wait_for(|process| process.election.ballot.claim_of(handle.name()).is_none());
    drop(timeout(HAND_OVER_TIMEOUT, withdrawn).await);
    let _ = timeout(DRAIN_TIMEOUT, role.forwarded.closed()).await;
}
