//! Checks and stores the entries of fenced steps. They wait for keys and elements like any other atomic write.

use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::StepWrite;
use moim_protocol::message::{OpId, WriteResult};
use moim_state::fence_tasks::{FenceTask, ReplicaJob};
use moim_state::turn::{Purpose, Turn};

use super::Replica;
use super::atomic_write::{Sender, Writes};

impl Replica {
    /// Finds out whether this replica could store an entry, and gets the elements for that into memory.
    pub fn check_entry(&mut self, job: ReplicaJob, turn: &mut Turn) {
        turn.stats.replica_requests += job.writes.len() as u64;
        let admitted = Self::admit_entry(&job, turn);
        if admitted.is_err() || job.writes.iter().all(|write| write.stored.header.large().is_none())
        {
            return turn.queue_fence(FenceTask::Checked(job.vote, admitted.map(|()| job.writes)));
        }
        self.begin_entry(job, false, turn);
    }

    /// Joins the objects of a chosen entry, in one batch.
    pub fn store_entry(&mut self, mut job: ReplicaJob, turn: &mut Turn) {
        let is_alone = job.writes.len() == 1;
        let Some(write) = job.writes.pop_if(|write| is_alone && self.is_ready_for(write, turn))
        else {
            return self.begin_entry(job, true, turn);
        };
        // A single key needs no pin, because no other write can evict it before the join.
        let (held, batch) = self.pinned_header(&write.target.data_key, turn);
        let result =
            match self.join_write(write.target, None, (held.as_ref(), batch), write.stored, turn) {
                (WriteResult::Refused(why), _) if why != ReplicaError::Forgotten => Err(why),
                (_, batch) => Ok(batch),
            };
        turn.queue_fence(FenceTask::Stored(job.vote, result));
    }

    /// Whether this owner can join a write without waiting for its key or for elements.
    fn is_ready_for(&self, write: &StepWrite, turn: &Turn) -> bool {
        let key = &write.target.data_key;
        write.stored.header.large().is_none()
            && turn.placement.owns_place(write.target.place())
            && !self.loads.has(key)
            && turn.store.peek_header(key).is_some_and(|held| held.large().is_none())
    }

    fn admit_entry(job: &ReplicaJob, turn: &mut Turn) -> Result<(), ReplicaError> {
        let namespace = job.vote.place.namespace;
        if let Some(deadline_mono_ms) = job.deadline_mono_ms {
            // The leader admitted its steps while its disk kept up.
            if job.vote.round.ballot.node != turn.own() {
                Self::check_behind(deadline_mono_ms, turn)?;
            }
            if turn.placement.is_switching(namespace) && !job.writes.is_empty() {
                return Err(ReplicaError::NotReady);
            }
        }
        job.writes.iter().try_for_each(|write| {
            // No other step of the group can run before an entry that may be chosen, not even one that frees space.
            if job.deadline_mono_ms.is_some() {
                let purpose = if write.frees_room { Purpose::WriteBack } else { Purpose::Ordinary };
                turn.check_ceiling(&write.target, &write.stored.header)?;
                turn.check_room(&write.stored.header, write.stored.encoded.len(), purpose)?;
            }
            Self::check_kind(namespace, &write.stored.header, turn)?;
            Self::check_skew(write.stored.header.written(), turn)
        })
    }

    fn begin_entry(&mut self, job: ReplicaJob, is_chosen: bool, turn: &mut Turn) {
        let ReplicaJob { vote, writes, source, deadline_mono_ms } = job;
        let longest_ms = turn.now.mono_ms + u64::from(turn.options.request_timeout_max_ms);
        let objects = writes.into_iter().map(|it| (OpId(0), it.target, it.stored)).collect();
        let writes = Writes::Sent { sender: Sender::Fence { vote, source, is_chosen }, objects };
        self.begin_atomic(writes, deadline_mono_ms.unwrap_or(longest_ms), turn);
    }
}
