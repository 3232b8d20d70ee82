//! Connects read leases to the rest of the node: their messages, the end of a turn, and the cluster record.

use moim_core::NodeId;
use moim_protocol::api::Input;
use moim_protocol::lease::LeaseMessage;
use moim_protocol::message::{Message, ReadPart};
use moim_protocol::rule::LeaseRule;

use super::Node;

impl Node {
    /// Whether this node holds or has granted a lease.
    pub fn has_leases(&self) -> bool {
        !self.leases.is_idle()
    }

    /// Whether the time of a turn must be read after these inputs have arrived. With an earlier time, a holder could use a
    /// lease for too long, and a grantor could honour one too briefly.
    pub fn needs_current_time(&self, inputs: &[Input]) -> bool {
        self.has_leases()
            || inputs.iter().any(|it| matches!(it, Input::Peer(_, Message::Lease(..))))
    }

    /// Whether this node has all its data, is not stopping, and is not about to adopt another record.
    pub(super) fn may_lease(&self) -> bool {
        self.kept_record == self.state.placement.version()
            && !self.leases.defers_records()
            && self.state.readiness().is_ok()
    }

    pub(super) fn on_lease(&mut self, lease: (NodeId, u64), message: LeaseMessage) {
        let (may_lease, state) = (self.may_lease(), &mut self.state);
        // The read only brings the key into the cache. No operation waits for its reply.
        for target in self.leases.on_message(lease, message, may_lease, state) {
            let op = state.next_op();
            let asker = state.asker(state.own(), op, state.options.request_timeout_ms);
            self.replica.on_own_read(asker, target, (ReadPart::Digest, false), state);
        }
    }

    /// Continues the replies and records that have waited for holders. Called before the turn's steps run.
    pub(super) fn expire_leases(&mut self) {
        if self.has_leases() {
            self.leases.expire(self.may_lease(), &mut self.state);
            for record in self.leases.take_records(&self.state).into_values() {
                self.keep_later_record(record);
            }
        }
    }

    /// Sends the turn's messages about leases. A recall must leave before the invalidation of the same change, or a client
    /// could cache the old value again.
    pub(super) fn advance_leases(&mut self) {
        if self.has_leases() {
            let checks_votes = self.state.keeps(LeaseRule::OpenVotes);
            let may_lease = self.may_lease();
            self.leases.advance(
                may_lease,
                |it| checks_votes && self.fence.reserves(it),
                &mut self.state,
            );
        }
    }
}
