//! Why a message is sent. The cause is not on the wire, and no rule depends on it: it labels the messages in the
//! debug log and in the transcripts of `core/tests/transcripts`.

/// The rule that queued a message. If several rules share one message, this is the first of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// `rumor` spreads new changes.
    Push,
    /// `rumor` spreads the counter.
    Tick,
    /// A digest for a peer that may have another state.
    Exchange,
    /// A request for what a peer knows about the other members' agreement.
    Poll,
    /// A request to a peer that has stopped answering, or has never answered.
    Probe,
    /// The response to a request.
    Answer,
    /// A digest for the member that collects the agreement.
    Report,
    /// The news that all members agree.
    Converged,
    /// `relay` sends changes to the relay.
    Uplink,
    /// `relay` forwards changes.
    Flush,
    /// `relay` acknowledges entries.
    Ack,
    /// `relay` asks a peer whose acknowledgement is overdue.
    Query,
    /// `relay` requests entries that were lost.
    Gap,
    /// A diskless node collects its earlier changes.
    Restart,
    /// A node checks that its disk is not an old copy.
    Recovery,
    /// `Member::may_overwrite` or `Member::may_power_down` is waiting.
    Wait,
    /// A node that leaves or shuts down passes on its data.
    Handover,
    /// The peer is wrong about its own incarnation or membership, or uses an unknown view.
    Notice,
    /// The program or the engine has requested the message.
    #[default]
    Request,
    /// A check-in, a resync pass or an inquiry of the keyspace.
    Keyspace,
}

impl Cause {
    /// The word that logs and transcripts use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Tick => "tick",
            Self::Exchange => "exchange",
            Self::Poll => "poll",
            Self::Probe => "probe",
            Self::Answer => "answer",
            Self::Report => "report",
            Self::Converged => "converged",
            Self::Uplink => "uplink",
            Self::Flush => "flush",
            Self::Ack => "ack",
            Self::Query => "query",
            Self::Gap => "gap",
            Self::Restart => "restart",
            Self::Recovery => "recovery",
            Self::Wait => "wait",
            Self::Handover => "handover",
            Self::Notice => "notice",
            Self::Request => "request",
            Self::Keyspace => "keyspace",
        }
    }
}
