//! Limits the values that the wide steps of a node read.
//!
//! A large step pauses while older steps hold much memory. Only a step without locks pauses, so steps cannot deadlock.

use bytes::Bytes;

use super::parts::state::Parts;
use super::requests::Cx;
use super::state::Wide;
use super::step::Step;
use super::transaction::Phase;
use super::work::Mode;
use crate::read_limits;

/// A step whose values take at most this many bytes never pauses.
const SMALL_BYTES: u64 = 1 << 20;

impl Wide {
    /// Returns the number of calls that the step may have in flight. Rejects its request if further reads cannot help it.
    pub(super) fn limit_reads(&mut self, step: &mut Step, cx: &mut Cx<'_>) -> usize {
        if let Phase::Parts(Parts { bulk: Some(bulk), .. }) = &step.txn.phase {
            return bulk.calls_max;
        }
        if !matches!(step.txn.phase, Phase::Reading | Phase::Verifying) || step.txn.calls.is_empty()
        {
            return usize::MAX;
        }
        let keys = read_limits::keys_at_once(&step.window, self.running() + 1, cx.state);
        if step.kept_bytes <= SMALL_BYTES || matches!(step.txn.phase, Phase::Verifying) {
            return keys;
        }
        let held = |key: &Bytes| Some(&step.keys.get(key)?.held);
        if let [work] = &step.works[..]
            && let Some(rejection) =
                read_limits::early_rejection(work.programs(), step.kept_bytes, held, cx.state)
        {
            self.reject_work(step.works.remove(0), rejection, cx);
            step.txn.drop_unsent_calls();
            return 0;
        }
        let older = self
            .steps
            .values()
            .filter(|it| it.txn.number < step.txn.number && !it.works.is_empty());
        let older_bytes: u64 = older.map(|it| it.kept_bytes).sum();
        if !matches!(step.mode(), Mode::Optimistic | Mode::Parts)
            || !step.txn.slots.is_empty()
            || older_bytes <= SMALL_BYTES
            || older_bytes + step.kept_bytes <= cx.state.options.step_bytes_max / 4
        {
            return keys;
        }
        if !self.paused.0.contains(&step.txn.number) {
            self.pause(step, cx.state);
        }
        0
    }
}
