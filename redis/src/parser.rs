//! Parses requests in place: arrays of bulk strings, and inline commands.
//!
//! The parser keeps its position between reads, so it visits each byte once. It never allocates from a declared length.
//! This file uses only `std`, because the fuzz target includes it by path.

/// The size limit of one argument, and therefore of a value.
pub(super) const ARGUMENT_BYTES_MAX: usize = 32 << 20;
/// An argument up to this size is skipped if it is too large, and the connection continues.
pub(super) const REDIS_ARGUMENT_BYTES_MAX: usize = 512 << 20;
/// The following limits are those of Redis.
const REQUEST_BYTES_MAX: usize = 1 << 30;
pub(super) const INLINE_BYTES_MAX: usize = 64 << 10;
const ARGUMENTS_MAX: i64 = i32::MAX as i64;
const UNAUTHENTICATED_ARGUMENTS_MAX: usize = 10;
const UNAUTHENTICATED_ARGUMENT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of commands that are parsed ahead of their execution.
pub(super) const BATCH_SIZE: usize = 1_024;
/// The digits of a length. Any number of this size fits into an `i64`.
const LENGTH_DIGITS_MAX: usize = 18;

/// A violation of the protocol or of a limit. The connection cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProtocolError {
    ArgumentCount,
    ArgumentLength,
    UnauthenticatedCount,
    UnauthenticatedLength,
    InlineLength,
    ExpectedBulk(u8),
    MissingTerminator,
    UnbalancedQuotes,
}

impl std::fmt::Display for ProtocolError {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str(match self {
            Self::ArgumentCount => "invalid multibulk length",
            Self::ArgumentLength => "invalid bulk length",
            Self::UnauthenticatedCount => "unauthenticated multibulk length; send AUTH first",
            Self::UnauthenticatedLength => "unauthenticated bulk length; send AUTH first",
            Self::InlineLength => "too big inline request; a line may have 64 KiB",
            Self::ExpectedBulk(byte) => return write!(to, "expected '$', got '{}'", byte.escape_ascii()),
            Self::MissingTerminator => "expected CRLF after a bulk string",
            Self::UnbalancedQuotes => "unbalanced quotes in request",
        })
    }
}

/// Why a request was discarded as it arrived. It becomes a command without arguments, which ends its batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Skip {
    #[default]
    TooLarge,
    /// See [`Requests::skip_request`].
    NoMemory,
}

/// The position of an argument in its buffer.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: u32,
    end: u32,
}

/// The line that starts an array or a bulk string.
struct Header {
    length: i64,
    /// The position after the line.
    end: usize,
}

/// The arguments of a command. The first is its name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub(super) fn len(self) -> usize {
        self.spans.len()
    }

    /// An argument, or an empty string if it is missing.
    #[inline]
    pub(super) fn get(self, index: usize) -> &'a [u8] {
        let bytes = |span: &Span| self.bytes.get(span.start as usize..span.end as usize);
        self.spans.get(index).and_then(bytes).unwrap_or_default()
    }

    /// The arguments from an index on.
    pub(super) fn skip(self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        (first..self.len()).map(move |index| self.get(index))
    }

    /// The command that starts at an index.
    pub(super) fn tail(self, first: usize) -> Self {
        Self { spans: self.spans.get(first..).unwrap_or_default(), ..self }
    }

    /// The arguments from an index on, in pairs.
    pub(super) fn pairs(self, first: usize) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        (first..self.len()).step_by(2).map(move |index| (self.get(index), self.get(index + 1)))
    }

    /// An upper bound on the total size of the arguments. O(1).
    pub(super) fn size(self) -> usize {
        self.spans.first().zip(self.spans.last()).map_or(0, |(first, last)| (last.end - first.start) as usize)
    }
}

/// A list of commands in one buffer.
#[derive(Debug, Default)]
pub(super) struct Commands {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// For each command, the end of its arguments in `spans`.
    ends: Vec<u32>,
}

impl Commands {
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<Args<'_>> {
        let start = index.checked_sub(1).and_then(|previous| self.ends.get(previous)).map_or(0, |end| *end as usize);
        let end = *self.ends.get(index)? as usize;
        Some(Args { bytes: &self.bytes, spans: self.spans.get(start..end)? })
    }

    /// The number of spans that belong to complete commands.
    fn complete_spans(&self) -> usize {
        self.ends.last().map_or(0, |end| *end as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Args<'_>> {
        (0..).map_while(|index| self.get(index))
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    #[cfg_attr(not(feature = "redis-scripts"), allow(dead_code, reason = "only scripts reuse a list"))]
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.ends.clear();
    }

    /// Appends a copy of a command, unless the list would exceed `bytes_max`.
    pub(super) fn push(&mut self, args: impl IntoIterator<Item = impl AsRef<[u8]>>, bytes_max: usize) -> bool {
        let bytes_before = self.bytes.len();
        let spans_before = self.spans.len();
        for argument in args {
            let argument = argument.as_ref();
            let start = self.bytes.len();
            let new_size = start + argument.len() + 2 * size_of_val(&self.spans[..]);
            if new_size > bytes_max.min(REQUEST_BYTES_MAX) {
                self.bytes.truncate(bytes_before);
                self.spans.truncate(spans_before);
                return false;
            }

            if self.bytes.capacity() - start < argument.len() {
                // The capacity grows in small steps, because it is charged to the buffer pool.
                self.bytes.reserve_exact(argument.len().max(start / 16 + 256));
            }
            self.bytes.extend_from_slice(argument);
            self.spans.push(Span { start: start as u32, end: self.bytes.len() as u32 });
        }
        self.ends.push(self.spans.len() as u32);
        true
    }

    /// The allocated bytes.
    pub(super) fn memory(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>() + self.ends.capacity() * size_of::<u32>()
    }
}

/// The input of a connection, and the commands that have been parsed from it.
#[derive(Debug, Default)]
pub(super) struct Requests {
    commands: Commands,
    /// The index of the next command to execute.
    next: usize,
    /// Where the incomplete request starts.
    start: usize,
    /// Where parsing continues.
    position: usize,
    /// The arguments that the incomplete array still needs.
    missing: usize,
    /// The incomplete request is being discarded.
    is_skipping: bool,
    /// The bytes that are left of the argument that is being discarded.
    skipped_bytes: usize,
    /// The reason for the latest skip.
    pub(super) skip: Skip,
    error: Option<ProtocolError>,
}

impl Requests {
    /// The buffer to which input is appended. It must stay below 4 GiB.
    pub(super) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.commands.bytes
    }

    /// The next command to execute.
    #[inline]
    pub(super) fn peek(&self) -> Option<Args<'_>> {
        self.commands.get(self.next)
    }

    /// The parsed commands that have not been executed.
    pub(super) fn ahead(&self) -> impl Iterator<Item = Args<'_>> {
        (self.next..).map_while(|index| self.commands.get(index))
    }

    /// How many of the parsed commands have been executed.
    pub(super) fn executed(&self) -> usize {
        self.next
    }

    pub(super) fn advance(&mut self) {
        self.next += 1;
    }

    /// Whether some input does not belong to a parsed command.
    pub(super) fn is_incomplete(&self) -> bool {
        self.start < self.commands.bytes.len() || self.is_skipping
    }

    /// The length that the input will have at the end of the argument that is arriving, if that is known.
    pub(super) fn awaited_len(&self) -> Option<usize> {
        let is_in_argument = self.missing > 0 && !self.is_skipping && self.error.is_none();
        if !is_in_argument {
            return None;
        }

        let Ok(Some(header)) = self.header(ProtocolError::ArgumentLength) else { return None };
        let length = usize::try_from(header.length).ok().filter(|length| *length <= ARGUMENT_BYTES_MAX)?;
        Some(header.end + length + 2)
    }

    /// Whether the request ends with the argument that is arriving, or with a few options after it.
    pub(super) fn is_size_known(&self) -> bool {
        let spans = self.commands.spans.get(self.commands.complete_spans()..).unwrap_or_default();
        let arrived = Args { bytes: &self.commands.bytes, spans };
        self.missing == 1 || (arrived.len() == 2 && arrived.get(0).eq_ignore_ascii_case(b"set"))
    }

    pub(super) fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Discards the incomplete request, for which there is no memory. Returns false if it is not an array, or is being
    /// discarded already. No parsed command may be left.
    pub(super) fn skip_request(&mut self) -> bool {
        let is_possible = self.missing > 0 && !self.is_skipping;
        if is_possible {
            self.start_skipping(Skip::NoMemory);
        }
        is_possible
    }

    #[cold]
    fn start_skipping(&mut self, reason: Skip) {
        self.commands.spans.truncate(self.commands.complete_spans());
        self.is_skipping = true;
        self.skip = reason;
        self.start = self.position;
    }

    /// Discards what has arrived of an argument, and returns whether that was all of it.
    #[cold]
    fn skip_argument(&mut self) -> bool {
        let arrived = self.skipped_bytes.min(self.commands.bytes.len() - self.position);
        self.skipped_bytes -= arrived;
        self.position += arrived;
        self.start = self.position;
        self.skipped_bytes == 0
    }

    /// The allocated bytes.
    pub(super) fn memory(&self) -> usize {
        self.commands.memory()
    }

    /// Releases the memory that the buffered input does not need.
    pub(super) fn shrink(&mut self) {
        self.commands.bytes.shrink_to_fit();
        self.commands.spans.shrink_to_fit();
        self.commands.ends.shrink_to_fit();
    }

    /// Returns whether there is a command to execute. If all have been executed, parses the next batch. A client that is
    /// not authenticated gets one command at a time, because that command may raise the limits for the next.
    ///
    /// # Errors
    /// The input is invalid. All commands before the error are returned first.
    pub(super) fn parse(&mut self, is_authenticated: bool) -> Result<bool, ProtocolError> {
        if self.next >= self.commands.len() {
            self.discard_executed();
            let batch_size = if is_authenticated { BATCH_SIZE } else { 1 };
            while self.error.is_none() && self.commands.len() < batch_size {
                match self.parse_request(is_authenticated) {
                    Ok(true) => {
                        self.start = self.position;
                        // `skip` has the reason for only one request, so a skipped request ends the batch.
                        if self.is_skipping {
                            self.is_skipping = false;
                            break;
                        }
                    }
                    Ok(false) => break,
                    Err(error) => self.error = Some(error),
                }
            }
        }

        if self.next < self.commands.len() {
            return Ok(true);
        }
        self.discard_input(self.start);
        self.error.map_or(Ok(false), Err)
    }

    /// Releases the memory of the executed commands, even if others are left.
    #[cold]
    pub(super) fn release_executed(&mut self) {
        self.discard_executed();
        let first_needed = self.commands.spans.first().map_or(self.start, |span| self.start.min(span.start as usize));
        self.discard_input(first_needed);
        self.shrink();
    }

    fn discard_executed(&mut self) {
        let Commands { spans, ends, .. } = &mut self.commands;
        let executed = self.next.min(ends.len());
        let executed_spans = ends[..executed].last().copied().unwrap_or(0);

        self.next = 0;
        ends.drain(..executed);
        spans.drain(..executed_spans as usize);
        for end in ends {
            *end -= executed_spans;
        }
    }

    /// Removes the first `len` bytes of the input, to which no command may refer.
    fn discard_input(&mut self, len: usize) {
        if len > 0 {
            self.commands.bytes.drain(..len);
            self.start -= len;
            self.position -= len;
            for span in &mut self.commands.spans {
                *span = Span { start: span.start - len as u32, end: span.end - len as u32 };
            }
        }
    }

    /// Continues the current request, and returns whether it is complete. An empty request adds no command.
    #[inline]
    fn parse_request(&mut self, is_authenticated: bool) -> Result<bool, ProtocolError> {
        if self.missing == 0 {
            match self.commands.bytes.get(self.start) {
                None => return Ok(false),
                Some(b'*') => {}
                Some(_) => return self.parse_inline(),
            }

            let Some(Header { length: count, end }) = self.header(ProtocolError::ArgumentCount)? else {
                return Ok(false);
            };
            if count > ARGUMENTS_MAX {
                return Err(ProtocolError::ArgumentCount);
            }
            if !is_authenticated && count > UNAUTHENTICATED_ARGUMENTS_MAX as i64 {
                return Err(ProtocolError::UnauthenticatedCount);
            }

            self.position = end;
            self.missing = count.max(0) as usize;
            if self.missing == 0 {
                return Ok(true);
            }
        }

        while self.missing > 0 {
            let is_complete = self.parse_bulk(is_authenticated)?;
            if !is_complete {
                return Ok(false);
            }
            self.missing -= 1;
        }
        self.commands.ends.push(self.commands.spans.len() as u32);
        Ok(true)
    }

    /// Continues the current argument, and returns whether it is complete.
    #[inline]
    fn parse_bulk(&mut self, is_authenticated: bool) -> Result<bool, ProtocolError> {
        if self.skipped_bytes > 0 {
            return Ok(self.skip_argument());
        }

        match self.commands.bytes.get(self.position) {
            None => return Ok(false),
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::ExpectedBulk(*other)),
        }
        let Some(Header { length, end: start }) = self.header(ProtocolError::ArgumentLength)? else { return Ok(false) };
        if !(0..=REDIS_ARGUMENT_BYTES_MAX as i64).contains(&length) {
            return Err(ProtocolError::ArgumentLength);
        }
        let length = length as usize;
        if !is_authenticated && length > UNAUTHENTICATED_ARGUMENT_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedLength);
        }

        let end = start + length;
        let is_too_large = || length > ARGUMENT_BYTES_MAX || end + 2 - self.start > REQUEST_BYTES_MAX;
        if !self.is_skipping && is_too_large() {
            self.start_skipping(Skip::TooLarge);
        }
        if self.is_skipping {
            self.position = start;
            self.skipped_bytes = length + 2;
            return Ok(self.skip_argument());
        }

        match self.commands.bytes.get(end..end + 2) {
            None => return Ok(false),
            Some(b"\r\n") => {}
            Some(_) => return Err(ProtocolError::MissingTerminator),
        }
        self.commands.spans.push(Span { start: start as u32, end: end as u32 });
        self.position = end + 2;
        Ok(true)
    }

    /// The header at the current position, whose type byte is not checked. `None` if it is incomplete.
    #[inline(always)]
    fn header(&self, invalid: ProtocolError) -> Result<Option<Header>, ProtocolError> {
        // Most lengths have one or two digits.
        match self.commands.bytes.get(self.position..).and_then(<[u8]>::first_chunk) {
            Some([_, ones @ b'0'..=b'9', b'\r', b'\n', _]) => {
                Ok(Some(Header { length: (ones - b'0').into(), end: self.position + 4 }))
            }
            Some([_, tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n']) => {
                let length = (tens - b'0') * 10 + (ones - b'0');
                Ok(Some(Header { length: length.into(), end: self.position + 5 }))
            }
            _ => self.any_header(invalid),
        }
    }

    fn any_header(&self, invalid: ProtocolError) -> Result<Option<Header>, ProtocolError> {
        let bytes = &self.commands.bytes;
        let is_negative = bytes.get(self.position + 1) == Some(&b'-');
        let first = self.position + 1 + usize::from(is_negative);

        let mut at = first;
        let mut value = 0_i64;
        while at - first < LENGTH_DIGITS_MAX
            && let Some(digit @ b'0'..=b'9') = bytes.get(at)
        {
            value = value * 10 + i64::from(digit - b'0');
            at += 1;
        }

        match bytes.get(at..).unwrap_or_default() {
            [] | [b'\r'] => Ok(None),
            [b'\r', b'\n', ..] if at > first => {
                let length = if is_negative { -value } else { value };
                Ok(Some(Header { length, end: at + 2 }))
            }
            _ => Err(invalid),
        }
    }

    fn parse_inline(&mut self) -> Result<bool, ProtocolError> {
        let Commands { bytes, spans, ends } = &mut self.commands;
        let limit = bytes.len().min(self.start + INLINE_BYTES_MAX);
        let Some(end) = (self.position..limit).find(|at| bytes.get(*at) == Some(&b'\n')) else {
            self.position = limit;
            return if limit - self.start == INLINE_BYTES_MAX { Err(ProtocolError::InlineLength) } else { Ok(false) };
        };

        let line = bytes.get_mut(..end).unwrap_or_default();
        let spans_before = spans.len();
        let mut at = self.start;
        while let Some(start) = (at..end).find(|at| !line.get(*at).is_some_and(u8::is_ascii_whitespace)) {
            let word = unquote(line, start)?;
            spans.push(Span { start: start as u32, end: word.end as u32 });
            at = word.end_as_sent;
        }

        if spans.len() > spans_before {
            ends.push(spans.len() as u32);
        }
        self.position = end + 1;
        Ok(true)
    }
}

/// A word of an inline command, which may have become shorter than it was sent.
struct Unquoted {
    end: usize,
    end_as_sent: usize,
}

/// Removes the quotes and escapes of the word at `start`, in place.
fn unquote(line: &mut [u8], start: usize) -> Result<Unquoted, ProtocolError> {
    let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
    let mut read = start;
    let mut written = start;
    let mut quote = None;
    loop {
        let (byte, width) = match (quote, line.get(read..).unwrap_or_default()) {
            (None, []) => break,
            (None, [blank, ..]) if blank.is_ascii_whitespace() => break,
            (None, [opening @ (b'"' | b'\''), ..]) => {
                quote = Some(*opening);
                read += 1;
                continue;
            }
            (Some(_), []) => return Err(ProtocolError::UnbalancedQuotes),
            (Some(opening), [closing, rest @ ..]) if opening == *closing => {
                let ends_word = rest.first().is_none_or(u8::is_ascii_whitespace);
                if !ends_word {
                    return Err(ProtocolError::UnbalancedQuotes);
                }
                read += 1;
                break;
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..]) if let Some((high, low)) = hex(high).zip(hex(low)) => {
                (high << 4 | low, 4)
            }
            (Some(b'"'), [b'\\', escaped, ..]) => match escaped {
                b'n' => (b'\n', 2),
                b'r' => (b'\r', 2),
                b't' => (b'\t', 2),
                b'b' => (8, 2),
                b'a' => (7, 2),
                other => (*other, 2),
            },
            (Some(b'\''), [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [byte, ..]) => (*byte, 1),
        };

        if let Some(place) = line.get_mut(written) {
            *place = byte;
        }
        read += width;
        written += 1;
    }
    Ok(Unquoted { end: written, end_as_sent: read })
}
