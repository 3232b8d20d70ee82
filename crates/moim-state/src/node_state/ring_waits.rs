//! Decides whether a request waits for a ring change instead of failing.
//!
//! The owners adopt each record at different moments, and a new owner needs a while before it can
//! vote. They answer "not ready" meanwhile, although nothing has failed. Every leader must also take
//! over again. So the coordinator retries such a request, and gives it more time. It does that only
//! while it reaches all owners, so that a real failure is still reported at once.

use moim_core::NodeId;
use moim_protocol::api::ReplicaError;
use moim_protocol::rule::Safeguard;

use super::NodeState;
use crate::admitted::AdmittedRequest;

/// The pause before such a retry, in milliseconds.
pub const RETRY_MS: u64 = 20;

/// The owners have settled this many request timeouts after a record of a ring change.
const SETTLING_TIMEOUTS: u64 = 3;

impl NodeState {
    /// Whether all owners of a request are up, and are taking up a new record.
    pub fn are_owners_settling(&self, admitted: &AdmittedRequest) -> bool {
        let settling_ms = SETTLING_TIMEOUTS * u64::from(self.options.request_timeout_ms);
        let is_recent =
            self.ring_record_mono_ms.is_some_and(|it| self.now.mono_ms < it + settling_ms);
        let differs =
            |&it: &NodeId| it != self.own() && self.peers.record_of(it) != self.placement.version();
        (is_recent || admitted.owners.iter().any(differs)) && self.may_wait_for_ring(admitted)
    }

    /// Whether a ring change explains why these replicas have not served a request.
    pub fn is_due_to_ring_change<'a>(
        &self,
        admitted: &AdmittedRequest,
        reasons: impl IntoIterator<Item = &'a ReplicaError>,
    ) -> bool {
        let mut is_refused = false;
        for reason in reasons {
            match reason {
                ReplicaError::NotReady | ReplicaError::CatchUp => is_refused = true,
                ReplicaError::NoAnswer(_) => {}
                _ => return false,
            }
        }
        // A new owner may have to fetch a collection at any time of its move.
        self.are_owners_settling(admitted)
            || (is_refused && admitted.sets.is_moving() && self.may_wait_for_ring(admitted))
    }

    fn may_wait_for_ring(&self, admitted: &AdmittedRequest) -> bool {
        admitted.owners.iter().all(|&owner| self.can_ask(owner)) && self.may_retry(admitted)
    }

    fn may_retry(&self, admitted: &AdmittedRequest) -> bool {
        self.admission().is_ok()
            && !self.placement.is_switching(admitted.target.namespace)
            && self.keeps(Safeguard::RingRetries)
    }
}

impl AdmittedRequest {
    /// Whether the deadline leaves time for a retry.
    pub fn has_time_to_retry(&self, state: &NodeState) -> bool {
        state.now.mono_ms + 2 * RETRY_MS < self.deadline_mono_ms
    }

    /// Gives a whole further timeout to a request that has not run, because a large collection was still being loaded or
    /// fetched. One failed owner or link does not prevent that, because a failure is a usual cause of loads. Returns false if its
    /// client has set the timeout, too few owners are reachable, or it has had all its time.
    pub fn wait_for_load(&mut self, state: &NodeState) -> bool {
        let deadline_ms = self.deadline(state).for_ring_change();
        let is_reachable = |level| {
            self.sets.is_reached(level, &self.centres, &self.owners, |it| state.can_ask(it))
        };
        let waits = self.has_default_timeout
            && deadline_ms >= state.now.mono_ms + u64::from(state.options.request_timeout_ms)
            && [self.r, self.w].into_iter().all(is_reachable)
            && state.may_retry(self);
        if waits {
            self.deadline_mono_ms = deadline_ms;
        }
        waits
    }

    /// Moves the deadline of a request that a ring change has delayed, unless its client has set the
    /// timeout. Returns whether there is time for a retry.
    pub fn wait_for_ring(&mut self, is_patient: bool, state: &NodeState) -> bool {
        if is_patient {
            self.deadline_mono_ms = self.deadline(state).for_ring_change();
        }
        self.has_time_to_retry(state)
    }
}
