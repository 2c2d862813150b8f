//! Checks the formats of the Lua library `struct`.

// Included by path, because the cluster crate would bring tokio, quinn and Lua into this build.
#[path = "../../redis/src/scripts/packing.rs"]
mod packing;

use packing::Item;

const PACKED_BYTES_MAX: usize = 4_096;

/// The first line is a format, and the rest is data. Unpacking stays within the data, packing stays within its limit,
/// and values of a format with a fixed size survive being packed and unpacked again.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let format = parts.next().unwrap_or_default();
    let data = parts.next().unwrap_or_default();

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
