//! Five experiments on a gossip node. Each answers one question, and most show what the lab observed from outside
//! beside what the nodes report about themselves.

mod answer;
mod bounds;
pub(crate) mod broadcast;
mod cheaper;
pub(crate) mod counter;
pub(crate) mod coverage;
pub(crate) mod fanout;
pub(crate) mod kv;
mod observation;
#[cfg(test)]
mod observer_tests;
mod slowest;
#[cfg(test)]
mod tests;

pub(crate) use answer::Answer;
pub(crate) use observation::Driver;
