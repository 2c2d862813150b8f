//! Lets imports at different nodes take turns with counters.
//!
//! An import adds the difference between the backup and the current total, so two imports that read the same total would
//! both add it. Each import therefore writes a claim, waits until all reachable members store it, and only then lists the
//! claims. Of two imports, at least one sees the other's claim. This does not exclude an import across a partition.

use std::process;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hyper::Method;
use tokio::time::sleep;

use super::call::{Node, POLL_INTERVAL};
use super::failure::{Failure, FailureKind};
use super::many;
use super::progress::{Progress, warn};
use super::show::plain;

const PREFIX: &str = "rumormill-import-lock/";
/// The claim of an import that was killed expires after this time.
const CLAIM_TTL_S: u64 = 60;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(CLAIM_TTL_S + 30);

/// Whether a line of a backup is a claim.
pub(super) fn is_claim(line: &[u8]) -> bool {
    line.strip_prefix(br#"{"key":""#).is_some_and(|key| key.starts_with(PREFIX.as_bytes()))
}

pub(super) struct Lock<'a> {
    node: &'a Node<'a>,
    key: String,
}

/// Both numbers include the node itself.
struct MemberCounts {
    reachable: usize,
    all: usize,
}

async fn count_members(node: &Node<'_>) -> Result<MemberCounts, String> {
    let answer = node.json("/members").await?;
    let members = || answer["members"].as_object().into_iter().flatten();
    let reachable = members().filter(|(_, member)| member["reachable"] != false).count();
    Ok(MemberCounts { reachable, all: members().count() })
}

impl<'a> Lock<'a> {
    /// Waits for other imports. Returns `None`, after a warning, if the node rejects the claim.
    pub(super) async fn acquire(node: &'a Node<'a>) -> Result<Option<Self>, String> {
        let members = count_members(node).await?;
        if members.reachable < members.all {
            warn("some members are unreachable; if this backup is also imported there, its counters count twice");
        }

        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let lock = Self { node, key: format!("{PREFIX}{nanos}-{}", process::id()) };
        match lock.wait_for_turn().await {
            Ok(()) => Ok(Some(lock)),
            Err(failure) => {
                lock.withdraw().await;
                if failure.kind == FailureKind::MaybeExecuted {
                    return Err(format!("cannot lock the counters: {}", failure.why));
                }
                warn(&format!("cannot lock the counters, so do not run another import now: {}", failure.why));
                Ok(None)
            }
        }
    }

    async fn wait_for_turn(&self) -> Result<(), Failure> {
        let started = Instant::now();
        let mut progress = Progress::new();
        let mut has_claimed = false;
        while started.elapsed() < ACQUIRE_TIMEOUT {
            // The older claim stays, so that two imports do not keep yielding to each other.
            let is_oldest = self.other_claims().await?.iter().all(|other| *other > self.key);
            if is_oldest {
                has_claimed = true;
                self.claim().await?;
                if self.other_claims().await?.is_empty() {
                    return Ok(());
                }
            } else if has_claimed {
                has_claimed = false;
                self.withdraw().await;
            }

            progress.show("waiting for another import");
            sleep(POLL_INTERVAL).await;
        }
        Err(Failure {
            why: format!("another import is running: see `ctl keys {PREFIX}`"),
            kind: FailureKind::MaybeExecuted,
        })
    }

    async fn other_claims(&self) -> Result<Vec<String>, String> {
        let entries = many::items(self.node, &(many::prefix_path(PREFIX, 0) + "&keys_only"), "entries").await?;
        Ok(entries.iter().map(|entry| plain(&entry["key"])).filter(|key| *key != self.key).collect())
    }

    /// Writes the claim, and waits until the reachable members have it and all earlier writes of this node.
    async fn claim(&self) -> Result<(), Failure> {
        let reachable = count_members(self.node).await?.reachable;
        let path = format!("/keys/{}?ttl={CLAIM_TTL_S}&members={reachable}", self.key);
        self.node.change(Method::PUT, &path, String::new()).await.map(drop)
    }

    async fn withdraw(&self) {
        // If this fails, the claim expires.
        let _ = self.node.change(Method::DELETE, &format!("/keys/{}", self.key), String::new()).await;
    }

    /// Waits until the reachable members have the additions, so that the next import reads the new totals.
    pub(super) async fn release(self) {
        match self.claim().await {
            Ok(()) => self.withdraw().await,
            Err(failure) => warn(&format!("not all members have confirmed the counters: {}", failure.why)),
        }
    }
}
