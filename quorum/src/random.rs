//! The only source of randomness, so that a seed fixes a run.

use rumormill_core::id::mix2;

#[derive(Debug)]
pub(crate) struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, draws: 0 }
    }

    /// A number other than 0, which in messages stands for no id.
    pub(crate) fn id(&mut self) -> u64 {
        self.draws += 1;
        mix2(self.seed, self.draws) | 1
    }
}
