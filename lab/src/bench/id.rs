//! Node and client ids in messages: a letter followed by a number.

/// Parses the number in a node or client id: 12 for `n12`. `n012` is invalid.
pub(super) fn number(id: &str, prefix: char) -> Option<usize> {
    let (number, rest) = split_number(id.strip_prefix(prefix)?.as_bytes())?;
    if rest.is_empty() { usize::try_from(number).ok() } else { None }
}

/// Splits off a leading number without superfluous zeros. This runs for every row of every message, and `str::parse` is
/// slow in a debug build.
pub(super) fn split_number(mut text: &[u8]) -> Option<(u64, &[u8])> {
    if let [b'0', rest @ ..] = text {
        return Some((0, rest));
    }

    let mut number = 0;
    while let [digit @ b'0'..=b'9', rest @ ..] = text
        && number < u64::MAX / 10
    {
        number = number * 10 + (*digit - b'0') as u64;
        text = rest;
    }
    (number > 0).then_some((number, text))
}
