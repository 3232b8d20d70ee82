//! The owners that vote in a group, and the sets of them that form a quorum.
//!
//! While a partition moves, a quorum needs a majority of the current owners and a majority of the next ones. A member
//! that was removed still counts in the size of a majority, because it may have voted. Only a forced recovery takes
//! members out of the count. The module `learners` describes the entries that need only the current owners.

use moim_core::merkle::Place;
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::rule::{Rule, Safeguard};
use moim_state::node_state::NodeState;
use moim_state::owners::{OwnerSets, Owners};

/// The owners of a group under the adopted record. The masks select from `owners`.
#[derive(Debug)]
pub(super) struct Voters {
    owners: Owners,
    current: u32,
    next: u32,
    /// The owners that have not been removed.
    present: u32,
}

impl Voters {
    pub(super) fn of(place: Place, state: &NodeState) -> Self {
        let policy = state.placement.policy(place.namespace);
        let found = policy.map(|policy| state.placement.owners_for(place.partition, policy));
        let (owners, sets) = found.unwrap_or_else(|| (Owners::new(), OwnerSets::at_rest(0)));
        let counted = mask(&owners, |node| state.record().is_none_or(|it| !it.is_excluded(node)));
        let present = mask(&owners, |node| !state.placement.is_gone(node));
        let (mut current, mut next) = (sets.voters().in_force & counted, sets.next & counted);
        if next != 0 && !state.keeps(Rule::CurrentOwnersVote) {
            current = 0;
        }
        if !state.keeps(Rule::NextOwnersVote) {
            next = 0;
        }
        Self { owners, current, next, present }
    }

    /// The owners that have not been removed, in order of preference.
    pub(super) fn all(&self) -> impl Iterator<Item = NodeId> {
        let numbered = self.owners.iter().enumerate();
        numbered.filter(|(at, _)| self.present >> at & 1 == 1).map(|(_, &node)| node)
    }

    /// The other owners that this node can reach, in order of preference.
    pub(super) fn reachable_others(&self, state: &NodeState) -> Owners {
        self.all().filter(|&node| node != state.own() && state.can_ask(node)).collect()
    }

    /// Whether the owners for which `has_voted` holds form a quorum.
    pub(super) fn is_quorum(&self, has_voted: impl Fn(NodeId) -> bool) -> bool {
        let votes = mask(&self.owners, has_voted);
        votes != 0 && [self.current, self.next].iter().all(|&it| it == 0 || is_majority(votes, it))
    }

    /// Whether the owners for which `has_voted` holds are a majority of the current owners.
    pub(super) fn is_current_majority(&self, has_voted: impl Fn(NodeId) -> bool) -> bool {
        is_majority(mask(&self.owners, has_voted), self.current)
    }

    /// Whether this node is only a next owner, and there are current owners to copy from.
    pub(super) fn is_new(&self, node: NodeId) -> bool {
        self.current != 0 && mask(&self.owners, |it| it == node) & self.next & !self.current != 0
    }

    /// The number of current owners, and of those that this node can reach.
    pub(super) fn reach(&self, state: &NodeState) -> (u8, u8) {
        let count = |set: u32| u8::try_from(set.count_ones()).unwrap_or(u8::MAX);
        (count(self.current), count(self.current & mask(&self.owners, |it| state.can_ask(it))))
    }

    /// The owners in the order in which they should lead. Those that have stalled or yield come last.
    pub(super) fn leaders(&self, namespace: NamespaceId, state: &NodeState) -> Owners {
        let mut owners: Owners = self.all().collect();
        if state.keeps(Safeguard::BypassInGroups) {
            owners.compact_sort_by_key(|&it| state.is_bypassed_in(namespace, &self.owners, it));
        }
        owners
    }
}

fn is_majority(votes: u32, set: u32) -> bool {
    2 * (votes & set).count_ones() > set.count_ones()
}

fn mask(owners: &[NodeId], is_in: impl Fn(NodeId) -> bool) -> u32 {
    owners.iter().enumerate().filter(|&(_, &node)| is_in(node)).map(|(at, _)| 1 << at).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_quorum(current: u32, next: u32, votes: &[u64]) -> bool {
        let voters =
            Voters { owners: (0..4).map(NodeId).collect(), current, next, present: 0b1111 };
        voters.is_quorum(|node| votes.contains(&node.0))
    }

    #[test]
    fn a_move_needs_a_majority_of_both_sets() {
        assert!(is_quorum(0b0111, 0b1110, &[1, 2]));
        assert!(is_quorum(0b0111, 0b1110, &[0, 1, 3]));
        assert!(!is_quorum(0b0111, 0b1110, &[0, 1]));
        assert!(!is_quorum(0b0111, 0b1110, &[2, 3]));
    }

    #[test]
    fn half_of_the_owners_are_no_majority() {
        assert!(!is_quorum(0b0011, 0, &[0]));
        assert!(is_quorum(0b0011, 0, &[0, 1]));
    }
}
