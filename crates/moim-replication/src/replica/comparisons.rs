//! Compares the copies that a leader has read with this replica's.
//!
//! All keys are compared at one moment. If some must be read from disk first, the others stay pinned in memory.

use std::sync::Arc;

use moim_core::hidden::is_hidden;
use moim_core::maps::SlabMap;
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::Check;
use moim_protocol::mutations::Mutation;
use moim_protocol::route::Voting;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_state::fence_tasks::{FenceTask, ReplicaJob};
use moim_state::node_state::{NOTHING, NodeState};

use super::{Replica, Work};

/// The comparisons that wait for the disk, by number. Each has the number of keys that are being read.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    waiting: SlabMap<u64, (usize, Comparison)>,
    last: u64,
}

#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) job: ReplicaJob,
    pub(super) check: Arc<Check>,
    /// The key of each read.
    pub(super) targets: Vec<Target>,
    /// Whether the round has an entry, whose check continues afterwards.
    pub(super) has_entry: bool,
}

impl Comparison {
    /// The lock tables and parts that the step has read, in order. They matter only if this replica knows a lock.
    fn read_locks(&self, state: &NodeState) -> Vec<&[u8]> {
        if state.store.locks.is_empty() {
            return Vec::new();
        }
        let mut keys: Vec<_> =
            self.targets.iter().map(Target::key).filter(|it| is_hidden(it)).collect();
        keys.sort_unstable();
        keys
    }

    fn unpin(&self, state: &mut NodeState) {
        self.targets.iter().for_each(|target| state.store.unpin(&target.data_key));
    }
}

/// Whether this replica knows a lock on a key, and the step has not read the lock's table or part.
fn misses_lock(target: &Target, voting: Voting, read_locks: &[&[u8]], state: &NodeState) -> bool {
    if state.store.locks.is_empty() {
        return false;
    }
    let (namespace, key) = (target.namespace, target.key());
    let is_unread = |lock: &[u8]| read_locks.binary_search(&lock).is_err();
    (state.store.locks.is_in_table(namespace, key, voting)
        && is_unread(&state.table_key(voting, Slot::of_key(key))))
        || state.parts_locking_for(namespace, key, voting).any(|((_, part), _)| is_unread(part))
}

/// Whether this replica can apply a write to its copy without a load. A vote that waited for a load could time out after
/// its step has taken effect, and a popped job would reach no client.
fn is_open(target: &Target, held: Option<&Header>, state: &mut NodeState) -> bool {
    let (Some(stub), key) = (held.and_then(Header::large), &target.data_key) else { return true };
    state.has_bug(Mutation::OwnersLoadLate)
        || (!state.store.pages.locked.contains(key)
            && state.store.open_at_once(key, stub).is_some())
}

impl Replica {
    pub(super) fn begin_comparison(&mut self, it: Comparison, state: &mut NodeState) {
        if it.targets.len() > 1 {
            state.store.prefetch_keys(it.targets.iter().map(|it| &it.data_key));
        }
        let is_absent = |target: &&Target| {
            !state.store.knows(&target.data_key) || self.loads.has(&target.data_key)
        };
        let absent: Vec<Target> = it.targets.iter().filter(is_absent).cloned().collect();
        if absent.is_empty() {
            return self.compare(it, state);
        }
        it.targets.iter().for_each(|target| state.store.pin(&target.data_key));
        self.comparisons.last += 1;
        let number = self.comparisons.last;
        self.comparisons.waiting.insert(number, (absent.len(), it));
        for target in absent {
            if self.comparisons.waiting.contains_key(&number) {
                self.work(Work::ComparedKey { number, target }, state);
            }
        }
    }

    /// One key of a comparison has been read from disk.
    pub(super) fn on_compared_key(&mut self, number: u64, state: &mut NodeState) {
        let Some((awaited, _)) = self.comparisons.waiting.get_mut(&number) else { return };
        *awaited -= 1;
        if *awaited == 0
            && let Some((_, it)) = self.comparisons.waiting.remove(&number)
        {
            it.unpin(state);
            self.compare(it, state);
        }
    }

    pub(super) fn refuse_comparison(
        &mut self,
        number: u64,
        why: ReplicaError,
        state: &mut NodeState,
    ) {
        if let Some((_, it)) = self.comparisons.waiting.remove(&number) {
            it.unpin(state);
            state.queue_fence(FenceTask::Checked(it.job.vote, Err(why)));
        }
    }

    fn compare(&mut self, it: Comparison, state: &mut NodeState) {
        let ran_wall_ms = it.has_entry.then_some(it.check.ran_wall_ms);
        let (mut differing, mut reveals) = (Vec::new(), NOTHING);
        let read_locks = it.read_locks(state);
        for ((read, target), at) in it.check.reads.iter().zip(&it.targets).zip(0..) {
            // A ring change can have dropped a pinned key.
            let Some((held, batch)) = self.header_for_join(&target.data_key, state) else {
                differing.push(at);
                continue;
            };
            reveals = reveals.max(batch);
            if !state.confirms((target, held.as_ref()), read, ran_wall_ms)
                || misses_lock(target, it.job.vote.group.voting(), &read_locks, state)
                || (it.has_entry && !is_open(target, held.as_ref(), state))
            {
                differing.push(at);
            }
        }
        if !differing.is_empty() && state.keeps(FenceRule::Compare) {
            state.queue_fence(FenceTask::Differs(it.job.vote, differing));
        } else if it.has_entry {
            self.check_elements(it.job, state);
        } else {
            state.queue_fence(FenceTask::Confirmed(it.job.vote, reveals));
        }
    }
}
