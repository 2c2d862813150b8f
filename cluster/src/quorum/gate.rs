//! Gives the voter's gate its clock, and the replies that it holds.

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now};
use rumormill_quorum::{Pass, Refusal, WriteKind};
use tokio::sync::oneshot;

use super::Quorum;

/// Comes with a request that has to run on the primary. Its result may be used once this has been sent, and not if it
/// was dropped.
pub(crate) type Confirmed = oneshot::Sender<()>;

/// Sends a reply. If it is dropped instead, the write counts as unanswered.
pub(crate) struct Release(Box<dyn FnOnce() + Send>);

impl<F: FnOnce() + Send + 'static> From<F> for Release {
    fn from(send: F) -> Self {
        Self(Box::new(send))
    }
}

impl Release {
    pub(super) fn send(self) {
        self.0();
    }
}

impl Quorum {
    /// Calls `send` once the reply to a durable write may leave, and drops it if the write cannot be confirmed.
    pub(crate) fn release(&mut self, pass: Pass, send: impl FnOnce() + Send + 'static) {
        if let Some(send) = self.voter.hold(pass, send) {
            send();
        }
    }

    /// Call it before each command that may write.
    pub(crate) fn admit_command(
        &mut self,
        kind: WriteKind,
        member: &mut Member<Heap>,
        now: Now,
    ) -> Result<(), Refusal> {
        self.voter.admit_command(kind, member, now, || self.clock.monotonic())
    }

    /// Ends a batch. If its replies have to wait, the result resolves when they may be sent, and fails if they may not.
    pub(crate) fn end_batch(
        &mut self,
        has_replies: bool,
        member: &mut Member<Heap>,
        started: Instant,
    ) -> Option<oneshot::Receiver<()>> {
        let mut confirmation = None;
        self.voter.end_batch(has_replies, member, started, || {
            let (sender, receiver) = oneshot::channel();
            confirmation = Some(receiver);
            // The connection may close meanwhile.
            Release::from(move || _ = sender.send(()))
        });
        confirmation
    }

    /// Like [`Quorum::end_batch`], for a single request that has brought its own channel.
    pub(crate) fn end_request(&mut self, confirmed: Confirmed, member: &mut Member<Heap>, started: Instant) {
        // The client may have gone.
        let confirm = |confirmed: Option<Confirmed>| _ = confirmed.map(|confirmed| confirmed.send(()));
        let mut unheld = Some(confirmed);
        self.voter.end_batch(true, member, started, || {
            let held = unheld.take();
            Release::from(move || confirm(held))
        });
        confirm(unheld);
    }

    /// Whether [`Quorum::admit_command`] can refuse or hold anything.
    #[inline]
    pub(crate) fn gates_commands(&self) -> bool {
        self.status.role.is_on() || self.voter.has_voters()
    }
}
