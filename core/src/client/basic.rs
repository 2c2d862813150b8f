//! The requests `topology`, `echo` and `generate`.

use super::answer::{Source, fields};
use super::payload::{PayloadSink, write_token};
use super::{Answered, Application, ClientProtocol, Done, Problem};
use crate::output::Sink;
use crate::storage::Buf;
use crate::wire::{BadField, Items, Key, Message, Out, Pairs, Token, Why};

/// Replies to requests that involve no data type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// `echo_ok`, from the payload
    Echo,
    /// `generate_ok`, the n-th of this epoch
    Generated(u64),
}

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        match self {
            Self::Echo => {
                out.str("echo_ok\", \"echo\": ");
                out.raw(&source.protocol.payload);
            }
            Self::Generated(n) => {
                let members = &source.engine.replica.causality.members;
                out.str("generate_ok\", \"id\": \"");
                out.escaped(members.id(members.me()));
                fields(out, &[("-", source.engine.config.incarnation), ("-", n)]);
                out.raw(b"\"");
            }
        }
    }
}

impl<S: Application> ClientProtocol<S> {
    pub(super) fn echo(&mut self, message: &Message<'_>) -> Answered {
        let payload = &mut self.payload;
        payload.clear();
        let limit = payload.limit();
        let token = message.need(Key::Echo)?;
        let mut sink = PayloadSink(payload);
        let mut out = Out::new(&mut sink);
        write_token(&mut out, token);
        out.finish().map_err(|_| {
            Problem::Field(BadField { key: Key::Echo, why: Why::TooLong { max: limit, unit: "bytes" } })
        })?;
        Ok(Answer::Echo.into())
    }

    pub(super) fn generate(&mut self) -> Answered {
        self.generated += 1;
        Ok(Answer::Generated(self.generated).into())
    }

    pub(super) fn topology(&mut self, message: &Message<'_>) -> Answered {
        // Advisory: the whole cluster is known from `init`, and gossip chooses its peers at random.
        let wrong = BadField { key: Key::Topology, why: Why::Not("an object of lists of strings") };
        for (_, neighbours) in message.object(Key::Topology)? {
            let Token::Array(neighbours) = neighbours else {
                return Err(wrong.into());
            };
            if !Items::new(neighbours).all(|neighbour| matches!(neighbour, Token::Text(_))) {
                return Err(wrong.into());
            }
        }
        self.shape.replace(super::Shape::Messages);
        Ok(Done::Topology.into())
    }
}

/// Iterates over the keys and values of a nested object that has already been validated.
pub(super) fn pairs(token: Token<'_>) -> Option<Pairs<'_>> {
    if let Token::Object(object) = token { Some(Pairs::new(object)) } else { None }
}
