//! The seeds of this project's own tests. Neither the nodes nor the simulator call this module.
//!
//! A test numbers its cases with [`seeds`], and passes each seed that reaches a generator through [`reseed`].
//!
//! | variable | effect |
//! |---|---|
//! | `RUMORMILL_RESEED` | selects other random numbers for the same cases; 0 by default |
//! | `RUMORMILL_FULL` | runs all cases instead of a sample |
//! | `RUMORMILL_SEEDS`, `RUMORMILL_FIRST_SEED` | the number of cases, and the first one |

mod rate;

use std::cell::Cell;
use std::env;
use std::ops::Range;

pub use rate::assert_rare;
use rumormill_core::id::mix2;

const RESEED: &str = "RUMORMILL_RESEED";
const FULL: &str = "RUMORMILL_FULL";
const SEEDS: &str = "RUMORMILL_SEEDS";
const FIRST_SEED: &str = "RUMORMILL_FIRST_SEED";

/// Combines a seed with `RUMORMILL_RESEED`. The first call in a test prints the command that repeats the test, which the
/// test harness shows on a failure, and by which `testing/soak` recognizes a randomized test.
#[must_use]
pub fn reseed(seed: u64) -> u64 {
    thread_local!(static HAS_PRINTED: Cell<bool> = const { Cell::new(false) });
    if !HAS_PRINTED.get() {
        HAS_PRINTED.set(true);
        let setting = |name| Some(format!("{name}={} ", env::var(name).ok()?));
        let settings: String = [RESEED, FULL, SEEDS, FIRST_SEED].into_iter().filter_map(setting).collect();
        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main").unwrap_or_default();
        eprintln!("To repeat: {settings}cargo test --tests -- --include-ignored {test}");
    }

    match number(RESEED) {
        None | Some(0) => seed,
        Some(salt) => mix2(salt, seed),
    }
}

/// The cases of a test that by default runs `count`. Prints them, which makes `testing/soak` repeat the test more often.
#[must_use]
pub fn seeds(count: u64) -> Range<u64> {
    let first = number(FIRST_SEED).unwrap_or(0);
    let cases = first..first + number(SEEDS).unwrap_or(count);
    eprintln!("Cases: {cases:?}");
    cases
}

/// A fifth of `count`, or all in a campaign.
#[must_use]
pub fn sample(count: u64) -> u64 {
    if is_full() { count } else { count.div_ceil(5) }
}

/// Whether tests run at the size of a campaign.
#[must_use]
pub fn is_full() -> bool {
    env::var_os(FULL).is_some()
}

/// Whether tests run exactly the cases and random numbers of `cargo test`.
#[must_use]
pub fn are_default() -> bool {
    [RESEED, FULL, SEEDS, FIRST_SEED].into_iter().all(|name| env::var_os(name).is_none())
}

fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.trim().parse().unwrap_or_else(|_| panic!("{name} must be a whole number, not {text:?}")))
}
