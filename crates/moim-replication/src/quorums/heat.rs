//! Collects the load reports of all members, including their hottest keys. The result names the
//! members that did not answer. These requests bypass load shedding, because operators need them
//! most when a node is overloaded.

use moim_core::NodeId;
use moim_protocol::api::{HeatAnswer, Outcome, ReplicaError};
use moim_protocol::message::{Message, OpId, OverviewMessage};
use moim_protocol::status::heat::{Fitness, HeatReport};
use moim_state::node_state::NodeState;

use super::{Operation, Origin, Quorums};

/// A request for the load reports of all members.
#[derive(Debug)]
pub(crate) struct HeatOp {
    origin: Origin,
    started_mono_ms: u64,
    answers: Vec<(NodeId, Option<HeatAnswer>)>,
}

impl HeatOp {
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(member, answer)| *member == node && answer.is_none())
    }
}

impl Quorums {
    /// Asks all members for their load reports.
    pub fn begin_heat(&mut self, origin: Origin, timeout_ms: Option<u32>, state: &mut NodeState) {
        let members: Vec<NodeId> = match state.record() {
            Some(record) => record.members.iter().map(|info| info.member.node).collect(),
            None => vec![state.own()],
        };
        let started_mono_ms = state.now.mono_ms;
        let timeout_ms = timeout_ms.unwrap_or(state.options.request_timeout_ms);
        let timeout_ms = timeout_ms.min(state.options.request_timeout_max_ms);
        let answers = members.iter().map(|&member| (member, None)).collect();
        let op = HeatOp { origin, started_mono_ms, answers };
        let deadline = started_mono_ms + u64::from(timeout_ms);
        let id = self.register(deadline, Operation::Heat(Box::new(op)), state);
        for member in members {
            if state.can_ask(member) {
                state.send_plain(member, Message::Overview(OverviewMessage::Heat { op: id }));
            } else {
                self.on_heat_reply(member, id, Err(state.why_not(member)), state);
            }
        }
    }

    /// Answers a member's request for this node's load report.
    pub fn on_heat(&mut self, from: NodeId, op: OpId, fitness: Fitness, state: &mut NodeState) {
        let report = HeatReport {
            fitness,
            p99_ms: state.rate_limiter.view().p99_ms,
            shed_per_mille: self.shed_per_mille(),
            ..state.heat.report(state.now.mono_ms)
        };
        let reply = OverviewMessage::HeatReply { op, report: Box::new(report) };
        state.send_plain(from, Message::Overview(reply));
    }

    /// Records a member's load report, or the reason why there is none.
    pub fn on_heat_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: HeatAnswer,
        state: &mut NodeState,
    ) {
        let Some(Operation::Heat(op)) = self.operations.get_mut(id) else { return };
        let open =
            |(member, answer): &&mut (NodeId, Option<_>)| *member == from && answer.is_none();
        if let Some(slot) = op.answers.iter_mut().find(open) {
            slot.1 = Some(result);
        }
        let is_complete = op.answers.iter().all(|(_, answer)| answer.is_some());
        if is_complete && let Some(Operation::Heat(op)) = self.operations.remove(id) {
            self.heat_deadline(*op, state);
        }
    }

    /// Replies to the client once all members have answered or the deadline has passed.
    pub(crate) fn heat_deadline(&mut self, op: HeatOp, state: &mut NodeState) {
        let waited_ms = state.now.mono_ms.saturating_sub(op.started_mono_ms);
        let silent = ReplicaError::NoAnswer(u32::try_from(waited_ms).unwrap_or(u32::MAX));
        let answers = { op.answers }.into_iter();
        let answers =
            answers.map(|(member, answer)| (member, answer.unwrap_or(Err(silent.clone()))));
        self.finish(op.origin, Outcome::Heat(answers.collect()), state);
    }
}
