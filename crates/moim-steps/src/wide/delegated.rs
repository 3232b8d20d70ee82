//! Handles the messages and timeouts of delegated requests (`delegation`).

use moim_core::NodeId;
use moim_core::hidden::Region;
use moim_protocol::api::Outcome;
use moim_protocol::message::OpId;
use moim_protocol::message::wide::{Delegation, WideMessage};
use moim_protocol::route::{Reason, Route};
use moim_protocol::rule::WideRule;

use super::delegation::{POLL_MS, Sent, deadline_at};
use super::requests::Cx;
use super::state::Wide;
use super::work::{Sender, Work};

impl Wide {
    pub(super) fn on_delegate(
        &mut self,
        from: NodeId,
        op: OpId,
        delegation: Delegation,
        cx: &mut Cx<'_>,
    ) {
        let Delegation { request, receipt, pair_bytes_max, age_ms, deadline } = delegation;
        // A duplicate of a request that was declined must not run.
        if !cx.delivery.is_new_forward(from, op) {
            return;
        }
        let is_able = deadline.run == cx.state.run
            && cx.state.admission().is_ok()
            && self.queue.len() < cx.state.options.updates_per_slot_max;
        let admitted =
            cx.delivery.admit(&request, pair_bytes_max, cx.state).ok().filter(|_| is_able);
        let sender = Sender::Node(from, op);
        let work =
            admitted.map(|it| Work::new(sender, request, &it, Some(Reason::Conflict), cx.state));
        // Both coordinators must lock the receipt in the same group.
        let has_same_voters =
            |it: &Work| it.terms(cx.state).region(cx.state) == Region::of_key(&receipt);
        let Some(mut work) = work
            .filter(|it| matches!(it.route, Route::Parts | Route::Locks(_)) && has_same_voters(it))
        else {
            return cx.state.send_wide(from, WideMessage::Declined(op, None));
        };
        if cx.state.keeps(WideRule::Deadline) {
            work.deadline_mono_ms = work.deadline_mono_ms.min(deadline.mono_ms);
        }
        self.delegations.accepted.insert((from, op), deadline.mono_ms);
        self.queue_work(Work { receipt: Some(receipt), age_ms, ..work }, cx);
    }

    pub(super) fn on_delegation_done(&mut self, op: OpId, outcome: Outcome, cx: &mut Cx<'_>) {
        if let Some(sent) = self.delegations.sent.remove(&op) {
            self.end_work(sent.work, outcome, WideMessage::Done, cx);
        }
    }

    pub(super) fn on_declined(&mut self, op: OpId, better: Option<NodeId>, cx: &mut Cx<'_>) {
        let delegations = &mut self.delegations;
        let Some(Sent { mut work, coordinator, .. }) = delegations.sent.remove(&op) else { return };
        if let Some(better) = better.filter(|&node| cx.state.is_linked(node)) {
            for key in &work.keys {
                delegations.hints.entry(work.key_hash(key)).and_modify(|hint| hint.0 = better);
            }
        } else {
            delegations.hints.retain(|_, hint| hint.0 != coordinator);
            work.delegations_left = 0;
        }
        // A long step gets more time only on the client's node.
        if work.request.timeout_ms.is_none() {
            work.deadline_mono_ms = work.deadline(cx.state).for_retry();
        }
        self.queue_work(Work { receipt: None, ..work }, cx);
    }

    /// Runs a request here whose coordinator may have run it.
    pub(super) fn on_delegation_lost(&mut self, op: OpId, cx: &mut Cx<'_>) {
        if let Some(sent) = self.delegations.sent.remove(&op) {
            self.queue_work(Work { delegations_left: 0, patience: 0, ..sent.work }, cx);
        }
    }

    pub(super) fn watch_delegations(&mut self, cx: &mut Cx<'_>) {
        let (now_ms, mut lost) = (cx.state.now.mono_ms, Vec::new());
        for (&op, Sent { work, coordinator, poll_mono_ms }) in &mut self.delegations.sent {
            // A step that has run in time gets more time for its commit, unless the client has set the timeout.
            let until_ms = work.deadline(cx.state).for_wide_step(&work.request);
            if now_ms >= until_ms || !cx.state.is_linked(*coordinator) {
                lost.push(op);
            } else if now_ms >= *poll_mono_ms {
                *poll_mono_ms = now_ms + POLL_MS;
                work.extend(u64::MAX, cx.state);
                cx.state.send_wide(
                    *coordinator,
                    WideMessage::Poll(op, deadline_at(*coordinator, work, cx.state)),
                );
            }
        }
        for op in lost {
            self.on_delegation_lost(op, cx);
        }
    }
}
