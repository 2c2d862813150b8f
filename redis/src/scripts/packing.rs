//! The formats of the Lua library `struct`, for a little-endian machine with 64-bit words.
//!
//! This file uses only `std`, because the fuzz target includes it by path.

/// A Lua function can return about 8,000 values.
pub(super) const RESULTS_MAX: usize = 7_990;
const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PackError {
    Invalid(String),
    /// The result would exceed its size limit.
    TooLarge,
}

type Result<T> = std::result::Result<T, PackError>;

fn invalid(message: &str) -> PackError {
    PackError::Invalid(message.into())
}

/// A packed or unpacked value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Item<T> {
    Number(f64),
    Text(T),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. With size 0, it is packed whole, and unpacked with the previous number as its size.
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    /// The offset in the packed data, after alignment.
    start: usize,
    size: usize,
}

struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(format: &'a [u8]) -> Self {
        Self { rest: format, is_big_endian: false, alignment: 1 }
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let (digits, rest) = self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }

        let value = digits.iter().try_fold(0_i32, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()));
        Ok(value.ok_or_else(|| invalid("integral size overflow"))? as usize)
    }

    /// The next field, which follows `offset` bytes of data.
    fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        let (kind, size) = loop {
            let Some(&option @ 1..) = self.rest.split_off_first() else { return Ok(None) };
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            match option {
                b'b' | b'B' => break (integer, 1),
                b'h' | b'H' => break (integer, 2),
                b'l' | b'L' | b'T' => break (integer, 8),
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=INTEGER_BYTES_MAX => break (integer, size),
                    size => return Err(invalid(&format!("integral size {size} is larger than limit of 32"))),
                },
                b'f' => break (Kind::Float, 4),
                b'd' => break (Kind::Float, 8),
                b'x' => break (Kind::Padding, 1),
                b'c' => break (Kind::Chars, self.number(1)?),
                b's' => break (Kind::Terminated, 0),
                b' ' => {}
                b'<' | b'>' => self.is_big_endian = option == b'>',
                b'!' => match self.number(8)? {
                    alignment if alignment.is_power_of_two() => self.alignment = alignment,
                    other => return Err(invalid(&format!("alignment {other} is not a power of 2"))),
                },
                _ => return Err(invalid(&format!("invalid format option '{}'", option.escape_ascii()))),
            }
        };

        let unit = if kind == Kind::Chars { 1 } else { size.clamp(1, self.alignment) };
        // For a size that is not a power of 2, this is not a multiple of it, as in Redis.
        let padding = (unit - (offset & (unit - 1))) & (unit - 1);
        Ok(Some(Field { kind, start: offset.saturating_add(padding), size }))
    }

    /// Converts between little-endian and the format's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }

    fn unpack_number(&self, kind: Kind, bytes: &[u8]) -> f64 {
        let size = bytes.len();
        let mut word = [0; INTEGER_BYTES_MAX];
        word[..size].copy_from_slice(bytes);
        self.reorder(&mut word[..size]);
        let bits = u64::from_le_bytes(std::array::from_fn(|index| word[index]));

        let unused = 64 - 8 * size.clamp(1, 8);
        match (kind, size) {
            (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            // The two shifts extend the sign.
            (Kind::Signed, _) => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

/// `struct.size`.
pub(super) fn size(format: &[u8]) -> Result<usize> {
    let mut format = Format::new(format);
    let mut end = 0;
    while let Some(Field { kind, start, size }) = format.next_field(end)? {
        match (kind, size) {
            (Kind::Terminated, _) => return Err(invalid("option 's' has no fixed size")),
            (Kind::Chars, 0) => return Err(invalid("option 'c0' has no fixed size")),
            _ => end = start.saturating_add(size),
        }
    }
    Ok(end)
}

/// `struct.pack`. `next` returns the next argument, as a string if its parameter is true, and otherwise as a number.
pub(super) fn pack<T: AsRef<[u8]>>(
    format: &[u8],
    bytes_max: usize,
    mut next: impl FnMut(bool) -> Option<Item<T>>,
) -> Result<Vec<u8>> {
    let mut format = Format::new(format);
    let mut packed = Vec::new();
    while let Some(Field { kind, start, size }) = format.next_field(packed.len())? {
        let is_text = matches!(kind, Kind::Chars | Kind::Terminated);
        let item = if kind == Kind::Padding { Some(Item::Number(0.0)) } else { next(is_text) };

        let mut word = [0; INTEGER_BYTES_MAX];
        let bytes = match &item {
            Some(Item::Text(text)) if is_text && size == 0 => text.as_ref(),
            Some(Item::Text(text)) if is_text => {
                text.as_ref().get(..size).ok_or_else(|| invalid("string too short"))?
            }
            Some(Item::Number(number)) if !is_text => {
                let bits = match (kind, size) {
                    (Kind::Float, 4) => (*number as f32).to_bits().into(),
                    (Kind::Float, _) => number.to_bits(),
                    _ if *number < 0.0 => *number as i64 as u64,
                    _ => *number as u64,
                };
                word[..8].copy_from_slice(&bits.to_le_bytes());
                format.reorder(&mut word[..size]);
                &word[..size]
            }
            _ => return Err(invalid(if is_text { "string expected" } else { "number expected" })),
        };

        if start + bytes.len() >= bytes_max {
            return Err(PackError::TooLarge);
        }
        packed.resize(start, 0);
        packed.extend_from_slice(bytes);
        if kind == Kind::Terminated {
            packed.push(0);
        }
    }
    Ok(packed)
}

/// `struct.unpack`. Returns the values from an offset on, and the offset after them.
pub(super) fn unpack<'a>(format: &[u8], data: &'a [u8], mut end: usize) -> Result<(Vec<Item<&'a [u8]>>, usize)> {
    let mut format = Format::new(format);
    let mut items = Vec::new();
    while let Some(Field { kind, start, mut size }) = format.next_field(end)? {
        if kind == Kind::Chars && size == 0 {
            let previous = match items.pop() {
                Some(Item::Number(number)) => Some(number),
                Some(Item::Text(text)) => str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok()),
                None => None,
            };
            let previous: f64 = previous.ok_or_else(|| invalid("format 'c0' needs a previous size"))?;
            size = if previous > -1.0 { previous as usize } else { usize::MAX };
        }

        let rest =
            data.get(start..).filter(|rest| rest.len() >= size).ok_or_else(|| invalid("data string too short"))?;
        match kind {
            Kind::Padding => {}
            Kind::Chars => items.push(Item::Text(&rest[..size])),
            Kind::Terminated => {
                let len =
                    rest.iter().position(|byte| *byte == 0).ok_or_else(|| invalid("unfinished string in data"))?;
                items.push(Item::Text(&rest[..len]));
                size = len + 1;
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                items.push(Item::Number(format.unpack_number(kind, &rest[..size])));
            }
        }

        if items.len() > RESULTS_MAX {
            return Err(invalid("too many results"));
        }
        end = start + size;
    }
    Ok((items, end))
}
