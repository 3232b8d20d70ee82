//! Repeats the reads and writes that have failed only because the owners are changing
//! (`node_state/ring_waits`). A fenced step fails instead, and the client's node repeats its
//! requests.

use moim_protocol::api::ReplicaError;
use moim_protocol::message::OpId;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::ring_waits::RETRY_MS;
use moim_state::node_state::{NodeState, Timer};

use super::holders::{HolderReply, ReadOp};
use super::write::WriteOp;
use super::{Operation, Origin, Quorums};

/// Whether an operation that these replicas have refused is repeated.
pub(super) fn is_repeated(
    admitted: &AdmittedRequest,
    reasons: impl Iterator<Item = ReplicaError>,
    state: &NodeState,
) -> bool {
    !admitted.is_fenced
        && admitted.has_time_to_retry(state)
        && state.is_due_to_ring_change(admitted, &reasons.collect::<Vec<_>>())
}

fn is_awaited(origin: &Origin) -> bool {
    !matches!(origin, Origin::Nobody | Origin::Recovery(_))
}

impl ReadOp {
    pub(super) fn waits_for_ring(&self, state: &NodeState) -> bool {
        let reasons = self.holders.iter().filter_map(|holder| match &holder.reply {
            HolderReply::Failed(why) => Some(why.clone()),
            _ => None,
        });
        is_awaited(&self.job.origin) && is_repeated(self.admitted(), reasons, state)
    }
}

impl WriteOp {
    /// The writes of an atomic step cannot be repeated one by one.
    pub(super) fn waits_for_ring(&self, state: &NodeState) -> bool {
        self.origin.as_ref().is_some_and(is_awaited)
            && self.admitted.atomic.is_none()
            && is_repeated(&self.admitted, self.votes.missing().map(|(_, why)| why), state)
    }
}

impl Quorums {
    pub(super) fn retry_for_ring(id: OpId, state: &mut NodeState) {
        state.timers.set(state.now.mono_ms + RETRY_MS, Timer::RingRetry(id));
    }

    /// Starts a read or a write again, unless it has ended meanwhile.
    pub fn on_ring_retry(&mut self, id: OpId, state: &mut NodeState) {
        match self.operations.remove(id) {
            Some(Operation::Read(read)) => self.restart_read(id, read, state),
            Some(Operation::Write(write)) => self.write_anew(write, state),
            Some(Operation::Load(load)) => self.load_anew(id, load, state),
            Some(_) => unreachable!("no other operation sets this timer"),
            None => {}
        }
    }
}
