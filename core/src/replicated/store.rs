//! The product of all data types: one state, one version vector, one stream of dots.

use super::{
    Applied, At, Bound, BroadcastSet, Counter, Lane, LwwMap, Membership, Merged, Product, Refused, Replicated, Waiting,
};
use crate::causality::{Causality, Dot, Entry, RowId, Tag};
use crate::storage::Limits;

/// A position in the entries of one row, across all data types.
#[derive(Clone, Copy, Debug)]
pub struct Cursor([Option<At>; TYPES]);

impl Cursor {
    /// Whether no entry follows.
    #[must_use]
    pub(crate) fn is_at_end(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    #[cfg(feature = "alloc")]
    pub(super) fn without_map(self) -> Self {
        let [set, counter, _, members, own] = self.0;
        Self([set, counter, None, members, own])
    }
}

/// The error for a data type that the storage does not include. Peers see it as a full table.
const NOT_THERE: Refused = Refused::Full(Bound::NotThere);

/// Defines [`Store`], the product of the data types. To add a data type, add a line to the invocation below.
macro_rules! product {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $at:literal,)+) => {
        const TYPES: usize = [$($at),+].len();
        /// The index of the custom data type, which comes last.
        const OWN: usize = TYPES - 1;

        /// The state of a node: all data types side by side.
        #[derive(Clone, Debug)]
        pub struct Store<S: Product> {
            $($(#[$doc])* pub $name: $type,)+
        }

        impl<S: Product> Store<S> {
            #[doc(hidden)]
            /// Creates the empty state without initializing its tables. Call [`Store::fill`] next.
            #[must_use]
            #[inline(always)]
            pub fn unfilled(limits: &Limits) -> Self {
                Self { $($name: <$type as Replicated<S>>::unfilled(limits),)+ }
            }

            #[doc(hidden)]
            /// Initializes the preallocated tables in place. `key` is a secret for hash tables that peers cannot know.
            pub fn fill(&mut self, limits: &Limits, key: u64) {
                $(self.$name.fill(limits, key);)+
            }

            #[doc(hidden)]
            /// How changes with this tag are sent; `None` if no data type owns the tag.
            #[must_use]
            #[inline]
            pub fn lane(tag: Tag) -> Option<Lane> {
                $(if <$type as Replicated<S>>::IS_THERE && <$type as Replicated<S>>::owns(tag) {
                    return Some(<$type as Replicated<S>>::LANE);
                })+
                None
            }

            #[doc(hidden)]
            /// Whether entries with this tag belong to the custom data type.
            #[must_use]
            #[inline(always)]
            pub fn is_own(tag: Tag) -> bool {
                <S::Own as Replicated<S>>::owns(tag)
            }

            #[doc(hidden)]
            /// Joins an entry into the data type that owns its tag.
            ///
            /// # Errors
            /// As [`Replicated::merge`].
            // Inlined so that a constant tag compiles to a direct call of one data type.
            #[cfg_attr(feature = "fast", inline(always))]
            pub fn merge(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused> {
                $(if <$type as Replicated<S>>::owns(entry.tag) {
                    return if <$type as Replicated<S>>::IS_THERE {
                        self.$name.merge(causality, dot, entry)
                    } else {
                        Err(NOT_THERE)
                    };
                })+
                Err(Refused::Unreadable)
            }

            #[doc(hidden)]
            /// Whether the state already includes an entry: see [`Replicated::covers`].
            #[must_use]
            pub fn covers(&self, causality: &Causality<S>, dot: Dot, entry: &Entry<'_>) -> bool {
                $(if <$type as Replicated<S>>::IS_THERE && <$type as Replicated<S>>::owns(entry.tag) {
                    return self.$name.covers(causality, dot, entry);
                })+
                true
            }

            #[doc(hidden)]
            /// Predicts the result of merging an entry: see [`Replicated::check`].
            ///
            /// # Errors
            /// The entry would be rejected.
            pub fn check(
                &self,
                causality: &Causality<S>,
                dot: Dot,
                entry: &Entry<'_>,
                waiting: Waiting,
            ) -> Result<Merged, Refused> {
                $(if <$type as Replicated<S>>::owns(entry.tag) {
                    return if <$type as Replicated<S>>::IS_THERE {
                        self.$name.check(causality, dot, entry, waiting)
                    } else {
                        Err(NOT_THERE)
                    };
                })+
                Err(Refused::Unreadable)
            }

            #[doc(hidden)]
            /// A cursor at the first entry of `row` with a sequence number above `after`.
            #[must_use]
            pub fn seek(&self, row: RowId, after: u64) -> Cursor {
                Cursor([$(if <$type as Replicated<S>>::IS_THERE { self.$name.seek(row, after) } else { None }),+])
            }

            /// The sequence number of the entry at the cursor.
            #[cfg(feature = "alloc")]
            #[inline]
            pub(super) fn peek(&self, cursor: &Cursor) -> Option<u64> {
                if cursor.is_at_end() {
                    return None;
                }
                [$(cursor.0[$at].map(|at| self.$name.seq(at))),+].into_iter().flatten().min()
            }

            #[doc(hidden)]
            /// Returns the entry at the cursor with its sequence number, and advances the cursor.
            pub fn next<'a>(&'a self, cursor: &mut Cursor, causality: &'a Causality<S>) -> Option<(u64, Entry<'a>)> {
                // The next sequence number of each data type.
                let seqs = [$(match cursor.0[$at] {
                    Some(at) if <$type as Replicated<S>>::IS_THERE => Some(self.$name.seq(at)),
                    _ => None,
                }),+];

                let mut lowest = None;
                $(if let Some(seq) = seqs[$at] {
                    lowest = Some(lowest.map_or(seq, |lowest| seq.min(lowest)));
                })+
                let lowest = lowest?;

                // Only the data type with that entry advances.
                $(if <$type as Replicated<S>>::IS_THERE && seqs[$at] == Some(lowest) && let Some(at) = cursor.0[$at] {
                    cursor.0[$at] = self.$name.next(at);
                    return Some((lowest, self.$name.entry(at, causality)));
                })+
                None
            }

            #[doc(hidden)]
            /// The effect of the change with this dot, read from the current state; `None` if it has been superseded.
            #[must_use]
            pub fn applied<'a>(&'a self, dot: Dot, causality: &'a Causality<S>) -> Option<Applied<'a>> {
                let mut cursor = self.seek(dot.row, dot.seq.checked_sub(1)?);
                let (seq, entry) = self.next(&mut cursor, causality)?;
                if seq != dot.seq {
                    return None;
                }

                $(if <$type as Replicated<S>>::IS_THERE && <$type as Replicated<S>>::owns(entry.tag) {
                    return Some(self.$name.applied(&entry));
                })+
                None
            }

            /// Hash of the state: equal states have equal fingerprints.
            #[must_use]
            pub fn fingerprint(&self) -> u64 {
                let mut sum = 0_u64;
                $(if <$type as Replicated<S>>::IS_THERE {
                    sum = sum.wrapping_add(self.$name.fingerprint());
                })+
                sum
            }

            #[doc(hidden)]
            /// The vectors that messages of a lane carry in full: name, and number by row. Other implementations read them, and
            /// know no data type of a user.
            pub fn vectors(&self, lane: Lane, mut visit: impl FnMut(&'static str, &dyn Fn(RowId) -> Option<u64>)) {
                $(if $at != OWN && <$type as Replicated<S>>::LANE == lane {
                    for (which, name) in <$type as Replicated<S>>::VECTORS.iter().enumerate() {
                        visit(name, &|row| self.$name.vector(which, row));
                    }
                })+
            }
        }
    };
}

product! {
    /// The broadcast set.
    set: BroadcastSet<S> = 0,
    /// The PN-counter.
    counter: Counter<S> = 1,
    /// The last-writer-wins key-value store.
    map: LwwMap<S> = 2,
    /// The cluster's membership.
    members: Membership<S> = 3,
    /// The custom data type, if there is one: see [`data_type`](crate::data_type).
    own: S::Own = 4,
}
