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
//! The plain reads of an [`Action::GetEach`] take their values in step 1. If they need no common moment, they skip step 3, so
//! each is an ordinary quorum read. If they fail, the router reads the keys in another way.

use bytes::{Bytes, BytesMut};
use moim_commands::events::Class;
use moim_commands::program::ProgramResult;
use moim_commands::{Arguments, Reply, Value};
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
use moim_state::node_state::{NodeState, Task, Timer, expires_between};
use moim_state::store::{CacheEntry, CacheHints};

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
    values: Vec<Option<Value>>,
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

/// Adds the flags, the nonce and the deadline of a copy to its string.
#[inline]
fn item_of(copy: Option<&Header>, bytes: Bytes) -> Option<Value> {
    match copy? {
        Header::Lww(it) => {
            let (expires_ms, item, implied_nonce) = (it.expires_ms, it.item, it.implied_nonce());
            Some(Value { bytes, expires_ms, item, implied_nonce })
        }
        Header::Collection(counter) => Value::of(&counter.as_string()?),
        Header::Siblings(_) => None,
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
fn needs_step(target: &Target, copy: &Header, state: &NodeState) -> bool {
    matches!(copy, Header::Collection(it) if it.is_bitmap() || it.is_large())
        || state.may_announce_expiry(target, copy)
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
    fn keys(&self, state: &NodeState) -> Option<SnapshotKeys> {
        let (admitted, namespace) = (&self.job.admitted, self.request.namespace);
        let scope = state.placement.scope_of(admitted.target.place(), admitted.voting);
        let has_all = scope.partitions().len() == usize::from(state.placement.partition_count());
        let locate = |key: &[u8]| {
            let partition = state.placement.partition_of(namespace, key)?;
            let is_valid = !is_hidden(key) && key.len() as u64 <= admitted.pair_bytes_max;
            (is_valid && (has_all || scope.contains(partition))).then_some(partition)
        };
        if let Action::GetEach(names, _) = &self.request.action {
            return SnapshotKeys::new(namespace, names.borrow().skip(0), locate);
        }
        let names = self.request.action.programs().iter().flat_map(|it| command_of(it).skip(1));
        SnapshotKeys::new(namespace, names, locate)
    }

    fn is_plain(&self) -> bool {
        matches!(self.request.action, Action::GetEach(..))
    }

    /// Takes the first digest. Returns the keys for the peer, unless the request needs another path.
    fn begin(
        &mut self,
        mut is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut NodeState) -> bool,
        state: &mut NodeState,
    ) -> Option<SnapshotKeys> {
        let keys = self.keys(state)?;
        self.targets = keys.targets()?;
        self.hints = state.store.locate(&self.targets);
        let values = if self.is_plain() { self.targets.len() } else { 0 };
        self.values.reserve(values);
        let mut room = BytesMut::with_capacity(values * ROOM_BYTES);
        let mut bytes = 0;
        for (target, &hint) in self.targets.iter().zip(&self.hints) {
            let entry = state.store.read(&target.data_key, hint, state.uptime_ms())?;
            let (header, batch) = (entry.header(), entry.batch());
            let copy = header.as_ref();
            bytes += entry.record_bytes();
            if values > 0 {
                match Content::of(entry, copy, self.job.admitted.admitted_wall_ms, &mut room) {
                    Content::Missing => self.values.push(None),
                    Content::String(value) => self.values.push(Some(item_of(copy, value)?)),
                    Content::OtherType => return None,
                }
            }
            if bytes > OBJECT_BYTES_MAX
                || copy.is_some_and(|it| needs_step(target, it, state))
                || !is_free(target, copy, batch, state)
            {
                return None;
            }
            self.digest.push(copy);
        }
        Some(keys)
    }

    /// Returns the contents of the keys, if this node's copies have been the same and free since the read began.
    /// An [`Action::GetEach`] has its values already, and gets none.
    fn contents(
        &self,
        mut is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut NodeState) -> bool,
        state: &mut NodeState,
    ) -> Option<Vec<Content>> {
        let admitted = &self.job.admitted;
        if admitted.record != state.placement.version()
            || (self.ended_holds != state.store.ended_holds
                && state.keeps(FenceRule::SnapshotUndisturbed))
        {
            return None;
        }
        let (begun_ms, now_ms) = (admitted.admitted_wall_ms, state.now.wall_ms);
        let checks_expiry = begun_ms < now_ms && state.keeps(FenceRule::SnapshotUnexpired);
        let mut digest = SnapshotDigest::default();
        let wanted = if self.is_plain() { 0 } else { self.targets.len() };
        let mut contents = Vec::with_capacity(wanted);
        let mut room = BytesMut::with_capacity(wanted * ROOM_BYTES);
        for (target, &hint) in self.targets.iter().zip(&self.hints) {
            let entry = state.store.read(&target.data_key, hint, state.uptime_ms())?;
            let (header, batch) = (entry.header(), entry.batch());
            let copy = header.as_ref();
            if wanted > 0 {
                contents.push(Content::of(entry, copy, begun_ms, &mut room));
            }
            let has_expired =
                checks_expiry && copy.is_some_and(|it| expires_between(it, begun_ms, now_ms));
            if has_expired || !is_free(target, copy, batch, state) {
                return None;
            }
            digest.push(copy);
        }
        (digest == self.digest || !state.keeps(FenceRule::SnapshotUnchanged)).then_some(contents)
    }

    /// Builds the replies, and counts the reads.
    fn outcome(&self, mut contents: Vec<Content>, state: &mut NodeState) -> Option<Outcome> {
        let rest = &mut contents.iter_mut();
        let outcome = match &self.request.action {
            Action::Run(program) => run(program, rest)?,
            pipeline => {
                let outcomes = pipeline.programs().iter().map(|it| run(it, rest));
                Outcome::Pipeline(outcomes.collect::<Option<_>>()?)
            }
        };
        for (target, content) in self.targets.iter().zip(&contents) {
            state.limits.note_use(target, !matches!(content, Content::Missing), 1);
        }
        Some(outcome)
    }

    /// Takes the values of an [`Action::GetEach`], and counts each key as a request.
    fn take_values(&mut self, state: &mut NodeState) -> Option<Outcome> {
        if self.job.admitted.record != state.placement.version() {
            return None;
        }
        for (target, value) in self.targets.iter().zip(&self.values) {
            state.count_command(target, true);
            state.limits.note_use(target, value.is_some(), 1);
        }
        state.routes.add(Route::Plain, self.values.len() as u64);
        Some(Outcome::Strings(std::mem::take(&mut self.values)))
    }
}

impl Delivery {
    /// Returns the peer to ask, if a request for a fenced step may try a snapshot read first.
    pub(super) fn snapshot_peer(
        &self,
        job: &Job,
        request: &Request,
        state: &NodeState,
    ) -> Option<NodeId> {
        let programs = request.action.programs();
        // The router sends a single key as a program only if a plain read cannot answer it.
        let fits = (programs.len() > 1 || programs.iter().any(|it| it.keys.len() > 1))
            && programs.iter().all(reads_strings);
        if fits { self.peer_for(job, request, state) } else { None }
    }

    fn peer_for(&self, job: &Job, request: &Request, state: &NodeState) -> Option<NodeId> {
        let admitted = &job.admitted;
        let needed_ms = RETRY_TIMES_MIN * u64::from(state.options.read_retry_ms);
        let fits = matches!(job.origin, Origin::Client(_))
            && admitted.sets.are_few()
            && admitted.sets.majority_reaches(admitted.r, &admitted.centres)
            && admitted.deadline_mono_ms >= state.now.mono_ms + needed_ms
            && state.notifier(request.namespace).is_none_or(|it| !it.classes.has(Class::Miss));
        if fits { self.quorums.fast_read_peer(admitted, state) } else { None }
    }

    /// Starts an [`Action::GetEach`].
    pub(super) fn get_each(&mut self, job: Job, request: Request, state: &mut NodeState) {
        if job.admitted.needs_r() == 2
            && job.admitted.asks_voters()
            && !state.placement.is_consistent(request.namespace)
            && let Some(peer) = self.peer_for(&job, &request, state)
        {
            self.begin_snapshot(job, request, peer, state);
        } else {
            self.decline_each(job, state);
        }
    }

    pub(super) fn decline_each(&mut self, job: Job, state: &mut NodeState) {
        self.quorums.finish(job.origin, Outcome::Strings(Vec::new()), state);
    }

    pub(super) fn begin_snapshot(
        &mut self,
        job: Job,
        request: Request,
        peer: NodeId,
        state: &mut NodeState,
    ) {
        let op = SnapshotOp {
            job,
            request,
            peer,
            asked_mono_ms: state.now.mono_ms,
            targets: Vec::new(),
            hints: CacheHints::new(),
            digest: SnapshotDigest::default(),
            ended_holds: state.store.ended_holds,
            values: Vec::new(),
            sample: None,
        };
        let late_ms = state.now.mono_ms + self.quorums.hedge_delay_ms(peer, state);
        let id = self.register(late_ms, Operation::Snapshot(Box::new(op)), state);
        state.tasks.push_back(Task::ReadSnapshot(id));
    }

    /// Takes the digest of this node's copies, and asks the peer for its own.
    pub fn send_snapshot(
        &mut self,
        id: OpId,
        is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut NodeState) -> bool,
        state: &mut NodeState,
    ) {
        let Some(Operation::Snapshot(op)) = self.operations.get_mut(id) else { return };
        let Some(keys) = op.begin(is_free, state) else { return self.give_up_snapshot(id, state) };
        if let Some(at) = self.quorums.sample_among(op.values.len(), state) {
            let target = &op.targets[at];
            op.sample = Some((target.clone(), state.store.peek_header(&target.data_key)));
        }
        state.send_plain(op.peer, Message::ReadSnapshot(id, keys));
    }

    /// Handles the peer's reply.
    pub fn on_snapshot(
        &mut self,
        from: NodeId,
        id: OpId,
        digest: Option<SnapshotDigest>,
        is_free: impl FnMut(&Target, Option<&Header>, BatchId, &mut NodeState) -> bool,
        state: &mut NodeState,
    ) {
        if !matches!(self.operations.get(id), Some(Operation::Snapshot(op)) if op.peer == from) {
            return;
        }
        let Some(Operation::Snapshot(mut op)) = self.operations.remove(id) else { return };
        self.quorums.observe_read(from, op.asked_mono_ms, state);
        if digest.is_none_or(|it| it != op.digest && state.keeps(FenceRule::SnapshotEqual)) {
            return self.fall_back(*op, state);
        }
        let outcome = if let Action::GetEach(_, at_one_moment) = op.request.action {
            let is_valid = !at_one_moment || op.contents(is_free, state).is_some();
            is_valid.then(|| op.take_values(state)).flatten()
        } else {
            op.contents(is_free, state).and_then(|contents| op.outcome(contents, state))
        };
        let Some(outcome) = outcome else { return self.fall_back(*op, state) };
        let count = op.targets.len() as u64;
        state.stats.replica_requests += count;
        state.stats.cache_hits += count;
        state.stats.batched_reads += count;
        if let Some(sample) = op.sample.take() {
            self.quorums.check_sample(&op.job.admitted, sample, from, state);
        }
        let now_ms = state.now.mono_ms;
        state.rate_limiter.observe(now_ms, now_ms - op.job.admitted.started_mono_ms);
        self.quorums.finish(op.job.origin, outcome, state);
    }

    /// Stops waiting for a silent peer after the delay of a hedge, and for a busy one after `read_retry_ms`.
    pub(super) fn on_late_snapshot(
        &mut self,
        id: OpId,
        op: Box<SnapshotOp>,
        state: &mut NodeState,
    ) {
        if let Some(reason) = state.halted.clone() {
            return self.quorums.finish(
                op.job.origin,
                Outcome::Failed(Failure::Stopped(reason)),
                state,
            );
        }
        let retry_ms = op.asked_mono_ms + u64::from(state.options.read_retry_ms);
        if state.peers.is_silent_since(op.peer, op.asked_mono_ms + 1) {
            state.probe(op.peer, None);
        } else if state.now.mono_ms < retry_ms {
            state.timers.set(retry_ms, Timer::Deadline(id));
            return self.operations.insert(id, Operation::Snapshot(op));
        }
        self.quorums.observe_read(op.peer, op.asked_mono_ms, state);
        self.fall_back(*op, state);
    }

    /// Sends the request of a snapshot read to its leader, or back to the router.
    pub(super) fn give_up_snapshot(&mut self, id: OpId, state: &mut NodeState) {
        if let Some(Operation::Snapshot(op)) = self.operations.remove(id) {
            self.fall_back(*op, state);
        }
    }

    fn fall_back(&mut self, op: SnapshotOp, state: &mut NodeState) {
        if op.is_plain() {
            return self.decline_each(op.job, state);
        }
        let SnapshotOp { job, request, peer, .. } = op;
        if state.now.mono_ms < job.admitted.deadline_mono_ms {
            return self.begin_attempts(job, request, state);
        }
        let failure =
            Failure::Timeout { node: peer, waited_ms: job.admitted.waited_ms(state.now.mono_ms) };
        self.quorums.finish(job.origin, Outcome::Failed(failure), state);
    }
}
