//! Sets of small integers as bitmaps of 64-bit words.

/// Whether a bit is set.
pub(crate) fn has(row: &[u64], bit: usize) -> bool {
    row[bit / 64] >> (bit % 64) & 1 == 1
}

/// Sets each bit of `row` that is set in `other`.
pub(crate) fn unite(row: &mut [u64], other: &[u64]) {
    for (word, other) in row.iter_mut().zip(other) {
        *word |= other;
    }
}

/// The bits that are set in `row` but not in `other`, in order.
pub(crate) fn difference(row: &[u64], other: &[u64]) -> Vec<usize> {
    let mut bits = Vec::new();
    for (word_number, (word, other)) in row.iter().zip(other).enumerate() {
        for_each_bit(word_number, word & !other, |bit| bits.push(bit));
    }
    bits
}

/// Calls `each` with the row-relative index of every set bit in a word.
pub(crate) fn for_each_bit(word_number: usize, mut word: u64, mut each: impl FnMut(usize)) {
    while word != 0 {
        each(word_number * 64 + word.trailing_zeros() as usize);
        word &= word - 1;
    }
}

/// The mask of a word's bits whose row-relative index is below `len`.
pub(crate) fn prefix(word_number: usize, len: usize) -> u64 {
    match len.saturating_sub(word_number * 64) {
        0 => 0,
        n @ 1..=63 => (1 << n) - 1,
        _ => u64::MAX,
    }
}
