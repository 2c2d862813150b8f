//! The safety rules. The code that enforces a rule names it.
//!
//! Each rule has an assertion in `search/assertions.rs` and a script in `transcripts`. Both the script and the search
//! fail if the rule is switched off.

/// A rule, with the reason for it.
///
/// The rules up to `Window` ensure that each primary stores all writes that its predecessors have acknowledged, and the
/// next two that its reads are current. Those up to `Family` ensure that it never gains a command that it has served
/// without; `lineage.rs` defines their terms. The others belong to the election. They limit how long two nodes serve,
/// and protect the voters.
///
/// There is one exception. While full stores prevent the take-over or all confirmations, the leader is *blocked*. It
/// then serves reads and acknowledges deletions without a quorum, so that clients can free space. So does the
/// library while its own store or the primary's is full. A discard can drop such a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A quorum is a majority of the voters that still have their storage, or all of them with any storage. A wiped
    /// voter has forgotten what it has confirmed, so two majorities that share only such a voter share nothing.
    Quorum,
    /// A member votes for one claim per term, and saves the term before it answers. Otherwise a term could have two
    /// leaders.
    OneVote,
    /// A member that has seen a term confirms nothing for an earlier one, and stops leading an earlier one. Otherwise
    /// a former leader could acknowledge writes that its successor has not collected.
    StaleTerm,
    /// A claimant takes over once a quorum has voted for it, and it stores what they stored when they voted. One of
    /// them may be the only one with an acknowledged write. Raft refuses the vote instead, but replicas can be merged.
    LeaderCompleteness,
    /// The reply to a command waits until a quorum durably stores a round that started after the command. Otherwise
    /// crashes could lose it.
    Confirmation,
    /// A member confirms no round while it may be missing an entry that its version vector covers. Gossip skips
    /// superseded entries, so the confirmation would count a copy that does not exist.
    NoGaps,
    /// A primary takes timestamps only up to a ceiling that a quorum has saved, and its successor starts above that.
    /// Otherwise the clocks would decide whose write wins.
    Ceiling,
    /// New voters replace the old ones only after a quorum of both sets has confirmed the change. Otherwise each set
    /// could elect a leader without the other.
    JointConsensus,
    /// The unconfirmed changes stay few and travel together. Otherwise a successor could have a state that its
    /// primary has never had.
    Window,
    /// The reply to a read waits for a round too, unless a quorum stores all that it has read, and the primary has a
    /// lease. Otherwise it could show a write that is lost later, or miss one that a successor has acknowledged.
    ReadIndex,
    /// For 1.5 s after a leader's request, and after its own start, a member votes for no successor, unless that leader
    /// has withdrawn. Otherwise a successor could serve during the lease.
    Promise,

    /// A write that is no command is answered only once a quorum stores it too, or a discard could drop an acknowledged
    /// write. Changes of the membership are exempt, because they may restore a quorum.
    Hold,
    /// Gossip carries its line, and is merged only within the line that the member has saved. Otherwise late commands
    /// would spread.
    Fence,
    /// A later line announces what it stores. A member moves to it unless it has commands beyond that, in which case it
    /// discards its replica, and keeps its vote. Otherwise the member would bring its late commands along.
    Seal,
    /// The old replica is the one that counts until the new one has stored a round. Otherwise a successor that is lost
    /// before its line is confirmed could take the last copies with it.
    Swap,
    /// A claimant takes over in the line of the highest base among its votes, and serves once a quorum stores a round
    /// of its term. Otherwise it could merge what a predecessor has served without.
    BestBase,
    /// A member gets its first line only when it is empty, or a quorum stores all that it has. Otherwise a discard
    /// could drop the writes that it has acknowledged alone.
    Cover,
    /// Lines compare only among voters that were founded together. Other founders may be missing acknowledged writes,
    /// and their terms say nothing about these.
    Family,

    /// A primary executes commands only within 2 s of its latest step of the election. After a longer gap it was
    /// suspended, and first waits to learn whether it was replaced.
    Suspension,
    /// A restarted member counts for a candidate only once it has reached all members, or has run for 5 s. Until then
    /// a primary may still count on its previous process.
    SettledVotes,
    /// In mode `majority`, a primary withdraws as soon as no quorum follows it, so that its clients go to a successor.
    CheckQuorum,
    /// The first voters need the votes of all members. A node that may have lost its data makes no claim while it is
    /// alone, or one of its seeds is silent. It would found a second cluster.
    Bootstrap,
    /// The voters are dissolved when an operator has removed their quorum, one of two has left, or no member has the
    /// mode `majority` any more, because they could never change again. A partition never dissolves them.
    Dissolution,
    /// A voter leaves only if writes can be confirmed without it, because a former member's answers do not count.
    Leaving,
}

#[cfg(test)]
thread_local! {
    /// The rule that the nodes of the current test ignore.
    pub(crate) static SWITCHED_OFF: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

impl Rule {
    /// Always true, except in the tests that show why the rule is needed.
    pub(crate) fn is_on(self) -> bool {
        cfg_select! {
            test => SWITCHED_OFF.get() != Some(self),
            _ => true,
        }
    }
}
