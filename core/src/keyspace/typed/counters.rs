//! Increments of strings. Each writer keeps its total in a part of the generation.

use super::decimal::{Decimal, Total};
use super::encoding::{Key, Name};
use super::error::TypeError;
use super::transaction::Transaction;
use super::view::{Live, Resolved, Source};
use crate::id::Value;
use crate::keyspace::map::{NO_DEADLINE, OpenKey};
use crate::keyspace::typed_entry::{Kind, STAMP_DIGITS, put_digits};
use crate::replicated::Product;

impl<S: Product> Transaction<'_, S> {
    /// Adds to a counter or to a string that is an integer, and returns the sum. A missing key counts as 0.
    ///
    /// # Errors
    /// The key is not an integer, or the sum would overflow.
    pub fn increment(&mut self, key: &Key<'_>, delta: i64) -> Result<i64, TypeError> {
        self.add(&self.open(key), Decimal::integer(delta)).map(|sum| sum.whole as i64)
    }

    /// Like [`Transaction::increment`], for any number.
    ///
    /// # Errors
    /// The key is not a number, or the sum would exceed ±10²¹.
    pub fn increment_decimal(&mut self, key: &Key<'_>, delta: Decimal) -> Result<Decimal, TypeError> {
        self.add(&self.open(key), delta)
    }

    #[inline]
    fn add(&mut self, key: &OpenKey<'_>, delta: Decimal) -> Result<Decimal, TypeError> {
        if let Some(resolved) = self.resolve(key, Kind::String)? {
            return self.add_to_part(key, &resolved, delta);
        }
        let sum = delta.added_to(Some(Total::MISSING))?;

        // A head stores only an integer, so a decimal goes into a part.
        self.create(key, Value::Int(if delta.is_integer { delta.whole as i64 } else { 0 }), None);
        if !delta.is_integer
            && let Some(resolved) = self.view().resolve(key)
        {
            self.add_to_part(key, &resolved, delta)?;
        }
        Ok(sum)
    }

    #[inline]
    fn add_to_part(&mut self, key: &OpenKey<'_>, resolved: &Resolved, delta: Decimal) -> Result<Decimal, TypeError> {
        let id = resolved.newest.id;
        let mut name = [b'n'; 1 + STAMP_DIGITS];
        put_digits(&mut name[1..], self.writer());

        // Find this writer's part, or else the first one that it may continue.
        let mut own = None;
        let current = self.view().sum_visiting(key, resolved, |live, total| {
            if live.id == id && (live.name == name || (own.is_none() && self.may_continue(live))) {
                own = Some((live.name, total));
            }
        });
        let sum = delta.added_to(current)?;

        // The name of an adopted part is copied, because it borrows from the transaction.
        let (own_name, total) = own.unwrap_or((&name, Decimal::ZERO));
        let adopted = (own_name != name).then(|| Name::concat(&[], own_name));
        let part = (id, adopted.as_deref().unwrap_or(&name));
        total.plus(delta).with_stored(|total| self.write(key, part, total.into(), NO_DEADLINE));
        Ok(sum)
    }

    /// Whether this node is the only one that can update a part: it wrote the part last, either in this epoch or in an
    /// earlier one whose writes it is sure to have.
    pub(super) fn may_continue(&self, part: &Live<'_>) -> bool {
        let Source::Stored { row, .. } = part.source else { return true };
        let causality = &self.replica.causality;
        let is_current_epoch = Some(row) == self.replica.own_row();
        is_current_epoch || (self.adopts_parts && causality.rows.get(row).node == causality.members.me())
    }
}
