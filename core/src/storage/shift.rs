//! Moves the items of a table. Fixed storage avoids `memmove`, which takes 1.5 KB of flash on a Cortex-M3.

use super::Storage;

/// Inserts an item at the front, and drops the last one.
pub(crate) fn shift_in<S: Storage, T: Copy>(items: &mut [T], mut item: T) {
    if S::ADJUSTABLE && !items.is_empty() {
        items.rotate_right(1);
        items[0] = item;
    } else {
        for place in items {
            core::mem::swap(place, &mut item);
        }
    }
}

/// Moves all items but the first `count` to the front. `count` must not exceed the length.
pub(crate) fn shift_out<S: Storage, T: Copy>(items: &mut [T], count: usize) {
    if S::ADJUSTABLE {
        items.copy_within(count.., 0);
    } else {
        (count..items.len()).for_each(|at| move_item(items, at, at - count));
    }
}

/// Moves an item towards the front, and leaves an unspecified one in its place.
pub(crate) fn move_item<T>(items: &mut [T], from: usize, to: usize) {
    if let Some((front, [item, ..])) = items.split_at_mut_checked(from)
        && let Some(place) = front.get_mut(to)
    {
        core::mem::swap(place, item);
    }
}

/// Swaps two items, if both exist.
#[inline(always)]
pub(crate) fn swap<T: Copy>(items: &mut [T], one: usize, other: usize) {
    if one < items.len() && other < items.len() {
        (items[one], items[other]) = (items[other], items[one]);
    }
}
