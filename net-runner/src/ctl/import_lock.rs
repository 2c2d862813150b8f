//! Lets imports at different nodes take turns with counters.
//!
//! An import adds the difference between the backup and the current total, so two imports that read the same total would
//! both add it. Each import therefore writes a claim, waits until all reachable members store it, and only then lists the
//! claims. Of two imports, at least one sees the other's claim. This does not exclude an import across a partition.

use std::process;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hyper::Method;
use serde_json::Value;
use tokio::time::sleep;

use super::call::{Node, POLL_INTERVAL};
use super::failure::{Done, Failure};
use super::many;
use super::progress::{Progress, warn};
use super::show::plain;

const PREFIX: &str = "rumormill-import-lock/";
/// The claim of an import that was killed expires after this time.
const CLAIM_TTL_S: u64 = 60;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(CLAIM_TTL_S + 30);

pub(super) fn is_claim(key: &Value) -> bool {
    key.as_str().is_some_and(|key| key.starts_with(PREFIX))
}

pub(super) struct Lock<'a> {
    node: &'a Node<'a>,
    key: String,
}

/// The number of reachable members, including the node itself, and the number of all members.
async fn members(node: &Node<'_>) -> Result<(usize, usize), String> {
    let answer = node.json("/members").await?;
    let members = || answer["members"].as_object().into_iter().flatten();
    Ok((members().filter(|(_, member)| member["reachable"] != false).count(), members().count()))
}

impl<'a> Lock<'a> {
    /// Waits for other imports. Returns `None`, after a warning, if the node rejects the claim.
    pub(super) async fn acquire(node: &'a Node<'a>) -> Result<Option<Self>, String> {
        let (reachable, all) = members(node).await?;
        if reachable < all {
            warn("some members are unreachable; if this backup is also imported there, its counters count twice");
        }
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let lock = Self { node, key: format!("{PREFIX}{nanos}-{}", process::id()) };
        match lock.wait_for_turn().await {
            Ok(()) => Ok(Some(lock)),
            Err(failure) => {
                lock.withdraw().await;
                if failure.was_done == Done::Maybe {
                    return Err(format!("cannot lock the counters: {}", failure.why));
                }
                warn(&format!("cannot lock the counters, so do not run another import now: {}", failure.why));
                Ok(None)
            }
        }
    }

    async fn wait_for_turn(&self) -> Result<(), Failure> {
        let (began, mut progress, mut has_claimed) = (Instant::now(), Progress::new(), false);
        while began.elapsed() < ACQUIRE_TIMEOUT {
            // The older claim stays, so that two imports do not keep yielding to each other.
            if self.other_claims().await?.iter().all(|other| *other > self.key) {
                has_claimed = true;
                self.claim().await?;
                if self.other_claims().await?.is_empty() {
                    return Ok(());
                }
            } else if std::mem::take(&mut has_claimed) {
                self.withdraw().await;
            }
            progress.show("waiting for another import");
            sleep(POLL_INTERVAL).await;
        }
        Err(Failure { why: format!("another import is running: see `ctl keys {PREFIX}`"), was_done: Done::Maybe })
    }

    async fn other_claims(&self) -> Result<Vec<String>, String> {
        let entries = many::items(self.node, &(many::below(PREFIX, None) + "&keys_only"), "entries").await?;
        Ok(entries.iter().map(|entry| plain(&entry["key"])).filter(|key| *key != self.key).collect())
    }

    /// Writes the claim, and waits until the reachable members have it and all earlier writes of this node.
    async fn claim(&self) -> Result<(), Failure> {
        let path = format!("/keys/{}?ttl={CLAIM_TTL_S}&members={}", self.key, members(self.node).await?.0);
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
