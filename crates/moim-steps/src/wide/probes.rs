//! Finds out whether the coordinator of a step is gone, and which owners can be reached.

use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::maps::SlabMap;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::wide::WideMessage;
use moim_protocol::route::Voting;
use moim_state::node_state::NodeState;
use moim_state::owners::{Owners, majority};

/// A coordinator must lock its home within this many milliseconds. The home remembers a closed step
/// for twice as long.
pub(super) const HOME_MS_MAX: u64 = 60_000;

/// The age at which a lock's coordinator is asked about it, and the first interval between
/// recoveries, in milliseconds.
const PROBE_MS: u64 = 100;

/// An owner leaves a recovery to the first owner for this many milliseconds.
pub(super) const SECOND_MS: u64 = 300;

/// The longest interval between two recoveries of a step that holds no keys, in milliseconds.
const RETRY_MS_MAX: u64 = 5_000;

/// The steps of which this node's replica holds an entry in a lock table, or a part.
#[derive(Debug, Default)]
pub(super) struct Watches {
    pub(super) locks: SlabMap<RequestKey, Watch>,
    pub(super) parts: SlabMap<RequestKey, Watch>,
    /// The ticks until the lock tables are scanned again.
    pub(super) skipped_ticks: usize,
}

#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) since_mono_ms: u64,
    /// The number of probes since the coordinator last reported that the step runs.
    probes: u64,
    /// When this node learned that the coordinator has ended the step.
    pub(super) ended: Option<Hlc>,
    pub(super) ended_mono_ms: Option<u64>,
    /// When the coordinator was first found to be gone.
    abandoned_mono_ms: Option<u64>,
    next_mono_ms: u64,
    /// The number of the last recovery.
    pub(super) step: u64,
}

impl Watches {
    pub(super) fn on_probed(&mut self, id: RequestKey, is_running: bool, state: &NodeState) {
        let watches = self.locks.get_mut(&id).into_iter().chain(self.parts.get_mut(&id));
        for watch in watches.filter(|it| it.ended.is_none()) {
            if is_running {
                (watch.probes, watch.abandoned_mono_ms) = (0, None);
            } else {
                (watch.ended, watch.next_mono_ms) =
                    (Some(state.clock.last().max(Hlc::from_millis(state.now.wall_ms))), 0);
            }
        }
    }
}

impl Watch {
    pub(super) fn new(state: &NodeState) -> Self {
        let now_ms = state.now.mono_ms;
        Self { since_mono_ms: now_ms, next_mono_ms: now_ms + PROBE_MS, ..Self::default() }
    }

    /// Whether the step has had no coordinator for a whole timeout.
    pub(super) fn is_overdue(&self, state: &NodeState) -> bool {
        let timeout_ms = u64::from(state.options.request_timeout_ms);
        self.abandoned_mono_ms.is_some_and(|it| it + timeout_ms <= state.now.mono_ms)
    }

    /// Calls [`Self::probe`] at intervals that grow. They stay short if other requests wait for the step.
    pub(super) fn probe_if_due(
        &mut self,
        id: RequestKey,
        is_blocking: bool,
        state: &mut NodeState,
    ) -> Option<u64> {
        if state.now.mono_ms < self.next_mono_ms {
            return None;
        }
        self.next_mono_ms = state.now.mono_ms + PROBE_MS;
        let abandoned_ms = self.probe(id, state)?;
        self.next_mono_ms +=
            (abandoned_ms / 4).min(if is_blocking { SECOND_MS } else { RETRY_MS_MAX });
        Some(abandoned_ms)
    }

    /// Asks the coordinator about the step. Returns for how many milliseconds the step has been
    /// without one.
    fn probe(&mut self, id: RequestKey, state: &mut NodeState) -> Option<u64> {
        let (coordinator, now_ms) = (id.origin.0, state.now.mono_ms);
        let is_removed = state.record().is_some_and(|it| it.is_outsider(coordinator))
            && !state.can_ask(coordinator);
        if is_removed {
            self.ended.get_or_insert_with(|| state.clock.last());
        }
        if self.ended.is_some() {
            self.ended_mono_ms.get_or_insert(now_ms);
        } else {
            self.probes += 1;
            state.send_wide(
                state.next_hop(coordinator).unwrap_or(coordinator),
                WideMessage::Probe(id, state.own()),
            );
        }
        let is_silent = self.probes * PROBE_MS > u64::from(state.options.request_timeout_ms);
        let is_lost = state.is_lost_with_witness(coordinator) || state.is_cut_off(coordinator);
        let is_abandoned = self.ended.is_some() || is_silent || is_lost;
        is_abandoned.then(|| now_ms - *self.abandoned_mono_ms.get_or_insert(now_ms))
    }

    /// Whether every write of a merging step has reached its owners, and all of them can be asked.
    pub(super) fn is_settled(&self, owned: &[Slot], state: &NodeState) -> bool {
        let margin_ms =
            u64::from(state.options.request_timeout_ms) + state.options.max_clock_skew_ms;
        let is_complete = |ended: Hlc| {
            let partitions = owned.iter().map(|&slot| state.partitions_in_force().of(slot));
            { partitions }.all(|it| {
                state.completeness.complete_until(it).millis() > ended.millis() + margin_ms
            })
        };
        self.ended.is_some_and(is_complete)
            && state.placement.other_members().into_iter().all(|it| state.is_linked(it))
    }
}

pub(super) fn owners_of(
    namespace: NamespaceId,
    voting: Voting,
    slot: Slot,
    state: &NodeState,
) -> Owners {
    let Some(policy) = state.placement.policy(namespace) else { return Owners::new() };
    let (mut owners, sets) =
        state.placement.voters_of(state.partitions_in_force().of(slot), policy, voting);
    owners.truncate(sets.in_force.into());
    owners
}

pub(super) fn is_first_linked_owner(
    namespace: NamespaceId,
    voting: Voting,
    slot: Slot,
    state: &NodeState,
) -> bool {
    owners_of(namespace, voting, slot, state).into_iter().find(|&it| state.is_linked(it))
        == Some(state.own())
}

/// Whether a namespace is sloppy, and may be split. A stalled shard of this server is no split.
pub(super) fn is_sloppy_split(namespace: NamespaceId, state: &NodeState) -> bool {
    let placement = &state.placement;
    let is_lost = |node| state.is_cut_off(node) && !placement.other_shards().contains(&node);
    placement.policy(namespace).is_some_and(|it| it.sloppy)
        && placement.other_members().into_iter().any(is_lost)
}

/// Whether most owners of a slot are on this side of a split, or can be reached through a peer.
pub(super) fn has_majority(
    namespace: NamespaceId,
    voting: Voting,
    slot: Slot,
    state: &NodeState,
) -> bool {
    let owners = owners_of(namespace, voting, slot, state);
    let reached = owners.iter().filter(|&&owner| !state.is_cut_off(owner)).count();
    reached >= majority(u8::try_from(owners.len()).unwrap_or(u8::MAX)).into()
}
