//! The defects, each with the checker that should detect it.

use clap::ValueEnum;

/// The node's defect. `--list` prints these descriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Defect {
    /// Sends nothing to its peers
    NeverGossips,
    /// Acknowledges one in --every values without storing it
    ForgetsOneInAThousand,
    /// Adds one in --every deltas twice
    CountsAnAddTwice,
    /// One in --every replies has an extra key
    ExtraKey,
    /// One in --every read replies omits the values
    MissingKey,
    /// One in --every read replies lists strings instead of integers
    WrongType,
    /// Prints a log line to stdout on one in --every requests
    LogsOnStdout,
    /// One in --every replies is truncated
    BadJson,
    /// Prints a blank line after one in --every replies
    BlankLine,
    /// Sends a message to a nonexistent node on one in --every requests
    UnknownDestination,
    /// One in --every replies claims to come from another node
    WrongSource,
    /// One in --every replies has a key besides src, dest and body
    ExtraEnvelopeKey,
    /// Answers all reads from a snapshot taken when it first stored --every values
    StaleForEver,
    /// The first node answers all reads from a snapshot taken when it first stored --every values; the others are
    /// correct
    StaleNode,
    /// Timestamps are whole seconds and the first to arrive wins a tie, so replicas diverge
    LwwWithoutTieBreak,
    /// Compares timestamps the wrong way round, so replicas agree on the oldest write
    LwwLosesNewest,
    /// Exits with status 0 after --every requests
    Exits,
    /// Exits with status 1 before it reads a line
    CrashesAtStart,
    /// Reads init and never replies
    NeverAnswersInit,
    /// Sends a message to a peer every 100 ms, even after convergence
    ChatsForEver,
    /// One in --every ids repeats the previous one
    DuplicateIds,
    /// One in --every ids is an integer, and the others are strings
    MixedIds,
    /// One in --every echoes is altered
    EchoChanged,
    /// Reads list the smallest value twice
    DuplicatesInRead,
    /// Reads list a value that was never added
    PhantomValue,
    /// While values arrive, one in --every reads returns less than the previous one
    ReadsGoBack,
    /// Answers one in --every requests after six seconds
    LateReply,
    /// Answers one in --every requests twice
    SecondReply,
    /// Sends to a peer right after init
    EarlyGossip,
    /// Replicates a transaction's first write to a key instead of its last: intermediate reads
    TxnDirty,
    /// Answers one in --every transactions with error 30 but applies it anyway: aborted reads
    TxnAborted,
    /// Reads in a transaction do not see its earlier writes
    TxnNotOwnWrites,
    /// Every second node delays a transaction until it can form a read cycle with another one
    TxnCircular,
    /// Retransmits unacknowledged values every --every milliseconds, which floods a partitioned link
    FloodsWhenCut,
    /// Acknowledges changes before they are durable: they are written --every milliseconds later
    AcknowledgesEarly,
    /// Acknowledges one in --every set removals without removing anything
    KeepsRemoved,
    /// Acknowledges one in --every additions to a named set without adding it
    ForgetsElements,
    /// Halves the TTL of expiring keys
    ExpiresEarly,
}

/// A defect's entry in the list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    /// The workload that exposes it.
    pub(crate) workload: &'static str,
    /// The checker that should detect it.
    pub(crate) checker: &'static str,
    /// The default of `--every`.
    pub(crate) every: u64,
}

impl Defect {
    /// The name as on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }

    /// A one-sentence description.
    pub(crate) fn what(self) -> String {
        let value = self.to_possible_value();
        value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
    }

    pub(crate) fn facts(self) -> Facts {
        let (workload, checker, every) = match self {
            Self::NeverGossips => ("broadcast", "final-state", 1),
            Self::ForgetsOneInAThousand => ("broadcast", "set-full", 1_000),
            Self::CountsAnAddTwice => ("g-counter", "counter", 3),
            Self::ExtraKey
            | Self::WrongSource
            | Self::ExtraEnvelopeKey
            | Self::LogsOnStdout
            | Self::BadJson
            | Self::BlankLine
            | Self::UnknownDestination
            | Self::LateReply
            | Self::SecondReply => ("broadcast", "protocol", 5),
            Self::MissingKey | Self::WrongType => ("broadcast", "protocol", 3),
            Self::CrashesAtStart | Self::NeverAnswersInit | Self::EarlyGossip => ("broadcast", "protocol", 1),
            Self::Exits => ("broadcast", "protocol", 10),
            Self::StaleForEver => ("broadcast", "set-full", 5),
            Self::FloodsWhenCut => ("broadcast", "storm", 20),
            Self::AcknowledgesEarly => ("broadcast", "set-full", 300),
            Self::KeepsRemoved | Self::ForgetsElements => ("named-set", "named-set", 3),
            Self::ExpiresEarly => ("lease", "lease", 1),
            Self::StaleNode => ("broadcast", "final-state", 5),
            Self::LwwWithoutTieBreak | Self::LwwLosesNewest => ("kv", "lww", 1),
            Self::ChatsForEver => ("broadcast", "silence", 1),
            Self::DuplicateIds | Self::MixedIds => ("unique-ids", "unique-ids", 5),
            Self::EchoChanged => ("echo", "echo", 5),
            Self::DuplicatesInRead => ("broadcast", "duplicates", 1),
            Self::PhantomValue => ("broadcast", "phantom", 1),
            Self::ReadsGoBack => ("broadcast", "monotonic", 3),
            Self::TxnDirty | Self::TxnNotOwnWrites | Self::TxnCircular => ("txn-rw-register", "txn", 1),
            Self::TxnAborted => ("txn-rw-register", "txn", 5),
        };
        Facts { workload, checker, every }
    }
}

/// One tab-separated line per defect: name, workload, checker and description.
pub(crate) fn list() -> String {
    let line = |defect: &Defect| {
        let Facts { workload, checker, .. } = defect.facts();
        format!("{}\t{workload}\t{checker}\t{}\n", defect.name(), defect.what())
    };
    Defect::value_variants().iter().map(line).collect()
}
