//! Follows the runbook for a lost disk that had the only copy of its keys. Its node rejects them until the operator accepts the loss.

use moim_protocol::Input;
use moim_protocol::recovery::RecoveryRequest;

use super::{ATTEMPTS_MAX, SECOND_US};
use crate::world::World;

impl World {
    /// Whether a node waits for the operator, in a run with one copy.
    pub(crate) fn has_lost_only_copy(&self) -> bool {
        self.plan.shape.n == 1 && self.nodes().any(|node| node.blocked_partitions() > 0)
    }

    /// Forces a recovery that loses no member, if a node waits for one.
    pub(crate) fn accept_lost_copies(&mut self) {
        for id in 1..=ATTEMPTS_MAX {
            let Some(&node) = self.members().first().filter(|_| self.has_lost_only_copy()) else {
                return;
            };
            let request = RecoveryRequest { id, is_dry_run: false, lost: Some([].into()) };
            self.hand(node, Input::Recover(request));
            self.run_until(4 * SECOND_US, |world| !world.has_lost_only_copy());
        }
    }
}
