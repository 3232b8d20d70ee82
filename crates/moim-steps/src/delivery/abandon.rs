//! Gives up the requests whose clients have left during a stall of this node.
//!
//! Their deadlines may outlast the stall. A retry or a new timestamp could then put them after
//! writes that their clients have made elsewhere. They end with a timeout, because a message that
//! was already sent may still take effect.

use std::collections::BTreeSet;

use moim_protocol::api::Failure;
use moim_protocol::rule::Safeguard;
use moim_protocol::{Outcome, RequestId};
use moim_replication::quorums::Job;
use moim_state::node_state::NodeState;

use super::Delivery;
use super::operations::Operation;

impl Delivery {
    /// Ends these requests if they wait for a leader, or for the owners of a plain write.
    pub fn abandon(&mut self, requests: &BTreeSet<RequestId>, state: &mut NodeState) {
        if !state.keeps(Safeguard::AbandonedRequests) {
            return;
        }
        let is_abandoned = |operation: &Operation| {
            let job = match operation {
                Operation::Forward(op) => &op.job,
                Operation::Submission(op) => &op.job,
                Operation::Attempt(op) => &op.job,
                Operation::RemoteRead(op) => &op.job,
                Operation::Snapshot(_) => return false,
            };
            job.origin.client().is_some_and(|id| requests.contains(&id))
        };
        for id in self.operations.ids_where(is_abandoned) {
            let job: Job = match self.operations.remove(id) {
                Some(Operation::Forward(op)) => op.job,
                Some(Operation::Submission(op)) => op.job,
                Some(Operation::Attempt(op)) => op.job,
                Some(Operation::RemoteRead(op)) => op.job,
                Some(Operation::Snapshot(_)) | None => continue,
            };
            let waited_ms = job.admitted.waited_ms(state.now.mono_ms);
            let failure = Failure::Timeout { node: state.own(), waited_ms };
            self.quorums.finish(job.origin, Outcome::Failed(failure), state);
        }
        self.quorums.abandon_writes(requests, state);
    }
}
