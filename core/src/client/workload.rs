//! `read` and `add`, whose meaning depends on the workload, and the inference of a workload that is not configured.
//!
//! A node infers the workload from its own requests, or else from its data, because it may have just started. Two
//! things complicate that:
//!
//! - Without any evidence, a person expects an empty list, but Maelstrom rejects the reply of another workload. Only
//!   Maelstrom numbers its messages, so its `read` is recognized. The workload `broadcast` begins with `topology`, so a
//!   process that has seen the whole run answers as a counter, whose client would crash on an error. A restarted process
//!   gets no `topology`, and answers with a temporary error, which the client of `broadcast` handles.
//! - `broadcast` and `g-set` store the same data. Before its first element from Maelstrom, each process therefore adds
//!   a *mark* to a named set, which reaches peers and disks like any other change. A node that has the first change of
//!   any writer, but no mark, is not in `g-set`.

use super::{Answered, Application, ClientProtocol, Context, Problem, Shape, broadcast, counter};
use crate::config::Workload;
use crate::engine::Engine;
use crate::replicated::{Counter, Replicated as _};
use crate::wire::{Key, Message, envelope_id};

/// The named set that has the mark.
const MARK_SET: &str = "maelstrom-workload";
const G_SET_MARK: &str = "g-set";

impl<S: Application> ClientProtocol<S> {
    /// Takes note of the `line` that has initialized a cluster of `members`. Maelstrom begins a run with an `init` and
    /// its reply for each member, so a later `init` follows a restart.
    pub(crate) fn record_init(&mut self, line: &[u8], members: usize) {
        self.has_seen_whole_run = S::ADJUSTABLE && envelope_id(line).is_some_and(|id| id <= 2 * members as i64);
    }

    /// Reads the set or the counter.
    pub(super) fn read(&self, line: &[u8], engine: &Engine<S>) -> Answered {
        let shape = match engine.config.workload {
            Some(Workload::Broadcast) => Shape::Messages,
            Some(Workload::GSet) => Shape::Elements,
            Some(Workload::GCounter | Workload::PnCounter) => Shape::Count,
            Some(Workload::Kv | Workload::TxnRwRegister | Workload::Echo | Workload::UniqueIds) => {
                return Err(Problem::NoBareRead);
            }
            None => match self.shape.or_else(|| infer_from_data(engine)) {
                Some(shape) => shape,
                None if !S::ADJUSTABLE || envelope_id(line).is_none() => Shape::Messages,
                None if self.has_seen_whole_run && engine.replica.store.set.is_empty() => Shape::Count,
                None => return Err(Problem::UNKNOWN_WORKLOAD),
            },
        };

        Ok(match shape {
            Shape::Messages => broadcast::Answer::Messages.into(),
            Shape::Elements => broadcast::Answer::Elements.into(),
            Shape::Count => counter::Answer::Value(engine.replica.store.counter.value()).into(),
        })
    }

    /// Adds to the counter or to the set. Unless the workload decides which, the request's field does.
    pub(super) fn add(&mut self, message: &Message<'_>, line: &[u8], cx: &mut Context<'_, S>) -> Answered {
        let is_for_counter = match cx.engine.config.workload {
            Some(Workload::GSet) => false,
            Some(Workload::GCounter | Workload::PnCounter) => true,
            Some(_) | None => match (message.get(Key::Element), message.get(Key::Delta)) {
                (Some(_), Some(_)) => return Err(Problem::ElementAndDelta),
                (None, None) => return Err(Problem::ElementOrDelta),
                (None, Some(_)) => true,
                (Some(_), None) => false,
            },
        };
        if is_for_counter {
            return self.add_delta(message, cx);
        }

        let lacks_mark = S::ADJUSTABLE && !self.has_marked_g_set && cx.engine.config.workload.is_none();
        if lacks_mark && envelope_id(line).is_some() {
            self.add_marked_element(message, cx)
        } else {
            self.add_element(message, cx)
        }
    }

    #[cold]
    fn add_marked_element(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
        // A rejected request changes nothing.
        broadcast::check_element(message, cx)?;

        // A full store must not block the set. The next addition tries again.
        let marked = cx.engine.insert(MARK_SET, G_SET_MARK, cx.now.at);
        let answer = self.add_element(message, cx)?;
        self.has_marked_g_set = marked.is_ok();
        Ok(answer)
    }
}

/// The workload that has produced the data from the peers and the disk, if that is certain.
fn infer_from_data<S: Application>(engine: &Engine<S>) -> Option<Shape> {
    let store = &engine.replica.store;
    let has_only_counter = store.set.is_empty() && store.counter.cells() > 0;
    if has_only_counter || engine.first_tag().is_some_and(Counter::<S>::owns) {
        return Some(Shape::Count);
    }
    if !S::ADJUSTABLE {
        return None;
    }
    if engine.contains(MARK_SET, G_SET_MARK) {
        return Some(Shape::Elements);
    }

    let has_first_change = engine.replica.causality.rows.iter().any(|(_, row)| row.frontier > 0);
    (has_first_change && !store.set.is_empty()).then_some(Shape::Messages)
}
