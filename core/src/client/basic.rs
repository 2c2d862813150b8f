//! The requests `topology`, `echo` and `generate`.

use super::answer::{Source, write_body, write_string};
use super::payload::{PayloadSink, write_token};
use super::{Answered, Application, ClientProtocol, Done, Shape};
use crate::output::Sink;
use crate::storage::Buf;
use crate::wire::{BadField, Items, Key, Message, Out, Token, Why};

/// Replies to requests that involve no data type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `echo_ok`, from the payload
    Echo,
    /// `generate_ok`, the n-th of this epoch
    Generated(u64),
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        match self {
            Self::Echo => write_body!(out, "echo_ok", { "echo" => out.raw(&source.protocol.payload) }),
            Self::Generated(number) => write_body!(out, "generate_ok", {
                "id" => write_unique_id(out, number, source),
            }),
        }
    }
}

impl<S: Application> ClientProtocol<S> {
    pub(super) fn echo(&mut self, message: &Message<'_>) -> Answered {
        self.payload.clear();
        let max = self.payload.limit();
        let token = message.need(Key::Echo)?;

        let mut sink = PayloadSink(&mut self.payload);
        let mut out = Out::new(&mut sink);
        write_token(&mut out, token);
        out.finish().map_err(|_| BadField { key: Key::Echo, why: Why::TooLong { max, unit: "bytes" } })?;

        Ok(Answer::Echo.into())
    }

    pub(super) fn generate(&mut self) -> Answered {
        self.generated += 1;
        Ok(Answer::Generated(self.generated).into())
    }

    pub(super) fn topology(&mut self, message: &Message<'_>) -> Answered {
        // Advisory: the whole cluster is known from `init`, and gossip chooses its peers at random.
        let malformed = BadField { key: Key::Topology, why: Why::Not("an object of lists of strings") };
        for (_, neighbours) in message.object(Key::Topology)? {
            let Token::Array(neighbours) = neighbours else {
                return Err(malformed.into());
            };
            if !Items::new(neighbours).all(|neighbour| matches!(neighbour, Token::Text(_))) {
                return Err(malformed.into());
            }
        }

        // Only the workload `broadcast` sends a topology.
        self.shape = Some(Shape::Messages);
        Ok(Done::Topology.into())
    }
}

/// Writes `node-incarnation-number`. The number restarts with the process, so the incarnation keeps the id unique.
fn write_unique_id<S: Application, W: Sink>(out: &mut Out<'_, W>, number: u64, source: &Source<'_, S>) {
    let members = &source.engine.replica.causality.members;
    write_string(out, |out| {
        out.escaped(members.id(members.me()));
        out.str("-");
        out.unsigned(source.engine.config.incarnation);
        out.str("-");
        out.unsigned(number);
    });
}
