//! The `members` request, which reports this node's knowledge of each member.

use super::Application;
use super::answer::Source;
use crate::output::Sink;
use crate::stats::Standing;
use crate::time::Instant;
use crate::wire::Out;

/// `members_ok`, as of the time of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer(pub(super) Instant);

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        out.str("members_ok\", \"members\": {");
        let members = &source.engine.replica.causality.members;
        for (rank, node) in members.ranks().iter().enumerate() {
            let Standing { session: incarnation, agrees, unanswered, heard_ms } = source.engine.standing(node, self.0);
            out.str(if rank > 0 { ", \"" } else { "\"" });
            out.escaped(members.id(node));
            out.str("\": {\"session\": ");
            number(out, incarnation);
            out.str(if agrees { ", \"agrees\": true" } else { ", \"agrees\": false" });
            out.str(", \"unanswered\": ");
            out.unsigned(unanswered.into());
            out.str(", \"heard_ms\": ");
            number(out, heard_ms);
            out.raw(b"}");
        }
        out.raw(b"}");
    }
}

fn number<W: Sink>(out: &mut Out<'_, W>, number: Option<u64>) {
    match number {
        Some(number) => out.unsigned(number),
        None => out.str("null"),
    }
}
