//! [`LocalNode`]: the router's handle to its node. All commands submit their requests and read the node's state here.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use moim_commands::events::{Class, Classes, Notifier};
use moim_commands::program::ProgramResult;
use moim_core::NamespaceId;
use moim_core::ring::Slot;
use moim_protocol::api::Action;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::rule::Safeguard;
use moim_protocol::{Outcome, Request};

use crate::{Callback, Host};

/// The most concurrent requests of one command.
pub(crate) const WINDOW: usize = 1_024;

/// The most concurrent requests of a command that keeps only a small part of each outcome.
const FEW: usize = 64;

/// One command has values of about this many bytes in flight.
pub const BATCH_BYTES: usize = 512 << 10;

/// Pipelined and large writes wait while the disk's queue is this full, in percent.
pub const DISK_PAUSE_PERCENT: u64 = 50;

/// How often a paused connection checks whether it may go on.
pub const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A function that submits a request to the node.
type Submit<'a> = &'a dyn Fn(Request, Callback);

/// The node of this thread. It also has the methods of its [`Host`].
#[derive(Clone)]
pub struct LocalNode(Rc<dyn Host>);

impl std::fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalNode")
    }
}

impl Deref for LocalNode {
    type Target = dyn Host;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl LocalNode {
    /// The node of a host.
    pub fn new(host: Rc<dyn Host>) -> Self {
        Self(host)
    }

    /// Submits a request and waits for its outcome.
    pub async fn request(&self, request: Request) -> Outcome {
        let mut outcomes = self.all(vec![request]).await;
        outcomes.pop().expect("one request has one outcome")
    }

    /// Like [`Self::request`], but without keyspace notifications.
    pub(crate) async fn request_silently(&self, request: Request) -> Outcome {
        self.all_silently(vec![request]).await.pop().expect("one request has one outcome")
    }

    /// Like [`Self::all`], but without keyspace notifications.
    pub async fn all_silently(&self, requests: Vec<Request>) -> Vec<Outcome> {
        self.all_by(requests, &|request, reply| self.submit_silently(request, reply)).await
    }

    /// Submits requests in batches of a limited size, and returns their outcomes in the same order.
    pub async fn all(&self, requests: Vec<Request>) -> Vec<Outcome> {
        self.all_by(requests, &|request, reply| self.submit(request, reply)).await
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
                    Action::Put { .. } | Action::Delete { .. } | Action::Run(_)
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
        let deadline = self.deadline(timeout_ms.into());
        while self.disk_backlog_percent(timeout_ms) >= DISK_PAUSE_PERCENT
            && Some(self.uptime()) < deadline
        {
            self.sleep(PAUSE_POLL_INTERVAL).await;
        }
    }

    /// Submits requests in small batches, and visits their outcomes in order until the visitor fails. The outcomes are not kept.
    pub(crate) async fn for_each<E>(
        &self,
        requests: Vec<Request>,
        take: impl FnMut(Outcome) -> Result<(), E>,
    ) -> Result<(), E> {
        self.for_each_by(requests, &|request, reply| self.submit(request, reply), take).await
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
            submit(request, Box::new(move |outcome| gathering.borrow_mut().fill(at, outcome)));
        }
        poll_fn(|context| gathering.borrow_mut().poll(context.waker())).await
    }

    /// The slot of all keys of a namespace, if they share one.
    pub fn only_slot(&self, namespace: NamespaceId) -> Option<Slot> {
        self.namespaces(|all| all.get(namespace)?.only_slot())
    }

    /// Whether a namespace exists and is in consistent mode.
    pub fn is_consistent(&self, namespace: NamespaceId) -> bool {
        self.namespaces(|all| all.get(namespace).is_some_and(Namespace::is_consistent))
    }

    /// Whether a rule is in force. Only the simulator switches one off.
    pub(crate) fn keeps(&self, rule: Safeguard) -> bool {
        self.borrow_node().options().keeps(rule)
    }

    /// The keyspace notifications that are switched on in a namespace.
    pub fn events_of(&self, namespace: NamespaceId) -> Classes {
        self.record(|record| record.map_or_default(|it| it.events_of(namespace)))
    }

    /// Publishes an event, if its class is switched on.
    pub(crate) fn announce(
        &self,
        namespace: NamespaceId,
        class: Class,
        event: &'static str,
        key: &[u8],
    ) {
        for publication in
            self.notifier(namespace).iter().flat_map(|it| it.messages(class, event, key))
        {
            self.submit_to_channels(ChannelRequest::Publish { id: None, publication });
        }
    }

    /// Publishes the messages of a program that has run on this node, and returns its result without them.
    pub(crate) fn publish_attached(&self, mut result: ProgramResult) -> ProgramResult {
        for publication in result.take_published() {
            self.submit_to_channels(ChannelRequest::Publish { id: None, publication });
        }
        result
    }

    /// Calls a function with the cluster record.
    pub fn record<T>(&self, look: impl FnOnce(Option<&ClusterRecord>) -> T) -> T {
        look(self.borrow_record().as_deref())
    }

    /// Calls a function with the namespace policies.
    pub fn namespaces<T>(&self, look: impl FnOnce(&Namespaces) -> T) -> T {
        look(self.borrow_node().namespaces())
    }

    /// How full the queue of the node's disk is, in percent; 0 if a write with this timeout gains nothing by waiting.
    pub fn disk_backlog_percent(&self, timeout_ms: u32) -> u64 {
        self.borrow_node().disk_backlog_percent(timeout_ms)
    }

    /// The source of a namespace's keyspace notifications, unless they are off.
    pub(crate) fn notifier(&self, namespace: NamespaceId) -> Option<Notifier> {
        self.borrow_node().notifier(namespace)
    }

    /// The uptime at which a client's timeout ends. A timeout of 0 never ends.
    pub(crate) fn deadline(&self, timeout_ms: u64) -> Option<Duration> {
        (timeout_ms > 0).then(|| self.uptime().saturating_add(Duration::from_millis(timeout_ms)))
    }
}

/// Collects the outcomes of concurrent requests.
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
