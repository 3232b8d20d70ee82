//! Announces expired keys, and removes the expired fields of hashes.
//!
//! Both happen in steps, before the requests run. A key that is overwritten right after its deadline is therefore still
//! announced, and one that was refreshed in time never is. When a deadline row is due (see
//! `node_state/deadlines`), the first reachable owner queues a request that only reads the key. The
//! other owners keep their rows until it is done.

use std::collections::BTreeSet;

use moim_protocol::mutations::Mutation;
use moim_state::node_state::NodeState;

use super::step::Step;

fn pop_due(deadlines: &mut BTreeSet<(u64, usize)>, wall_ms: u64) -> Option<(u64, usize)> {
    deadlines.first().filter(|(deadline_ms, _)| *deadline_ms <= wall_ms)?;
    deadlines.pop_first()
}

impl Step {
    /// Handles the deadlines that have passed, before requests run at this time.
    pub(super) fn pass_deadlines(&mut self, state: &mut NodeState) {
        let wall_ms = state.now.wall_ms;
        while let Some((deadline_ms, at)) = pop_due(&mut self.expiries.of_keys, wall_ms) {
            let target = self.target_at(at);
            let is_skipped = state.has_bug(Mutation::OverwriteHidesExpiry) && self.serves_clients();
            // A request of this step may have changed the key before its deadline.
            if !self.keys.is_changed(target.key())
                && !self.keys.is_locked(target.key())
                && !is_skipped
            {
                state.announce_expiry(&target, deadline_ms);
            }
        }
        while self.expiries.removes_fields
            && !state.has_bug(Mutation::ExpiredFieldsKept)
            && let Some((_, at)) = pop_due(&mut self.expiries.of_fields, wall_ms)
        {
            let target = self.target_at(at);
            self.keys.run_in(target.key());
            self.keys.begin(wall_ms);
            let next_ms = self.keys.remove_expired_fields(target.key());
            let messages = self.keys.take_publications();
            if self.keys.end().is_ok() {
                self.expiries.messages.extend(messages);
                // The stored hash may not show this deadline, or still show the one that is being handled.
                if let Some(next_ms) = next_ms {
                    state.add_deadline(&target, next_ms.max(wall_ms + 1));
                }
            }
        }
    }
}
