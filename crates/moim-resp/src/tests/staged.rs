//! A real node with the memory engine, behind a host that stages the conditions of a cluster.
//!
//! - The node appears as the first of three members, and a test decides the state of the other two.
//! - Requests for some keys that begin with `!` fail.
//! - Writes reach the node later than reads, so that tests notice a pipeline that relies on the node to keep its order.
//! - Pipelines and counts are cut short, so that the router has to ask for the rest.
//! - The wall clock moves only when a test moves it.

use std::cell::{Cell, Ref, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Keys, Reply};
use moim_core::quorum::Level;
use moim_core::ring::{Member, PartitionCount, Ring};
use moim_core::{MachineId, NodeId};
use moim_protocol::api::{Action, Failure, Intent, NotReady, Queue, ReplicaCopy, ReplicaError};
use moim_protocol::consistent::Token;
use moim_protocol::membership::{ClusterRecord, MemberInfo};
use moim_protocol::namespace::{Conflict, Namespace, Namespaces, Slots};
use moim_protocol::options::Options;
use moim_protocol::program::Program;
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::status::{MemberState, PeerState, PeerView};
use moim_protocol::{Boot, NodeApi, Now, Outcome, Request};
use moim_router::{Callback, Host, LocalFuture};
use moim_runtime::clock;
use moim_runtime::handle::NodeHandle;

use super::harness::{lone_boot, start_node};
use crate::node::ServerHost;

/// The first time that the wall clock shows, in Unix milliseconds.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// The number of partitions, as in [`lone_boot`].
const PARTITIONS: u64 = 256;

/// The most programs of a pipeline, and the most partitions in a page of counts.
const PART_MAX: usize = 3;

type Submission = Box<dyn FnOnce()>;

/// The node and its host.
pub(crate) struct StagedNode {
    handle: NodeHandle,
    this: Weak<Self>,
    delayed: RefCell<Vec<Submission>>,
    record: RefCell<ClusterRecord>,
    peers: RefCell<Vec<PeerState>>,
    ready: Cell<bool>,
    filling: Cell<bool>,
    in_progress: Cell<usize>,
    /// The keys of the first requests and their programs, in the order in which they were answered.
    pub(crate) answered: RefCell<Vec<Bytes>>,
    pub(crate) programs_run: Cell<usize>,
    /// The tokens that requests have carried.
    pub(crate) tokens_received: RefCell<Vec<Token>>,
    /// The most requests that were in progress at once.
    pub(crate) most_in_progress: Cell<usize>,
}

impl StagedNode {
    /// Starts a node with the namespaces `0` to `15`, `carts` (siblings), `short` (a default expiry), `jobs`
    /// (consistent) and `locks` (consistent, one slot). Database 14 and `separate` (consistent) go key by key.
    pub(crate) async fn start() -> Rc<Self> {
        let mut numbered = Namespace::new("0");
        numbered.max_pair_bytes = Some(1 << 20);
        let mut carts = Namespace::new("carts");
        carts.conflict = Conflict::Siblings;
        let mut short = Namespace::new("short");
        short.ttl_ms = Some(60_000);
        (carts.max_pair_bytes, short.max_pair_bytes) = (Some(10_240), Some(10_240));
        let jobs = Namespace::new("jobs").consistent();
        let separate =
            Namespace { name: "separate".to_owned(), key_by_key: Some(true), ..jobs.clone() };
        let locks = Namespace { slots: Slots::One, ..Namespace::new("locks").consistent() };
        let cache = Namespace { name: "14".to_owned(), key_by_key: Some(true), ..numbered.clone() };
        let namespaces =
            Namespaces::new(&numbered, vec![carts, short, jobs, locks, cache, separate]).unwrap();
        // On a busy machine, no request may time out or be shed, and no timer may take a timestamp.
        let options = Options {
            request_timeout_ms: 30_000,
            turn_delay_patience_ms: 3_600_000,
            stability_tick_ms: 3_600_000,
            ..Options::default()
        };
        clock::stop_at(Some(BEGIN_MS));
        let handle =
            start_node(Boot { info: member(1), run: 7, namespaces, options, ..lone_boot() }).await;
        Rc::new_cyclic(|this| Self {
            handle,
            this: Weak::clone(this),
            delayed: RefCell::default(),
            record: RefCell::new(record(1)),
            peers: RefCell::new(vec![PeerState::Up; 2]),
            ready: Cell::new(true),
            filling: Cell::new(false),
            in_progress: Cell::new(0),
            answered: RefCell::default(),
            programs_run: Cell::new(0),
            tokens_received: RefCell::default(),
            most_in_progress: Cell::new(0),
        })
    }

    /// Moves the wall clock forward.
    pub(crate) fn advance(&self, ms: u64) {
        clock::stop_at(Some(self.now().wall_ms + ms));
    }

    /// Sets the state of peer 2 or 3, as this node sees it.
    pub(crate) fn set_peer(&self, number: usize, state: PeerState) {
        self.peers.borrow_mut()[number - 2] = state;
    }

    pub(crate) fn set_ready(&self, ready: bool) {
        self.ready.set(ready);
    }

    /// Makes the node serve while it is being refilled.
    pub(crate) fn fill(&self) {
        self.filling.set(true);
    }

    /// Adopts the same ring under a new version.
    pub(crate) fn set_ring_version(&self, version: u64) {
        *self.record.borrow_mut() = record(version);
    }

    /// Fails a request, or passes it to `submit`.
    fn intercept(
        &self,
        mut request: Request,
        reply: Callback,
        submit: impl FnOnce(&NodeHandle, Request, Callback) + 'static,
    ) {
        self.in_progress.update(|count| count + 1);
        self.most_in_progress.update(|most| most.max(self.in_progress.get()));
        if let Action::Pipeline(programs) = &mut request.action {
            programs.truncate(PART_MAX);
        }
        let is_program = matches!(request.action, Action::Run(_) | Action::Pipeline(_));
        self.programs_run.update(|count| count + usize::from(is_program));
        let this = self.this.upgrade().unwrap();
        let mut keys = vec![request.key.clone()];
        keys.extend(request.action.programs().iter().skip(1).map(|it| it.keys[0].clone()));
        let reply: Callback = Box::new(move |outcome| reply(this.conclude(keys, outcome)));
        let handle = self.handle.clone();
        if let Some(failure) = failure_of(&request) {
            self.delay(Box::new(move || reply(Outcome::Failed(failure))));
        } else if matches!(request.action, Action::Get | Action::Peek | Action::Fetch) {
            submit(&handle, request, reply);
        } else {
            self.delay(Box::new(move || submit(&handle, request, reply)));
        }
    }

    /// Runs a submission after the node's next turn. Delayed submissions keep their order.
    fn delay(&self, submission: Submission) {
        if self.delayed.borrow().is_empty() {
            let this = self.this.upgrade().unwrap();
            tokio::task::spawn_local(async move {
                tokio::task::yield_now().await;
                this.delayed.take().into_iter().for_each(|submit| submit());
            });
        }
        self.delayed.borrow_mut().push(submission);
    }

    fn conclude(&self, mut keys: Vec<Bytes>, mut outcome: Outcome) -> Outcome {
        match &mut outcome {
            Outcome::Pipeline(outcomes) => keys.truncate(outcomes.len()),
            Outcome::Counts(page) if page.partitions.len() > PART_MAX => {
                page.next = Some(page.partitions.split_off(PART_MAX)[0].partition);
            }
            // Member 2 has the same copy as this node, and member 3 does not answer.
            Outcome::Inspected(inspection) => {
                let (own, ring) = (inspection.copies.remove(0).1, &self.record.borrow().ring);
                let copy = |owner| match owner {
                    NodeId(3) => (owner, ReplicaCopy::Unknown(ReplicaError::Unreachable)),
                    _ => (owner, own.clone()),
                };
                inspection.copies =
                    ring.owners_of(ring.partition_of(&keys[0]), 3).map(copy).collect();
            }
            _ => {}
        }
        self.in_progress.update(|count| count - 1);
        if self.answered.borrow().len() < 10 {
            self.answered.borrow_mut().extend(keys);
        }
        outcome
    }
}

impl Host for StagedNode {
    fn submit(&self, request: Request, reply: Callback) {
        self.intercept(request, reply, NodeHandle::submit);
    }

    fn submit_after(&self, request: Request, after: Token, reply: Callback) {
        self.tokens_received.borrow_mut().push(after);
        self.intercept(request, reply, move |node, request, reply| {
            node.submit_after(request, after, reply);
        });
    }

    fn submit_silently(&self, request: Request, reply: Callback) {
        self.intercept(request, reply, NodeHandle::submit_silently);
    }

    fn submit_to_channels(&self, request: ChannelRequest) {
        if let ChannelRequest::Publish { publication, .. } = &request {
            self.answered.borrow_mut().push(publication.channel.clone());
        }
        self.handle.submit_to_channels(request);
    }

    fn reply_token(&self) -> Option<Token> {
        self.handle.reply_token()
    }

    fn borrow_node(&self) -> Ref<'_, dyn NodeApi> {
        self.handle.borrow_node()
    }

    fn now(&self) -> Now {
        let wall_ms = self.handle.now().wall_ms;
        Now { mono_ms: wall_ms, wall_ms }
    }

    fn uptime(&self) -> Duration {
        self.handle.uptime()
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'static, ()> {
        self.handle.sleep(duration)
    }

    fn yield_now(&self) -> LocalFuture<'static, ()> {
        self.handle.yield_now()
    }

    fn spawn(&self, task: LocalFuture<'static, ()>) {
        self.handle.spawn(task);
    }

    fn compile(&self, script: &[u8]) -> Result<(), Reply> {
        self.handle.compile(script)
    }

    fn run_code(&self, code: &Code, keys: &mut Keys) -> ProgramResult {
        self.handle.run_code(code, keys)
    }

    fn borrow_record(&self) -> Option<Ref<'_, ClusterRecord>> {
        self.ready.get().then(|| self.record.borrow())
    }

    fn readiness(&self) -> Result<(), Failure> {
        self.admission()?;
        let filling = Failure::NotReady(NotReady::Refilling { filled: 1, partitions: 256 });
        if self.filling.get() { Err(filling) } else { Ok(()) }
    }

    fn admission(&self) -> Result<(), Failure> {
        let founding = Failure::NotReady(NotReady::Founding { met: 1, expected: 3 });
        if self.ready.get() { Ok(()) } else { Err(founding) }
    }
}

impl ServerHost for StagedNode {
    fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.agreed(node) == MemberState::Alive
    }

    fn peers(&self) -> Vec<PeerView> {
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
    fn agreed(&self, node: NodeId) -> MemberState {
        let peers = self.peers();
        let peer = peers.iter().find(|peer| peer.info.member.node == node);
        match peer.map(|peer| peer.state) {
            Some(PeerState::Unreachable) => MemberState::Down,
            Some(PeerState::Silent | PeerState::Skipped) => MemberState::Suspect,
            Some(PeerState::Up) | None => MemberState::Alive,
        }
    }

    fn present(&self) -> Vec<NodeId> {
        let peers = self.peers();
        let peers = peers.iter().map(|peer| peer.info.member.node);
        let peers = peers.filter(|&node| self.agreed(node) != MemberState::Down);
        std::iter::once(NodeId(1)).chain(peers).collect()
    }
}

fn failure_of(request: &Request) -> Option<Failure> {
    let is_flush = |it: &Program| it.code.commands[0].borrow().is(0, "flushdb");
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
        b"!undeletable" if request.action.programs().iter().any(is_flush) => {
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

fn record(version: u64) -> ClusterRecord {
    let members: Vec<_> = (1..=3).map(member).collect();
    let placed = members.iter().map(|info| info.member.clone()).collect();
    let partitions = PartitionCount::new(PARTITIONS).unwrap();
    let first = Ring::found(partitions, placed, 3).unwrap();
    let (placed, owners) = (first.members().to_vec(), first.owners().to_vec());
    let ring = Ring::from_parts(version, partitions, placed, owners).unwrap();
    ClusterRecord::new(1, ring, members)
}
