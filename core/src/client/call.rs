//! Typed forms of the requests that are not an [`Operation`](super::Operation). They run the handlers of the lines.

use super::{Application, ClientProtocol, Context, OperationError, OperationErrorKind, Problem, cluster, tuning};
use crate::engine::MemberChange;
use crate::id::Value;
use crate::wire::{BadField, Token, Why};

/// A request for [`ServiceApi::call`](crate::ServiceApi::call).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Call<'a> {
    /// `broadcast` with this message.
    Broadcast(Value<'a>),
    /// `add` with this delta.
    Add(i64),
    /// `join` with this node id.
    Join(&'a str),
    /// `remove` with this node id.
    Remove(&'a str),
    /// `leave`.
    Leave,
    /// `gossip_round`.
    GossipRound,
}

impl<S: Application> ClientProtocol<S> {
    pub(crate) fn call(&mut self, call: Call<'_>, cx: &mut Context<'_, S>) -> Result<(), OperationError> {
        let answered = match call {
            Call::Broadcast(value) => self.broadcast_value(value, cx),
            Call::Add(delta) => self.add_token(Token::Int(delta), cx),
            Call::Join(id) => cluster::change_member(Some(id), MemberChange::Join, cx),
            Call::Remove(id) => cluster::change_member(Some(id), MemberChange::Remove, cx),
            Call::Leave => cluster::leave(cx),
            Call::GossipRound => Ok(tuning::gossip_round(cx).into()),
        };

        match answered {
            Ok(_) => Ok(()),
            Err(problem) => Err(OperationError { kind: classify(problem), problem }),
        }
    }
}

fn classify(problem: Problem) -> OperationErrorKind {
    match problem {
        Problem::REMOVED => OperationErrorKind::Removed,
        Problem::Full(bound) => OperationErrorKind::Full(bound),
        Problem::Field(BadField { why: Why::TextTooLong { max }, .. }) => {
            OperationErrorKind::TooLong { max_bytes: max }
        }
        Problem::Field(BadField { why: Why::Overflow, .. }) => OperationErrorKind::Overflow,
        _ => OperationErrorKind::Invalid,
    }
}
