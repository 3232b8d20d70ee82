//! The interface between the Redis protocol and the node. All commands submit their requests here, and read the node's
//! state from here.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};
use moim_node::api::{Action, DiskRoom, Failure};
use moim_node::consistent::Token;
use moim_node::membership::{FeatureLevel, MemberInfo, Record};
use moim_node::namespace::{Namespace, Namespaces};
use moim_node::pubsub::{ChannelRequest, Subscriptions};
use moim_node::status::{MemberState, NodeStats, PeerState, PeerView};
use moim_node::{Input, Now, Outcome, Request};

#[cfg(test)]
use super::tests::fake::FakeNode;
use crate::handle::{ChannelListener, NodeHandle};
use crate::latency::Reads;
use moim_script::ScriptRunner;

/// Requests of one command that run at once; the rest of them wait for these.
pub(crate) const WINDOW: usize = 1_024;

/// The same where a command needs only a little of what each of them brings.
const FEW: usize = 64;

/// A command submits values of about this many bytes at once; the rest of them wait for these.
pub(crate) const BATCH_BYTES: usize = 512 << 10;

/// The disk counts as busy when its queue is this full, in percent.
pub(crate) const DISK_BUSY_PERCENT: u64 = 2;

/// Pipelined and large writes wait while the disk's queue is this full, in percent.
pub(crate) const DISK_PAUSE_PERCENT: u64 = 50;

/// All writes wait while the disk's queue is this full, in percent. The node refuses them at 100.
pub(crate) const DISK_FULL_PERCENT: u64 = 85;

/// How often a paused connection checks whether it may go on.
pub(crate) const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A way to hand a request to the node.
type Submit<'a> = &'a dyn Fn(&Store, Request, Box<dyn FnOnce(Outcome)>);

/// Where requests go.
#[derive(Clone, Debug)]
pub(crate) enum Store {
    /// The node of this thread.
    Node(NodeHandle),
    /// A map that answers as a node would, for scripts; it also fails on demand, which a healthy node does not.
    #[cfg(test)]
    Fake(Rc<FakeNode>),
}

impl Store {
    /// Hands a request to the next turn. Nothing may be borrowed that `reply` borrows: it may run at once.
    pub(crate) fn submit(&self, request: Request, reply: Box<dyn FnOnce(Outcome)>) {
        match self {
            Self::Node(handle) => handle.submit(request, reply),
            #[cfg(test)]
            Self::Fake(fake) => fake.submit(request, reply),
        }
    }

    /// Like [`Self::submit`]. If the request only reads, any owner that has reached the token may answer it.
    pub(crate) fn submit_after(
        &self,
        request: Request,
        after: Token,
        reply: Box<dyn FnOnce(Outcome)>,
    ) {
        match self {
            Self::Node(handle) => handle.submit_after(request, after, reply),
            #[cfg(test)]
            Self::Fake(fake) => {
                fake.tokens_received.borrow_mut().push(after);
                fake.submit(request, reply);
            }
        }
    }

    /// The token of the request whose callback is running, if it has one.
    pub(crate) fn reply_token(&self) -> Option<Token> {
        match self {
            Self::Node(handle) => handle.reply_token(),
            #[cfg(test)]
            Self::Fake(fake) => fake.reply_token.get(),
        }
    }

    /// Hands a request of pub/sub to the next turn. The answer goes to the listener.
    pub(crate) fn submit_to_channels(&self, request: ChannelRequest) {
        match self {
            Self::Node(handle) => handle.input(Input::Channels(Box::new(request))),
            #[cfg(test)]
            Self::Fake(fake) => fake.submit_to_channels(request),
        }
    }

    /// Hands a request of client-side caching to the next turn. The answer goes to the listener of pub/sub.
    pub(crate) fn submit_to_tracking(&self, request: moim_node::tracking::TrackingRequest) {
        match self {
            Self::Node(handle) => handle.input(Input::Tracking(Box::new(request))),
            #[cfg(test)]
            Self::Fake(_) => {}
        }
    }

    /// The node, for changes of the cluster record.
    pub(crate) fn handle(&self) -> &NodeHandle {
        match self {
            Self::Node(handle) => handle,
            #[cfg(test)]
            Self::Fake(_) => panic!("tests that change the cluster record need a real node"),
        }
    }

    /// The receiver of the events of pub/sub.
    pub(crate) fn channel_listener(&self) -> &ChannelListener {
        match self {
            Self::Node(handle) => &handle.shared().channel_listener,
            #[cfg(test)]
            Self::Fake(fake) => &fake.channel_listener,
        }
    }

    /// Looks at the subscriptions of this node's clients.
    pub(crate) fn subscriptions<T>(&self, look: impl FnOnce(&Subscriptions) -> T) -> T {
        match self {
            Self::Node(handle) => handle.view(|node| look(node.subscriptions())),
            #[cfg(test)]
            Self::Fake(fake) => look(&fake.subscriptions.borrow()),
        }
    }

    /// Changes the subscriptions of this node's clients.
    pub(crate) fn subscriptions_mut<T>(&self, change: impl FnOnce(&mut Subscriptions) -> T) -> T {
        match self {
            Self::Node(handle) => change(handle.shared().node.borrow_mut().subscriptions_mut()),
            #[cfg(test)]
            Self::Fake(fake) => change(&mut fake.subscriptions.borrow_mut()),
        }
    }

    /// A client's connection has brought something.
    pub(crate) fn hear(&self) {
        match self {
            Self::Node(handle) => handle.shared().inbox.hear(),
            #[cfg(test)]
            Self::Fake(_) => {}
        }
    }

    /// Hands a request in and waits for its end.
    pub(crate) async fn request(&self, request: Request) -> Outcome {
        let mut outcomes = self.all(vec![request]).await;
        outcomes.pop().expect("one request has one outcome")
    }

    /// Like [`Self::request`], but without keyspace notifications.
    pub(crate) async fn request_silently(&self, request: Request) -> Outcome {
        self.all_silently(vec![request]).await.pop().expect("one request has one outcome")
    }

    /// Like [`Self::all`], but without keyspace notifications.
    pub(crate) async fn all_silently(&self, requests: Vec<Request>) -> Vec<Outcome> {
        self.all_by(requests, &Self::submit_silently).await
    }

    fn submit_silently(&self, request: Request, reply: Box<dyn FnOnce(Outcome)>) {
        match self {
            Self::Node(handle) => handle.submit_silently(request, reply),
            #[cfg(test)]
            Self::Fake(fake) => fake.submit(request, reply),
        }
    }

    /// Hands requests in, [`WINDOW`] or [`BATCH_BYTES`] at a time, and waits for the end of all; outcomes come in the same order.
    pub(crate) async fn all(&self, requests: Vec<Request>) -> Vec<Outcome> {
        self.all_by(requests, &Self::submit).await
    }

    /// Like [`Self::all`], with a function that submits each request.
    pub(crate) async fn all_by(&self, requests: Vec<Request>, submit: Submit<'_>) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(requests.len());
        let mut requests = requests.into_iter();
        while requests.len() > 0 {
            let (mut window, mut bytes) = (Vec::new(), 0);
            while window.len() < WINDOW
                && bytes < BATCH_BYTES
                && let Some(request) = requests.next()
            {
                if let Action::Put { value, .. } = &request.action {
                    bytes += request.key.len() + value.value().len();
                }
                window.push(request);
            }
            // The connection has waited for the disk before a command of one request.
            if window.len() + requests.len() + outcomes.len() > 1
                && matches!(
                    window[0].action,
                    Action::Put { .. } | Action::Delete { .. } | Action::Update(_) | Action::Run(_)
                )
                && let Some(timeout_ms) = window[0].timeout_ms
            {
                self.wait_for_disk(timeout_ms).await;
            }
            outcomes.extend(self.window(window, submit).await);
        }
        outcomes
    }

    /// Waits until the disk's queue has room for more writes, but no longer than the timeout.
    async fn wait_for_disk(&self, timeout_ms: u32) {
        let mut since = None;
        while self.disk_backlog_percent(timeout_ms) >= DISK_PAUSE_PERCENT
            && since.get_or_insert_with(Instant::now).elapsed().as_millis() < timeout_ms.into()
        {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
    }

    /// The size of the largest object that the node has written or loaded since the last call, in bytes.
    pub(crate) fn take_largest_object_bytes(&self) -> usize {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::take_largest_object_bytes),
            #[cfg(test)]
            Self::Fake(_) => 0,
        }
    }

    /// Whether requests would fail now for lack of peers that may only be busy.
    pub(crate) fn is_majority_briefly_silent(&self) -> bool {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::is_majority_briefly_silent),
            #[cfg(test)]
            Self::Fake(_) => false,
        }
    }

    /// How full the queue of the node's disk is, in percent; 0 if a write with this timeout gains nothing by waiting.
    pub(crate) fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        match self {
            Self::Node(handle) => handle.view(|node| node.disk_backlog_percent(timeout_ms)),
            #[cfg(test)]
            Self::Fake(_) => 0,
        }
    }

    /// Hands requests in, a few at a time, and shows each outcome in order until one is refused: what they hold is not kept.
    pub(crate) async fn for_each<E>(
        &self,
        requests: Vec<Request>,
        take: impl FnMut(Outcome) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_by(requests, &Self::submit, take).await
    }

    /// Like [`Self::for_each`], with a function that submits each request.
    pub(crate) async fn for_each_by<E>(
        &self,
        requests: Vec<Request>,
        submit: Submit<'_>,
        mut take: impl FnMut(Outcome) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut requests = requests.into_iter();
        while requests.len() > 0 {
            let few = requests.by_ref().take(FEW).collect();
            self.window(few, submit).await.into_iter().try_for_each(&mut take)?;
        }
        Ok(())
    }

    async fn window(&self, requests: Vec<Request>, submit: Submit<'_>) -> Vec<Outcome> {
        let missing = requests.len();
        let gathering = PendingOutcomes { outcomes: vec![None; missing], missing, waker: None };
        let gathering = Rc::new(RefCell::new(gathering));
        for (at, request) in requests.into_iter().enumerate() {
            let gathering = Rc::clone(&gathering);
            submit(
                self,
                request,
                Box::new(move |outcome| gathering.borrow_mut().fill(at, outcome)),
            );
        }
        poll_fn(|context| gathering.borrow_mut().poll(context.waker())).await
    }

    /// Uses the engine for scripts of this thread.
    pub(crate) fn scripts<T>(&self, work: impl FnOnce(&ScriptRunner) -> T) -> T {
        match self {
            Self::Node(handle) => work(handle.scripts()),
            #[cfg(test)]
            Self::Fake(fake) => work(fake.scripts()),
        }
    }

    /// Whether no member is known to run release 1, which runs no programs.
    pub(crate) fn do_all_run_programs(&self) -> bool {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::do_all_run_programs),
            #[cfg(test)]
            Self::Fake(fake) => !fake.has_first_release.get(),
        }
    }

    /// Reads both clocks.
    pub(crate) fn now(&self) -> Now {
        match self {
            Self::Node(handle) => handle.now(),
            #[cfg(test)]
            Self::Fake(fake) => fake.now(),
        }
    }

    /// Unix microseconds. Only a real node's clock is finer than a millisecond.
    pub(crate) fn wall_micros(&self) -> u64 {
        match self {
            Self::Node(_) => crate::clock::wall_micros(),
            #[cfg(test)]
            Self::Fake(_) => self.now().wall_ms * 1_000,
        }
    }

    /// Who this node is.
    pub(crate) fn own(&self) -> MemberInfo {
        match self {
            Self::Node(handle) => handle.view(|node| node.info().clone()),
            #[cfg(test)]
            Self::Fake(_) => FakeNode::own(),
        }
    }

    /// Looks at the cluster record.
    pub(crate) fn record<T>(&self, look: impl FnOnce(Option<&Record>) -> T) -> T {
        match self {
            Self::Node(handle) => handle.view(|node| look(node.record())),
            #[cfg(test)]
            Self::Fake(fake) => fake.record(look),
        }
    }

    /// The cluster's feature level.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::feature_level),
            #[cfg(test)]
            Self::Fake(fake) if fake.has_first_release.get() => FeatureLevel::BASE,
            #[cfg(test)]
            Self::Fake(_) => FeatureLevel::LATEST,
        }
    }

    /// Looks at the policies.
    pub(crate) fn namespaces<T>(&self, look: impl FnOnce(&Namespaces) -> T) -> T {
        match self {
            Self::Node(handle) => handle.view(|node| look(node.namespaces())),
            #[cfg(test)]
            Self::Fake(fake) => look(fake.namespaces()),
        }
    }

    /// The slot of all keys of a namespace, if they share one.
    pub(crate) fn only_slot(&self, namespace: NamespaceId) -> Option<Slot> {
        self.namespaces(|all| all.get(namespace)?.only_slot())
    }

    /// Whether a namespace exists and is in consistent mode.
    pub(crate) fn is_consistent(&self, namespace: NamespaceId) -> bool {
        self.namespaces(|all| all.get(namespace).is_some_and(Namespace::is_consistent))
    }

    /// Peers as seen from here.
    pub(crate) fn peers(&self) -> Vec<PeerView> {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::peers),
            #[cfg(test)]
            Self::Fake(fake) => fake.peers(),
        }
    }

    /// The connected peers, if the feature level lets this node call their Redis servers.
    pub(crate) fn callable_peers(&self) -> Vec<NodeId> {
        if !matches!(self, Self::Node(_)) || self.feature_level() < FeatureLevel::LEVEL_3 {
            return Vec::new();
        }
        let connected =
            self.peers().into_iter().filter(|peer| peer.state != PeerState::Unreachable);
        connected.map(|peer| peer.info.member.node).collect()
    }

    /// Whether a node is up, as seen from here. A peer may be silent for one request timeout and still count.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        match self {
            Self::Node(handle) => handle.view(|own| own.is_up(node)),
            #[cfg(test)]
            Self::Fake(_) => self.reachable().contains(&node),
        }
    }

    /// When the last successful backup began, in Unix seconds, or 0 if there was none.
    pub(crate) fn last_backup_s(&self) -> u64 {
        self.record(|record| record.map_or(0, |record| record.backups.last_ms / 1_000))
    }

    /// Counters and levels.
    pub(crate) fn stats(&self) -> NodeStats {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::stats),
            #[cfg(test)]
            Self::Fake(_) => NodeStats::default(),
        }
    }

    /// Looks at how long reads took.
    pub(crate) fn reads<T>(&self, look: impl FnOnce(&Reads) -> T) -> T {
        match self {
            Self::Node(handle) => look(&handle.shared().stats.reads),
            #[cfg(test)]
            Self::Fake(_) => look(&Reads::default()),
        }
    }

    /// How much room the disk has.
    pub(crate) fn disk_room(&self) -> DiskRoom {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::disk_room),
            #[cfg(test)]
            Self::Fake(_) => DiskRoom::Enough,
        }
    }

    /// Whether the node serves.
    pub(crate) fn readiness(&self) -> Result<(), Failure> {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::readiness),
            #[cfg(test)]
            Self::Fake(fake) => fake.readiness(),
        }
    }

    /// The reason why the node cannot serve although it has started and has its data.
    pub(crate) fn outage(&self) -> Option<moim_node::availability::Outage> {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::outage),
            #[cfg(test)]
            Self::Fake(_) => None,
        }
    }

    /// The live copies of a namespace's partitions, once there is a ring.
    pub(crate) fn copy_counts(&self, name: &str) -> Option<moim_node::redundancy::CopyCounts> {
        let groups = match self {
            Self::Node(handle) => handle.view(moim_node::Node::copy_counts),
            #[cfg(test)]
            Self::Fake(_) => Vec::new(),
        };
        groups.into_iter().find(|counts| counts.namespaces.iter().any(|known| known == name))
    }

    /// Whether the node coordinates requests. It may do so before it has all that it owns.
    pub(crate) fn admission(&self) -> Result<(), Failure> {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::admission),
            #[cfg(test)]
            Self::Fake(fake) => fake.admission(),
        }
    }

    /// The version of the ring, 0 before there is one.
    pub(crate) fn ring_version(&self) -> u64 {
        self.record(|record| record.map_or(0, |record| record.ring.version()))
    }

    /// Whether all connected members have adopted this node's cluster record.
    pub(crate) fn is_record_everywhere(&self) -> bool {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::is_record_everywhere),
            #[cfg(test)]
            Self::Fake(_) => true,
        }
    }

    /// The nodes of the slot table: this one, and members that are not agreed to be down, unless this one is cut off.
    pub(crate) fn present(&self) -> Vec<NodeId> {
        match self {
            Self::Node(handle) => handle.view(moim_node::Node::present),
            #[cfg(test)]
            Self::Fake(fake) => fake.present(),
        }
    }

    /// What members agree on of a node.
    pub(crate) fn agreed(&self, node: NodeId) -> MemberState {
        match self {
            Self::Node(handle) => handle.view(|own| own.member_state(node)),
            #[cfg(test)]
            Self::Fake(fake) => fake.agreed(node),
        }
    }

    /// The nodes that answer: this one, and the peers it hears.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let heard = |peer: &PeerView| peer.state == PeerState::Up;
        let peers = self.peers();
        let peers = peers.iter().filter(|peer| heard(peer)).map(|peer| peer.info.member.node);
        std::iter::once(self.own().member.node).chain(peers).collect()
    }
}

/// Outcomes of requests that run at once.
struct PendingOutcomes {
    outcomes: Vec<Option<Outcome>>,
    missing: usize,
    waker: Option<Waker>,
}

impl PendingOutcomes {
    fn fill(&mut self, at: usize, outcome: Outcome) {
        assert!(self.outcomes[at].is_none(), "a request ends once");
        self.outcomes[at] = Some(outcome);
        self.missing -= 1;
        if let Some(waker) = self.waker.take_if(|_| self.missing == 0) {
            waker.wake();
        }
    }

    fn poll(&mut self, waker: &Waker) -> Poll<Vec<Outcome>> {
        if self.missing > 0 {
            self.waker = Some(waker.clone());
            return Poll::Pending;
        }
        Poll::Ready(std::mem::take(&mut self.outcomes).into_iter().flatten().collect())
    }
}
