//! Delays the plain writes that began before this owner had recovered from its restart, until their keys are repaired.
//!
//! The last run may have latched such a key for a step whose entry never came here. Another owner
//! may have stored the write before it voted for that entry. If this owner stored the write too, it
//! would be acknowledged below the step's write.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::Header;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::{Passage, Target};
use moim_state::fence_tasks::FenceTask;
use moim_state::node_state::NodeState;
use moim_state::read_latches::Hold;

use super::{Replica, Work};

/// A client no longer waits for a write that is older than this many default timeouts, unless it has set a longer timeout.
const AWAITED_TIMEOUTS: u64 = 3;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct EarlyWrites {
    /// The latest write that has arrived during a recovery. Its coordinator's clock may be ahead.
    latest: Hlc,
    /// The keys whose repair has not begun.
    due: Vec<Target>,
    /// The keys whose repair has begun.
    repaired: BTreeSet<Bytes>,
}

impl EarlyWrites {
    /// Whether the work must wait for a repair. `hold` is the effect of the key's latches on the
    /// work.
    #[cold]
    pub(super) fn delays(
        &mut self,
        work: &Work,
        held: Option<&Header>,
        hold: Hold,
        state: &mut NodeState,
    ) -> bool {
        let (Work::Join { asker, target, incoming, fallback_for: None }
        | Work::Merge { asker, target, incoming, .. }) = work
        else {
            return false;
        };
        let (Header::Lww(version), Passage::Plain) = (&incoming.header, asker.passage) else {
            return false;
        };
        if state.read_latches.is_recovering(target) {
            self.latest = self.latest.max(version.written);
        }
        let Some(recovered) = state.read_latches.recovered else { return false };
        let options = &state.options;
        let age_ms =
            |time: Hlc| state.now.wall_ms.saturating_sub(time.millis() + options.max_clock_skew_ms);
        if age_ms(recovered) > u64::from(options.request_timeout_max_ms) {
            state.read_latches.recovered = None;
            self.repaired.clear();
            return false;
        }
        let awaited_ms = (AWAITED_TIMEOUTS * u64::from(options.request_timeout_ms))
            .max(asker.until_mono_ms.saturating_sub(state.now.mono_ms));
        // A copy from another node waits too, because the coordinator's own write would then count as stored.
        let is_early = hold == Hold::None
            && version.written <= self.latest.max(recovered)
            && age_ms(version.written) <= awaited_ms
            && held.is_none_or(|it| it.written() != version.written)
            && !self.repaired.contains(&target.data_key)
            && state.keeps(FenceRule::RepairFirst);
        if is_early {
            if self.due.is_empty() {
                state.queue_fence(FenceTask::EarlyWrites);
            }
            self.due.push(target.apart());
        }
        is_early
    }
}

impl Replica {
    /// Returns the keys of the early writes that wait. The caller must hold those keys until they are repaired.
    pub fn take_early_writes(&mut self) -> Vec<Target> {
        let EarlyWrites { due, repaired, .. } = &mut self.early_writes;
        std::mem::take(due).into_iter().filter(|it| repaired.insert(it.data_key.clone())).collect()
    }
}
