//! A fake node for the conversation tests, backed by a map.
//!
//! Requests for keys that begin with `!` fail. The clock moves only when a test moves it. Writes are slower than reads,
//! so that tests notice a pipeline that relies on the node to keep its order.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use moim_commands::program::{ProgramResult, Unfinished};
use moim_commands::{Keys, NewValue};
use moim_core::clock::{Actor, Dot, Epoch, Hlc, VersionVector};
use moim_core::merkle::Slice;
use moim_core::object::{
    Author, Collection, Content, Contents, Context, Object, Siblings, Stamp, Version,
};
use moim_core::quorum::Level;
use moim_core::ring::{Member, Partition, PartitionCount, Ring, Slot};
use moim_core::{MachineId, NamespaceId, NodeId};
use moim_node::api::{
    Action, CountsPage, Expiry, Failure, Found, Inspection, Intent, KeysPage, NotReady,
    PartitionValues, Queue, ReplicaCopy, ReplicaError,
};
use moim_node::consistent::{Change, ChangeKind, Changes, Operation, Token};
use moim_node::keyspace::key_hash;
use moim_node::membership::{FeatureLevel, MemberInfo, Record};
use moim_node::namespace::{Conflict, Namespace, Namespaces, Slots};
use moim_node::program::{Program, Watched, outcome_of};
use moim_node::pubsub::{ChannelEvent, ChannelRequest, Subscriptions};
use moim_node::status::{MemberState, PeerState, PeerView};
use moim_node::{Now, Outcome, Request};
use tokio::sync::Notify;

use moim_script::{Limits, ScriptRunner};

use crate::handle::ChannelListener;

/// When the fake's clock begins, in Unix milliseconds.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// Few partitions make scans of the whole store quick.
const PARTITIONS: u64 = 256;

/// Partitions in one page of counts.
const COUNTS_PER_PAGE: usize = 3;

type Waiting = (Request, Box<dyn FnOnce(Outcome)>);

/// The fake.
pub(crate) struct FakeNode {
    wall_ms: Cell<u64>,
    state: RefCell<State>,
    queue: RefCell<VecDeque<Waiting>>,
    late: RefCell<VecDeque<Waiting>>,
    work: Notify,
    record: RefCell<Rc<Record>>,
    namespaces: Namespaces,
    peers: RefCell<Vec<PeerState>>,
    ready: Cell<bool>,
    scripts: OnceCell<ScriptRunner>,
    /// Whether a member runs release 1.
    pub(crate) has_first_release: Cell<bool>,
    /// The keys of the first requests, in the order in which they were answered.
    pub(crate) answered: RefCell<Vec<Bytes>>,
    pub(crate) programs_run: Cell<usize>,
    /// The token of the request whose callback is running.
    pub(crate) reply_token: Cell<Option<Token>>,
    /// The tokens that requests have carried.
    pub(crate) tokens_received: RefCell<Vec<Token>>,
    /// The most requests that were in progress at once.
    pub(crate) most_in_progress: Cell<usize>,
    filling: Cell<bool>,
    pub(crate) subscriptions: RefCell<Subscriptions>,
    pub(crate) channel_listener: ChannelListener,
}

impl std::fmt::Debug for FakeNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FakeNode")
    }
}

#[derive(Default)]
struct State {
    objects: BTreeMap<(NamespaceId, Bytes), Object>,
    writes: u64,
    /// The writes of strings in consistent namespaces.
    log: Vec<(NamespaceId, Change)>,
}

impl FakeNode {
    /// Node 1 of three, with the namespaces `0` to `15`, `carts` (siblings), `short` (a default expiry), `jobs`
    /// (consistent) and `locks` (consistent, one slot).
    pub(crate) fn new() -> Rc<Self> {
        let mut numbered = Namespace::new("0");
        numbered.max_pair_bytes = Some(1 << 20);
        let mut carts = Namespace::new("carts");
        carts.conflict = Conflict::Siblings;
        let mut short = Namespace::new("short");
        short.ttl_ms = Some(60_000);
        (carts.max_pair_bytes, short.max_pair_bytes) = (Some(10_240), Some(10_240));
        let jobs = Namespace::new("jobs").consistent();
        let locks = Namespace { slots: Slots::One, ..Namespace::new("locks").consistent() };
        Rc::new(Self {
            wall_ms: Cell::new(BEGIN_MS),
            state: RefCell::default(),
            queue: RefCell::default(),
            late: RefCell::default(),
            work: Notify::new(),
            record: RefCell::new(Rc::new(record(1))),
            namespaces: Namespaces::new(&numbered, vec![carts, short, jobs, locks]).unwrap(),
            peers: RefCell::new(vec![PeerState::Up; 2]),
            ready: Cell::new(true),
            scripts: OnceCell::new(),
            has_first_release: Cell::new(false),
            answered: RefCell::default(),
            programs_run: Cell::new(0),
            reply_token: Cell::new(None),
            tokens_received: RefCell::default(),
            most_in_progress: Cell::new(0),
            filling: Cell::new(false),
            subscriptions: RefCell::default(),
            channel_listener: ChannelListener::default(),
        })
    }

    /// Answers requests for ever: reads in a turn, writes in the one after.
    pub(crate) async fn run(self: Rc<Self>) {
        loop {
            self.work.notified().await;
            let late = self.late.take();
            let now = self.queue.take();
            for (request, reply) in now {
                if matches!(
                    request.action,
                    Action::Get
                        | Action::Peek
                        | Action::Fetch
                        | Action::Inspect
                        | Action::Keys { .. }
                        | Action::Count { .. }
                ) {
                    self.conclude(&request, reply);
                } else {
                    self.late.borrow_mut().push_back((request, reply));
                    self.work.notify_one();
                }
            }
            for (request, reply) in late {
                self.conclude(&request, reply);
            }
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn submit(&self, request: Request, reply: Box<dyn FnOnce(Outcome)>) {
        self.queue.borrow_mut().push_back((request, reply));
        let in_progress = self.queue.borrow().len() + self.late.borrow().len();
        self.most_in_progress.update(|most| most.max(in_progress));
        self.work.notify_one();
    }

    /// Runs a request and its callback. A token's stamp is the number of writes so far.
    fn conclude(&self, request: &Request, reply: Box<dyn FnOnce(Outcome)>) {
        let outcome = self.answer(request);
        let has_token =
            |it: &&Namespace| it.is_consistent() && !matches!(outcome, Outcome::Failed(_));
        let token = self.namespaces.get(request.namespace).filter(has_token).map(|policy| Token {
            namespace: policy.id().0,
            partition: self
                .record
                .borrow()
                .ring
                .partitions()
                .of(policy.slot_of(&request.key))
                .get(),
            stamp: Hlc::from_u64(self.state.borrow().writes),
        });
        self.reply_token.set(token);
        reply(outcome);
        self.reply_token.set(None);
    }

    /// Answers at once, for this node's subscribers alone.
    pub(crate) fn submit_to_channels(&self, request: ChannelRequest) {
        let mut subscriptions = self.subscriptions.borrow_mut();
        let events = match request {
            ChannelRequest::Publish { id, publication } => {
                self.answered.borrow_mut().push(publication.channel.clone());
                let audiences = subscriptions.audiences(&publication, &mut 0);
                let count = audiences.iter().map(|it| it.subscribers.len() as u64).sum();
                let published = id.map(|id| ChannelEvent::Published(id, count));
                published
                    .into_iter()
                    .chain([ChannelEvent::Deliver(publication, audiences)])
                    .collect()
            }
            ChannelRequest::Relay { .. } => panic!("calls to peers need real nodes"),
            ChannelRequest::Survey { id, survey, .. } => {
                vec![ChannelEvent::Surveyed(id, subscriptions.survey(&survey, &mut 0))]
            }
        };
        drop(subscriptions);
        self.channel_listener.tell(events);
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono_ms: self.wall_ms.get(), wall_ms: self.wall_ms.get() }
    }

    pub(crate) fn advance(&self, ms: u64) {
        self.wall_ms.set(self.wall_ms.get() + ms);
    }

    pub(crate) fn own() -> MemberInfo {
        member(1)
    }

    pub(crate) fn record<T>(&self, look: impl FnOnce(Option<&Record>) -> T) -> T {
        let record = Rc::clone(&self.record.borrow());
        if self.ready.get() { look(Some(&record)) } else { look(None) }
    }

    pub(crate) fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    pub(crate) fn peers(&self) -> Vec<PeerView> {
        let states = self.peers.borrow();
        let peers = (2..).zip(states.iter());
        peers
            .map(|(number, state)| PeerView {
                info: member(number),
                state: *state,
                since_mono_ms: 0,
                tasks: 0,
                hints: 0,
            })
            .collect()
    }

    /// Peers that are not connected count as down.
    pub(crate) fn agreed(&self, node: NodeId) -> MemberState {
        let peers = self.peers();
        let peer = peers.iter().find(|peer| peer.info.member.node == node);
        match peer.map(|peer| peer.state) {
            Some(PeerState::Unreachable) => MemberState::Down,
            Some(PeerState::Silent | PeerState::Skipped) => MemberState::Suspect,
            Some(PeerState::Up) | None => MemberState::Alive,
        }
    }

    pub(crate) fn present(&self) -> Vec<NodeId> {
        let peers = self.peers();
        let peers = peers.iter().map(|peer| peer.info.member.node);
        let peers = peers.filter(|&node| self.agreed(node) != MemberState::Down);
        std::iter::once(Self::own().member.node).chain(peers).collect()
    }

    pub(crate) fn readiness(&self) -> Result<(), Failure> {
        self.admission()?;
        let filling = Failure::NotReady(NotReady::Refilling { filled: 1, partitions: 256 });
        if self.filling.get() { Err(filling) } else { Ok(()) }
    }

    pub(crate) fn admission(&self) -> Result<(), Failure> {
        let founding = Failure::NotReady(NotReady::Founding { met: 1, expected: 3 });
        if self.ready.get() { Ok(()) } else { Err(founding) }
    }

    /// Makes a peer (2 or 3) look so from here.
    pub(crate) fn set_peer(&self, number: usize, state: PeerState) {
        self.peers.borrow_mut()[number - 2] = state;
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.ready.set(ready);
    }

    /// The node serves while it gets back what it has lost.
    pub(crate) fn fill(&self) {
        self.filling.set(true);
    }

    /// Adopts the same ring under a new version.
    pub(crate) fn set_ring_version(&self, version: u64) {
        *self.record.borrow_mut() = Rc::new(record(version));
    }

    pub(crate) fn scripts(&self) -> &ScriptRunner {
        self.scripts.get_or_init(|| crate::resp::script_runner(Limits::default()))
    }

    fn answer(&self, request: &Request) -> Outcome {
        if self.answered.borrow().len() < 10 {
            self.answered.borrow_mut().push(request.key.clone());
        }
        let is_program = matches!(request.action, Action::Run(_) | Action::Pipeline(_));
        self.programs_run.set(self.programs_run.get() + usize::from(is_program));
        if let Some(failure) = failure_of(request) {
            return Outcome::Failed(failure);
        }
        let Some(namespace) = self.namespaces.get(request.namespace) else {
            return Outcome::Failed(Failure::NoSuchNamespace);
        };
        let state = &mut *self.state.borrow_mut();
        let mut work = Work { state, namespace, request, wall_ms: self.wall_ms.get() };
        work.answer(&self.record.borrow(), self.scripts())
    }
}

/// One request at work.
struct Work<'a> {
    state: &'a mut State,
    namespace: &'a Namespace,
    request: &'a Request,
    wall_ms: u64,
}

impl Work<'_> {
    fn answer(&mut self, record: &Record, scripts: &ScriptRunner) -> Outcome {
        let answered = match &self.request.action {
            Action::Get | Action::Peek | Action::Fetch => Ok(Outcome::Found(self.found())),
            Action::Idle => Ok(Outcome::Idle { seconds: u32::MAX }),
            Action::Put { value, expiry, context } => {
                self.put(value.clone().into_value(), *expiry, context.as_ref())
            }
            Action::Delete { context } => self.delete(context.as_ref()),
            Action::Update(update) => {
                let key = self.request.key.clone();
                Ok(self.step(|keys| update.apply(keys, &key)))
            }
            Action::Run(program) => Ok(self.run(program, scripts)),
            Action::Pipeline(programs) => Ok(self.pipeline(programs, scripts)),
            Action::Inspect => Ok(self.inspect(record)),
            Action::Keys { .. } => Ok(Outcome::Keys(self.keys(record))),
            Action::Count { from } => Ok(Outcome::Counts(self.counts(record, *from))),
            Action::Objects { .. } => unreachable!("no Redis command reads pages of objects"),
            Action::Heat => Ok(Outcome::Heat(Vec::new())),
            Action::Consistent(operation) => Ok(self.changes(operation)),
        };
        answered.unwrap_or_else(Outcome::Failed)
    }

    /// Answers a watch at once, as if its wait were over.
    fn changes(&self, operation: &Operation) -> Outcome {
        let Operation::Changes(watch) = operation else {
            unreachable!("no Redis command has a precondition")
        };
        let (key, position) = (&self.request.key, Hlc::from_u64(self.state.writes));
        let is_wanted = |(namespace, change): &&(NamespaceId, Change)| {
            *namespace == self.request.namespace
                && change.stamp > watch.after.unwrap_or(position)
                && (change.key == key || watch.is_prefix && change.key.starts_with(key))
        };
        let changes = self.state.log.iter().filter(is_wanted).map(|(_, it)| it.clone()).collect();
        Outcome::Changes(Changes { changes, position })
    }

    fn partition_of(&self, record: &Record, key: &[u8]) -> Partition {
        record.ring.partitions().of(self.namespace.slot_of(key))
    }

    fn place(&self) -> (NamespaceId, Bytes) {
        (self.request.namespace, self.request.key.clone())
    }

    fn found(&self) -> Found {
        let Some(object) = self.state.objects.get(&self.place()) else { return Found::default() };
        let collection = object.collection(self.wall_ms).cloned();
        let summary = collection.iter().map(|it| Version {
            content: Content::Value(Bytes::new()),
            ..it.summary().without_value()
        });
        let versions = object.live(self.wall_ms).cloned().chain(summary).collect();
        Found { context: Some(object.context()), versions, collection, from_disk: false }
    }

    /// A fresh version.
    fn version(&mut self, content: Content, expires_ms: u64) -> Version {
        self.state.writes += 1;
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 7, serial: 0 } };
        Version {
            written: Hlc::from_u64(Hlc::from_millis(self.wall_ms).as_u64() + self.state.writes),
            dot: Dot { actor, counter: self.state.writes },
            created_ms: self.wall_ms,
            expires_ms,
            content,
            base: None,
            item: moim_core::object::ItemMeta::NONE,
        }
    }

    fn put(
        &mut self,
        value: Bytes,
        expiry: Expiry,
        context: Option<&Context>,
    ) -> Result<Outcome, Failure> {
        let pair_bytes = (self.request.key.len() + value.len()) as u64;
        let limit_bytes = self.namespace.pair_bytes_max();
        if pair_bytes > limit_bytes {
            return Err(Failure::TooLarge { pair_bytes, limit_bytes });
        }
        let expires_ms = match expiry {
            Expiry::Never => 0,
            Expiry::At(at_ms) if at_ms <= self.wall_ms => return self.delete(context),
            Expiry::At(at_ms) => at_ms,
            Expiry::Default => self.namespace.ttl_ms.map_or(0, |ttl_ms| self.wall_ms + ttl_ms),
        };
        self.write(Content::Value(value), expires_ms, context)
    }

    fn delete(&mut self, context: Option<&Context>) -> Result<Outcome, Failure> {
        let seen = self.found().context;
        self.write(Content::Deleted, 0, context.or(seen.as_ref()))
    }

    fn write(
        &mut self,
        content: Content,
        expires_ms: u64,
        context: Option<&Context>,
    ) -> Result<Outcome, Failure> {
        let version = self.version(content, expires_ms);
        if self.namespace.is_consistent() {
            let kind = version.value().cloned().map_or(ChangeKind::Deleted, ChangeKind::Set);
            let (stamp, key) = (Hlc::from_u64(self.state.writes), self.request.key.clone());
            self.state.log.push((self.request.namespace, Change { stamp, key, kind }));
        }
        let written = version.written;
        let object = match self.namespace.conflict {
            Conflict::Lww => Object::Lww(version),
            Conflict::Siblings => Object::Siblings(self.with_sibling(version, context)?),
        };
        let context = object.context();
        self.state.objects.insert(self.place(), object);
        Ok(Outcome::Written { context, version: written })
    }

    fn revise(&mut self, contents: &Contents, independent: bool) -> Outcome {
        let Version { written, dot, .. } = self.version(Content::Deleted, 0);
        let epoch = Epoch { run: dot.counter, serial: 1 };
        let author = Author {
            time: written,
            wall_ms: self.wall_ms,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent,
            kept: None,
            fresh: Actor { epoch, ..dot.actor },
        };
        let held = self.state.objects.get(&self.place());
        let object = Object::Collection(Collection::revise(held, contents, &author));
        let context = object.context();
        self.state.objects.insert(self.place(), object);
        Outcome::Written { context, version: written }
    }

    fn with_sibling(
        &self,
        version: Version,
        context: Option<&Context>,
    ) -> Result<Siblings, Failure> {
        let seen = match context {
            None => VersionVector::new(),
            Some(Context::Siblings(seen)) => seen.clone(),
            Some(Context::Lww(_)) => return Err(Failure::BadContext),
        };
        let mut siblings = match self.state.objects.get(&self.place()) {
            Some(Object::Siblings(siblings)) => siblings.clone(),
            _ => Siblings::new(),
        };
        match version.content {
            Content::Value(_) => siblings.put(version, &seen),
            _ => siblings.delete(version.dot, version.written, &seen),
        }
        Ok(siblings)
    }

    /// The same work, for another key.
    fn on<T>(&mut self, key: &Bytes, act: impl FnOnce(&mut Work<'_>) -> T) -> T {
        let request = Request { key: key.clone(), ..self.request.clone() };
        let (namespace, wall_ms) = (self.namespace, self.wall_ms);
        act(&mut Work { state: self.state, namespace, request: &request, wall_ms })
    }

    /// Runs no more than three programs, so that the connection has to send the others again.
    fn pipeline(&mut self, programs: &[Program], scripts: &ScriptRunner) -> Outcome {
        let mut outcomes = Vec::new();
        for program in programs.iter().take(3) {
            outcomes.push(self.run(program, scripts));
            if outcomes.last().is_some_and(Outcome::needs_more) {
                break;
            }
        }
        Outcome::Pipeline(outcomes)
    }

    fn run(&mut self, program: &Program, mut scripts: &ScriptRunner) -> Outcome {
        for then in &program.watched {
            let now = self.on(&program.keys[then.key], |work| Watched::new(0, &work.found(), 0));
            if then.context != now.context || then.live != now.live {
                return Outcome::Ran(ProgramResult::WatchedKeyChanged);
            }
        }
        self.step(|keys| Outcome::Ran(program.code.run(keys, &mut scripts)))
    }

    /// Does what the owner of a slot does with a request that is alone in its step.
    fn step(&mut self, mut run: impl FnMut(&mut Keys) -> Outcome) -> Outcome {
        let mut keys = Keys::new(
            self.namespace.rules(self.namespace.slot_of(&self.request.key), FeatureLevel::LATEST),
        );
        if self.namespace.is_consistent() {
            keys.set_fencing_number(self.state.writes + 1);
        }
        let outcome = loop {
            keys.begin(self.wall_ms);
            let outcome = run(&mut keys);
            match keys.end() {
                Ok(()) => break outcome,
                Err(Unfinished::Refused(refusal)) => return outcome_of(refusal),
                Err(Unfinished::Unread(unread)) => {
                    for key in unread {
                        let held = self.on(&key, |work| work.found().held());
                        keys.load(key, held);
                    }
                }
            }
        };
        for edit in keys.into_edits().filter(|edit| edit.changed) {
            let written = self.on(&edit.key, |work| match edit.value {
                NewValue::Collection(contents) => Ok(work.revise(&contents, edit.independent)),
                NewValue::String(value) => work.write(
                    Content::Value(value.bytes),
                    value.expires_ms,
                    work.found().context.as_ref(),
                ),
                NewValue::Deleted => work.delete(None),
            });
            written.unwrap();
        }
        outcome
    }

    fn inspect(&self, record: &Record) -> Outcome {
        let partition = record.ring.partition_of(&self.request.key);
        let held = match self.state.objects.get(&self.place()) {
            None => ReplicaCopy::Missing,
            Some(object) => ReplicaCopy::Held(object.context(), object.versions().to_vec(), None),
        };
        let owners = record.ring.owners_of(partition, 3);
        let copy = |owner: NodeId| match owner {
            NodeId(3) => (owner, ReplicaCopy::Unknown(ReplicaError::Unreachable)),
            _ => (owner, held.clone()),
        };
        Outcome::Inspected(Inspection {
            slot: Slot::of_key(&self.request.key).get(),
            partition: partition.get(),
            copies: owners.map(copy).collect(),
        })
    }

    /// A few partitions at a time, so that whoever asks has to go on.
    fn counts(&self, record: &Record, from: Partition) -> CountsPage {
        let mut held: BTreeMap<Partition, BTreeMap<Slice, u64>> = BTreeMap::new();
        for ((namespace, key), object) in &self.state.objects {
            if *namespace == self.request.namespace {
                for version in object.version_headers().filter(|it| it.is_live(self.wall_ms)) {
                    let slices = held.entry(self.partition_of(record, key)).or_default();
                    *slices.entry(Slice::of(&version)).or_default() += 1;
                }
            }
        }
        let mut held = held.split_off(&from).into_iter();
        let values = |(partition, slices): (Partition, BTreeMap<Slice, u64>)| PartitionValues {
            partition,
            agreed: true,
            slices: slices.into_iter().collect(),
        };
        let partitions = held.by_ref().take(COUNTS_PER_PAGE).map(values).collect();
        CountsPage { partitions, next: held.next().map(|(partition, _)| partition) }
    }

    fn keys(&self, record: &Record) -> KeysPage {
        let Action::Keys { partition, from_hash, limit } = self.request.action else {
            unreachable!()
        };
        let held = self.state.objects.iter().filter(|((namespace, key), object)| {
            *namespace == self.request.namespace
                && self.partition_of(record, key) == partition
                && object.created_ms(self.wall_ms).is_some()
        });
        let mut keys: Vec<_> = held.map(|((_, key), _)| (key_hash(key), key.clone())).collect();
        keys.retain(|(hash, _)| *hash >= from_hash);
        keys.sort();
        let next_hash = keys.get(usize::from(limit)).map(|(hash, _)| *hash);
        keys.truncate(limit.into());
        KeysPage { keys: keys.into_iter().map(|(_, key)| key).collect(), next_hash }
    }
}

fn failure_of(request: &Request) -> Option<Failure> {
    let is_read =
        matches!(request.action, Action::Get | Action::Peek | Action::Fetch | Action::Idle);
    let intent = if is_read { Intent::Read } else { Intent::Write };
    let level = match intent {
        Intent::Read => request.r,
        Intent::Write => request.w,
    };
    let missing =
        vec![(NodeId(2), ReplicaError::Unreachable), (NodeId(3), ReplicaError::NoAnswer(1_000))];
    Some(match &*request.key {
        b"!unavailable" => {
            let level = level.unwrap_or(Level::Quorum);
            let needed = level.resolve(3);
            Failure::Unavailable { intent, level, needed, got: 1.min(needed - 1), missing }
        }
        b"!timeout" => Failure::Timeout { node: NodeId(2), waited_ms: 1_000 },
        b"!outranked" => Failure::Outranked { node: NodeId(2), waited_ms: 3 },
        b"!overloaded" => Failure::Overloaded { queue: Queue::Operations, limit: 100_000 },
        b"!huge" => Failure::TooLarge { pair_bytes: 17 << 20, limit_bytes: 10_240 },
        b"!founding" => Failure::NotReady(NotReady::Founding { met: 1, expected: 3 }),
        b"!stopping" => Failure::NotReady(NotReady::Stopping),
        b"!stopped" => Failure::Stopped("no space left on device".to_owned()),
        b"!noquorum" | b"!noquorum2" => Failure::NoQuorum { owners: 3, reachable: 1 },
        b"!undeletable" if matches!(request.action, Action::Delete { .. }) => {
            Failure::NoQuorum { owners: 3, reachable: 1 }
        }
        b"!novote" => Failure::NoQuorum { owners: 3, reachable: 2 },
        b"!undecided" => Failure::Undecided { waited_ms: 1_000 },
        b"!gone" => Failure::HistoryGone,
        b"!namespace" => Failure::NoSuchNamespace,
        _ => return None,
    })
}

fn member(number: u64) -> MemberInfo {
    let address = |base: u64| format!("127.0.0.1:{}", base + number);
    MemberInfo {
        member: Member {
            node: NodeId(number),
            machine: MachineId(number),
            zone: format!("z{number}"),
            dc: "dc1".to_owned(),
            weight: 1,
        },
        peer_address: address(9_000),
        redis_address: address(7_000),
        cluster_address: address(7_100),
        http_address: address(8_000),
    }
}

fn record(version: u64) -> Record {
    let members: Vec<_> = (1..=3).map(member).collect();
    let placed = members.iter().map(|info| info.member.clone()).collect();
    let partitions = PartitionCount::new(PARTITIONS).unwrap();
    let first = Ring::found(partitions, placed, 3).unwrap();
    let (placed, owners) = (first.members().to_vec(), first.owners().to_vec());
    let ring = Ring::from_parts(version, partitions, placed, owners).unwrap();
    Record::new(1, ring, members)
}
