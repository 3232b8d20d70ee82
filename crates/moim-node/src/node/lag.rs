//! Connects `lag` to the parts that hold undelivered writes.

use moim_core::NodeId;
use moim_protocol::message::Message;
use moim_protocol::message::regions::LagMessage;
use moim_protocol::rule::Safeguard;
use moim_replication::lag::Undelivered;

use super::Node;

impl Node {
    pub(super) fn on_lag_tick(&mut self) {
        self.lag.on_tick(&mut self.state);
    }

    pub(super) fn on_lag(&mut self, from: NodeId, message: &LagMessage) {
        self.run_tasks();
        let state = &self.state;
        let answer = match *message {
            LagMessage::Sent(asked, report) => return self.lag.on_sent(from, asked, report, state),
            LagMessage::Received(asked, ref reports) => {
                return self.lag.on_received(from, asked, reports, state);
            }
            LagMessage::Question { asked, .. } if let Some(it) = state.remote_region_of(from) => {
                let undelivered = self.undelivered(it);
                LagMessage::Sent(asked, self.lag.sender_report(undelivered, state))
            }
            LagMessage::Question { asked, wants_comparisons } => {
                let has_backlog = |it: &str| self.replica.queue_progress(it, state).has_backlog;
                let reports = self.lag.receiver_reports(wants_comparisons, has_backlog, state);
                LagMessage::Received(asked, reports)
            }
        };
        self.state.send_plain(from, Message::Lag(Box::new(answer)));
    }

    fn undelivered(&self, region: &str) -> Undelivered {
        let state = &self.state;
        let queue = self.replica.queue_progress(region, state);
        // Levels that count remote owners reach the queue only if their direct messages fail.
        let running = [self.coordinator.quorums().oldest_write(), self.fence.oldest()];
        let running = running.into_iter().flatten().map(|begun| state.mono_ms_before(begun));
        let had_queues = (self.has_started_with_record || state.stats.fillings > 0)
            && state.keeps(Safeguard::LagAfterRestarts);
        let restart_ms = had_queues.then(|| state.now.mono_ms - state.uptime_ms());
        // A node that has just started cannot tell yet whether it has lost a disk.
        let is_known = state.halted.is_none() && !state.completeness.is_rejoining();
        let oldest_ms = if is_known { queue.oldest_mono_ms } else { None };
        Undelivered {
            gap_mono_ms: queue.gap_mono_ms.max(restart_ms),
            oldest_mono_ms: running.fold(oldest_ms, Option::min),
            has_hints: self.replica.hints_known() != Some(0),
            has_backlog: queue.has_backlog,
        }
    }
}
