//! Answers `MGET`, or a pipeline of `GET` and `MGET`, without a step. This node and one peer must be a majority of the
//! owners of all keys.
//!
//! 1. This node takes one digest of its cached copies, and sends the keys to the peer.
//! 2. The peer takes the same digest within one turn.
//! 3. This node takes its digest again. If all three are equal, a majority had these copies at the moment of step 2.
//!
//! Each time, every copy must be *free*: the replica would return it to a plain read at once. In any other case the request
//! goes to its leader. The read holds no value while it waits.
//!
//! The plain reads of an [`Action::GetEach`] need no common moment. They take their values in step 1 and skip step 3, so each
//! is an ordinary quorum read. If they fail, the router reads the keys separately.

use bytes::{Bytes, BytesMut};
use moim_commands::events::Class;
use moim_commands::program::ProgramResult;
use moim_commands::{Arguments, Reply};
use moim_core::NodeId;
use moim_core::hidden::is_hidden;
use moim_core::object::Header;
use moim_protocol::api::{Action, BatchId, Failure, Outcome, Request};
use moim_protocol::digests::{SnapshotDigest, SnapshotKeys};
use moim_protocol::message::{Message, OpId};
use moim_protocol::program::Program;
use moim_protocol::route::Route;
use moim_protocol::rule::FenceRule;
use moim_protocol::target::Target;
use moim_replication::quorums::{Job, Origin};
use moim_state::store::{CacheEntry, CacheHints};
use moim_state::node_state::{Task, Timer, Turn, expires_between};

use super::{Delivery, Operation};

/// The most bytes of the objects of one read. A larger read runs in a step, which shares a memory limit with other steps.
const OBJECT_BYTES_MAX: usize = 512 << 10;

/// A read needs this many times `read_retry_ms` until its deadline, so that most of its time remains for a step.
const RETRY_TIMES_MIN: u64 = 4;

/// The short values of a read share a buffer, which has this many bytes for each key at first.
const ROOM_BYTES: usize = 64;

/// A snapshot read in progress.
#[derive(Debug)]
pub(super) struct SnapshotOp {
    job: Job,
    request: Request,
    pub(super) peer: NodeId,
    asked_mono_ms: u64,
    /// The keys in the order of the commands' arguments.
    targets: Vec<Target>,
    hints: CacheHints,
    /// The digest of this node's copies and the store's count of ended holds, when the peer was asked.
    digest: SnapshotDigest,
    ended_holds: u64,
    /// The values of an [`Action::GetEach`], and its read that is sampled for staleness.
    values: Vec<Option<Bytes>>,
    sample: Option<(Target, Option<Header>)>,
}

/// A key as a command on strings sees it.
enum Content {
    Missing,
    String(Bytes),
    OtherType,
}

impl Content {
    #[inline]
    fn of(entry: &CacheEntry, copy: Option<&Header>, wall_ms: u64, room: &mut BytesMut) -> Self {
        match copy {
            Some(Header::Lww(version)) if version.is_live(wall_ms) => {
                Self::String(entry.value(version.header_bytes(), room))
            }
            Some(Header::Collection(collection)) if collection.is_live(wall_ms) => {
                let string = collection.as_string().and_then(|it| it.value().cloned());
                string.map_or(Self::OtherType, Self::String)
            }
            Some(Header::Siblings(_)) => Self::OtherType,
            Some(Header::Lww(_) | Header::Collection(_)) | None => Self::Missing,
        }
    }
}

/// Whether a program is one `GET` or `MGET`, whose reply depends only on the values.
fn reads_strings(program: &Program) -> bool {
    let [command] = &program.code.commands[..] else { return false };
    let command = command.borrow();
    ((command.is(0, "mget") && command.len() >= 2) || (command.is(0, "get") && command.len() == 2))
        && !program.code.is_transaction
        && program.code.caller.is_none()
        && program.watched.is_empty()
}

fn command_of(program: &Program) -> Arguments<'_> {
    program.code.commands[0].borrow()
}

/// Whether only a step can read this copy: it joins the blocks of a bitmap, and it publishes the event `expired`.
#[inline]
fn needs_step(target: &Target, copy: &Header, turn: &Turn) -> bool {
    matches!(copy, Header::Collection(it) if it.is_bitmap() || it.is_large())
        || turn.may_announce_expiry(target, copy)
}

/// Runs a program on the next contents. Returns `None` if its reply would be an error.
fn run(program: &Program, contents: &mut std::slice::IterMut<'_, Content>) -> Option<Outcome> {
    let value = |content: &mut Content| match content {
        Content::String(value) => Reply::Bulk(std::mem::take(value)),
        Content::Missing | Content::OtherType => Reply::Null,
    };
    let command = command_of(program);
    let reply = if command.is(0, "get") {
        value(contents.next().filter(|it| !matches!(it, Content::OtherType))?)
    } else {
        Reply::Array(contents.take(command.len() - 1).map(value).collect())
    };
    let bytes = reply.weight();
    if bytes > program.code.reply_bytes_max {
        return None;
    }
    let mut encoded = Vec::with_capacity(bytes);
    reply.encode(program.code.protocol, &mut encoded);
    Some(Outcome::Ran(ProgramResult::of(encoded)))
}

impl SnapshotOp {
    /// Returns the persisted keys, if all are valid and have the same owners.
    fn keys(&self, turn: &Turn) -> Option<SnapshotKeys> {
        let (admitted, namespace) = (&self.job.admitted, self.request.namespace);
        let scope = turn.placement.scope_of(admitted.target.place());
        let has_all = scope.partitions().len() == usize::from(turn.placement.partition_count());
        let locate = |key: &[u8]| {
            let partition = turn.placement.partition_of(namespace, key)?;
            let is_valid = !is_hidden(key) && key.len() as u64 <= admitted.pair_bytes_max;
            (is_valid && (has_all || scope.contains(partition))).then_some(partition)
        };
        if let Action::GetEach(names) = &self.request.action {
            return SnapshotKeys::new(namespace, names.borrow().skip(0), locate);
        }
        let names = self.request.action.programs().iter().flat_map(|it| command_of(it).skip(1));
        SnapshotKeys::new(namespace, names, locate)
    }

    fn is_plain(&self) -> bool {
        matches!(self.request.action, Action::GetEach(_))
    }

    /// Takes the first digest. Returns the keys for the peer, unless the request needs another path.
    fn begin(
        &mut self,
        mut is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut Turn) -> bool,
        turn: &mut Turn,
    ) -> Option<SnapshotKeys> {
        let keys = self.keys(turn)?;
        self.targets = keys.targets()?;
        self.hints = turn.store.locate(&self.targets);
        let values = if self.is_plain() { self.targets.len() } else { 0 };
        self.values.reserve(values);
        let mut room = BytesMut::with_capacity(values * ROOM_BYTES);
        let mut bytes = 0;
        for (target, &hint) in self.targets.iter().zip(&self.hints) {
            let entry = turn.store.read(&target.data_key, hint, turn.uptime_ms())?;
            let (header, batch) = (entry.header(), entry.batch());
            let copy = header.as_ref();
            bytes += entry.record_bytes();
            if values > 0 {
                match Content::of(entry, copy, self.job.admitted.admitted_wall_ms, &mut room) {
                    Content::Missing => self.values.push(None),
                    Content::String(value) => self.values.push(Some(value)),
                    Content::OtherType => return None,
                }
            }
            if bytes > OBJECT_BYTES_MAX
                || copy.is_some_and(|it| needs_step(target, it, turn))
                || !is_free(target, copy, batch, turn)
            {
                return None;
            }
            self.digest.push(copy);
        }
        Some(keys)
    }

    /// Returns the contents of the keys, if this node's copies have been the same and free since the read began.
    fn contents(
        &self,
        mut is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut Turn) -> bool,
        turn: &mut Turn,
    ) -> Option<Vec<Content>> {
        let admitted = &self.job.admitted;
        if admitted.record != turn.placement.version()
            || (self.ended_holds != turn.store.ended_holds
                && turn.keeps(FenceRule::SnapshotUndisturbed))
        {
            return None;
        }
        let (begun_ms, now_ms) = (admitted.admitted_wall_ms, turn.now.wall_ms);
        let checks_expiry = begun_ms < now_ms && turn.keeps(FenceRule::SnapshotUnexpired);
        let mut digest = SnapshotDigest::default();
        let mut contents = Vec::with_capacity(self.targets.len());
        let mut room = BytesMut::with_capacity(self.targets.len() * ROOM_BYTES);
        for (target, &hint) in self.targets.iter().zip(&self.hints) {
            let entry = turn.store.read(&target.data_key, hint, turn.uptime_ms())?;
            let (header, batch) = (entry.header(), entry.batch());
            let copy = header.as_ref();
            contents.push(Content::of(entry, copy, begun_ms, &mut room));
            let has_expired =
                checks_expiry && copy.is_some_and(|it| expires_between(it, begun_ms, now_ms));
            if has_expired || !is_free(target, copy, batch, turn) {
                return None;
            }
            digest.push(copy);
        }
        (digest == self.digest || !turn.keeps(FenceRule::SnapshotUnchanged)).then_some(contents)
    }

    /// Builds the replies, and counts the reads.
    fn outcome(&self, mut contents: Vec<Content>, turn: &mut Turn) -> Option<Outcome> {
        let rest = &mut contents.iter_mut();
        let outcome = match &self.request.action {
            Action::Run(program) => run(program, rest)?,
            pipeline => {
                let outcomes = pipeline.programs().iter().map(|it| run(it, rest));
                Outcome::Pipeline(outcomes.collect::<Option<_>>()?)
            }
        };
        for (target, content) in self.targets.iter().zip(&contents) {
            turn.limits.note_use(target, !matches!(content, Content::Missing), 1);
        }
        Some(outcome)
    }

    /// Takes the values of an [`Action::GetEach`], and counts each key as a request.
    fn take_values(&mut self, turn: &mut Turn) -> Option<Outcome> {
        if self.job.admitted.record != turn.placement.version() {
            return None;
        }
        for (target, value) in self.targets.iter().zip(&self.values) {
            turn.heat.count(target);
            turn.limits.note_use(target, value.is_some(), 1);
        }
        let count = self.values.len() as u64;
        turn.stats.reads += count;
        turn.routes.add(Route::Plain, count);
        turn.limits.meter(self.request.namespace).traffic.requests += count;
        Some(Outcome::Strings(std::mem::take(&mut self.values)))
    }
}

impl Delivery {
    /// Returns the peer to ask, if a request for a fenced step may try a snapshot read first.
    pub(super) fn snapshot_peer(
        &self,
        job: &Job,
        request: &Request,
        turn: &Turn,
    ) -> Option<NodeId> {
        let programs = request.action.programs();
        // The router sends a single key as a program only if a plain read cannot answer it.
        let fits = (programs.len() > 1 || programs.iter().any(|it| it.keys.len() > 1))
            && programs.iter().all(reads_strings);
        if fits { self.peer_for(job, request, turn) } else { None }
    }

    fn peer_for(&self, job: &Job, request: &Request, turn: &Turn) -> Option<NodeId> {
        let admitted = &job.admitted;
        let needed_ms = RETRY_TIMES_MIN * u64::from(turn.options.read_retry_ms);
        let fits = matches!(job.origin, Origin::Client(_))
            && admitted.sets.are_few()
            && admitted.sets.majority_reaches(admitted.r, &admitted.centres)
            && admitted.deadline_mono_ms >= turn.now.mono_ms + needed_ms
            && turn.notifier(request.namespace).is_none_or(|it| !it.classes.has(Class::Miss));
        if fits { self.quorums.fast_read_peer(admitted, turn) } else { None }
    }

    /// Starts an [`Action::GetEach`].
    pub(super) fn get_each(&mut self, job: Job, request: Request, turn: &mut Turn) {
        if job.admitted.needs_r() == 2
            && job.admitted.has_fenced_steps()
            && !turn.placement.is_consistent(request.namespace)
            && let Some(peer) = self.peer_for(&job, &request, turn)
        {
            self.begin_snapshot(job, request, peer, turn);
        } else {
            self.decline_each(job, turn);
        }
    }

    pub(super) fn decline_each(&mut self, job: Job, turn: &mut Turn) {
        self.quorums.finish(job.origin, Outcome::Strings(Vec::new()), turn);
    }

    pub(super) fn begin_snapshot(
        &mut self,
        job: Job,
        request: Request,
        peer: NodeId,
        turn: &mut Turn,
    ) {
        let op = SnapshotOp {
            job,
            request,
            peer,
            asked_mono_ms: turn.now.mono_ms,
            targets: Vec::new(),
            hints: CacheHints::new(),
            digest: SnapshotDigest::default(),
            ended_holds: turn.store.ended_holds,
            values: Vec::new(),
            sample: None,
        };
        let late_ms = turn.now.mono_ms + self.quorums.hedge_delay_ms(peer, turn);
        let id = self.register(late_ms, Operation::Snapshot(Box::new(op)), turn);
        turn.tasks.push_back(Task::ReadSnapshot(id));
    }

    /// Takes the digest of this node's copies, and asks the peer for its own.
    pub fn send_snapshot(
        &mut self,
        id: OpId,
        is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut Turn) -> bool,
        turn: &mut Turn,
    ) {
        let Some(Operation::Snapshot(op)) = self.operations.get_mut(id) else { return };
        let Some(keys) = op.begin(is_free, turn) else { return self.give_up_snapshot(id, turn) };
        if let Some(at) = self.quorums.sample_among(op.values.len(), turn) {
            let target = &op.targets[at];
            op.sample = Some((target.clone(), turn.store.peek_header(&target.data_key)));
        }
        turn.send_plain(op.peer, Message::ReadSnapshot(id, keys));
    }

    /// Handles the peer's reply.
    pub fn on_snapshot(
        &mut self,
        from: NodeId,
        id: OpId,
        digest: Option<SnapshotDigest>,
        is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut Turn) -> bool,
        turn: &mut Turn,
    ) {
        if !matches!(self.operations.get(id), Some(Operation::Snapshot(op)) if op.peer == from) {
            return;
        }
        let Some(Operation::Snapshot(mut op)) = self.operations.remove(id) else { return };
        self.quorums.observe_read(from, op.asked_mono_ms, turn);
        if digest.is_none_or(|it| it != op.digest && turn.keeps(FenceRule::SnapshotEqual)) {
            return self.fall_back(*op, turn);
        }
        let outcome = if op.is_plain() {
            op.take_values(turn)
        } else {
            op.contents(is_free, turn).and_then(|contents| op.outcome(contents, turn))
        };
        let Some(outcome) = outcome else { return self.fall_back(*op, turn) };
        let count = op.targets.len() as u64;
        turn.stats.replica_requests += count;
        turn.stats.cache_hits += count;
        turn.stats.batched_reads += count;
        if let Some(sample) = op.sample.take() {
            self.quorums.check_sample(&op.job.admitted, sample, from, turn);
        }
        let now_ms = turn.now.mono_ms;
        turn.rate_limiter.observe(now_ms, now_ms - op.job.admitted.started_mono_ms);
        self.quorums.finish(op.job.origin, outcome, turn);
    }

    /// Stops waiting for a silent peer after the delay of a hedge, and for a busy one after `read_retry_ms`.
    pub(super) fn on_late_snapshot(&mut self, id: OpId, op: Box<SnapshotOp>, turn: &mut Turn) {
        if let Some(reason) = turn.halted.clone() {
            return self.quorums.finish(
                op.job.origin,
                Outcome::Failed(Failure::Stopped(reason)),
                turn,
            );
        }
        let retry_ms = op.asked_mono_ms + u64::from(turn.options.read_retry_ms);
        if turn.peers.is_silent_since(op.peer, op.asked_mono_ms + 1) {
            turn.probe(op.peer, None);
        } else if turn.now.mono_ms < retry_ms {
            turn.timers.set(retry_ms, Timer::Deadline(id));
            return self.operations.insert(id, Operation::Snapshot(op));
        }
        self.quorums.observe_read(op.peer, op.asked_mono_ms, turn);
        self.fall_back(*op, turn);
    }

    /// Sends the request of a snapshot read to its leader, or back to the router.
    pub(super) fn give_up_snapshot(&mut self, id: OpId, turn: &mut Turn) {
        if let Some(Operation::Snapshot(op)) = self.operations.remove(id) {
            self.fall_back(*op, turn);
        }
    }

    fn fall_back(&mut self, op: SnapshotOp, turn: &mut Turn) {
        if op.is_plain() {
            return self.decline_each(op.job, turn);
        }
        let SnapshotOp { job, request, peer, .. } = op;
        if turn.now.mono_ms < job.admitted.deadline_mono_ms {
            return self.begin_attempts(job, request, turn);
        }
        let failure =
            Failure::Timeout { node: peer, waited_ms: job.admitted.waited_ms(turn.now.mono_ms) };
        self.quorums.finish(job.origin, Outcome::Failed(failure), turn);
    }
}
