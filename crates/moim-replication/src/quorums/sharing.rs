//! Lets concurrent reads of one key share a quorum read, so that a hot key costs its owners little
//! more than a cold one.
//!
//! A quorum read sees every write that was acknowledged before it began, so it can answer all reads
//! that had arrived by then. While one is in progress, further reads of the key at the same level
//! wait, and the next quorum read answers all of them. Reads that arrive in the same turn share at
//! once, because they all arrived before the turn began.
//!
//! The next quorum read begins when the previous one ends or is late (see `hedge`), or when
//! [`READERS_MAX`] reads are waiting. It also begins when a write of the key arrives.
//! A read therefore waits at most `read_retry_ms`, and a read with
//! less than twice that time left does not wait at all. The deadlines of reads that share are at
//! most that far apart, and the earliest applies to all of them.
//!
//! A key that only one client reads at a time costs an entry in a fixed-size table and no
//! allocation. Reads for an update are never shared, because they must see this node's own copy.

use moim_protocol::api::{Failure, Outcome};
use moim_protocol::message::OpId;
use moim_protocol::mutations::Mutation;
use moim_protocol::target::Target;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{Job, Operation, Origin, Quorums};

/// The maximum number of reads that share one quorum read. They are all answered in one turn, which
/// delays other work.
pub const READERS_MAX: usize = 1_024;

/// The size of the table of latest quorum reads. If a hot key loses its entry to another key, it
/// soon gets it back.
const PLACES: usize = 512;

/// One of the reads that share a quorum read.
#[derive(Debug)]
pub struct Reader {
    pub(super) origin: Origin,
    pub(super) started_mono_ms: u64,
    pub(super) admitted_wall_ms: u64,
}

/// The latest quorum read of a key.
#[derive(Clone, Copy, Debug)]
struct LatestRead {
    hash: u32,
    /// Whether reads are waiting for it. In that case no other key may take over the entry.
    is_awaited: bool,
    op: OpId,
}

const NOBODY: LatestRead = LatestRead { hash: 0, is_awaited: false, op: OpId(0) };

/// The quorum reads that other reads may share or wait for.
#[derive(Debug)]
pub(crate) struct Sharing {
    places: Box<[LatestRead]>,
    /// The last operation before this turn.
    before_turn: OpId,
    /// The number of reads that share another read's operation.
    readers: usize,
}

impl Default for Sharing {
    fn default() -> Self {
        Self { places: vec![NOBODY; PLACES].into(), before_turn: OpId(0), readers: 0 }
    }
}

impl Sharing {
    pub(super) fn begin_turn(&mut self, last_op: OpId) {
        self.before_turn = last_op;
    }

    /// The number of reads in progress that have no operation of their own.
    pub(super) fn readers(&self) -> usize {
        self.readers
    }

    /// Records that this many reads that shared a quorum read were answered.
    pub(super) fn answered(&mut self, readers: usize) {
        debug_assert!(readers > 1, "a single read is not shared");
        self.readers -= readers - 1;
    }

    /// Records a new quorum read that later reads may wait for.
    #[inline]
    pub(super) fn note(&mut self, target: &Target, op: OpId) {
        let hash = target.hash();
        let place = self.place(hash);
        if !place.is_awaited {
            *place = LatestRead { hash, is_awaited: false, op };
        }
    }

    fn place(&mut self, hash: u32) -> &mut LatestRead {
        &mut self.places[hash as usize % PLACES]
    }

    /// The latest quorum read of a key with this hash, if known.
    fn last(&mut self, target: &Target) -> Option<LatestRead> {
        let hash = target.hash();
        Some(*self.place(hash)).filter(|place| place.hash == hash)
    }

    /// The id of that read, which may have ended.
    pub(super) fn latest_op(&mut self, target: &Target) -> Option<OpId> {
        self.last(target).map(|latest| latest.op)
    }

    fn forget(&mut self, target: &Target, op: OpId) {
        let place = self.place(target.hash());
        if place.op == op {
            *place = NOBODY;
        }
    }

    /// Whether a quorum read began in this turn, and therefore after all of the turn's requests
    /// arrived.
    fn is_of_this_turn(&self, op: OpId) -> bool {
        op.0.wrapping_sub(self.before_turn.0).cast_signed() > 0
    }

    /// Adds a read to the quorum read of `shared`.
    fn add(&mut self, shared: &mut Job, job: Job, state: &mut NodeState) {
        debug_assert!(!shared.is_full(), "too many reads share one quorum read");
        let reader = |job: Job| Reader {
            origin: job.origin,
            started_mono_ms: job.admitted.started_mono_ms,
            admitted_wall_ms: job.admitted.admitted_wall_ms,
        };
        self.readers += 1;
        state.stats.reads_shared += 1;
        let deadline_mono_ms = &mut shared.admitted.deadline_mono_ms;
        *deadline_mono_ms = job.admitted.deadline_mono_ms.min(*deadline_mono_ms);
        if let Origin::Readers(readers) = &mut shared.origin {
            return readers.push(reader(job));
        }
        let origin = std::mem::replace(&mut shared.origin, Origin::Nobody);
        let (started_mono_ms, admitted_wall_ms) =
            (shared.admitted.started_mono_ms, shared.admitted.admitted_wall_ms);
        let first = Reader { origin, started_mono_ms, admitted_wall_ms };
        shared.origin = Origin::Readers(vec![first, reader(job)]);
    }
}

impl Job {
    fn is_full(&self) -> bool {
        matches!(&self.origin, Origin::Readers(readers) if readers.len() >= READERS_MAX)
    }
}

/// Whether one quorum read can answer both requests: they have the same key and level, and similar
/// deadlines.
fn are_alike(first: &AdmittedRequest, second: &AdmittedRequest, apart_ms: u64) -> bool {
    let deadlines = first.deadline_mono_ms..=first.deadline_mono_ms.saturating_add(apart_ms);
    first.target == second.target
        && first.r == second.r
        && deadlines.contains(&second.deadline_mono_ms)
}

impl Quorums {
    /// Starts a client's read, sharing a quorum read with other reads of the key if possible.
    pub fn read_or_share(&mut self, job: Job, state: &mut NodeState) {
        let wait_ms_max = u64::from(state.options.read_retry_ms);
        let has_time = job.admitted.deadline_mono_ms >= state.now.mono_ms + 2 * wait_ms_max;
        let last = self.sharing.last(&job.admitted.target).filter(|_| has_time);
        let Some(LatestRead { op: id, .. }) = last else { return self.begin_read(job, state) };
        let read = match self.operations.get_mut(id) {
            Some(Operation::Read(read))
                if are_alike(read.admitted(), &job.admitted, wait_ms_max) =>
            {
                read
            }
            _ => return self.begin_read(job, state),
        };
        let joins = self.sharing.is_of_this_turn(id) || state.has_bug(Mutation::LateReadersJoin);
        if joins && !read.job.is_full() {
            return self.sharing.add(&mut read.job, job, state);
        }
        let Some(next) = &mut read.next else {
            self.sharing.place(job.admitted.target.hash()).is_awaited = true;
            read.next = Some(Box::new(job));
            return;
        };
        self.sharing.add(next, job, state);
        if next.is_full() {
            self.begin_next(id, state);
        }
    }

    /// Starts the reads that are waiting for this key, so that they precede a write that arrived
    /// after them.
    pub fn begin_reads_before(&mut self, target: &Target, state: &mut NodeState) {
        if let Some(place) = self.sharing.last(target).filter(|place| place.is_awaited) {
            self.begin_next(place.op, state);
        }
    }

    /// Stops reads from waiting for this quorum read, and starts the next one if any were waiting.
    pub(super) fn begin_next(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Read(read)) = self.operations.get_mut(id) else { return };
        self.sharing.forget(&read.job.admitted.target, id);
        let next = read.next.take();
        self.begin_waiting(next, state);
    }

    /// Starts the reads that were waiting for a quorum read that has ended.
    pub(super) fn read_ended(&mut self, id: OpId, next: Option<Box<Job>>, state: &mut NodeState) {
        if let Some(next) = &next {
            self.sharing.forget(&next.admitted.target, id);
        }
        self.begin_waiting(next, state);
    }

    fn begin_waiting(&mut self, next: Option<Box<Job>>, state: &mut NodeState) {
        let Some(mut job) = next else { return };
        if let Some(reason) = state.halted.clone() {
            return self.finish(job.origin, Outcome::Failed(Failure::Stopped(reason)), state);
        }
        // These reads have sent nothing yet and did not hold back the low watermark, so they begin
        // now.
        job.admitted.begun = state.clock.last();
        self.begin_read(*job, state);
    }

    /// Gives the same outcome to all reads that shared a quorum read or its write-back.
    pub(super) fn finish_readers(
        &mut self,
        readers: Vec<Reader>,
        outcome: &Outcome,
        state: &mut NodeState,
    ) {
        self.sharing.answered(readers.len());
        for reader in readers {
            self.finish(reader.origin, outcome.clone(), state);
        }
    }
}
