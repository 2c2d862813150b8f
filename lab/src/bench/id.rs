//! Node and client ids in messages: a letter followed by a number.

/// Parses the number in a node or client id: 12 for `n12`. `n012` is invalid.
pub(super) fn number(id: &str, prefix: char) -> Option<usize> {
    let digits = id.strip_prefix(prefix)?;
    let canonical = digits == "0" || !digits.starts_with('0');
    (canonical && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| digits.parse().ok()).flatten()
}
