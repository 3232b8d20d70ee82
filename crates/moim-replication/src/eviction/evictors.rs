//! Chooses the *evictor* of a partition: its first reachable owner that is not behind.
//!
//! A node is *behind* from its start, or from the end of its isolation, until it has compared its partitions with another
//! owner. If it raised an eviction time before that, every older key that it has missed would count as evicted.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_core::ring::Partition;
use moim_protocol::limits::LimitMessage;
use moim_protocol::namespace::Namespace;
use moim_protocol::rule::EvictionRule;
use moim_state::node_state::NodeState;

/// How long a starting node waits for the reports of the other owners before it evicts, in milliseconds.
const START_MS: u64 = 2_000;

/// The owners that are behind, as far as this node knows.
#[derive(Debug)]
pub(super) struct Evictors {
    /// If this node is behind, the time after which a comparison must have begun to count.
    behind_since: Option<Hlc>,
    /// Whether each peer has reported that it is behind.
    reported: VecMap<NodeId, bool>,
    /// The reachable owners at the last update, including this node, and whether each was behind.
    candidates: VecMap<NodeId, bool>,
}

impl Default for Evictors {
    fn default() -> Self {
        Self { behind_since: Some(Hlc::ZERO), reported: VecMap::new(), candidates: VecMap::new() }
    }
}

impl Evictors {
    pub(super) fn note(&mut self, peer: NodeId, is_behind: bool) {
        self.reported.insert(peer, is_behind);
    }

    pub(super) fn fall_behind(&mut self, state: &NodeState) {
        self.behind_since = Some(state.clock.last().next());
    }

    /// Whether this node may lack keys of a partition that `peer` has.
    pub(super) fn is_behind(&self, peer: NodeId, partition: Partition, state: &NodeState) -> bool {
        state.completeness.is_receiving(partition)
            || (self.reported.get(&peer) != Some(&true) && !self.has_compared(partition, state))
    }

    fn has_compared(&self, partition: Partition, state: &NodeState) -> bool {
        self.behind_since.is_none_or(|since| {
            state.completeness.comparisons.has_any_since(partition, since, |_| true)
        })
    }

    /// Updates this node's state, and reports it if that is due. Returns whether any evictor may have changed.
    pub(super) fn update(&mut self, is_report_due: bool, state: &mut NodeState) -> bool {
        let peers: Vec<_> = state
            .placement
            .co_owners()
            .iter()
            .copied()
            .filter(|&it| state.peers.is_up(it))
            .collect();
        if peers.is_empty() {
            self.fall_behind(state);
        } else if is_report_due && self.behind_since.is_some() {
            let is_shared = |at: &Partition| {
                state.placement.owners_in_any(*at).iter().any(|it| peers.contains(it))
            };
            if state.placement.owned().filter(is_shared).all(|at| self.has_compared(at, state)) {
                self.behind_since = None;
            }
        }
        let is_behind = (self.behind_since.is_some() || !state.completeness.has_all())
            && state.keeps(EvictionRule::Behind);
        self.reported.retain(|&peer, _| state.peers.is_up(peer));
        let mut candidates: VecMap<_, _> =
            peers.iter().map(|it| (*it, self.reported.get(it) != Some(&false))).collect();
        // A node that has just started does not know yet which owners it reaches.
        if self.candidates.contains_key(&state.own())
            || state.placement.co_owners().iter().all(|it| self.reported.contains_key(it))
            || state.uptime_ms() >= START_MS
        {
            candidates.insert(state.own(), is_behind);
        }
        let is_changed = candidates != self.candidates;
        self.candidates = candidates;
        if is_changed || is_report_due {
            for peer in peers {
                state.send_limits(peer, LimitMessage::Behind(is_behind));
            }
        }
        is_changed
    }

    /// The evictor of a partition. If all reachable owners are behind, it is the first of them.
    pub(super) fn of(
        &self,
        partition: Partition,
        policy: &Namespace,
        state: &NodeState,
    ) -> Option<NodeId> {
        let owners = state.placement.ring()?.holders_of(partition, &policy.n);
        let reachable = owners.filter_map(|owner| Some((owner, *self.candidates.get(&owner)?)));
        reachable.min_by_key(|&(_, is_behind)| is_behind).map(|(owner, _)| owner)
    }
}
