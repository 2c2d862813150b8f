//! A sort with a small code size.

use crate::storage::swap;

/// Sorts in place in O(n log n) (Williams, "Algorithm 232: Heapsort", 1964). The sort is not stable. The standard
/// library's sort would take a large share of a small device's flash, for a list that is sorted only once.
pub(crate) fn heap_sort<T: Copy>(items: &mut [T], is_less: impl Fn(&T, &T) -> bool) {
    let len = items.len();
    for root in (0..len / 2).rev() {
        sift_down(items, root, &is_less);
    }

    for end in (1..len).rev() {
        swap(items, 0, end);
        sift_down(items.get_mut(..end).unwrap_or(&mut []), 0, &is_less);
    }
}

/// Moves an item down until no child is larger. The subtrees below the item must already be heaps.
fn sift_down<T: Copy>(items: &mut [T], mut at: usize, is_less: &impl Fn(&T, &T) -> bool) {
    // The loop is bounded by the depth of the heap.
    while let Some(left) = items.get(2 * at + 1) {
        let right_is_larger = items.get(2 * at + 2).is_some_and(|right| is_less(left, right));
        let child = 2 * at + 1 + usize::from(right_is_larger);
        let is_child_larger = items.get(at).zip(items.get(child)).is_some_and(|(item, child)| is_less(item, child));
        if !is_child_larger {
            return;
        }

        swap(items, at, child);
        at = child;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_every_length_are_sorted_whatever_their_order() {
        for len in 0..200_u32 {
            for factor in [0, 1, 7, 199, 0x9e37_79b9] {
                let mut items: std::vec::Vec<u32> = (0..len).map(|at| at.wrapping_mul(factor) % 211).collect();
                let mut expected = items.clone();
                expected.sort_unstable();
                heap_sort(&mut items, |a, b| a < b);
                assert_eq!(items, expected);
            }
        }
    }
}
