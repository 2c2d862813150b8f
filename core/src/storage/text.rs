//! String storage for the key-value store, and scratch space for decoding.

use core::fmt::Debug;

use super::Limits;

/// A string that is built piece by piece, up to a limit.
pub trait Text: Clone + Default + Debug {
    /// The string.
    fn as_str(&self) -> &str;
    /// Appends a character. Returns `false`, leaving the string unchanged, if it does not fit.
    fn push(&mut self, char: char) -> bool;
    /// Drops all characters.
    fn clear(&mut self);
}

/// Appends formatted text. Returns `false` if it does not fit, in which case a prefix may have been appended.
pub(crate) fn append(text: &mut impl Text, formatted: core::fmt::Arguments<'_>) -> bool {
    struct Pushed<'t, T>(&'t mut T);

    impl<T: Text> core::fmt::Write for Pushed<'_, T> {
        fn write_str(&mut self, text: &str) -> core::fmt::Result {
            for char in text.chars() {
                let fits = self.0.push(char);
                if !fits {
                    return Err(core::fmt::Error);
                }
            }
            Ok(())
        }
    }

    core::fmt::write(&mut Pushed(text), formatted).is_ok()
}

/// The maximum number of strings in one entry or request.
pub(crate) const TEXTS: usize = 3;

/// Scratch space for unescaping the strings of an entry or request. Strings without escapes do not need it.
pub trait Scratch: Clone {
    /// One string.
    type Text: Text;
    /// The buffers while they are borrowed.
    type Lent: AsMut<[Self::Text; TEXTS]>;
    /// Creates buffers for the longest strings that `limits` allows.
    fn with_limits(limits: &Limits) -> Self;
    /// Lends out the buffers. The caller must return them with [`Scratch::give_back`].
    fn lend(&mut self) -> Self::Lent;
    /// Returns the buffers after use.
    fn give_back(&mut self, borrowed: Self::Lent);
}

/// The length in bytes of the longest string to decode: a key, a value or a row name.
#[must_use]
pub const fn longest_text(limits: &Limits) -> usize {
    let name = limits.id_bytes + 20;
    if limits.text_bytes > name { limits.text_bytes } else { name }
}

/// The strings of a table. The table keeps a handle for each string, and `Texts` keeps the strings themselves.
///
/// A string is added in two steps, [`Texts::make_room`] and [`Texts::append`]. Only the first step moves strings, so
/// the handle of an appended string need not be stored in the table immediately.
pub trait Texts: Clone {
    /// The table's reference to a string.
    type Handle: Clone + Debug;
    /// Whether all strings share one byte budget, which can run out before the table is full.
    const SHARED: bool;
    /// Doubles the capacity if `wide` is true, or restores the original capacity.
    fn widen(&mut self, _wide: bool) {}
    /// Returns memory to the allocator if the strings have shrunk a lot. Later strings may then have to allocate.
    fn trim(&mut self) {}
    #[doc(hidden)]
    /// Raises the capacity to `bytes` for the strings of `keys` keys. Returns false and changes nothing if it cannot.
    fn try_grow(&mut self, _keys: usize, _bytes: usize) -> bool {
        false
    }
    #[doc(hidden)]
    /// The bytes that were written to and no longer store a string, and the size of the longest string so far.
    fn garbage_and_longest(&self) -> (usize, usize) {
        (0, 0)
    }
    /// Creates an empty container with the capacity that `limits` specifies.
    fn with_limits(limits: &Limits) -> Self;
    /// The maximum total size of the strings, in bytes.
    fn limit(&self) -> usize;
    /// The remaining capacity, in bytes.
    fn room(&self) -> usize;
    /// Prepares space for strings totalling `bytes` bytes. `freed` is the size of the strings that the caller will
    /// release afterwards, and counts as free. Returns `false`, changing nothing, if the strings do not fit. Existing
    /// strings may move, in which case their handles in `owners` are updated.
    fn make_room(&mut self, bytes: usize, freed: usize, owners: &mut (impl Owners<Self::Handle> + ?Sized)) -> bool;
    /// Stores a string after [`Texts::make_room`]. Returns `None`, changing nothing, if it still does not fit.
    fn append(&mut self, text: &str, owner: u32) -> Option<Self::Handle>;
    /// Frees a string. Its handle must not be used again.
    fn release(&mut self, handle: &Self::Handle);
    /// Returns the string of a handle.
    fn get<'t>(&'t self, handle: &'t Self::Handle) -> &'t str;
    /// Returns the bytes of a handle's string. Unlike [`Texts::get`], this never has to validate them as UTF-8.
    #[inline(always)]
    fn bytes<'t>(&'t self, handle: &'t Self::Handle) -> &'t [u8] {
        self.get(handle).as_bytes()
    }
    /// Overwrites a string in place if that is possible, and returns whether it did. The handle stays valid.
    #[inline(always)]
    fn overwrite(&mut self, _handle: &Self::Handle, _text: &str) -> bool {
        false
    }
    #[doc(hidden)]
    /// Like [`Texts::append`], for the concatenation of `pieces`. They need not be UTF-8, and are not
    /// [charged](Texts::charge). Only the heap supports that and the five methods below.
    fn append_bytes(&mut self, pieces: &[&[u8]], owner: u32) -> Option<Self::Handle> {
        let [text] = pieces else { return None };
        self.append(core::str::from_utf8(text).ok()?, owner)
    }
    #[doc(hidden)]
    /// Like [`Texts::release`], but leaves the charge.
    fn release_bytes(&mut self, _handle: &Self::Handle) {}
    #[doc(hidden)]
    /// Records that a handle has moved to another owner.
    fn set_owner(&mut self, _handle: &Self::Handle, _owner: u32) {}
    #[doc(hidden)]
    /// Returns the bytes of a handle's string for modification.
    fn bytes_mut(&mut self, _handle: &Self::Handle) -> &mut [u8] {
        &mut []
    }
    #[doc(hidden)]
    /// Changes the length of an uncharged string if that is possible in place. Growth needs [`Texts::make_room`].
    fn resize(&mut self, _handle: &mut Self::Handle, _len: usize) {}
    #[doc(hidden)]
    /// Replaces a charge of `old` bytes against [`Texts::limit`] by one of `new` bytes.
    fn charge(&mut self, _old: usize, _new: usize) {}
    /// Whether the handle's string equals `text`.
    fn is(&self, handle: &Self::Handle, text: &str) -> bool;
}

/// The table that owns the strings' handles.
pub trait Owners<H> {
    /// Returns the owner's handle, if it has one.
    fn handle_mut(&mut self, owner: u32) -> Option<&mut H>;
}
