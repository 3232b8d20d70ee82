//! Holds an owner's keys while it may lack something that other owners rely on.
//!
//! - After a restart, the owner has lost its latches. It holds all keys of a group until a step has
//!   run that began later.
//! - An owner that drops a vote without storing its entry may lack an acknowledged write. A read can have got the old value
//!   from another owner before that one stored the entry. So this owner holds the entry's keys until it has read them again.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_protocol::rule::FenceRule;
use moim_protocol::scope::GroupId;
use moim_protocol::target::Target;
use moim_state::fence_tasks::{FenceTask, RecoveryRef};
use moim_state::node_state::NodeState;
use moim_state::read_latches::Reason;

use super::acceptor::Vote;
use super::group::FencedGroup;
use super::leader::RESEND_MS;
use super::{Context, Fence, ownership};

/// The most keys that a repair reads at once.
const REPAIRED_MAX: usize = 1_024;

/// The number of keys in one round of a repair. A round is repeated if any read fails, so it must not exceed the node's limit.
fn round_keys(state: &NodeState) -> usize {
    (state.options.operations_max / 2).clamp(1, REPAIRED_MAX)
}

/// Whether this node reaches most of the current voters of a place.
fn can_step_in(place: Place, state: &NodeState) -> bool {
    state.placement.policy(place.namespace).is_some_and(|policy| {
        let voting = state.placement.usual_voting(place.namespace);
        let (owners, sets) = state.placement.voters_of(place.partition, policy, voting);
        sets.voters().is_reached(Level::Quorum, &owners, |owner| state.can_ask(owner))
    })
}

/// The work that ends one set of latches.
#[derive(Debug)]
pub(super) struct Recovery {
    serial: u64,
    /// The keys to repair, or `None` after a restart.
    keys: Option<Vec<Target>>,
    /// Since when it has been possible.
    since_mono_ms: u64,
    /// The number of requests that have not ended, and whether one has failed.
    awaited: usize,
    has_failed: bool,
    retry_mono_ms: u64,
}

impl Recovery {
    fn new(serial: u64, keys: Option<Vec<Target>>, state: &NodeState) -> Self {
        let now_ms = state.now.mono_ms;
        Self {
            serial,
            keys,
            since_mono_ms: now_ms,
            awaited: 0,
            has_failed: false,
            retry_mono_ms: now_ms,
        }
    }

    fn reason(&self) -> Reason {
        if self.keys.is_some() { Reason::Repair(self.serial) } else { Reason::Restart }
    }
}

impl Fence {
    /// Holds and repairs keys that this owner may have latched before its restart.
    pub fn repair_early(&mut self, keys: Vec<Target>, state: &mut NodeState) {
        for key in &keys {
            state.read_latches.woken.add(key.hash());
        }
        let mut by_group = BTreeMap::<GroupId, Vec<Target>>::new();
        for key in keys.into_iter().filter(|it| state.placement.owns(it)) {
            let voting = state.placement.usual_voting(key.namespace);
            by_group.entry(state.placement.group_of(key.place(), voting)).or_default().push(key);
        }
        for (id, keys) in by_group {
            self.with_group(id, state, |group, cx| {
                cx.shared.last_serial += 1;
                group.hold_for_repair(cx.shared.last_serial, keys, cx.state);
                group.watch_recoveries(cx);
            });
        }
        // The keys of a group that has never had a step need no repair.
        state.queue_fence(FenceTask::Unlatched);
    }

    /// Handles the end of one request of a recovery.
    pub fn on_recovered(
        &mut self,
        RecoveryRef { group, serial }: RecoveryRef,
        is_done: bool,
        state: &mut NodeState,
    ) {
        self.with_group(group, state, |group, cx| {
            let Some(at) = group.recoveries.iter().position(|it| it.serial == serial) else {
                return;
            };
            let recovery = &mut group.recoveries[at];
            recovery.awaited -= 1;
            recovery.has_failed |= !is_done;
            recovery.retry_mono_ms = cx.state.now.mono_ms + RESEND_MS;
            if recovery.awaited > 0 || recovery.has_failed {
                return;
            }
            let repaired = round_keys(cx.state);
            if let Some(keys) = recovery.keys.as_mut().filter(|it| it.len() > repaired) {
                keys.truncate(keys.len() - repaired);
                recovery.retry_mono_ms = 0;
                return group.watch_recoveries(cx);
            }
            let reason = group.recoveries.remove(at).reason();
            if reason == Reason::Restart {
                let after_now = Hlc::from_millis(cx.state.now.wall_ms + 1);
                cx.state.read_latches.recovered = Some(cx.state.clock.last().max(after_now));
            }
            cx.state.end_latches(group.id, |it| it == reason);
            group.watch_recoveries(cx);
        });
    }
}

impl FencedGroup {
    pub(super) fn hold_after_restart(&mut self, cx: &mut Context<'_>) {
        // The steps that a single voter had latched have ended with its run. The namespace's
        // requests must not wait for a group with other voters.
        if !self.has_single_voter()
            && cx.state.placement.is_usual(self.id)
            && cx.state.keeps(FenceRule::Restart)
        {
            cx.shared.last_serial += 1;
            self.recoveries.push(Recovery::new(cx.shared.last_serial, None, cx.state));
            cx.state.read_latches.add_all(self.id, self.scope.clone());
        }
    }

    /// Holds and repairs the keys of a vote that this owner is dropping.
    pub(super) fn repair_dropped(&mut self, vote: &Vote, cx: &mut Context<'_>) {
        let state = &mut *cx.state;
        let keys = vote.entry.writes.iter().map(|write| self.locate(&write.key, state));
        let keys: Vec<Target> = keys.filter(|target| state.placement.owns(target)).collect();
        if !keys.is_empty() && state.keeps(FenceRule::RepairFirst) {
            self.hold_for_repair(vote.serial, keys, state);
            self.watch_recoveries(cx);
        }
    }

    /// Holds keys until this owner has read them from a majority.
    pub(super) fn hold_for_repair(
        &mut self,
        serial: u64,
        keys: Vec<Target>,
        state: &mut NodeState,
    ) {
        state.read_latches.add((self.id, Reason::Repair(serial)), keys.iter(), state.now.mono_ms);
        self.recoveries.push(Recovery::new(serial, Some(keys), state));
    }

    /// Has a repair with these keys read them again. Returns whether there is one. Steps that keep
    /// failing would otherwise add repairs without a limit.
    pub(super) fn repeat_repair(&mut self, keys: &[Target]) -> bool {
        let has_all = |known: &Vec<Target>| {
            let known: BTreeSet<&[u8]> = known.iter().map(Target::key).collect();
            keys.iter().all(|it| known.contains(it.key()))
        };
        let mut repairs = self.recoveries.iter_mut();
        let Some(repair) = repairs.find(|it| it.keys.as_ref().is_some_and(has_all)) else {
            return false;
        };
        repair.has_failed = true;
        true
    }

    /// The serial numbers of the dropped votes whose keys are not repaired yet.
    pub(super) fn repairs(&self) -> impl Iterator<Item = u64> {
        self.recoveries.iter().filter(|it| it.keys.is_some()).map(|it| it.serial)
    }

    /// Since when this owner has been able to recover from its restart, if it has not done so.
    pub(super) fn restarted_mono_ms(&self) -> Option<u64> {
        self.recoveries.iter().find(|it| it.keys.is_none()).map(|it| it.since_mono_ms)
    }

    /// Starts the recoveries that are due.
    pub(super) fn watch_recoveries(&mut self, cx: &mut Context<'_>) {
        if self.recoveries.is_empty() {
            return;
        }
        let has_majority = self.voters.is_majority(|it| cx.state.can_ask(it));
        let can_read = has_majority && self.replica_inability(cx.state).is_none();
        // A former group can span several sets of owners. A later step among any of them ends its steps.
        let is_former = !self.is_current && self.restarted_mono_ms().is_some();
        let place = self.scope.places(self.id.namespace).find(|&place| {
            ownership::owns(place, cx.state)
                && (has_majority || !is_former || can_step_in(place, cx.state))
        });
        // An owner with a new disk serves reads before it may vote.
        let can_probe =
            (has_majority || (is_former && place.is_some())) && self.inability(cx).is_none();
        let state = &mut *cx.state;
        let mut running: usize = self.recoveries.iter().map(|it| it.awaited).sum();
        for recovery in &mut self.recoveries {
            let can_run = if recovery.keys.is_some() { can_read } else { can_probe };
            if !can_run {
                recovery.since_mono_ms = state.now.mono_ms;
            } else if recovery.awaited == 0 && recovery.retry_mono_ms <= state.now.mono_ms {
                let it = RecoveryRef { group: self.id, serial: recovery.serial };
                let (task, requests) = match (&recovery.keys, place) {
                    (Some(keys), _) => {
                        let last = &keys[keys.len().saturating_sub(round_keys(state))..];
                        (FenceTask::Repair(it, last.to_vec()), last.len())
                    }
                    (None, Some(place)) => (FenceTask::Probe(it, place), 1),
                    (None, None) => continue,
                };
                if recovery.keys.is_some() && running + requests > 2 * round_keys(state) {
                    continue;
                }
                running += requests;
                (recovery.awaited, recovery.has_failed) = (requests, false);
                state.queue_fence(task);
            }
        }
    }

    /// Ends all latches of the group, because no step of it can be settled here any more.
    pub(super) fn drop_latches(&mut self, state: &mut NodeState) {
        self.recoveries.clear();
        self.latching_reads = super::latching_reads::LatchingReads::default();
        state.end_latches(self.id, |_| true);
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_state::node_state::Task;

    use super::*;

    #[test]
    fn failed_steps_on_the_same_key_share_one_repair() {
        let mut fence = Fence::default();
        let mut state = NodeState::first_of_three();
        let key = state.placement.locate(NamespaceId(0), b"k").unwrap();
        let id = state.placement.group_of(key.place(), moim_protocol::route::Voting::Global);
        fence.open_group(id.into(), &state);
        let repairs = fence.with_group(id, &mut state, |group, cx| {
            for steps in 1..20 {
                (0..steps).for_each(|_| group.latching_reads.add(group.released, &key));
                group.repair_skipped(|_| true, cx.state);
            }
            group.repairs().count()
        });
        assert_eq!(repairs, Some(1));
    }

    #[test]
    fn the_repairs_of_a_group_read_all_keys_within_the_limit_of_operations() {
        let (mut fence, mut state) = (Fence::default(), NodeState::first_of_three());
        (state.completeness.rejoin_check, state.options.operations_max) = (None, 12);
        let locate = |at: u8| state.placement.locate(NamespaceId(0), &[b'{', b'k', b'}', at]);
        let keys: Vec<Target> = (0..20).filter_map(locate).collect();
        let id = state.placement.group_of(keys[0].place(), moim_protocol::route::Voting::Global);
        fence.open_group(id.into(), &state);
        fence.with_group(id, &mut state, |group, cx| {
            for serial in 1..=3 {
                group.hold_for_repair(serial, keys.clone(), cx.state);
            }
            group.watch_recoveries(cx);
        });
        let (mut running, mut ended) = (Vec::new(), 0);
        loop {
            for task in state.tasks.drain(..) {
                if let Task::Fence(FenceTask::Repair(recovery, read)) = task {
                    running.extend(std::iter::repeat_n(recovery, read.len()));
                }
            }
            assert!(running.len() <= 12, "{} reads run at once", running.len());
            let Some(recovery) = running.pop() else { break };
            fence.on_recovered(recovery, true, &mut state);
            ended += 1;
        }
        assert_eq!(ended, 60);
        assert!(!state.read_latches.has(id));
    }
}
