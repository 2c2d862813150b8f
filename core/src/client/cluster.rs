//! The membership requests: `init`, `join`, `leave` and `remove`.

use super::{Answered, Application, ClientProtocol, Context, Done, Problem};
use crate::engine::MemberChange;
use crate::id::{Id, Members, NotACluster, hash_bytes, heap_sort, is_valid_id};
use crate::replicated::Bound;
use crate::storage::{Buf, Limits};
use crate::wire::{BadField, Key, Kind, Message, Token, Why};

/// The error for a membership change on storage with a fixed membership.
const FIXED_MEMBERSHIP: Problem = Problem::Own { code: Problem::NOT_SUPPORTED, text: "the members cannot change" };
/// The error for `leave` when no other member would remain.
const LAST_MEMBER: Problem = Problem::Own {
    code: Problem::TEMPORARILY_UNAVAILABLE,
    text: "no other member remains to take over this node's data",
};

/// The incarnation for a change of the membership that names only the node's id.
pub(crate) const UNKNOWN_INCARNATION: u64 = 0;

/// Sets the members of the cluster from the first `init`.
///
/// # Errors
/// The request is invalid, and the members remain unset.
pub(crate) fn init<S: Application>(
    message: &Message<'_>,
    members: &mut Members<S>,
    limits: &Limits,
) -> Result<(), Problem> {
    let done = set_members(message, members, limits);
    if done.is_err() {
        members.clear();
    }
    done
}

fn set_members<S: Application>(
    message: &Message<'_>,
    members: &mut Members<S>,
    limits: &Limits,
) -> Result<(), Problem> {
    members.clear();
    for_each_id(message, limits, |id| members.add(id).map_err(|why| not_a_cluster(why, limits)))?;

    let mut scratch = Id::new();
    let me = parse_own_id(message, limits, &mut scratch)?;
    members.finish(me).and_then(|()| members.check_len(limits.nodes)).map_err(|why| not_a_cluster(why, limits))
}

/// Calls `visit` for each id in `node_ids`.
fn for_each_id(
    message: &Message<'_>,
    limits: &Limits,
    mut visit: impl FnMut(&str) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let mut scratch = Id::new();
    for token in message.list(Key::NodeIds)? {
        let Token::Text(id) = token else {
            return Err(BadField { key: Key::NodeIds, why: Why::Not("a list of strings") }.into());
        };
        let id = id.unescape(&mut scratch).ok_or(BadField { key: Key::NodeIds, why: not_an_id(limits) })?;
        visit(id)?;
    }
    Ok(())
}

fn parse_own_id<'s>(message: &Message<'s>, limits: &Limits, scratch: &'s mut Id) -> Result<&'s str, Problem> {
    let invalid = BadField { key: Key::NodeId, why: not_an_id(limits) };
    Ok(message.text(Key::NodeId)?.unescape(scratch).ok_or(invalid)?)
}

fn not_an_id(limits: &Limits) -> Why {
    Why::NotAnId { max: limits.id_bytes }
}

fn not_a_cluster(why: NotACluster, limits: &Limits) -> Problem {
    let bad = |key, why| Problem::Field(BadField { key, why });
    match why {
        NotACluster::TooMany => Problem::Full(Bound::Nodes(limits.nodes)),
        NotACluster::BadId => bad(Key::NodeIds, not_an_id(limits)),
        NotACluster::Twice => bad(Key::NodeIds, Why::Not("a list without duplicate ids")),
        NotACluster::Absent => bad(Key::NodeId, Why::Not("among node_ids")),
    }
}

impl<S: Application> ClientProtocol<S> {
    /// Acknowledges a repeated `init` if it describes the same cluster as the first.
    #[cold]
    pub(super) fn handle_repeated_init(&mut self, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
        let members = &cx.engine.replica.causality.members;
        let same = is_same_cluster(message, members, &cx.engine.limits, &mut self.ids)?;
        if same { Ok(Done::Init.into()) } else { Err(Problem::OtherCluster) }
    }
}

/// Whether a repeated `init` describes the same cluster as the first. O(n log n) for n ids.
///
/// # Errors
/// The request would also have been invalid as the first `init`.
fn is_same_cluster<S: Application>(
    message: &Message<'_>,
    members: &Members<S>,
    limits: &Limits,
    hashes: &mut S::PerNode<u64>,
) -> Result<bool, Problem> {
    hashes.clear();
    let mut all_are_members = true;
    let mut all_fit = true;
    for_each_id(message, limits, |id| {
        if !is_valid_id(id, limits.id_bytes) {
            return Err(not_a_cluster(NotACluster::BadId, limits));
        }

        let was_listed = members.find(id).is_some_and(|node| node.at() < members.listed());
        all_are_members &= was_listed;

        let pushed = hashes.push(hash_bytes(id.as_bytes()));
        all_fit &= pushed.is_ok();
        Ok(())
    })?;

    heap_sort(hashes, |a, b| a < b);
    let has_duplicates = hashes.array_windows().any(|[left, right]| left == right);
    if has_duplicates {
        return Err(not_a_cluster(NotACluster::Twice, limits));
    }

    let mut scratch = Id::new();
    let me = parse_own_id(message, limits, &mut scratch)?;
    // If some ids did not fit, this node's may be among them.
    let is_absent = all_fit && hashes.binary_search(&hash_bytes(me.as_bytes())).is_err();
    if is_absent {
        return Err(not_a_cluster(NotACluster::Absent, limits));
    }

    // There are no duplicates, so equal lengths mean equal sets, in any order.
    let has_same_members = all_are_members && all_fit && hashes.len() == members.listed();
    Ok(has_same_members && me == members.id(members.me()))
}

/// `join`, `leave` and `remove`.
#[cold]
pub(super) fn change_members<S: Application>(kind: Kind, message: &Message<'_>, cx: &mut Context<'_, S>) -> Answered {
    if !S::MEMBERS_CHANGE {
        return Err(FIXED_MEMBERSHIP);
    }
    if kind == Kind::Leave {
        return leave(cx);
    }

    let change = if kind == Kind::Join { MemberChange::Join } else { MemberChange::Remove };
    let mut scratch = Id::new();
    let id = message.text(Key::NodeId)?.unescape(&mut scratch);
    change_member(id, change, cx)
}

pub(super) fn leave<S: Application>(Context { engine, now }: &mut Context<'_, S>) -> Answered {
    if !S::MEMBERS_CHANGE {
        return Err(FIXED_MEMBERSHIP);
    }
    if !engine.has_remaining_peer() {
        return Err(LAST_MEMBER);
    }

    engine.leave(now.at).map_err(|error| Problem::of_rejected_change(error, &engine.limits))?;
    Ok(Done::Leave.into())
}

/// Adds or removes the member `id`, which is `None` if it is too long to be decoded.
pub(super) fn change_member<S: Application>(
    id: Option<&str>,
    change: MemberChange,
    cx: &mut Context<'_, S>,
) -> Answered {
    let Context { engine, now } = cx;
    if !S::MEMBERS_CHANGE {
        return Err(FIXED_MEMBERSHIP);
    }

    let invalid = |why| Problem::Field(BadField { key: Key::NodeId, why });
    let max = engine.limits.id_bytes;
    let id = id.filter(|id| is_valid_id(id, max)).ok_or(invalid(Why::NotAnId { max }))?;

    if change == MemberChange::Remove && id == engine.replica.causality.members.id(engine.me()) {
        return Err(invalid(Why::Not("the id of another node")));
    }

    engine
        .change_member(id, change, UNKNOWN_INCARNATION, now.at)
        .map_err(|error| Problem::of_rejected_change(error, &engine.limits))?;
    Ok(if change == MemberChange::Join { Done::Join } else { Done::Remove }.into())
}
