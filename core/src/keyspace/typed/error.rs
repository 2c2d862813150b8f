//! The error of a write to a typed key.

/// Why a write does not apply to a key. The transaction is unchanged and can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum TypeError {
    /// The key has another type.
    WrongType,
    /// The string is not an integer.
    NotAnInteger,
    /// The counter would leave the range of `i64`.
    Overflow,
    /// The string is not a number, or a score would become NaN.
    NotANumber,
    /// The decimal would exceed ±10²¹.
    OutOfRange,
    /// The index of a large collection does not fit into the free memory.
    OutOfMemory,
}

impl core::fmt::Display for TypeError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::WrongType => "the key has another type",
            Self::NotAnInteger => "the value is not an integer",
            Self::Overflow => "the counter would overflow",
            Self::NotANumber => "the value is not a number",
            Self::OutOfRange => "a decimal must stay between -1e21 and 1e21",
            Self::OutOfMemory => "the index of the collection does not fit into the free memory",
        })
    }
}

impl core::error::Error for TypeError {}
