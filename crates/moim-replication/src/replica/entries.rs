//! Checks and stores the entries of fenced steps. They wait for keys and elements like any other atomic write.

use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::StepWrite;
use moim_protocol::message::{OpId, WriteResult};
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_state::fence_tasks::{FenceTask, Latching, ReplicaJob, Storing};
use moim_state::node_state::{NOTHING, NodeState, Purpose};
use moim_state::read_latches::Reason;

use super::Replica;
use super::atomic_write::{Sender, Writes};
use super::comparisons::Comparison;
use super::join::stamps;

/// The reason why a write of an entry was not stored. An object that was superseded or forgotten has had its place in the
/// order of the key's writes.
pub(super) fn entry_refusal(result: WriteResult) -> Option<ReplicaError> {
    match result {
        WriteResult::Refused(why) if why != ReplicaError::Forgotten => Some(why),
        _ => None,
    }
}

impl Replica {
    /// Finds out whether this replica confirms a step's reads and could store its entry, and
    /// latches the keys.
    pub fn check_entry(
        &mut self,
        job: ReplicaJob,
        latching: Option<Latching>,
        state: &mut NodeState,
    ) {
        state.stats.replica_requests += job.writes.len() as u64;
        if let Err(why) = Self::admit_entry(&job, state) {
            return state.queue_fence(FenceTask::Checked(job.vote, Err(why)));
        }
        let Some(Latching { step, check }) = latching else {
            return self.check_elements(job, state);
        };
        let (group, reads) = (job.vote.group, check.as_ref().map_or(&[][..], |it| &it.reads));
        let locate = |key: &[u8]| match job.writes.binary_search_by(|it| it.target.key().cmp(key)) {
            Ok(at) => Some(job.writes[at].target.clone()),
            Err(_) => {
                state.placement.locate(group.namespace, key).filter(|it| state.placement.owns(it))
            }
        };
        let Some(targets) = reads.iter().map(|it| locate(&it.key)).collect::<Option<Vec<Target>>>()
        else {
            return state.queue_fence(FenceTask::Checked(job.vote, Err(ReplicaError::NotReady)));
        };
        state.stats.replica_requests += targets.len() as u64;
        if let Some(step) = step.filter(|_| state.keeps(FenceRule::VoterMarks)) {
            let keys = job.writes.iter().map(|write| &write.target).chain(&targets);
            state.read_latches.add((group, Reason::Step(step)), keys, state.now.mono_ms);
        }
        match check {
            Some(check) => {
                let comparison = Comparison { job, check, targets, has_entry: step.is_some() };
                self.begin_comparison(comparison, state);
            }
            None => self.check_elements(job, state),
        }
    }

    /// Ends the check of an entry, after the elements of its large collections are in memory.
    pub(super) fn check_elements(&mut self, job: ReplicaJob, state: &mut NodeState) {
        let is_served =
            |it: &StepWrite| state.completeness.serves(it.target.partition, it.target.namespace);
        if !job.writes.iter().all(is_served) {
            state.queue_fence(FenceTask::Checked(job.vote, Err(ReplicaError::NotReady)));
        } else if job.writes.iter().all(|write| write.stored.header.large().is_none()) {
            state.queue_fence(FenceTask::Checked(job.vote, Ok(job.writes)));
        } else {
            // The checked writes return without their reads.
            self.note_reads(&job.writes, state);
            self.begin_entry(job, false, state);
        }
    }

    /// Joins the objects of a chosen entry, in one batch.
    pub fn store_entry(&mut self, job: ReplicaJob, storing: Storing, state: &mut NodeState) {
        if storing.is_unchecked
            && let Err(why) = Self::admit_entry(&job, state)
        {
            return state.queue_fence(FenceTask::Stored(job.vote, Err(why)));
        }
        let start = state.store.batch_len();
        self.note_reads(&job.writes, state);
        if job.writes.len() > 1 {
            state.store.prefetch(job.writes.iter().map(|it| (&it.target, true)));
        }
        if job.writes.iter().all(|write| self.is_ready_for(write, state)) {
            self.store_at_once(job, state);
        } else {
            self.begin_entry(job, true, state);
        }
        if storing.may_wait {
            state.delay_writes_from(start);
        }
    }

    /// Remembers which version each overwrite or creation has replaced. A plain write that the step has missed must not rank before it.
    fn note_reads(&mut self, writes: &[StepWrite], state: &NodeState) {
        for write in writes.iter().filter(|_| state.keeps(FenceRule::Missed)) {
            if let Some(read) = write.read
                && let Some((stamp, _)) = stamps(&write.stored.header)
            {
                self.recent.note_step(stamp, read, true);
            }
        }
    }

    fn store_at_once(&mut self, job: ReplicaJob, state: &mut NodeState) {
        let (mut refusal, mut reveals) = (None, NOTHING);
        state.store.pause_eviction(true);
        for StepWrite { target, stored, .. } in job.writes {
            let (held, batch) = self.pinned_header(&target.data_key, state);
            let (result, batch) =
                self.join_write(target, None, (held.as_ref(), batch), stored, state);
            refusal = refusal.or_else(|| entry_refusal(result));
            reveals = reveals.max(batch);
        }
        state.store.pause_eviction(false);
        state.queue_fence(FenceTask::Stored(job.vote, refusal.map_or(Ok(reveals), Err)));
    }

    /// Whether this owner can join a write without waiting for its key or for elements.
    fn is_ready_for(&self, write: &StepWrite, state: &NodeState) -> bool {
        let key = &write.target.data_key;
        write.stored.header.large().is_none()
            && state.placement.owns_place(write.target.place())
            && !self.loads.has(key)
            && state
                .store
                .cached_header(key)
                .is_some_and(|(held, _)| held.is_none_or(|it| it.large().is_none()))
    }

    fn admit_entry(job: &ReplicaJob, state: &mut NodeState) -> Result<(), ReplicaError> {
        let namespace = job.vote.group.namespace;
        if let Some(deadline_mono_ms) = job.deadline_mono_ms {
            // The leader admitted its steps while its disk kept up.
            if job.vote.round.ballot.node != state.own() {
                let bytes = || job.writes.iter().map(|it| it.stored.encoded.len()).sum::<usize>();
                Self::check_behind(deadline_mono_ms, bytes, state)?;
            }
            if state.placement.is_switching(namespace) && !job.writes.is_empty() {
                return Err(ReplicaError::NotReady);
            }
        }
        job.writes.iter().try_for_each(|write| {
            // No other step of the group can run before an entry that may be chosen, not even one that frees space.
            if job.deadline_mono_ms.is_some() {
                let purpose = if write.frees_room { Purpose::WriteBack } else { Purpose::Ordinary };
                state.check_ceiling(&write.target, &write.stored.header)?;
                state.check_room(&write.stored.header, write.stored.encoded.len(), purpose)?;
            }
            Self::check_kind(namespace, &write.stored.header, state)?;
            Self::check_skew(write.stored.header.written(), state)
        })
    }

    fn begin_entry(&mut self, job: ReplicaJob, is_chosen: bool, state: &mut NodeState) {
        let ReplicaJob { vote, writes, source, deadline_mono_ms } = job;
        let longest_ms = state.now.mono_ms + u64::from(state.options.request_timeout_max_ms);
        let objects = writes.into_iter().map(|it| (OpId(0), it.target, it.stored)).collect();
        let writes = Writes::Sent { sender: Sender::Fence { vote, source, is_chosen }, objects };
        self.begin_atomic(writes, deadline_mono_ms.unwrap_or(longest_ms), state);
    }
}
