//! Commands that read and change deadlines.

use crate::context::{Context, Keyword, integer};
use crate::error::{Error, Result, quoted};
use crate::parser::Args;

/// The replies of `TTL` that are not a time.
const NO_KEY: i64 = -2;
const NO_DEADLINE: i64 = -1;

/// How a command states a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    ms: i64,
    is_relative: bool,
}

impl Unit {
    pub(crate) const EX: Self = Self { ms: 1_000, is_relative: true };
    pub(crate) const PX: Self = Self { ms: 1, is_relative: true };
    pub(crate) const EXAT: Self = Self { ms: 1_000, is_relative: false };
    pub(crate) const PXAT: Self = Self { ms: 1, is_relative: false };

    pub(super) fn of_option(option: &[u8]) -> Option<Self> {
        match option {
            b"ex" => Some(Self::EX),
            b"px" => Some(Self::PX),
            b"exat" => Some(Self::EXAT),
            b"pxat" => Some(Self::PXAT),
            _ => None,
        }
    }

    /// The deadline in milliseconds since 1970, for an amount that must be at least `minimum`.
    pub(super) fn deadline_ms(self, cx: &Context<'_, '_>, args: Args<'_>, amount: &[u8], minimum: i64) -> Result<u64> {
        let origin_ms = if self.is_relative { cx.tx.now_ms() as i64 } else { 0 };
        let amount = integer(amount)?;
        match amount.checked_mul(self.ms).and_then(|ms| ms.checked_add(origin_ms)) {
            Some(deadline_ms) if amount >= minimum => Ok(deadline_ms.max(0) as u64),
            _ => {
                Err(Error::new(format!("ERR invalid expire time in '{}' command", quoted(args.get(0)).to_lowercase())))
            }
        }
    }
}

/// The options of `EXPIRE`, each of which is a condition on the key.
#[derive(Default)]
struct Conditions {
    /// It has no deadline.
    nx: bool,
    /// It has a deadline.
    xx: bool,
    /// The new deadline is later.
    gt: bool,
    /// The new deadline is earlier.
    lt: bool,
}

impl Conditions {
    fn parse(args: Args<'_>) -> Result<Self> {
        let mut conditions = Self::default();
        for option in args.skip(3) {
            match Keyword::new(option).bytes() {
                b"nx" => conditions.nx = true,
                b"xx" => conditions.xx = true,
                b"gt" => conditions.gt = true,
                b"lt" => conditions.lt = true,
                _ => return Err(Error::new(format!("ERR Unsupported option {}", quoted(option)))),
            }
        }

        let Self { nx, xx, gt, lt } = conditions;
        if nx && (xx || gt || lt) {
            return Err(Error::fixed("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if gt && lt {
            return Err(Error::fixed("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// A missing deadline counts as later than any other.
    fn prevent(&self, old_ms: Option<u64>, new_ms: u64) -> bool {
        match old_ms {
            Some(old_ms) => self.nx || (self.gt && new_ms <= old_ms) || (self.lt && new_ms >= old_ms),
            None => self.xx || self.gt,
        }
    }
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
pub(crate) fn expire(cx: &mut Context<'_, '_>, args: Args<'_>, unit: Unit) -> Result {
    let conditions = Conditions::parse(args)?;
    let key = cx.key(args.get(1));
    let new_ms = unit.deadline_ms(cx, args, args.get(2), i64::MIN)?;

    let is_unconditional = args.len() == 3;
    let is_allowed =
        is_unconditional || cx.tx.get(&key).is_some_and(|found| !conditions.prevent(found.deadline_ms(), new_ms));
    let is_changed = if is_allowed { cx.tx.set_deadline(&key, Some(new_ms)) } else { false };
    cx.out.count(is_changed);
    Ok(())
}

pub(crate) fn persist(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let expires = cx.tx.get(&key).is_some_and(|found| found.deadline_ms().is_some());
    let is_changed = if expires { cx.tx.set_deadline(&key, None) } else { false };
    cx.out.count(is_changed);
    Ok(())
}

/// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
pub(crate) fn ttl(cx: &mut Context<'_, '_>, args: Args<'_>, unit: Unit) -> Result {
    let key = cx.key(args.get(1));
    let Some(found) = cx.tx.get(&key) else {
        cx.out.integer(NO_KEY);
        return Ok(());
    };

    let ms = if unit.is_relative { found.remaining_ms() } else { found.deadline_ms() };
    let rounded = |ms: u64| (ms.saturating_add(unit.ms as u64 / 2) / unit.ms as u64) as i64;
    cx.out.integer(ms.map_or(NO_DEADLINE, rounded));
    Ok(())
}
