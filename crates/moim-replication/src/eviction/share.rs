//! Divides a namespace's limit among the nodes. A partition has no share of its own, because that could be smaller than
//! one value.
//!
//! | size on this node | consequence |
//! |---|---|
//! | above the share of the partitions that it is the evictor of | It evicts in those partitions. |
//! | above 125 % of the share of all partitions that it owns | It evicts in all of them. |
//! | above 150 % of that share | Its replica rejects writes. |

use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_protocol::limits::scaled;
use moim_protocol::options::Options;
use moim_state::node_state::NodeState;
use moim_state::store::NamespaceSizes;

use super::evictors::Evictors;

/// The hand frees this fraction of the share beyond the excess, but at most [`SPARE_BYTES_MAX`]. Otherwise it would
/// read a page for every new key.
const SPARE_PART: u64 = 128;
const SPARE_BYTES_MAX: u64 = 1 << 20;
/// The hand no longer waits for steps if the excess is above this fraction of the share.
const URGENT_PART: u64 = 8;

/// This node's part of one namespace's limit.
#[derive(Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the names state their unit")]
pub(super) struct Share {
    assigned_bytes: u64,
    pub(super) owned_bytes: u64,
    /// The lowest size since `owned_bytes` was last reduced. The two upper thresholds count from here, so that a
    /// namespace serves as usual while it shrinks.
    lowest_bytes: u64,
}

/// The work for the hand.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Excess {
    pub(super) bytes: u64,
    pub(super) is_urgent: bool,
    /// Whether the hand also visits the partitions of other evictors.
    pub(super) is_everywhere: bool,
}

impl Share {
    pub(super) const UNLIMITED: Self =
        Self { assigned_bytes: u64::MAX, owned_bytes: u64::MAX, lowest_bytes: 0 };

    /// Computes the shares after a change of the record or of the evictors.
    pub(super) fn assign(
        &mut self,
        namespace: NamespaceId,
        evictors: &Evictors,
        state: &mut NodeState,
    ) {
        let Some(policy) = state.placement.policy(namespace) else { return };
        let (mut assigned, mut owned) = (Vec::new(), 0);
        for partition in state.partitions_in_force().all() {
            let is_owned = state.placement.owns_place(Place { partition, namespace });
            owned += usize::from(is_owned);
            assigned.push(is_owned && evictors.of(partition, policy, state) == Some(state.own()));
        }
        let total = if policy.only_slot().is_some() { 1 } else { assigned.len() as u64 };
        let share = |count: usize| {
            policy.max_bytes.map_or(u64::MAX, |bytes| scaled(bytes, count as u64, total))
        };
        let owned_before = self.owned_bytes;
        (self.assigned_bytes, self.owned_bytes) =
            (share(assigned.iter().filter(|it| **it).count()), share(owned));
        // A node that starts far above its ceiling was stopped while it was shrinking.
        let was_shrinking = owned_before == 0
            && state.store.sizes.of(namespace).stored_bytes > self.threshold(3, &state.options);
        if self.owned_bytes < owned_before || was_shrinking {
            self.lowest_bytes = u64::MAX;
        }
        state.store.sizes.assign(namespace, assigned);
    }

    /// The size that is this many quarters above the share.
    fn threshold(&self, quarters: u64, options: &Options) -> u64 {
        let quarter = (self.owned_bytes / 4).max(options.eviction_margin_bytes);
        self.owned_bytes.max(self.lowest_bytes).saturating_add(quarter.saturating_mul(quarters))
    }

    /// Lowers the thresholds while the namespace shrinks, and passes the ceiling to the replica.
    pub(super) fn follow_size(&mut self, namespace: NamespaceId, state: &mut NodeState) {
        self.lowest_bytes = self.lowest_bytes.min(state.store.sizes.of(namespace).stored_bytes);
        state.limits.meter(namespace).ceiling_bytes = Some(self.threshold(2, &state.options));
    }

    pub(super) fn excess(&self, sizes: &NamespaceSizes, options: &Options) -> Option<Excess> {
        let own = sizes.assigned_bytes.saturating_sub(self.assigned_bytes);
        let others =
            sizes.stored_bytes.saturating_sub(own).saturating_sub(self.threshold(1, options));
        (own > 0 || others > 0).then(|| Excess {
            bytes: (own + others)
                .saturating_add((self.assigned_bytes / SPARE_PART).min(SPARE_BYTES_MAX)),
            is_urgent: others > 0 || own > self.assigned_bytes / URGENT_PART,
            is_everywhere: others > 0,
        })
    }
}
