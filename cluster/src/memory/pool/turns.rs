//! Lets tasks do something one at a time and in order, without depending on the slowest of them.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{RETRY_INTERVAL, SLOW_TIME};

/// A turn ends when it is dropped.
pub type Turn = Arc<Instant>;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Turns {
    /// The starts of the turns, oldest first. The first waiting task has the lock.
    running: AssertUnwindSafe<Mutex<Vec<Weak<Instant>>>>,
}

impl Turns {
    /// Waits until the earlier turns have ended, or the latest one is slow. Each further one must be four times as
    /// slow, so few overlap even if they slow each other down.
    pub async fn wait(&self) -> Turn {
        let mut running = self.running.lock().await;
        loop {
            running.retain(|turn| turn.strong_count() > 0);
            let timeout = SLOW_TIME * 4_u32.saturating_pow(running.len() as u32) / 4;
            if running.iter().filter_map(Weak::upgrade).all(|start| start.elapsed() >= timeout) {
                let turn = Arc::new(Instant::now());
                running.push(Arc::downgrade(&turn));
                return turn;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.running.try_lock().is_err()
    }
}
