//! Keeps DNS lookups running after their callers have timed out.
//!
//! `getaddrinfo` cannot be cancelled, and waits for each silent name server once per search domain. The next attempt
//! therefore takes over the lookup in flight, or its result. A host also occupies at most one blocking thread.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::task;

/// How long a result waits for a caller. This is longer than any pause between two attempts.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
struct Outcome {
    result: Result<Vec<SocketAddr>, String>,
    arrived_at: Instant,
}

/// `None` while the lookup is in flight.
type Lookup = watch::Receiver<Option<Outcome>>;

/// The lookups whose results no caller has received, by host. A received result is not cached.
#[derive(Debug, Default)]
pub(super) struct Resolver(Mutex<HashMap<String, Lookup>>);

impl Resolver {
    /// Runs `lookup`, unless an earlier one for this host is in flight or has an unused result.
    pub(super) async fn resolve(
        &self,
        host: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let start = || {
            let (sender, receiver) = watch::channel(None);
            task::spawn(async move {
                let result = lookup.await.map_err(|error| error.to_string());
                sender.send_replace(Some(Outcome { result, arrived_at: Instant::now() }));
            });
            receiver
        };
        let mut receiver = self.lookups().entry(host.to_owned()).or_insert_with(start).clone();

        // A caller that is cancelled here leaves the lookup in the table.
        let outcome = receiver.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        self.lookups().retain(|_, other| !other.same_channel(&receiver));
        outcome.ok_or(io::ErrorKind::Interrupted)?.result.map_err(io::Error::other)
    }

    /// Locks the table, and removes outdated results.
    fn lookups(&self) -> MutexGuard<'_, HashMap<String, Lookup>> {
        let mut lookups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent = |outcome: &Outcome| outcome.arrived_at.elapsed() < RESULT_TIMEOUT;
        lookups.retain(|_, lookup| lookup.borrow().as_ref().is_none_or(is_recent));
        lookups
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Waits 8 s for a lookup that returns `port` after 10 s.
    async fn attempt(resolver: &Resolver, port: u16) -> Option<u16> {
        let lookup = async move {
            sleep(Duration::from_secs(10)).await;
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        };
        Some(timeout(Duration::from_secs(8), resolver.resolve("peers:1", lookup)).await.ok()?.unwrap()[0].port())
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_result_serves_the_next_attempt_once_unless_it_is_outdated() {
        let resolver = Resolver::default();

        // The second attempt takes over the lookup that is still in flight.
        assert_eq!(attempt(&resolver, 1).await, None);
        assert_eq!(attempt(&resolver, 2).await, Some(1));

        // A result waits for the next attempt, and serves only that one.
        assert_eq!(attempt(&resolver, 3).await, None);
        sleep(RESULT_TIMEOUT / 2).await;
        assert_eq!(attempt(&resolver, 4).await, Some(3));
        assert_eq!(attempt(&resolver, 5).await, None);

        // The result of lookup 5 is outdated.
        sleep(2 * RESULT_TIMEOUT).await;
        assert_eq!(attempt(&resolver, 6).await, None);
        assert_eq!(attempt(&resolver, 7).await, Some(6));
    }
}
