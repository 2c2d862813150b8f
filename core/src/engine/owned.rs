//! Events that own their strings.

extern crate alloc;

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Event;
use crate::id::Value;
use crate::replicated::Applied;

/// An [`Event`] that can be stored and sent to other threads. Create it with [`Event::to_owned`] and read it with
/// [`OwnedEvent::as_event`]. Requires the feature `alloc`.
#[derive(Clone, PartialEq, Eq)]
pub struct OwnedEvent {
    /// The event with empty placeholder strings.
    event: Event<'static>,
    /// The event's strings, in the order in which [`Event::with_texts`] visits them.
    texts: Box<[Box<str>]>,
}

impl OwnedEvent {
    /// Borrows the event.
    #[must_use]
    pub fn as_event(&self) -> Event<'_> {
        let mut texts = self.texts.iter();
        self.event.with_texts(&mut |_| texts.next().map_or("", |text| text))
    }
}

impl core::fmt::Debug for OwnedEvent {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.as_event().fmt(f)
    }
}

#[cfg(feature = "defmt")]
impl defmt::Format for OwnedEvent {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "{}", self.as_event());
    }
}

impl<'n> Event<'n> {
    /// Copies the event and its strings, so that it outlives the next call to the member. Requires the feature `alloc`.
    #[must_use]
    pub fn to_owned(&self) -> OwnedEvent {
        let mut texts = Vec::new();
        let event = self.with_texts(&mut |text| {
            texts.push(text.into());
            ""
        });
        OwnedEvent { event, texts: texts.into() }
    }

    /// Returns the event with each string mapped through `text`.
    fn with_texts<'b>(&self, text: &mut impl FnMut(&'n str) -> &'b str) -> Event<'b> {
        match *self {
            Self::Changed { by, change } => Event::Changed { by: text(by), change: map_change_texts(change, text) },
            Self::Settled => Event::Settled,
            Self::Lagged { missed } => Event::Lagged { missed },
        }
    }
}

fn map_change_texts<'a, 'b>(change: Applied<'a>, text: &mut impl FnMut(&'a str) -> &'b str) -> Applied<'b> {
    match change {
        Applied::Inserted(new) => Applied::Inserted(map_value_text(new, text)),
        Applied::Counted(sum) => Applied::Counted(sum),
        Applied::Written { key, value: new } => {
            Applied::Written { key: map_value_text(key, text), value: map_value_text(new, text) }
        }
        Applied::Deleted { key } => Applied::Deleted { key: map_value_text(key, text) },
        Applied::Member { node, is_in } => Applied::Member { node: text(node), is_in },
        Applied::Other(entry) => Applied::Other(entry.with_texts(text)),
    }
}

fn map_value_text<'a, 'b>(value: Value<'a>, text: &mut impl FnMut(&'a str) -> &'b str) -> Value<'b> {
    match value {
        Value::Int(int) => Value::Int(int),
        Value::Text(old) => Value::Text(text(old)),
    }
}
