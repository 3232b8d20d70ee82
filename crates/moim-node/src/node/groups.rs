//! Connects the consistent groups to the rest of the node: their messages, and the listings and counts of their keys.

use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::ReplicaError;
use moim_protocol::consensus::ConsensusMessage;
use moim_protocol::message::OverviewMessage;
use moim_protocol::objects::{Answer, Part};

use super::Node;

impl Node {
    /// Lets the groups follow the cluster record and the name of this node's disk.
    pub(super) fn follow_groups(&mut self) {
        self.consensus.follow(self.ring_change.disk(), &mut self.state);
        self.fence.follow(self.ring_change.disk(), &mut self.state);
    }

    /// Discards all votes, because the disk was lost or is an old copy.
    pub(super) fn forget_votes(&mut self) {
        let disk = self.ring_change.disk();
        self.ring_change.forget_votes(&mut self.state);
        // The name stays if this run has already noticed the loss. The votes in groups since then are intact.
        if self.ring_change.disk() != disk {
            self.consensus.note_lost_votes(&mut self.state);
        }
    }

    pub(super) fn on_consensus(&mut self, from: NodeId, message: ConsensusMessage) {
        let state = &mut self.state;
        match message {
            // A duplicate of an attempt that was refused must not run.
            ConsensusMessage::Submit(op, submission) => {
                if from == state.own() || self.coordinator.delivery_mut().is_new_forward(from, op) {
                    self.consensus.on_submit(from, op, submission, state);
                }
            }
            ConsensusMessage::Answer(op, answer) => {
                if let Some(answer) = self.consensus.on_answer(op, answer, state) {
                    self.coordinator.delivery_mut().on_answer(op, answer, state);
                }
            }
            ConsensusMessage::Group(place, message) => {
                self.consensus.on_message(from, place, message, state);
            }
            ConsensusMessage::Progress(groups) => self.consensus.on_progress(from, groups, state),
        }
    }

    /// Returns the reply to a question about many keys, if the groups give it instead of the replica.
    pub(super) fn overview_of_groups(&self, message: &OverviewMessage) -> Option<OverviewMessage> {
        let (state, consensus) = (&self.state, &self.consensus);
        let is_consistent = |namespace| state.placement.is_consistent(namespace);
        let lacks_keys = |partition, namespace| {
            is_consistent(namespace) && !consensus.has_keys(Place { partition, namespace }, state)
        };
        match *message {
            OverviewMessage::Count { op, namespace, from, .. } if is_consistent(namespace) => {
                Some(OverviewMessage::CountReply {
                    op,
                    result: consensus.value_sums(namespace, from, state),
                })
            }
            OverviewMessage::Keys { namespace, ref range, .. }
                if is_consistent(namespace)
                    && range.partitions().any(|it| lacks_keys(it, namespace)) =>
            {
                message.refusal(ReplicaError::NotReady)
            }
            OverviewMessage::Objects { op, ref question } => {
                let (namespace, first) = (question.namespace, question.first);
                let result = match question.part {
                    Part::Roots if is_consistent(namespace) => Ok(Answer::Partitions(
                        consensus.roots(namespace, first, question.last, state),
                    )),
                    Part::Objects(_) | Part::Digests(_) if lacks_keys(first, namespace) => {
                        Err(ReplicaError::NotReady)
                    }
                    _ => return None,
                };
                Some(OverviewMessage::ObjectsReply { op, result: Box::new(result) })
            }
            _ => None,
        }
    }
}
