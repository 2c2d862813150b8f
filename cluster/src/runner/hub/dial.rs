//! When a node without a link is dialled, and how long the next attempt waits.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{BEAT, Event, GRACE, Hub, greet, wire};
use crate::runner::transport::{Farewell, Lost, Transport};

/// The longest pause between two attempts to reach a node.
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// A node that has not answered within this time does not hold up others.
const BRISK: Duration = Duration::from_secs(1);

/// When a node is dialled again.
#[derive(Debug)]
pub(super) struct Dial {
    pub(super) next: Instant,
    pub(super) failures: u32,
    pub(super) is_under_way: bool,
}

impl<T: Transport> Hub<T> {
    /// Dials a node, if its time has come and somebody knows where it is.
    pub(super) fn dial(&mut self, name: Arc<str>) {
        let now = Instant::now();
        if !self.dials.contains_key(&name) {
            let next = now + self.grace(&name);
            self.dials.insert(Arc::clone(&name), Dial { next, failures: 0, is_under_way: false });
        }
        // This is asked for each node that is missing, whenever something happens. So what costs little comes first.
        let Some(dial) = self.dials.get_mut(&name).filter(|dial| !dial.is_under_way && dial.next <= now) else {
            return;
        };
        self.known.lost(&name);
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { return };
        let (addresses, host) = (self.parts.book.addresses(&name), self.joins.host(&name));
        if addresses.is_empty() && host.is_none() {
            return;
        }
        let keys = self.parts.settings.identity.borrow().keys_of(&name);
        if keys.is_empty() {
            return;
        }
        dial.is_under_way = true;
        let hello = self.hello(&name, None);
        let (transport, events) = (Arc::clone(&self.parts.transport), self.events.clone());
        tokio::spawn(async move {
            let mut dialled = pin!(greet::dial(&*transport, &keys, (addresses, host), hello));
            let early = timeout(BRISK, dialled.as_mut()).await;
            drop(place);
            let done = match early {
                Ok(done) => done,
                Err(_) => dialled.await,
            };
            let event = match done {
                Ok((link, hello)) if hello.entry.name == name => Event::Greeted { link, hello, dialled: true },
                Ok(_) => Event::NotReached { name, why: Lost::Failed("it has another name".into()) },
                Err(why) => Event::NotReached { name, why },
            };
            // The hub is gone when the process ends.
            let _ = events.send(event).await;
        });
    }

    /// A node that was away is back. The network may have been cut, so the others are dialled at once too.
    pub(super) fn try_all_again(&mut self) {
        let now = Instant::now();
        let mut dials = std::mem::take(&mut self.dials);
        for (name, dial) in dials.iter_mut().filter(|(_, dial)| dial.failures > 0) {
            dial.next = dial.next.min(now + self.grace(name));
        }
        self.dials = dials;
    }

    /// How long to wait before a node is dialled that may dial as well.
    fn grace(&self, name: &str) -> Duration {
        let is_younger = self.parts.book.born(name).is_none_or(|born| self.is_younger_than(name, born));
        if is_younger { Duration::ZERO } else { GRACE }
    }

    pub(super) fn not_reached(&mut self, name: &Arc<str>, why: &Lost) {
        let Some(dial) = self.dials.get_mut(name) else { return };
        dial.is_under_way = false;
        if matches!(why, Lost::Closed(Farewell::Duplicate)) {
            // The other one has dialled too, and its link is about to come.
            dial.next = Instant::now() + GRACE;
            return;
        }
        dial.failures += 1;
        if matches!(why, Lost::Closed(Farewell::Replaced)) && self.next_id > 0 {
            self.parts.outside.send_modify(|outside| outside.is_replaced = true);
        }
        if matches!(why, Lost::Closed(Farewell::Replaced)) && self.next_id == 0 {
            // This process has had no link yet, so it is the later one, whatever its clock says. The link of the one before may
            // live for a while.
            self.parts.book.is_later(Duration::from_secs(60) * 4_u32.pow(dial.failures.min(12)));
            dial.next = Instant::now() + BEAT;
            return;
        }
        let pause = Duration::from_millis(250 << dial.failures.min(7)).min(PAUSE_MAX);
        // Nodes that have lost the same peer do not come back all at once.
        dial.next = Instant::now() + pause.mul_f64(0.75 + 0.5 * wire::chance());
        match why {
            Lost::Closed(why) if dial.failures == 1 => tracing::warn!("{name} refuses a link: {}", why.text()),
            Lost::Failed(why) if dial.failures == 1 => tracing::info!("{name} was not reached: {why}"),
            _ => tracing::debug!("{name} was not reached: {why}"),
        }
        self.joins.not_reached(name, why);
    }
}
