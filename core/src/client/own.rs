//! Dispatches requests for the custom data type and for named counters and sets. The handler is looked up by type name,
//! and parses the line again for its fields.

use super::answer::Source;
use super::requests::{Application, Replied, Request, RequestContext, RequestError, Requests, Strings};
use super::{Answered, ClientProtocol, Context, Problem, named};
use crate::output::Sink;
use crate::wire::{Body, Kind, Message, Out, Str};

/// The reply of a handler, from the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer;

impl Answer {
    pub(super) fn write<S: Application, W: Sink>(self, out: &mut Out<'_, W>, source: &Source<'_, S>) {
        out.raw(&source.protocol.payload);
    }
}

/// A request handler: see [`Requests::handle`].
type Handle<S> =
    fn(&'static str, &Request<'_>, &mut Strings<S>, RequestContext<'_, S>) -> Result<Replied, RequestError>;

impl<S: Application> ClientProtocol<S> {
    /// Handles a request for the custom data type, or for a named counter or set.
    ///
    /// # Errors
    /// The handler rejected the request, or no handler has this type.
    #[inline]
    pub(crate) fn handle_own(
        &mut self,
        kind: Str<'_>,
        message: &Message<'_>,
        line: &[u8],
        cx: &mut Context<'_, S>,
    ) -> Answered {
        const { check_names(<S::Own as Requests<S>>::NAMES) }
        let (handle, name) = find_handler::<S>(kind).ok_or(Problem::UnknownType)?;

        let body = Body::of(line).ok_or(Problem::UnknownType)?;
        let limits = *cx.engine.limits;
        let request = Request { body, limits: &limits };

        let is_built_in = S::ADJUSTABLE && !<S::Own as Requests<S>>::NAMES.contains(&name);
        if is_built_in {
            named::check_options(name, message)?;
        }
        if is_built_in && name == named::SET_READ {
            let answer = cx.with_scratch(|_, [scratch, ..]| named::read_set(&request, scratch, &mut self.payload))?;
            return Ok(answer.into());
        }
        cx.with_scratch(|cx, texts| self.call_handler(handle, name, &request, cx, texts))
    }

    fn call_handler(
        &mut self,
        handle: Handle<S>,
        name: &'static str,
        request: &Request<'_>,
        cx: &mut Context<'_, S>,
        texts: &mut Strings<S>,
    ) -> Answered {
        let cx = RequestContext { engine: cx.engine, payload: &mut self.payload, now: cx.now };
        match handle(name, request, texts, cx) {
            Ok(Replied(())) => Ok(Answer.into()),
            Err(RequestError(problem)) => Err(problem),
        }
    }
}

/// Returns the handler of a message type, and the type's name. The custom data type takes precedence.
#[inline]
fn find_handler<S: Application>(kind: Str<'_>) -> Option<(Handle<S>, &'static str)> {
    if let Some(name) = <S::Own as Requests<S>>::NAMES.iter().find(|name| kind.is(name)) {
        return Some((<S::Own as Requests<S>>::handle, name));
    }

    // Omitted on fixed storage, where these handlers would take flash from programs that do not use them.
    if S::ADJUSTABLE
        && let Some(name) = named::NAMES.iter().find(|name| kind.is(name))
    {
        return Some((named::handle::<S>, name));
    }
    None
}

/// Fails compilation if a custom data type claims a built-in message type.
const fn check_names(names: &[&str]) {
    let mut at = 0;
    while at < names.len() {
        assert!(Kind::is_free(names[at]), "Requests::NAMES contains a built-in message type");
        at += 1;
    }
}
