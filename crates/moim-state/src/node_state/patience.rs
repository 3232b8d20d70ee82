//! A request does not time out just because it waits for a wide step that is working.
//!
//! The leader returns a request that has waited for a while. The client's node then moves the deadline and sends the
//! request again. So no request runs after the last deadline that its client's node knows.

use moim_core::NamespaceId;
use moim_core::ring::Slot;
use moim_protocol::api::Request;
use moim_protocol::rule::WideRule;

use super::NodeState;
use crate::admitted::AdmittedRequest;

/// The leader returns a waiting request after this many milliseconds, or after a quarter of the default timeout.
const PARKED_MS: u32 = 200;

impl AdmittedRequest {
    /// Moves the deadline of a request that a leader has returned, unless this node has stalled far beyond it.
    pub fn wait_longer(&mut self, request: &Request, state: &NodeState) {
        self.deadline_mono_ms = self.deadline(state).for_lock(request);
    }
}

impl NodeState {
    /// How long a request waits for a lock before the leader returns it, in milliseconds.
    pub fn parked_ms(&self) -> u32 {
        PARKED_MS.min(self.options.request_timeout_ms / 4)
    }

    /// Whether a patient request that has waited so long for a lock in this slot should get more time.
    pub fn needs_more_time(&self, namespace: NamespaceId, slot: Slot, waited_ms: u32) -> bool {
        waited_ms >= self.parked_ms()
            && !self.store.locks.stuck.contains(&(namespace, slot))
            && self.keeps(WideRule::Patience)
    }
}
