//! A request handler's access to the engine, which turns rejected changes into errors for the client.

use super::{Application, Problem, Strings, too_long};
use crate::causality::Entry;
use crate::engine::Engine;
use crate::replicated::{Accepted, LwwMap, WriteError};
use crate::storage::Scratch as _;
use crate::time::Now;
use crate::wire::{BadField, Key, Why};

/// The engine and the time, as passed to each request handler.
pub(crate) struct Context<'c, S: Application> {
    /// The member that the clients talk to.
    pub engine: &'c mut Engine<S>,
    /// The time of the request.
    pub now: Now,
}

opaque_debug!(impl[S: Application] Context<'_, S>, "Context");

impl<S: Application> Context<'_, S> {
    /// Runs `act` with scratch space for strings. Not inlined, so that other requests do not reserve that stack space.
    #[inline(never)]
    pub(super) fn with_scratch<R>(&mut self, act: impl FnOnce(&mut Self, &mut Strings<S>) -> R) -> R {
        let mut borrowed = self.engine.scratch.lend();
        let done = act(self, borrowed.as_mut());
        self.engine.scratch.give_back(borrowed);
        done
    }

    /// Applies an entry as a local change and notifies gossip. Returns whether the state changed.
    ///
    /// # Errors
    /// The change was rejected; nothing changed.
    #[inline(never)]
    pub(super) fn apply(&mut self, entry: &Entry<'_>, key: Key) -> Result<bool, Problem> {
        let accepted = self.engine.apply(entry, self.now.at);
        self.notify_gossip(accepted, key)
    }

    /// Like [`Context::apply`] for the write of a key, which replaces a key of any type.
    #[inline(always)]
    pub(super) fn write(&mut self, entry: &Entry<'_>, field: Key) -> Result<bool, Problem> {
        // Only the keyspace has typed keys, so fixed storage needs no second path.
        if self.engine.uses_keyspace()
            && let Some((key, value, stamp_us)) = LwwMap::<S>::parts_of(entry)
        {
            return match self.engine.write_key(key, value, Some(stamp_us), self.now.at) {
                Ok((accepted, _)) => Ok(accepted.is_some()),
                Err(refused) => Err(self.translate_error(refused, field)),
            };
        }

        self.apply(entry, field)
    }

    /// Like [`Context::apply`], but inlined.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn apply_inline(&mut self, entry: &Entry<'_>, key: Key) -> Result<bool, Problem> {
        let accepted = self.engine.replica.apply_inline(entry);
        self.notify_gossip(accepted, key)
    }

    /// Notifies gossip of an accepted local change. Returns whether the state changed.
    ///
    /// # Errors
    /// The change was rejected.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn notify_gossip(
        &mut self,
        accepted: Result<Option<Accepted>, WriteError>,
        key: Key,
    ) -> Result<bool, Problem> {
        match accepted {
            Ok(Some(accepted)) => {
                self.engine.on_accepted(accepted, None, self.now.at);
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(refused) => Err(self.translate_error(refused, key)),
        }
    }

    /// Translates a rejected change into the client's error. `key` is the request's field that the error names.
    #[cold]
    pub(super) fn translate_error(&self, error: WriteError, key: Key) -> Problem {
        let why = match error {
            WriteError::ClockAhead => Why::ClockAhead { max_ms: self.engine.config.max_clock_ahead_ms },
            WriteError::Overflow => Why::Overflow,
            WriteError::TooLong | WriteError::InvalidEntry => too_long(&self.engine.limits),
            other => return Problem::of_rejected_change(other, &self.engine.limits),
        };
        Problem::Field(BadField { key, why })
    }
}
