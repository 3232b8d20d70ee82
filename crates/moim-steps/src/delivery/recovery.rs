//! Starts the requests with which an owner recovers from a restart or from a dropped vote (`fence/recovery`).

use std::sync::Arc;

use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Request};
use moim_protocol::consensus::RequestKey;
use moim_protocol::message::fence::Pass;
use moim_protocol::namespace::PAIR_BYTES_MAX;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Origin};
use moim_state::fence_tasks::{FenceTask, RecoveryRef};
use moim_state::locks::{Lock, LockRequest, Verb};
use moim_state::node_state::NodeState;

use super::Delivery;
use crate::executor::use_majority;

impl Delivery {
    /// Reads keys from this owner and a majority. The reads repair this owner's copies.
    pub fn repair_keys(&mut self, recovery: RecoveryRef, keys: Vec<Target>, state: &mut NodeState) {
        let pass = Arc::new(Pass::Repair);
        for target in keys {
            let (namespace, key, r) = (target.namespace, target.shared_key(), Some(Level::Quorum));
            let request =
                Request { namespace, key, action: Action::Peek, r, w: None, timeout_ms: None };
            if let Some(mut job) = self.admit_recovery(recovery, &request, state) {
                use_majority(&mut job.admitted, state);
                (job.admitted.counts_misses, job.admitted.pass) = (false, Some(Arc::clone(&pass)));
                self.quorums.begin_read(job, state);
            }
        }
    }

    /// Runs a step in the group of a partition. It waits for no lock, so it changes nothing.
    pub fn probe_group(&mut self, recovery: RecoveryRef, place: Place, state: &mut NodeState) {
        let (slot, _) = state.partitions_in_force().slots(place.partition);
        let id = RequestKey { origin: (state.own(), state.run), number: 0 };
        let program = LockRequest { lock: Lock::new(id, slot, 0, false), verb: Verb::Wait }
            .to_program(slot, &[]);
        let (key, r) = (program.keys[0].clone(), Some(Level::Quorum));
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
