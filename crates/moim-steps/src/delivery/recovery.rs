//! Starts the requests with which an owner recovers from a restart or from a dropped vote (`fence/recovery`).

use std::sync::Arc;

use bytes::Bytes;
use moim_core::hidden::Region;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Request};
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::fence::Pass;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::route::Voting;
use moim_protocol::rule::RegionRule;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Origin};
use moim_state::fence_tasks::{FenceTask, RecoveryRef};
use moim_state::locks::{Lock, LockRequest, Verb};
use moim_state::node_state::NodeState;

use super::Delivery;
use crate::executor::use_majority;

/// The most abandoned keys that one tick deletes.
const DELETIONS_MAX: usize = 64;

/// The voters that a recovery of a group asks.
pub(super) fn own_voters(voting: Voting, state: &NodeState) -> Voting {
    if state.keeps(RegionRule::OwnVoters) { voting } else { Voting::Global }
}

impl Delivery {
    /// Reads keys from this owner and a majority. The reads repair this owner's copies.
    pub fn repair_keys(&mut self, recovery: RecoveryRef, keys: Vec<Target>, state: &mut NodeState) {
        let pass = Arc::new(Pass::Repair);
        for target in keys {
            let (namespace, key, r) = (target.namespace, target.shared_key(), Some(Level::Quorum));
            let request =
                Request { namespace, key, action: Action::Peek, r, w: None, timeout_ms: None };
            if let Some(mut job) = self.admit_recovery(recovery, &request, state) {
                use_majority(&mut job.admitted, own_voters(recovery.group.voting(), state), state);
                (job.admitted.counts_misses, job.admitted.pass) = (false, Some(Arc::clone(&pass)));
                self.quorums.begin_read(job, state);
            }
        }
    }

    /// Runs a step in the group of a partition. It waits for no lock, so it changes nothing.
    pub fn probe_group(&mut self, recovery: RecoveryRef, place: Place, state: &mut NodeState) {
        let (slot, _) = state.partitions_in_force().slots(place.partition);
        let id = RequestKey { origin: (state.own(), state.run), number: 0 };
        let voting = own_voters(recovery.group.voting(), state);
        let program = LockRequest { lock: Lock::new(id, slot, 0, false), verb: Verb::Wait }
            .to_program(state.store.locks.region_of(voting), slot, &[]);
        let (key, r) = (program.keys[0].clone(), Some(voting.majority()));
        let action = Action::Run(Box::new(program));
        let request =
            Request { namespace: place.namespace, key, action, r, w: r, timeout_ms: None };
        match self.admit_recovery(recovery, &request, state) {
            Some(job) if job.admitted.has_fenced_steps() => {
                self.begin_attempts(job, request, state);
            }
            // The namespace's steps merge now, so they latch nothing.
            Some(_) => state.queue_fence(FenceTask::Recovered(recovery, true)),
            None => {}
        }
    }

    /// Deletes some hidden keys of regions that have lost their copies. Such a region could return
    /// much later, and would then finish its old steps again.
    pub fn delete_abandoned_keys(&mut self, state: &mut NodeState) {
        let is_abandoned = |(place, key): &&(Place, Bytes)| {
            state.placement.owns_place(*place)
                && Region::of_key(key).is_some_and(|it| !state.placement.has_owner_in(it, *place))
        };
        let keys: Vec<_> =
            state.store.locks.foreign().filter(is_abandoned).take(DELETIONS_MAX).cloned().collect();
        for (Place { namespace, .. }, key) in keys {
            let action = Action::Delete { context: None };
            let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
            self.coordinate(Origin::Nobody, request, PAIR_BYTES_MAX, state);
        }
    }

    /// Admits a request of a recovery, or reports its failure.
    fn admit_recovery(
        &mut self,
        recovery: RecoveryRef,
        request: &Request,
        state: &mut NodeState,
    ) -> Option<Job> {
        let admitted = state.admission().and_then(|()| self.admit(request, PAIR_BYTES_MAX, state));
        if admitted.is_err() {
            state.queue_fence(FenceTask::Recovered(recovery, false));
        }
        Some(Job { origin: Origin::Recovery(recovery), admitted: admitted.ok()? })
    }
}
