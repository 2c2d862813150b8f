//! Checks the parsers that Lua scripts can reach: string patterns and the formats of `struct`.

// Included by path, because the cluster crate would bring tokio, quinn and Lua into this build.
#[path = "../../cluster/src/redis/scripts/packing.rs"]
mod packing;
#[path = "../../cluster/src/redis/scripts/pattern.rs"]
mod pattern;

use packing::Item;
use pattern::{Capture, Matcher, PatternError};

/// How often one search may ask whether it can continue.
const CHECKS_MAX: usize = 100;
const PACKED_BYTES_MAX: usize = 4_096;

/// The first line, and the rest.
fn split(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// The first line is a pattern, and the rest is the text. A search stops on request, a match and its captures
/// lie within the text, and an escaped pattern finds what a plain search finds.
///
/// # Panics
/// If an invariant is violated.
pub fn check_pattern(bytes: &[u8]) {
    let (source, text) = split(bytes);
    let source = pattern::significant(source);
    let (is_anchored, body) = pattern::split_anchor(source);
    let mut checks = 0;
    let mut may_continue = || {
        checks += 1;
        assert!(checks <= CHECKS_MAX, "the search continued after it was interrupted");
        checks < CHECKS_MAX
    };
    let mut matcher = Matcher::new(text, &mut may_continue);
    if let Ok(Some(found)) = matcher.find(body, 0, is_anchored) {
        assert!(text.get(found.clone()).is_some() && (found.start == 0 || !is_anchored));
        for capture in &matcher.captures {
            let (start, end) = match capture {
                Capture::Text(range) => (range.start, range.end),
                Capture::Position(at) | Capture::Open(at) => (*at, *at),
            };
            assert!(found.start <= start && start <= end && end <= found.end);
        }
    }

    let escape = |byte: &u8| (!byte.is_ascii_alphanumeric()).then_some(b'%').into_iter().chain([*byte]);
    let (escaped, mut always) = (source.iter().flat_map(escape).collect::<Vec<_>>(), || true);
    let mut matcher = Matcher::new(text, &mut always);
    let plain: Result<_, PatternError> = matcher.find_plain(source, 0);
    assert_eq!(matcher.find(&escaped, 0, false), plain);
}

/// The first line is a format, and the rest is data. Unpacking stays within the data, packing stays within its limit,
/// and values of a format with a fixed size survive being packed and unpacked again.
///
/// # Panics
/// If an invariant is violated.
pub fn check_struct(bytes: &[u8]) {
    let (format, data) = split(bytes);
    let any_item = |is_text| Some(if is_text { Item::Text(data) } else { Item::Number(data.len() as f64 - 9.5) });
    if let Ok(packed) = packing::pack(format, PACKED_BYTES_MAX, any_item) {
        assert!(packed.len() <= PACKED_BYTES_MAX);
    }
    let Ok((items, end)) = packing::unpack(format, data, 0) else { return };
    assert!(end <= data.len() && items.len() <= packing::RESULTS_MAX);
    let Ok(size) = packing::size(format) else { return };
    let mut rest = items.iter().copied();
    let packed = packing::pack(format, usize::MAX, |_| rest.next()).expect("unpacked values fit their format");
    assert_eq!((packed.len(), end), (size, size));
    let (again, _) = packing::unpack(format, &packed, 0).expect("packed values fit their format");
    assert_eq!(again.len(), items.len());
    for (again, item) in again.iter().zip(&items) {
        // As in Redis, the largest integers of seven or eight bytes round to a float that wraps around.
        let wraps = [(55, -1.0), (56, 0.0), (63, -1.0)].into_iter().any(|(bits, factor)| {
            let bound = (1_u64 << bits) as f64;
            *item == Item::Number(bound) && *again == Item::Number(factor * bound)
        });
        // As text, so that NaN equals itself.
        assert!(wraps || format!("{again:?}") == format!("{item:?}"), "{again:?} instead of {item:?}");
    }
}
