//! Merges the damaged copies of several owners, after a forced recovery has accepted their losses.
//!
//! Anti-entropy and the copy of a group need an intact source. If there is none, each damaged copy may still have data
//! that the others have lost. This part reads the records of all owners, and keeps the data that any of them has.
//!
//! One job runs at a time. An interrupted job resumes at the key that it was merging.
//!
//! The merge of a collection has these costs:
//!
//! - It reads a paged copy up to three times, with one request at a time. If branches are lost, it
//!   reads the copy once more for every 30,000 leaves below them.
//! - It needs about 10 MiB for each copy, and 20 bytes for each patched page.
//! - It holds an unpaged copy in memory outside the budget, and sorts it within one turn.
//! - After a restart, it reads its current collection again.
//!
//! | file | contents |
//! |---|---|
//! | `reads` | asking owners for their records, and answering such requests |
//! | `set_aside` | restoring or discarding the objects that a salvage has set aside in available namespaces |
//! | `group` | completing the keys of a consistent group |
//! | `collection` | merging the rows of one large collection |
//! | `progress` | telling new work from repeated work |

mod collection;
mod group;
mod progress;
mod reads;
mod set_aside;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::merkle::Place;
use moim_protocol::api::DiskRoom;
use moim_protocol::consensus::State;
use moim_protocol::message::OpId;
use moim_protocol::recovery::{GroupCopy, RawChunk, RawRead};
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::Owners;

use self::group::GroupJob;
use self::progress::Progress;
use self::reads::{Round, Supplier};
use self::set_aside::SetAsideJob;

/// A job gives up after this many milliseconds without an answer.
pub(crate) const ANSWER_MS: u32 = 60_000;

/// The shortest interval between two searches for work, in milliseconds.
const SEARCH_MS: u64 = 400;

/// A job pauses while this part of `unsynced_bytes_max` waits for the disk.
const UNSYNCED_PART: u64 = 8;

/// This node's jobs, and the reads of other owners' jobs.
#[derive(Debug, Default)]
pub(crate) struct SalvageMerge {
    job: Option<(Job, Wait)>,
    /// The groups that wait for their job, each with the owners to read.
    groups: Vec<(Place, Owners)>,
    next_search_mono_ms: u64,
    supplier: Supplier,
    progress: Progress,
}

#[derive(Debug)]
enum Job {
    SetAside(Box<SetAsideJob>),
    Group(Box<GroupJob>),
}

/// The event that a job waits for. The numbers are monotonic times in milliseconds.
#[derive(Debug)]
enum Wait {
    Until(u64),
    Chunks(Round),
    /// The replica's answer to [`Action::Join`], until this time.
    Join(OpId, u64),
}

/// A job's next step.
enum Next {
    /// The job continues with one chunk for each of these reads.
    Read(Vec<(NodeId, RawRead)>),
    /// The job continues with rows of a paged copy. Such reads have no order, so each has its key and a number.
    Fetch(NodeId, RawRead, (Bytes, u64)),
    /// The job continues in a later turn.
    Yield,
    /// The job continues when the replica has joined this object into the copy with this data key.
    Join(Bytes, Bytes),
    /// The job has ended.
    End(Option<Action>),
}

/// Work for another part of the node.
pub(crate) enum Action {
    /// The replica must join this object into the copy with this data key.
    Join(OpId, Bytes, Bytes),
    /// The group must apply its accepted entry before its keys are merged.
    ApplyAccepted(Place),
    /// The group must take a copy of this intact owner.
    Replace(Place, NodeId),
    /// The group's keys are merged, and have this state.
    Adopt(Place, State),
}

impl SalvageMerge {
    /// The part that answers the reads of other nodes' jobs.
    pub(crate) fn supplier(&mut self) -> &mut Supplier {
        &mut self.supplier
    }

    /// Looks for work, unless earlier work is left.
    pub(crate) fn search(
        &mut self,
        groups: impl FnOnce() -> Vec<(Place, Owners)>,
        state: &NodeState,
    ) {
        if self.is_idle() && state.now.mono_ms >= self.next_search_mono_ms {
            self.next_search_mono_ms = state.now.mono_ms + SEARCH_MS;
            self.groups = groups();
            self.job =
                SetAsideJob::new(state).map(|it| (Job::SetAside(Box::new(it)), Wait::Until(0)));
            if self.is_idle() {
                self.progress.clear();
            }
        }
    }

    /// The monotonic time in milliseconds at which the salvage merge last made progress.
    pub(crate) fn moved_mono_ms(&self) -> u64 {
        self.progress.moved_mono_ms
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.job.is_none() && self.groups.is_empty()
    }

    /// Takes the next step if it is due. `own_copy` describes this node's copy of a group.
    pub(crate) fn advance(
        &mut self,
        own_copy: impl Fn(Place) -> Option<GroupCopy>,
        state: &mut NodeState,
    ) -> Option<Action> {
        let is_behind =
            state.store.unsynced_bytes() > state.options.unsynced_bytes_max / UNSYNCED_PART;
        if is_behind || state.halted.is_some() || state.disk_room == DiskRoom::Exhausted {
            return None;
        }
        if self.job.is_none() {
            let (place, owners) = self.groups.pop()?;
            self.job = Some((Job::Group(Box::new(GroupJob::new(place, owners))), Wait::Until(0)));
        }
        let ((job, wait), now_ms) = (self.job.as_mut()?, state.now.mono_ms);
        let chunks = match wait {
            Wait::Until(until_ms) | Wait::Join(_, until_ms) if now_ms < *until_ms => return None,
            Wait::Until(_) => Some(Vec::new()),
            Wait::Join(..) => None,
            Wait::Chunks(round) if round.has_failed(state) => None,
            Wait::Chunks(round) => Some(round.take_chunks(state)?),
        };
        let next = match (job, chunks) {
            (Job::SetAside(job), Some(chunks)) => job.advance(chunks, state),
            (Job::SetAside(job), None) => job.skip(),
            (Job::Group(job), Some(chunks)) => job.advance(chunks, own_copy(job.place), state),
            (Job::Group(_), None) => Next::End(None),
        };
        // This node may answer itself within the turn, so no input may follow.
        state.timers.set(now_ms + 1, Timer::Updates);
        match next {
            Next::Read(reads) => {
                for (owner, read) in &reads {
                    if self.progress.is_new(*owner, read) {
                        self.supplier.progress += 1;
                        self.progress.moved_mono_ms = now_ms;
                    }
                }
                *wait = Wait::Chunks(Round::begin(reads, state));
            }
            Next::Fetch(owner, read, (key, number)) => {
                if self.progress.is_new_fetch(key, number) {
                    self.supplier.progress += 1;
                    self.progress.moved_mono_ms = now_ms;
                }
                *wait = Wait::Chunks(Round::begin(vec![(owner, read)], state));
            }
            Next::Yield => *wait = Wait::Until(now_ms + 1),
            Next::Join(key, object) => {
                let op = state.next_op();
                *wait = Wait::Join(op, now_ms + u64::from(ANSWER_MS));
                return Some(Action::Join(op, key, object));
            }
            Next::End(action) => {
                self.job = None;
                return action;
            }
        }
        None
    }

    /// Handles an owner's answer to a read.
    pub(crate) fn on_chunk(&mut self, from: NodeId, op: OpId, chunk: RawChunk, state: &NodeState) {
        self.progress.note_report(from, chunk.progress, state.now.mono_ms);
        if let Some((_, Wait::Chunks(round))) = &mut self.job {
            round.on_chunk(from, op, chunk);
        }
    }

    /// Handles the replica's answer to [`Action::Join`]. Other operations are ignored.
    pub(crate) fn on_joined(&mut self, op: OpId, is_stored: bool) {
        if let Some((_, wait)) = &mut self.job
            && matches!(wait, Wait::Join(awaited, _) if *awaited == op)
        {
            *wait = if is_stored { Wait::Until(0) } else { Wait::Join(op, 0) };
        }
    }
}
