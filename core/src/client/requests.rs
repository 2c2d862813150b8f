//! The API for handling client requests of a custom data type.

use super::payload::PayloadSink;
use super::{Problem, check_text_limit, too_long};
use crate::config::Config;
use crate::engine::Engine;
use crate::id::Value;
use crate::replicated::{Change, Product, Replicated, Store, WriteError};
use crate::storage::{Buf, Limits, Scratch, Storage, TEXTS, Text};
use crate::time::Now;
use crate::wire::{Body, Out, Scalar, Token, Why, integer};

/// Scratch space for unescaping the strings of a request.
pub type Strings<S> = [<<S as Storage>::Scratch as Scratch>::Text; TEXTS];

/// The client requests of a custom data type. Clients send them like the requests of the built-in types.
///
/// A data type without requests uses the defaults: `impl<S: Product<Own = Self>> Requests<S> for MyType {}`.
pub trait Requests<S: Product>: Replicated<S> {
    /// The message types that are passed to [`Requests::handle`]. Listing a built-in type is a compile error.
    const NAMES: &'static [&'static str] = &[];

    /// Handles a request. `name` is one of [`Requests::NAMES`], and `texts` is scratch space for the request's strings.
    ///
    /// # Errors
    /// The error is sent to the client. Changes already made are not rolled back, so validate before changing anything.
    fn handle(
        name: &'static str,
        request: &Request<'_>,
        texts: &mut Strings<S>,
        cx: RequestContext<'_, S>,
    ) -> Result<Replied, RequestError> {
        let _ = (name, request, texts, cx);
        Err(RequestError::UNKNOWN_TYPE)
    }
}

impl<S: Product> Requests<S> for () {}

/// A storage whose custom data type implements [`Requests`]. [`Node`](crate::Node) and [`Member`](crate::Member) are
/// generic over this trait, which is implemented for every such storage.
pub trait Application: Storage<Own: Requests<Self>> {}

impl<S: Storage<Own: Requests<Self>>> Application for S {}

/// Access to the fields of a request.
#[derive(Clone, Debug)]
pub struct Request<'m> {
    pub(super) body: Body<'m>,
    pub(super) limits: &'m Limits,
}

impl<'m> Request<'m> {
    /// Whether a field is present. A `null` field counts as absent.
    ///
    /// # Errors
    /// The field appears twice.
    pub fn has(&self, field: &'static str) -> Result<bool, RequestError> {
        let token = self.body.get(field).map_err(|_| field_error(field, Why::Twice))?;
        Ok(token.is_some_and(|token| token != Token::Null))
    }

    /// Reads an integer field in the range `min..=max`.
    ///
    /// # Errors
    /// The field is missing, duplicated, not an integer, or out of range.
    pub fn int(&self, field: &'static str, min: i64, max: i64) -> Result<i64, RequestError> {
        integer(self.require(field)?, min, max).map_err(|why| field_error(field, why))
    }

    /// Reads an integer or string field. `text` is scratch space for unescaping a string.
    ///
    /// # Errors
    /// The field is missing, duplicated, of another type, or longer than [`Limits::text_bytes`].
    pub fn value<'s>(&self, field: &'static str, text: &'s mut impl Text) -> Result<Value<'s>, RequestError>
    where
        'm: 's,
    {
        let scalar = Scalar::of(self.require(field)?);
        let scalar = scalar.ok_or(field_error(field, Why::Not("a 64-bit integer or a string")))?;
        let value = scalar.value(text).ok_or(field_error(field, too_long(self.limits)))?;
        check_text_limit(value, self.limits).map_err(|why| field_error(field, why))
    }

    fn require(&self, field: &'static str) -> Result<Token<'m>, RequestError> {
        let token = self.body.get(field).map_err(|_| field_error(field, Why::Twice))?;
        token.ok_or(field_error(field, Why::Missing))
    }
}

const fn field_error(name: &'static str, why: Why) -> RequestError {
    RequestError(Problem::OwnField { name, why })
}

/// Why a request failed, as an error of the Maelstrom protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestError(pub(super) Problem);

impl RequestError {
    /// Error 10: the message type is unknown.
    pub const UNKNOWN_TYPE: Self = Self(Problem::UnknownType);

    /// Creates an error from a message and a code: either a Maelstrom code, or a custom code above 1,000.
    #[must_use]
    pub const fn new(code: u64, text: &'static str) -> Self {
        Self(Problem::Own { code, text })
    }
}

/// The proof that a reply was written: see [`RequestContext::reply`].
#[derive(Debug)]
pub struct Replied(pub(super) ());

/// A request handler's access to the node.
pub struct RequestContext<'c, S: Product> {
    pub(super) engine: &'c mut Engine<S>,
    pub(super) payload: &'c mut S::Payload,
    pub(super) now: Now,
}

opaque_debug!(impl[S: Product] RequestContext<'_, S>, "RequestContext");

impl<S: Product> RequestContext<'_, S> {
    /// The replicated state. The custom data type is [`Store::own`].
    #[must_use]
    pub fn store(&self) -> &Store<S> {
        &self.engine.replica.store
    }

    /// The time of the request.
    #[must_use]
    pub fn now(&self) -> Now {
        self.now
    }

    /// The capacities of the node.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        &self.engine.limits
    }

    /// The ids of all members, sorted bytewise.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        self.engine.replica.causality.members.iter()
    }

    /// The id of this node.
    #[must_use]
    pub fn me(&self) -> &str {
        let members = &self.engine.replica.causality.members;
        members.id(members.me())
    }

    /// The configuration of the node.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.engine.config
    }

    /// Makes a local change, like [`Member::update`](crate::Member::update). Returns false if the state already
    /// includes it.
    ///
    /// # Errors
    /// The change was rejected; nothing changed.
    pub fn change(&mut self, change: Change<'_>) -> Result<bool, RequestError> {
        match self.engine.change(&change, self.now.at) {
            Ok(accepted) => Ok(accepted.is_some()),
            Err(refused) => Err(RequestError(self.translate_error(refused))),
        }
    }

    #[cold]
    pub(super) fn translate_error(&self, error: WriteError) -> Problem {
        Problem::of_rejected_change(error, &self.engine.limits)
    }

    /// Writes a reply of type `kind`, with the fields that `fields` adds.
    ///
    /// # Errors
    /// The reply is longer than [`Limits::payload_bytes`]. The code is 13 (indefinite), because the request's changes
    /// were made.
    pub fn reply(self, kind: &str, fields: impl FnOnce(&mut Fields<'_, '_, S>)) -> Result<Replied, RequestError> {
        self.payload.clear();
        let mut sink = PayloadSink(self.payload);
        let mut out = Out::new(&mut sink);

        // The envelope writes the opening quote of the type.
        out.escaped(kind);
        out.raw(b"\"");

        let mut body = Fields { out };
        fields(&mut body);

        match body.out.finish() {
            Ok(_) => Ok(Replied(())),
            Err(_) => Err(RequestError::new(Problem::CRASH, "the reply exceeds the node's payload_bytes")),
        }
    }
}

/// The fields of a reply.
pub struct Fields<'o, 'b, S: Storage> {
    out: Out<'o, PayloadSink<'b, S::Payload>>,
}

opaque_debug!(impl[S: Storage] Fields<'_, '_, S>, "Fields");

impl<S: Storage> Fields<'_, '_, S> {
    /// Adds an integer field.
    pub fn int(&mut self, name: &str, int: i64) -> &mut Self {
        self.begin_field(name);
        self.out.int(int);
        self
    }

    /// Adds an integer or string field.
    pub fn value(&mut self, name: &str, value: Value<'_>) -> &mut Self {
        self.begin_field(name);
        self.out.value(value);
        self
    }

    /// Adds a field with a list of values.
    pub fn list<'v>(&mut self, name: &str, values: impl IntoIterator<Item = Value<'v>>) -> &mut Self {
        self.begin_field(name);
        self.out.list(values.into_iter());
        self
    }

    pub(super) fn wide(&mut self, name: &str, int: i128) {
        self.begin_field(name);
        self.out.wide(int);
    }

    pub(super) fn seconds(&mut self, name: &str, us: u64) {
        self.begin_field(name);
        self.out.seconds(us);
    }

    /// Adds a `null` field.
    pub fn null(&mut self, name: &str) -> &mut Self {
        self.begin_field(name);
        self.out.raw(b"null");
        self
    }

    /// Writes the text before a field's value: `, "name": `.
    fn begin_field(&mut self, name: &str) {
        self.out.raw(b", \"");
        self.out.escaped(name);
        self.out.raw(b"\": ");
    }
}
