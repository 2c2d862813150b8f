//! The data types of the lab. Each has one file or folder with its workload names, calls, requests, replies, checkers
//! and a model of a correct node.
//!
//! To add a data type, write such a file, add a variant to [`Workload`], add the match arm to [`Workload::data_type`],
//! and add its invariants to [`mod@inside`]. No other part of the lab matches on a workload.

mod churn;
mod counter;
mod data_type;
mod echo;
mod fields;
mod inside;
mod kafka;
mod kv;
mod lease;
#[cfg(test)]
mod model;
mod named_set;
mod set;
mod txn;
mod unique_ids;

use crate::history::Call;
use crate::settings::Workload;

use data_type::DataType;
pub(crate) use data_type::{Calls, Effect, Wrong};
pub(crate) use fields::Fields;
pub(crate) use inside::Invariants;

/// The invariants of all data types. A simulation checks all of them in every run, because a data type that no client
/// writes to must stay empty.
pub(crate) fn inside(nodes: usize) -> Vec<Box<dyn Invariants>> {
    vec![Box::new(set::inside::Grows::new(nodes)), Box::new(counter::inside::Bounded::new(nodes)), Box::new(kv::Kv)]
}

impl Workload {
    /// The data type of the workload.
    pub(crate) fn data_type(self) -> &'static dyn DataType {
        match self {
            Self::Broadcast => &set::BROADCAST,
            Self::GSet => &set::G_SET,
            Self::GCounter => &counter::G_COUNTER,
            Self::PnCounter => &counter::PN_COUNTER,
            Self::UniqueIds => &unique_ids::UniqueIds,
            Self::Echo => &echo::Echo,
            Self::TxnRwRegister => &txn::Txn,
            Self::Kv => &kv::Kv,
            Self::Kafka => &kafka::Kafka,
            Self::NamedCounter => &counter::NAMED_COUNTER,
            Self::NamedSet => &named_set::NamedSet,
            Self::Lease => &lease::Lease,
            Self::Churn => &churn::Churn,
        }
    }

    /// The name as on the command line.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        self.data_type().name()
    }

    /// The corresponding workload of the built-in node.
    #[must_use]
    pub(crate) fn of_node(self) -> rumormill_core::Workload {
        self.data_type().of_node()
    }

    /// Whether nodes replicate state. If so, the lab waits for convergence at the end and compares their states.
    #[must_use]
    pub(crate) fn is_replicated(self) -> bool {
        self.data_type().is_replicated()
    }

    /// Whether the bench tracks when each value reaches each node.
    #[must_use]
    pub(crate) fn follows_values(self) -> bool {
        self.data_type().follows_values()
    }

    /// Whether nodes delete entries on their own, using the entries' timestamps.
    #[must_use]
    pub(crate) const fn deletes_what_it_saw(self) -> bool {
        matches!(self, Self::NamedSet | Self::Lease)
    }

    /// Whether this workload's clients make such calls.
    #[must_use]
    pub(crate) fn asks(self, call: &Call) -> bool {
        self.data_type().asks(call)
    }

    /// The type of a request on the wire.
    #[must_use]
    pub(crate) fn request(self, call: &Call) -> &'static str {
        self.data_type().request(call)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use rumormill_core::storage::Heap;
    use rumormill_core::{Change, Config, Member, Now, Store, Value};

    use super::*;
    use crate::history::History;
    use crate::settings::Settings;

    #[test]
    fn data_type_names_match_the_command_line() {
        for workload in Workload::value_variants() {
            let value = workload.to_possible_value();
            assert_eq!(value.as_ref().map(clap::builder::PossibleValue::get_name), Some(workload.name()));
        }
    }

    #[test]
    fn invariants_cover_every_data_type() {
        let now = Now::monotonic_ms(0);
        let member = || Member::<Heap>::join(Config::default(), "n0", ["n0"], now).unwrap_or_else(|e| panic!("{e}"));

        // Destructured exhaustively, so that a new data type does not compile until a change for it is added below.
        let Store { set: _, counter: _, map: _, members: _, own: () } = member().store();
        let write = Change::Write { key: Value::Int(1), value: Value::Int(2) };
        for change in [Change::Broadcast(Value::Int(1)), Change::Add(1), write] {
            let seen = |member: &Member<Heap>| -> Vec<_> {
                let observe = |mut inside: Box<dyn Invariants>| {
                    let observation = inside.observe(0, member, &Settings::default(), &History::default());
                    (inside.bytes(member), observation.total)
                };
                inside(1).into_iter().map(observe).collect()
            };

            let mut member = member();
            let before = seen(&member);

            assert!(member.update(now, change).is_ok());
            assert_ne!(seen(&member), before, "{change:?}");
        }
    }
}
