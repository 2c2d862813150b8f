//! Platform-independent hashing of names and values.

/// Scrambles 64 bits so that each bit of the result depends on each bit of `x` (the finalizer of `SplitMix64`).
#[must_use]
pub const fn mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Hashes two words. The result depends on their order.
#[must_use]
pub const fn mix2(a: u64, b: u64) -> u64 {
    mix(mix(a).wrapping_add(b).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Hashes a byte string, eight bytes at a time.
#[must_use]
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    hash_bytes_from(0, bytes)
}

/// A keyed hash that takes one multiplication per 16 bytes. Both factors depend on `key`, so a peer that does not know
/// it cannot make one of them zero. Fingerprints and scan cursors use it with the key 0, so it must not change.
#[inline]
pub(crate) fn fast_hash_bytes(key: u64, bytes: &[u8]) -> u64 {
    let secret = mix(key ^ 0x1319_8a2e_0370_7344);
    let start = mix(secret ^ bytes.len() as u64);
    let absorb = |hash: u64, block: u128| {
        let product = u128::from(hash ^ block as u64) * u128::from(secret ^ (block >> 64) as u64);
        (product >> 64) as u64 ^ product as u64
    };

    let (blocks, rest) = bytes.as_chunks();
    let hash = blocks.iter().fold(start, |hash, block| absorb(hash, u128::from_le_bytes(*block)));

    // The last block overlaps the previous one, unless the whole input is shorter than a block.
    let last_block = match bytes.last_chunk() {
        Some(block) => u128::from_le_bytes(*block),
        None => rest.iter().fold(0, |block, byte| block << 8 | u128::from(*byte)),
    };
    mix(absorb(hash, last_block))
}

pub(super) fn hash_bytes_from(key: u64, bytes: &[u8]) -> u64 {
    continue_hash(key ^ begin_hash(bytes.len()), bytes)
}

/// The state of [`hash_bytes`] before the first of `len` bytes.
#[inline(always)]
pub(crate) const fn begin_hash(len: usize) -> u64 {
    0x243f_6a88_85a3_08d3 ^ len as u64
}

/// Hashes the next piece. All pieces but the last must have a multiple of 8 bytes.
#[inline(always)]
pub(crate) fn continue_hash(mut hash: u64, bytes: &[u8]) -> u64 {
    for chunk in bytes.chunks(8) {
        let word = chunk.first_chunk().copied().unwrap_or_else(|| {
            let mut word = [0; 8];
            word.iter_mut().zip(chunk).for_each(|(to, from)| *to = *from);
            word
        });
        hash = mix2(hash, u64::from_le_bytes(word));
    }
    hash
}
