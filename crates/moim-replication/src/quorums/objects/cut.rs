//! The members and the owners whose pins a query reads.

use moim_core::merkle::Cell;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ReplicaError;
use moim_protocol::rule::Safeguard;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{Silence, members};

/// One namespace in a cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct CutRead {
    pub(super) id: u64,
    /// The generation that the namespace had. `SWAPDB` and `FLUSHDB` may have replaced it since, but not its owners.
    pub(super) namespace: NamespaceId,
    pub(super) wall_ms: u64,
    pub(super) record: u64,
    is_consistent: bool,
    /// The number of members that are not in the cut.
    absent: usize,
}

impl CutRead {
    /// Counts the members without a pin as silent. Returns `None` if this node's pin is gone, or lacks the namespace.
    pub(super) fn begin(
        id: u64,
        admitted: &AdmittedRequest,
        silence: &mut Silence,
        state: &NodeState,
    ) -> Option<Self> {
        let pin = state.pins.by_id.get(&id)?;
        let origin = state.placement.policy(admitted.target.namespace)?.origin();
        let &(namespace, is_consistent) = pin.namespaces.get(&origin)?;
        for node in members(state).filter(|node| !pin.members.contains(node)) {
            silence.add(node, ReplicaError::Unreachable);
        }
        let (wall_ms, record, absent) = (pin.wall_ms, pin.record, silence.failed.len());
        Some(Self { id, namespace, wall_ms, record, is_consistent, absent })
    }

    /// The members of the cut that have failed in this query, if there are any. Only an overloaded one is worth a retry.
    pub(super) fn failed(
        &self,
        silence: &Silence,
        state: &NodeState,
    ) -> Option<Vec<(NodeId, ReplicaError)>> {
        let failed = &silence.failed[self.absent..];
        let cause = |(node, why): &(NodeId, ReplicaError)| match why {
            ReplicaError::Overloaded => (*node, ReplicaError::Overloaded),
            _ => (*node, ReplicaError::Forgotten),
        };
        (!failed.is_empty() && state.keeps(Safeguard::AllPins))
            .then(|| failed.iter().map(cause).collect())
    }

    /// The owner whose pin has all writes of a partition, if there is one. `roots` has the root of each owner, and an empty
    /// cell for each other member with hints. A consistent group keeps no tombstones, so only its latest copy counts.
    pub(super) fn single_source(
        &self,
        roots: &[(NodeId, Option<Cell>)],
        owners: &[NodeId],
        state: &NodeState,
    ) -> Option<NodeId> {
        let known = || roots.iter().filter_map(|&(node, root)| Some((node, root?)));
        let latest = known().map(|(_, root)| root).max_by_key(|root| root.sum)?;
        let has_latest = |(node, root): &(NodeId, Cell)| *root == latest && owners.contains(node);
        let sources = known().filter(has_latest).map(|(node, _)| node);
        let nearest = sources.min_by_key(|&it| (it != state.own(), !state.is_near(it)));
        nearest.filter(|_| self.is_consistent || known().all(|it| has_latest(&it)))
    }
}
