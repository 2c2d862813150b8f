//! Which members should be voters. The leader makes each change safe, whichever they are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ballot::VoterSet;

use crate::surroundings::Names;

/// No voter is dropped below this number while it is a member. Two voters tolerate no failure.
const REMAINING_VOTERS_MIN: usize = 3;

/// For each member of a known kind: whether it is transient.
pub(crate) type Kinds = BTreeMap<Arc<str>, bool>;

/// The connected voters whose disks are full.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullDisks {
    pub(crate) names: BTreeSet<Arc<str>>,
    /// The other connected voters are no quorum.
    pub(crate) block_writes: bool,
}

/// The membership, as the election sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    pub(crate) members: Names,
    pub(crate) departed: Names,
    /// The connected members that follow the claim, including this node.
    pub(crate) followers: BTreeSet<Arc<str>>,
    pub(crate) is_transient: Kinds,
    pub(crate) full_disks: FullDisks,
    /// The other connected members that have a data directory.
    pub(crate) with_disks: BTreeSet<Arc<str>>,
    /// The longest [`Standing::sync_s`](crate::ballot::Standing::sync_s) of the connected members, in microseconds.
    pub(crate) sync_us: u64,
}

impl Roster {
    /// Removes the members that should not vote from `candidates`. `voters` are the present ones, and a
    /// member is active if it has confirmed a round since they were issued.
    pub(crate) fn select_voters(&self, candidates: &mut VoterSet, voters: &VoterSet, is_active: impl Fn(&str) -> bool) {
        let (mut spares, places) = self.spares(candidates, voters, is_active);
        spares.sort_by_key(|name| (!self.followers.contains(name), !voters.contains_key(name)));
        for name in spares.iter().skip(places) {
            candidates.remove(name);
        }

        // This comes last, or the restart of one of three permanent members would make all transient ones vote.
        if candidates.keys().filter(|name| !self.departed.contains(*name)).count() >= REMAINING_VOTERS_MIN {
            candidates.retain(|name, _| !self.departed.contains(name));
        }
    }

    /// The candidates that need not vote, and how many of them do. Transient voters that vanish together, or pile up in
    /// rollouts, would take the majority with them.
    fn spares(
        &self,
        candidates: &VoterSet,
        voters: &VoterSet,
        is_active: impl Fn(&str) -> bool,
    ) -> (Vec<Arc<str>>, usize) {
        let is_transient = |name: &Arc<str>| self.is_transient.get(name).copied();
        let permanent = || candidates.keys().filter(|name| is_transient(name) == Some(false));
        let has_enough = permanent().count() >= REMAINING_VOTERS_MIN;
        // A member that has just crashed is still connected, but confirms no round after its replacement has joined.
        let active_voters = permanent().filter(|name| voters.contains_key(*name) && is_active(name));
        let are_enough_up = active_voters.count() >= REMAINING_VOTERS_MIN;

        let is_spare = |name: &&Arc<str>| {
            let is_down = !self.followers.contains(*name);
            // Voters yield only to members that run, or the rest would tolerate no further failure.
            let yields = if voters.contains_key(*name) { are_enough_up } else { has_enough };
            match is_transient(name) {
                Some(is_transient) => is_transient && (yields || is_down),
                // It may be a transient member that never returns, or one of the three that the majority needs.
                None => yields && is_down,
            }
        };
        let spares: Vec<_> = candidates.keys().filter(is_spare).cloned().collect();

        // A tie-breaker is never worse than an even number.
        let others = candidates.len() - spares.len();
        let wanted = if has_enough { others | 1 } else { others.max(REMAINING_VOTERS_MIN) };
        (spares, wanted - others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(candidates: &str, voters: &str, down: &str) -> String {
        select_after_departure(candidates, voters, down, "")
    }

    /// Each letter is a member. The capital ones are permanent, and nothing is known of `?`.
    fn select_after_departure(candidates: &str, voters: &str, down: &str, departed: &str) -> String {
        let names = |letters: &str| letters.chars().map(|name| Arc::from(name.to_string())).collect::<Vec<Arc<str>>>();
        let set = |letters: &str| names(letters).into_iter().map(|name| (name, 1)).collect::<VoterSet>();
        let heard = names(&candidates.replace('?', "")).into_iter();
        let roster = Roster {
            followers: names(candidates).into_iter().filter(|name| !down.contains(&**name)).collect(),
            is_transient: heard.map(|name| (Arc::clone(&name), name.chars().all(char::is_lowercase))).collect(),
            departed: Arc::new(names(departed).into_iter().collect()),
            ..Roster::default()
        };

        let mut selected = set(candidates);
        roster.select_voters(&mut selected, &set(voters), |name| !down.contains(name));
        selected.keys().map(|name| &**name).collect()
    }

    #[test]
    fn beside_three_permanent_members_a_transient_one_only_breaks_ties() {
        assert_eq!(select("ABCxyz", "ABCxyz", ""), "ABC");
        assert_eq!(select("ABCxyz", "ABC", "A"), "ABC");
        assert_eq!(select("ABCDxyz", "ABCD", ""), "ABCDx");
    }

    #[test]
    fn transient_voters_stay_until_three_permanent_members_are_up() {
        assert_eq!(select("ABCxyz", "ABxyz", "B"), "ABCxyz");
        assert_eq!(select("ABCxyz", "ABCxyz", "Bz"), "ABCxy");
        assert_eq!(select("ABCDxyz", "ABCDxyz", "B"), "ABCDx");
    }

    #[test]
    fn transient_voters_stay_until_the_third_permanent_member_votes() {
        assert_eq!(select("ABCxyz", "ABxyz", ""), "ABCxyz");
    }

    #[test]
    fn a_tie_breaker_is_replaced_only_if_it_is_down_and_another_is_connected() {
        assert_eq!(select("ABCDxy", "ABCDy", ""), "ABCDy");
        assert_eq!(select("ABCDxy", "ABCDy", "y"), "ABCDx");
        assert_eq!(select("ABCDy", "ABCDy", "y"), "ABCDy");
    }

    #[test]
    fn beside_fewer_the_connected_ones_vote_and_three_voters_remain() {
        assert_eq!(select("Awxyz", "Awx", ""), "Awxyz");
        assert_eq!(select("Awxyz", "Awxyz", "w"), "Axyz");
        assert_eq!(select("Awxy", "Awxy", "wx"), "Awy");
        assert_eq!(select("ABx", "ABx", "x"), "ABx");
    }

    #[test]
    fn a_member_of_unknown_kind_displaces_nobody_and_yields_only_to_three_permanent_ones() {
        assert_eq!(select("?ABxy", "?ABxy", ""), "?ABxy");
        assert_eq!(select("?ABxy", "?AB", "?"), "?ABxy");
        assert_eq!(select("?ABCx", "?ABCx", ""), "?ABCx");
        assert_eq!(select("?ABCx", "?ABCx", "?"), "ABC");
    }

    #[test]
    fn a_permanent_member_that_has_shut_down_is_not_replaced_by_transient_ones() {
        assert_eq!(select_after_departure("ABCxyz", "ABC", "C", "C"), "ABC");
        assert_eq!(select_after_departure("ABCD", "ABCD", "C", "C"), "ABD");
    }
}
