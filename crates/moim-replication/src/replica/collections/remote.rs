//! Keeps fetches from other data centres apart from the local work on a collection.
//!
//! Every job starts in the *local* queue of its key. It moves to the *remote* queue if it must fetch
//! from another data centre. That queue has its own transfer and memory, and never locks the key.
//!
//! A write in the remote queue outlives its request, like a repair. Otherwise a slow fetch would
//! store nothing, the deltas behind it would expire, and the next delta would find another gap.
//! Such a write asks the owners in this data centre first.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::Collection;
use moim_protocol::api::ReplicaError;
use moim_protocol::rule::RegionRule;
use moim_protocol::target::{Passage, Target};
use moim_state::node_state::NodeState;
use moim_state::owners::Owners;

use super::needs::REPAIR_MS;
use super::progress::Source;
use super::{CollectionTransfers, Job, Need, Waiter};
use crate::replica::{Replica, Work};

/// A delta waits this many milliseconds for its base, which may be on its way from another sender.
const GAP_MS: u64 = 250;

/// So does the repair of a state that was written within this many milliseconds.
const RECENT_MS: u64 = 2_000;

/// The remote queues get this part of `catch_up_waiting_bytes_max`.
const WAITING_PART: u64 = 2;

/// Identifies one of the two queues of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    pub(super) key: Bytes,
    pub(super) is_remote: bool,
}

impl QueueId {
    pub(super) fn local(key: &Bytes) -> Self {
        Self { key: key.clone(), is_remote: false }
    }

    pub(super) fn both(key: &Bytes) -> [Self; 2] {
        [false, true].map(|is_remote| Self { key: key.clone(), is_remote })
    }

    pub(super) fn other(&self) -> Self {
        Self { key: self.key.clone(), is_remote: !self.is_remote }
    }

    /// The source under which the progress of its fetches is recorded.
    pub(super) fn source(&self) -> Source {
        if self.is_remote { Source::Remote } else { Source::Peer }
    }
}

/// The state of a write that may outlive its request.
#[derive(Debug)]
pub(super) struct Background {
    /// The earliest start of its fetch.
    fetch_mono_ms: u64,
    /// The owners in this data centre that may have the state. The last one is asked first.
    local_sources: Owners,
}

/// Whether a fetch from `source` belongs in the remote queue.
pub(super) fn is_remote(target: &Target, source: NodeId, state: &NodeState) -> bool {
    source != state.own()
        && !state.is_near(source)
        && state.placement.merges_across_centres(target.namespace)
        && state.keeps(RegionRule::RemoteFetches)
}

impl Job {
    fn stub(&self) -> Option<&Collection> {
        if let Need::Incoming(stub) = &self.need { Some(stub) } else { None }
    }

    /// Whether deltas that are on their way may make a fetch unnecessary.
    fn expects_deltas(&self, state: &NodeState) -> bool {
        let Some(stub) = self.stub() else { return false };
        let is_repair =
            matches!(&self.waiter, Waiter::Work(it) if matches!(**it, Work::Merge { .. }));
        let is_recent = state.now.wall_ms < stub.written().millis() + RECENT_MS;
        stub.has_mergeable_delta() || (is_repair && is_recent)
    }

    /// The node that the stub of a background write names.
    fn background_source(&self) -> Option<NodeId> {
        self.background.as_ref()?;
        Some(self.stub()?.location()?.node)
    }
}

impl CollectionTransfers {
    /// Returns the node from which the first job fetches, or `None` if the job should wait.
    pub(super) fn next_source(
        &mut self,
        queue: &QueueId,
        named: NodeId,
        state: &NodeState,
    ) -> Option<NodeId> {
        // The result of the last fetch may still be merging, and may close the gap.
        let is_merging = self
            .keys
            .get(&queue.other())
            .is_some_and(|local| local.jobs.iter().any(|job| matches!(job.need, Need::Join(_))));
        let Some(background) = &mut self.first_job(queue)?.background else { return Some(named) };
        if is_merging || state.now.mono_ms < background.fetch_mono_ms {
            return None;
        }
        background.local_sources.retain(|node| state.can_supply(*node));
        Some(background.local_sources.last().copied().unwrap_or(named))
    }
}

impl Replica {
    /// Moves the first job of a queue to the other queue of its key.
    pub(super) fn move_job(&mut self, from: &QueueId, state: &mut NodeState) {
        let bytes_max = state.options.catch_up_waiting_bytes_max / WAITING_PART;
        if !from.is_remote && self.collection_transfers.remote_bytes >= bytes_max {
            return self.end_job(from, Err(ReplicaError::Overloaded), state);
        }
        let Some((mut job, catch_up)) = self.collection_transfers.pop(from) else { return };
        let target = catch_up.target.clone();
        if job.background.is_none() && self.extend_write(&mut job, state) {
            let mut local_sources = state.placement.owners_of(&target);
            local_sources.retain(|node| *node != state.own() && state.is_near(*node));
            let fetch_mono_ms =
                state.now.mono_ms + if job.expects_deltas(state) { GAP_MS } else { 0 };
            job.background = Some(Background { fetch_mono_ms, local_sources });
        }
        self.collection_transfers.push(&from.other(), &target, job, state);
        if from.is_remote {
            self.collection_transfers.tick_within(1, state);
        }
    }

    /// Gives a job the deadline of a repair. Returns false if the job is no write that merges.
    fn extend_write(&mut self, job: &mut Job, state: &NodeState) -> bool {
        let until_mono_ms = state.now.mono_ms + REPAIR_MS;
        match &mut job.waiter {
            Waiter::Work(work) => match &mut **work {
                Work::Join { asker, .. } | Work::Merge { asker, .. }
                    if matches!(asker.passage, Passage::Plain) =>
                {
                    asker.until_mono_ms = until_mono_ms;
                }
                _ => return false,
            },
            Waiter::Atomic(number, _) if self.atomic_writes.extend(*number, until_mono_ms) => {}
            Waiter::Atomic(..) | Waiter::Read(..) | Waiter::Load(_) => return false,
        }
        job.until_mono_ms = until_mono_ms;
        true
    }

    /// Lets the first job try its next source. After the last one, the job fails. So do the next
    /// writes from the same node, because each would repeat the fetch. Repair brings them later.
    pub(super) fn fail_remote_fetch(
        &mut self,
        queue: &QueueId,
        why: &ReplicaError,
        state: &mut NodeState,
    ) {
        let Some(job) = self.collection_transfers.first_job(queue) else { return };
        if job.background.as_mut().is_some_and(|it| it.local_sources.pop().is_some()) {
            return;
        }
        let source = job.background_source();
        self.end_job(queue, Err(why.clone()), state);
        while let Some(job) = self.collection_transfers.first_job(queue)
            && source.is_some()
            && job.background_source() == source
        {
            self.end_job(queue, Err(why.clone()), state);
        }
    }
}
