//! Connects a forced recovery to the rest of the node: its messages, the records that the node may
//! adopt, the peers that it excludes, and the salvage merge of damaged copies.

use moim_core::NodeId;
use moim_protocol::api::Effect;
use moim_protocol::keyspace;
use moim_protocol::membership::{
    ClusterRecord, Hello, HelloRejection, are_recovered_apart, recoveries,
};
use moim_protocol::message::{MembershipMessage, Message};
use moim_protocol::recovery::{RawRecords, RecoveryMessage, RecoveryOutcome, RemovalView};
use moim_state::completeness::RefillCause;

use super::Node;
use crate::salvage_merge::{self, Action};

impl Node {
    /// Returns the outcome of the [`moim_protocol::recovery::RecoveryRequest`] with this id, once there is
    /// one.
    pub fn recovery_outcome(&self, id: u64) -> Option<&RecoveryOutcome> {
        self.recovery.outcome(id)
    }

    /// Returns the state of the hand-over, if this node was removed or excluded while it may have
    /// held the only copy of some data.
    pub fn removal(&self) -> Option<RemovalView> {
        self.replica.removal(&self.state)
    }

    pub(super) fn on_recovery(&mut self, from: NodeId, message: RecoveryMessage) {
        let state = &mut self.state;
        match message {
            RecoveryMessage::Ask { op, holds } => {
                let own = (self.ring_change.disk(), self.kept_record > state.placement.version());
                let stranded = self.consensus.stranded_copies(state);
                let without_vote = self.consensus.without_vote(state).chain(stranded).collect();
                let groups = (without_vote, self.consensus.unmerged_partitions(state));
                self.recovery.on_ask(from, op, holds, own, groups, state);
            }
            RecoveryMessage::Answer { op, standing } => {
                self.recovery.on_answer(from, op, standing, state);
                self.decide_recovery();
            }
            RecoveryMessage::Release { op } => self.recovery.on_release(from, op),
            RecoveryMessage::Read(op, read) => {
                if self.consensus.knows_copies() || !matches!(read.records, RawRecords::Group(_)) {
                    self.salvage_merge.supplier().on_read(from, op, read, state);
                }
            }
            RecoveryMessage::Chunk(op, chunk) => {
                self.salvage_merge.on_chunk(from, op, chunk, state);
            }
        }
    }

    /// Takes the next step in merging damaged copies. Called in every turn.
    pub(super) fn advance_salvage_merge(&mut self) {
        if self.salvage_merge.is_idle() {
            return;
        }
        let Self { consensus, state, .. } = self;
        match self.salvage_merge.advance(|place| consensus.copy_of(place), state) {
            Some(Action::Join(op, key, object)) => {
                if let Some((place, _, key)) = keyspace::place_of(&key) {
                    let asker = state.asker(state.own(), op, salvage_merge::ANSWER_MS);
                    self.replica.on_exchanged(asker, (place.namespace, key), object, false, state);
                }
            }
            Some(Action::ApplyAccepted(place)) => consensus.apply_to_damaged_keys(place, state),
            Some(Action::Replace(place, source)) => {
                consensus.replace_damaged_keys(place, source, state);
            }
            Some(Action::Adopt(place, group_state)) => {
                consensus.adopt_merged_keys(place, group_state, state);
            }
            None => {}
        }
        self.run_local();
    }

    pub(super) fn decide_recovery(&mut self) {
        if let Some(record) = self.recovery.decide(&mut self.state) {
            self.keep_later_record(record);
        }
    }

    /// Whether this node may adopt a record with a higher version than its own.
    pub(super) fn may_adopt(&self, record: &ClusterRecord) -> bool {
        let is_forced = recoveries(record.version) > recoveries(self.kept_record);
        let is_held = self.recovery.held_by(&self.state).is_some();
        is_forced || !(is_held || are_recovered_apart(record.version, self.kept_record))
    }

    /// Lets a blocked refill finish if this record comes from a recovery that has seen this node's disk.
    pub(super) fn accept_loss_if_forced(&mut self, record: &ClusterRecord) {
        let named = record.disks.get(&self.state.own()).copied().unwrap_or(0);
        if recoveries(record.version) > recoveries(self.kept_record)
            && named == self.ring_change.disk()
        {
            self.state.completeness.accept_loss(&self.state.placement);
            self.state.completeness.history.set_restored(false);
            // The decision must be durable together with the record.
            self.state.keep_refill();
        }
    }

    /// Refuses a peer that a recovery has separated from this node.
    pub(super) fn check_lineage(&self, hello: &Hello) -> Result<(), HelloRejection> {
        let Some(ours) = self.state.placement.record() else { return Ok(()) };
        let node = hello.info.member.node;
        if hello.cluster.is_some_and(|theirs| theirs != ours.cluster) {
            return Ok(());
        }
        let is_from_before =
            hello.cluster.is_some() && recoveries(hello.record) < recoveries(ours.version);
        if are_recovered_apart(ours.version, hello.record) {
            Err(HelloRejection::RecoveredApart)
        } else if ours.is_excluded(node) || (is_from_before && ours.is_outsider(node)) {
            Err(HelloRejection::Excluded)
        } else {
            Ok(())
        }
    }

    /// Sends the record to connected peers that it excludes, and disconnects them.
    pub(super) fn disconnect_excluded(&mut self) {
        let has_fenced =
            |record: &&ClusterRecord| record.gone.iter().any(|&node| record.is_excluded(node));
        let Some(record) = self.state.placement.record().filter(has_fenced).cloned() else {
            return;
        };
        for node in self.state.peers.connected().into_iter().filter(|&it| record.is_excluded(it)) {
            let message = MembershipMessage::Record(Box::new(record.clone()));
            self.state.send_plain(node, Message::Membership(message));
            self.state.effects.push(Effect::Disconnect(node, HelloRejection::Excluded.to_string()));
            self.on_peer_down(node);
        }
    }

    /// Whether this node is a survivor in a forced record, but has meanwhile adopted another ring
    /// from the old members. That can happen if the leader of the recovery crashed before it had
    /// sent the record.
    fn has_strayed_from(&self, record: &ClusterRecord) -> bool {
        self.state.record().is_some_and(|ours| {
            recoveries(ours.version) < recoveries(record.version)
                && !record.is_outsider(self.state.own())
                && ours.ring != record.ring
                && ours.next.as_ref() != Some(&record.ring)
        })
    }

    /// The reason why the adoption of a later record may start or extend a refill.
    pub(super) fn refill_cause(&self, record: &ClusterRecord) -> Option<RefillCause> {
        let placement = &self.state.placement;
        if self.has_strayed_from(record) {
            return Some(RefillCause::Straying);
        }
        if record.version <= placement.version() + 1 {
            return None;
        }
        let has_grown = placement.ring().is_none_or(|it| it.version() != record.ring.version())
            && placement.co_owners().is_empty();
        if has_grown && !self.ring_change.is_disk_named(record, self.state.own()) {
            return Some(RefillCause::Growth);
        }
        self.state.completeness.refill.is_some().then_some(RefillCause::SkippedMoves)
    }
}
