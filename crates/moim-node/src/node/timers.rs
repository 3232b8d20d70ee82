//! Dispatches the timers that fire, and drops those that have lost their purpose.

use moim_state::node_state::{NodeState, Timer};

use super::Node;

impl Node {
    pub(super) fn on_timer(&mut self, timer: Timer) {
        let state = &mut self.state;
        match timer {
            Timer::Deadline(id) => drop(self.coordinator.delivery_mut().on_deadline(id, state)),
            Timer::Question(id) => drop(self.anti_entropy.question_failed(id, state)),
            Timer::Delivery(id) => drop(self.replica.delivery_failed(id, state)),
            Timer::ReadRetry(id) => self.coordinator.quorums_mut().on_read_retry(id, state),
            Timer::ReadBatch(id) => self.coordinator.quorums_mut().on_late_read_batch(id, state),
            Timer::RingRetry(id) => self.coordinator.quorums_mut().on_ring_retry(id, state),
            Timer::ReadAgain(id) => self.coordinator.quorums_mut().on_read_again(id, state),
            Timer::WriteAgain(id) => self.coordinator.quorums_mut().on_write_again(id, state),
            Timer::Restamp(id) => self.coordinator.quorums_mut().on_restamp(id, state),
            Timer::SlowLoad(id) => self.coordinator.quorums_mut().on_slow_load(id, state),
            Timer::OwnersLate(id) => self.coordinator.quorums_mut().on_owners_late(id, state),
            // Every turn ends by advancing the deadlines, the steps, the deliveries, the batch and the doubts.
            Timer::Expiry
            | Timer::Doubts
            | Timer::Updates
            | Timer::Channels
            | Timer::RegionQueues
            | Timer::DelayedBatch => {}
            Timer::Submission(id) => self.coordinator.delivery_mut().on_submission_timer(id, state),
            Timer::Attempt(id) => self.coordinator.delivery_mut().on_attempt_timer(id, state),
            Timer::SlowAttempt(id) => self.coordinator.delivery_mut().on_slow_attempt(id, state),
            Timer::RemoteReads(id) => {
                self.coordinator.delivery_mut().on_remote_reads_timer(id, state);
            }
            Timer::Probe(peer) => state.advance_probe(peer),
            Timer::LongWork => {
                for request in std::mem::take(&mut self.long_work) {
                    self.take_input(request);
                }
            }
            Timer::Fence => self.fence.on_tick(state),
            Timer::Wide => self.coordinator.on_wide_tick(state),
            Timer::Groups => self.consensus.on_tick(state),
            Timer::Notices => self.consensus.on_notices_due(state),
            Timer::Upkeep => self.consensus.on_upkeep(state),
            Timer::CatchUp => self.replica.on_catch_up_tick(state),
            Timer::Leases => self.expire_leases(),
            Timer::PeerTick => self.on_peer_tick(),
            Timer::Gossip => self.on_gossip_tick(),
            Timer::ExchangeTick => {
                self.anti_entropy.on_tick(state);
                self.salvage_merge.search(|| self.consensus.groups_to_merge(state), state);
                self.watch_transfers();
            }
            Timer::ExchangeChunk(peer, exchange) => {
                self.anti_entropy.on_chunk_due(peer, exchange, state);
            }
            Timer::ExchangeRead(due_ms) => self.anti_entropy.on_read_due(due_ms, state),
            Timer::Limits => self.on_limits_tick(),
            Timer::Stability => {
                self.on_lag_tick();
                self.on_stability_tick();
            }
            Timer::Sweep => self.stability.continue_sweep(state),
            Timer::RingChange => self.on_ring_change_tick(),
            Timer::WriteRetry(node) => self.replica.on_retry_due(node, state),
            Timer::HandOff(node) => self.replica.on_handoff_due(node, state),
        }
    }

    /// Drops the next timers if their requests have ended. Each request leaves several, which would
    /// wake a moderately busy node every millisecond.
    pub(super) fn drop_ended_timers(&mut self) {
        let NodeState { timers, store, now, .. } = &mut self.state;
        timers.drop_ended(|timer| match timer {
            Timer::Deadline(id)
            | Timer::ReadRetry(id)
            | Timer::Restamp(id)
            | Timer::OwnersLate(id)
            | Timer::Submission(id)
            | Timer::Attempt(id)
            | Timer::SlowAttempt(id) => !self.coordinator.delivery().is_running(id),
            Timer::ReadBatch(id) => !self.coordinator.quorums().awaits_read_batch(id),
            Timer::DelayedBatch => !store.is_delayed(now.mono_ms),
            _ => false,
        });
    }
}
