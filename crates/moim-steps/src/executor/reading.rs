//! Starts the reads of a step's keys.

use moim_replication::quorums::{Job, Origin, Quorums};
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::kind::Fenced;
use super::queues::Queues;
use super::step::Step;
use super::taking::STEP_KEYS;
use crate::read_limits::keys_at_once;

impl Queues {
    pub(super) fn read_keys(
        &mut self,
        step: &mut Step,
        quorums: &mut Quorums,
        state: &mut NodeState,
    ) {
        if let Some(rejection) = step.early_rejection(state) {
            step.failed = Some(rejection);
            return;
        }
        let keys_max = STEP_KEYS.min(keys_at_once(&step.memory.window, 1, state));
        step.want_known_locks(step.asked, state);
        let end = step.key_reads.len().min(step.asked + keys_max);
        let unread = std::mem::replace(&mut step.asked, end)..end;
        if unread.len() > 1 {
            let keys = step.key_reads[unread.clone()].iter().map(|it| &it.target.data_key);
            state.store.prefetch_keys(keys);
        }
        let rereads = step.memory.rereads.len().min(keys_max - unread.len());
        let rereads: Vec<usize> = step.memory.rereads.drain(..rereads).collect();
        let mut is_first = true;
        for at in unread.chain(rereads) {
            let is_high = step.needs_high_read(at, state);
            if !is_high && self.read_own_copy(step, at, state) {
                continue;
            }
            let origin = Origin::Step(step.key_id(at, false));
            step.awaited += 1;
            step.key_reads[at].needs_quorum = true;
            let mut admitted = AdmittedRequest {
                target: step.target_at(at),
                counts_misses: std::mem::take(&mut is_first),
                wants_elements: step.key_reads[at].is_reserved,
                pass: step.kind.fenced_mut().map(Fenced::pass),
                ..step.admitted.clone()
            };
            if is_high {
                step.begin_high_read(at, &mut admitted, state);
            }
            quorums.begin_read(Job { origin, admitted }, state);
            // A failed load could not be told from a failed read.
            if !is_high {
                Self::load_ahead(step, at, quorums, state);
            }
        }
    }
}
