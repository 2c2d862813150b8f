//! The representation of a change in a message: a tag that identifies the data type, and up to three arguments.
//!
//! It decouples `wire` from the data types: `wire` encodes entries without knowing their meaning, and data types create
//! and consume entries without knowing JSON.

/// Identifies an entry's data type and its kind within that type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Tag(pub u8);

impl Tag {
    /// The tag of entries that are encoded as their single argument, without a tag.
    pub const BARE: Self = Self(0);
}

/// One argument of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub enum Arg<'a> {
    /// An integer.
    Int(i64),
    /// An integer above the range of `i64`.
    Big(u64),
    /// A string.
    Text(&'a str),
    /// The name of a row. It is decoded as [`Arg::Text`].
    Row {
        /// The node's id.
        node: &'a str,
        /// The row's epoch.
        incarnation: u64,
    },
}

impl<'a> Arg<'a> {
    /// The argument as an unsigned integer, if it is one.
    #[must_use]
    pub fn as_unsigned(&self) -> Option<u64> {
        match *self {
            Self::Int(int) => u64::try_from(int).ok(),
            Self::Big(big) => Some(big),
            Self::Text(_) | Self::Row { .. } => None,
        }
    }

    /// Creates an argument from an unsigned integer.
    #[must_use]
    pub fn unsigned(int: u64) -> Self {
        i64::try_from(int).map_or(Self::Big(int), Self::Int)
    }

    /// The argument as a value, if it is an integer or a string.
    #[must_use]
    pub fn as_value(&self) -> Option<crate::id::Value<'a>> {
        match *self {
            Self::Int(int) => Some(crate::id::Value::Int(int)),
            Self::Text(text) => Some(crate::id::Value::Text(text)),
            Self::Big(_) | Self::Row { .. } => None,
        }
    }
}

impl<'a> From<crate::id::Value<'a>> for Arg<'a> {
    fn from(value: crate::id::Value<'a>) -> Self {
        match value {
            crate::id::Value::Int(int) => Self::Int(int),
            crate::id::Value::Text(text) => Self::Text(text),
        }
    }
}

const ARGS_MAX: usize = 3;

/// A change without its dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The kind of change.
    pub tag: Tag,
    args: [Arg<'a>; ARGS_MAX],
    len: u8,
}

#[cfg(feature = "defmt")]
impl defmt::Format for Entry<'_> {
    fn format(&self, f: defmt::Formatter<'_>) {
        defmt::write!(f, "Entry {{ tag: {}, args: {} }}", self.tag, self.args());
    }
}

impl<'a> Entry<'a> {
    /// The maximum number of arguments.
    pub const ARGS_MAX: usize = ARGS_MAX;

    /// Placeholder for an entry that is missing because of a broken invariant. No data type can read it, so every
    /// receiver rejects it.
    pub const NOTHING: Self = Self { tag: Tag(b'!'), args: [Arg::Int(0); ARGS_MAX], len: 0 };

    /// Creates an entry. Returns `None` if there are more than [`Entry::ARGS_MAX`] arguments, or if the tag is
    /// [`Tag::BARE`] and there is not exactly one.
    #[must_use]
    pub fn new(tag: Tag, args: &[Arg<'a>]) -> Option<Self> {
        let mut all = [Arg::Int(0); ARGS_MAX];
        all.get_mut(..args.len())?.copy_from_slice(args);
        (tag != Tag::BARE || args.len() == 1).then_some(Self { tag, args: all, len: args.len() as u8 })
    }

    /// An entry with one argument.
    #[must_use]
    pub const fn one(tag: Tag, arg: Arg<'a>) -> Self {
        Self { tag, args: [arg, Arg::Int(0), Arg::Int(0)], len: 1 }
    }

    /// An entry with two arguments.
    #[must_use]
    pub const fn two(tag: Tag, args: [Arg<'a>; 2]) -> Self {
        debug_assert!(tag.0 != Tag::BARE.0, "a bare entry must have exactly one argument");
        Self { tag, args: [args[0], args[1], Arg::Int(0)], len: 2 }
    }

    /// An entry with three arguments.
    #[must_use]
    pub const fn three(tag: Tag, args: [Arg<'a>; 3]) -> Self {
        debug_assert!(tag.0 != Tag::BARE.0, "a bare entry must have exactly one argument");
        Self { tag, args, len: 3 }
    }

    /// An entry that consists of a single untagged value.
    #[must_use]
    pub const fn bare(arg: Arg<'a>) -> Self {
        Self::one(Tag::BARE, arg)
    }

    /// Copies the entry, mapping each string through `text`.
    #[cfg(feature = "alloc")]
    pub(crate) fn with_texts<'b>(&self, text: &mut impl FnMut(&'a str) -> &'b str) -> Entry<'b> {
        let args = self.args.map(|arg| match arg {
            Arg::Int(int) => Arg::Int(int),
            Arg::Big(big) => Arg::Big(big),
            Arg::Text(old) => Arg::Text(text(old)),
            Arg::Row { node, incarnation } => Arg::Row { node: text(node), incarnation },
        });
        Entry { tag: self.tag, args, len: self.len }
    }

    /// The arguments.
    #[must_use]
    pub fn args(&self) -> &[Arg<'a>] {
        self.args.get(..usize::from(self.len)).unwrap_or(&self.args)
    }
}
