//! The `members` request, which reports this node's knowledge of each member.

use super::Application;
use super::answer::{Source, write_body, write_object};
use crate::output::Sink;
use crate::stats::Standing;
use crate::time::Instant;
use crate::wire::Out;

/// `members_ok`, as of the time of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer(pub(super) Instant);

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        let Self(now) = self;
        write_body!(out, "members_ok", { "members" => write_members(out, source, now) });
    }
}

/// Writes an object with one field per member, named by its id.
fn write_members<S: Application, W: Sink>(out: &mut Out<'_, W>, source: &Source<'_, S>, now: Instant) {
    let members = &source.engine.replica.causality.members;

    out.raw(b"{");
    for (rank, node) in members.ranks().iter().enumerate() {
        if rank > 0 {
            out.raw(b", ");
        }
        out.quoted(members.id(node));
        out.raw(b": ");
        write_standing(out, source.engine.standing(node, now));
    }
    out.raw(b"}");
}

fn write_standing<W: Sink>(out: &mut Out<'_, W>, standing: Standing) {
    let Standing { session: incarnation, agrees, unanswered, heard_ms } = standing;
    write_object!(out, {
        "session" => write_number_or_null(out, incarnation),
        "agrees" => out.str(if agrees { "true" } else { "false" }),
        "unanswered" => out.unsigned(unanswered.into()),
        "heard_ms" => write_number_or_null(out, heard_ms),
    });
}

fn write_number_or_null<W: Sink>(out: &mut Out<'_, W>, number: Option<u64>) {
    match number {
        Some(number) => out.unsigned(number),
        None => out.str("null"),
    }
}
