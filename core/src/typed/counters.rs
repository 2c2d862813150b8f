//! Increments of strings. Each writer keeps its total in a part of the generation.

use super::decimal::Decimal;
use super::encoding::{Key, push_digits};
use super::error::TypeError;
use super::transaction::Transaction;
use super::view::{Live, Source};
use crate::id::Value;
use crate::replicated::typed_entry::{Class, GenerationId, Kind, STAMP_DIGITS, digits};
use crate::replicated::{NO_DEADLINE, Product};

impl<S: Product> Transaction<'_, S> {
    /// Adds to a counter or to a string that is an integer, and returns the sum. A missing key counts as 0.
    ///
    /// # Errors
    /// The key is not an integer, or the sum would overflow.
    pub fn increment(&mut self, key: &Key<'_>, delta: i64) -> Result<i64, TypeError> {
        self.add(key.as_str(), Decimal::integer(delta)).map(|sum| sum.whole as i64)
    }

    /// Like [`Transaction::increment`], for any number. Needs feature level 2.
    ///
    /// # Errors
    /// The key is not a number, or the sum would exceed ±10²¹.
    pub fn increment_decimal(&mut self, key: &Key<'_>, delta: Decimal) -> Result<Decimal, TypeError> {
        self.require_level_2()?;
        self.add(key.as_str(), delta)
    }

    #[inline]
    fn add(&mut self, key: &str, delta: Decimal) -> Result<Decimal, TypeError> {
        let resolved = self.resolve(key, Kind::String)?;
        let current = resolved.as_ref().map_or(Some((Decimal::ZERO, true)), |resolved| self.view().sum(key, resolved));
        let sum = delta.added_to(current)?;
        match resolved {
            Some(resolved) => self.add_to_part(key, resolved.newest.id, delta),
            None if delta.is_integer => _ = self.create(key, Value::Int(delta.whole as i64), None),
            None => {
                let id = self.create(key, Value::Int(0), None);
                self.add_to_part(key, id, delta);
            }
        }
        Ok(sum)
    }

    #[inline]
    fn add_to_part(&mut self, key: &str, id: GenerationId, delta: Decimal) {
        self.with_head(key, id, |this, part| {
            let (view, head_bytes) = (this.view(), part.len());
            part.push('n');
            push_digits(part, &digits::<STAMP_DIGITS>(this.writer()));
            let mut own = view.live(part);
            if own.is_none() {
                view.for_each(key, Some(id), Class::Count, |live| {
                    own = own.or(this.may_continue(&live).then_some(live));
                });
                if let Some(own) = own {
                    part.truncate(head_bytes);
                    push_digits(part, own.name);
                }
            }
            let total = own.map_or(Decimal::ZERO, |own| Decimal::of_part(own.text())).plus(delta);
            total.with_stored(|total| this.write(part, Some(total), NO_DEADLINE));
        });
    }

    /// Whether this node is the only one that can update a part: it wrote the part last, either in this epoch or in an
    /// earlier one whose writes it is sure to have.
    pub(super) fn may_continue(&self, part: &Live<'_>) -> bool {
        let Source::Stored { row, .. } = part.source else { return true };
        let causality = &self.replica.causality;
        Some(row) == self.replica.own_row()
            || self.adopts_parts && causality.rows.get(row).node == causality.members.me()
    }
}
