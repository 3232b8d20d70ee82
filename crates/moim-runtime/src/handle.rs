//! [`NodeHandle`]: how tasks on the node's thread (Redis connections, HTTP, links) reach the node.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_api::document::Scrub;
use moim_protocol::api::{Action, Failure, Found, NotReady};
use moim_protocol::consistent::Token;
use moim_protocol::lease::LocalRead;
use moim_protocol::pubsub::ChannelEvent;
use moim_protocol::{Input, NodeApi, Now, Outcome, Request, RequestId};
use moim_script::ScriptRunner;
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::inbox::{Inbox, Mailbox};
use crate::links::{Links, Trust};
use crate::net::liveness::{self, Liveness};
use crate::stats::LoopStats;

/// The callback for a request's outcome.
pub(crate) type ReplyCallback = Box<dyn FnOnce(Outcome)>;

/// Receives events from the node's loop.
#[derive(Default)]
pub struct Listener<T>(OnceCell<Box<dyn Fn(T)>>);

/// Receives the events of pub/sub after each pass of the node's loop.
pub type ChannelListener = Listener<Vec<ChannelEvent>>;

impl<T> Listener<T> {
    /// Sets the function that receives the events. A node has one.
    pub fn set(&self, listen: impl Fn(T) + 'static) {
        assert!(self.0.set(Box::new(listen)).is_ok(), "a node has one Redis server");
    }

    pub(crate) fn tell(&self, events: T) {
        if let Some(listen) = self.0.get() {
            listen(events);
        }
    }
}

impl<T> std::fmt::Debug for Listener<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listener")
    }
}

/// A cheap reference to a node and its loop; stays on the node's thread.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    shared: Rc<HandleState>,
}

/// The state that the loop shares with all handles.
#[derive(Debug)]
pub struct HandleState {
    /// The node. Do not hold a borrow across an `await`.
    pub node: RefCell<Box<dyn NodeApi>>,
    pub(crate) clock: Clock,
    /// The inputs for the next turn.
    pub inbox: Rc<Inbox>,
    pub(crate) waiting: RefCell<Waiting>,
    /// The token of the request whose callback is running.
    pub(crate) reply_token: Cell<Option<Token>>,
    /// The number of requests that were submitted, except those of backups and imports.
    client_requests: Cell<u64>,
    /// Receives the node's pub/sub events.
    pub channel_listener: ChannelListener,
    /// Told when the node has adopted a cluster record, before any client runs another command.
    pub record_listener: Listener<()>,
    /// The counters of the node's loop.
    pub stats: LoopStats,
    scripts: ScriptRunner,
    /// Held during a change of the function libraries.
    pub(crate) libraries_lock: tokio::sync::Mutex<()>,
    /// Set when the server begins to stop. It still serves connected clients, but reports that it
    /// is not ready.
    pub leaving: Cell<bool>,
    /// Whether the server has announced its stop. It then fails `/readyz`, but still serves.
    pub is_stop_announced: Cell<bool>,
    /// Set until a starting server accepts Redis clients. Meanwhile it is not ready with an outdated record.
    pub is_starting: Cell<bool>,
    /// Describes the call that waits for the disk, while the disk hangs.
    pub disk_hang: RefCell<Option<String>>,
    /// The state of the scrub, if the node has a disk. Setting `running` starts one.
    pub scrub: RefCell<Option<Scrub>>,
    /// The recent share of time in which writes waited for compactions.
    pub compaction_wait_percent: Cell<u64>,
    /// Tracks the readiness probes.
    pub readiness: ReadinessAsked,
    /// Notified once if the node stops serving while its server keeps running.
    pub halted: Notify,
    /// Notified when the node is no longer a member of its cluster.
    pub left: Notify,
}

/// How long a prober counts as active after its last probe. Load balancers probe at least every
/// half minute.
const ASKED_FOR: Duration = Duration::from_mins(1);

/// The times of the last successful readiness probe, and of the last repeated one.
#[derive(Debug, Default)]
pub struct ReadinessAsked {
    first: Cell<Option<Instant>>,
    again: Cell<Option<Instant>>,
}

impl ReadinessAsked {
    /// Records a successful probe.
    pub fn note(&self) {
        let now = Some(Instant::now());
        if self.first.get().is_some() {
            self.again.set(now);
        }
        self.first.set(now);
    }

    /// Whether the node is being probed repeatedly.
    pub fn is_asked(&self) -> bool {
        self.again.get().is_some_and(|at| at.elapsed() < ASKED_FOR)
    }
}

impl NodeHandle {
    /// Wraps a node. It makes no progress until a `TurnTask` runs with this handle.
    pub fn new(
        node: Box<dyn NodeApi>,
        clock: Clock,
        inbox: Rc<Inbox>,
        scripts: ScriptRunner,
    ) -> Self {
        let (node, waiting) = (RefCell::new(node), RefCell::default());
        let stats = LoopStats::default();
        let (leaving, halted, left) = (Cell::default(), Notify::new(), Notify::new());
        let readiness = ReadinessAsked::default();
        let shared = HandleState {
            node,
            clock,
            inbox,
            waiting,
            reply_token: Cell::new(None),
            client_requests: Cell::new(0),
            channel_listener: ChannelListener::default(),
            record_listener: Listener::default(),
            stats,
            scripts,
            libraries_lock: tokio::sync::Mutex::default(),
            leaving,
            is_stop_announced: Cell::new(false),
            is_starting: Cell::new(false),
            compaction_wait_percent: Cell::new(0),
            scrub: RefCell::default(),
            disk_hang: RefCell::default(),
            readiness,
            halted,
            left,
        };
        Self { shared: Rc::new(shared) }
    }

    /// The node's connections to its peers, none so far.
    pub fn links(&self, trust: Trust) -> Rc<Links> {
        let node = self.clone();
        Links::new(move || node.view(NodeApi::hello), trust, Rc::clone(&self.shared.inbox))
    }

    /// Returns the mailbox through which other threads send inputs.
    pub fn mailbox(&self) -> Arc<Mailbox> {
        self.shared.inbox.mailbox()
    }

    /// Returns the number of requests that wait for their outcome.
    pub fn waiting_requests(&self) -> usize {
        self.shared.waiting.borrow().len()
    }

    /// Drops the callbacks of all waiting requests without calling them.
    pub fn drop_waiting_requests(&self) {
        self.shared.waiting.take();
    }

    /// Returns the state that all clones of this handle share.
    pub fn shared(&self) -> &HandleState {
        &self.shared
    }

    /// Hands a request to the next turn. `reply` runs on the same thread after the turn in which the request ended,
    /// outside of any borrow: it may submit again.
    pub fn submit(&self, request: Request, reply: Box<dyn FnOnce(Outcome)>) {
        let is_listing =
            matches!(request.action, Action::Keys(_) | Action::Count { .. } | Action::Moment(_));
        self.shared.client_requests.update(|count| count + u64::from(!is_listing));
        let id = self.shared.waiting.borrow_mut().insert_request(&request, reply);
        self.shared.inbox.push(Input::Request(id, request));
    }

    /// Like [`Self::submit`]. If the request only reads, any owner that has reached the token `after` may answer it.
    pub fn submit_after(&self, request: Request, after: Token, reply: ReplyCallback) {
        self.shared.client_requests.update(|count| count + 1);
        let id = self.shared.waiting.borrow_mut().insert_request(&request, reply);
        self.shared.inbox.push(Input::RequestAfter(id, Box::new(request), after));
    }

    /// Answers a read without a turn, if the node needs no other owner for it.
    #[inline]
    pub(crate) fn read_locally(&self, read: LocalRead, key: &[u8]) -> Option<Found> {
        let clock = || self.shared.clock.now();
        let mut found = self.shared.node.borrow_mut().read_locally(read, key, &clock)?;
        self.finish_local_read(&mut found);
        Some(found)
    }

    /// Does for a local read what the loop does for the outcome of a request.
    pub(crate) fn finish_local_read(&self, found: &mut Found) {
        found.hide_unfinished();
        self.shared.client_requests.update(|count| count + 1);
        self.shared.stats.reads.observe(false, Duration::ZERO);
        if self.view(NodeApi::needs_turn) {
            self.shared.inbox.wake();
        }
    }

    /// The token of the request whose callback is running. Only answers of consistent namespaces have one.
    pub fn reply_token(&self) -> Option<Token> {
        self.shared.reply_token.get()
    }

    /// Like [`Self::request`], but passes the token `after` if there is one, and also returns the token of the answer.
    pub async fn request_with_token(
        &self,
        request: Request,
        after: Option<Token>,
    ) -> (Outcome, Option<Token>) {
        if let Some(found) =
            LocalRead::of(&request).and_then(|it| self.read_locally(it, &request.key))
        {
            return (Outcome::Found(found), None);
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let handle = self.clone();
        let reply = Box::new(move |outcome| drop(sender.send((outcome, handle.reply_token()))));
        match after {
            Some(after) => self.submit_after(request, after, reply),
            None => self.submit(request, reply),
        }
        receiver.await.unwrap_or((Outcome::Failed(Failure::NotReady(NotReady::Stopping)), None))
    }

    /// Like [`Self::submit`], but the request causes no keyspace notifications.
    pub fn submit_silently(&self, request: Request, reply: Box<dyn FnOnce(Outcome)>) {
        self.shared.client_requests.update(|count| count + 1);
        let id = self.shared.waiting.borrow_mut().insert(reply, Instant::now());
        self.shared.inbox.push(Input::SilentRequest(id, Box::new(request)));
    }

    /// Hands a request to the next turn and waits for its end. Dropping the future does not cancel the request.
    pub async fn request(&self, request: Request) -> Outcome {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The receiver is gone if the caller has given up.
        self.submit(request, Box::new(move |outcome| drop(sender.send(outcome))));
        receiver.await.unwrap_or(Outcome::Failed(Failure::NotReady(NotReady::Stopping)))
    }

    /// Submits a request of a backup or an import, and returns the future of its outcome. The request causes no keyspace
    /// notifications, and is served even while its namespace is being restored.
    pub fn transfer(&self, request: Request) -> impl Future<Output = Outcome> + use<> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let reply = Box::new(move |outcome| drop(sender.send(outcome)));
        let id = self.shared.waiting.borrow_mut().insert(reply, Instant::now());
        self.shared.inbox.push(Input::TransferRequest(id, Box::new(request)));
        async { receiver.await.unwrap_or(Outcome::Failed(Failure::NotReady(NotReady::Stopping))) }
    }

    /// Asks the node whether its cluster record is the latest one. Returns whether the voters have confirmed that.
    pub(crate) async fn confirm_record(&self) -> bool {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let reply = Box::new(move |outcome| drop(sender.send(outcome)));
        let id = self.shared.waiting.borrow_mut().insert(reply, Instant::now());
        self.shared.inbox.push(Input::ConfirmRecord(id));
        matches!(receiver.await, Ok(Outcome::Confirmed))
    }

    /// The number of requests that clients have submitted. Backups and imports slow down while it grows.
    /// Listings do not count, because they are bulk work too.
    pub fn client_requests(&self) -> u64 {
        self.shared.client_requests.get()
    }

    /// Returns the reason why clients should not be sent here, if there is one. A stopping server
    /// fails this check before it stops serving, so that load balancers notice in time.
    pub fn readiness(&self) -> Result<(), Failure> {
        if self.shared.leaving.get() {
            return Err(Failure::NotReady(NotReady::Stopping));
        }
        self.view(NodeApi::readiness)?;
        if self.shared.is_starting.get() && self.view(lacks_later_record) {
            return Err(Failure::NotReady(NotReady::Rejoining { awaited: 1 }));
        }
        Ok(())
    }

    /// Calls `look` with the node, between two turns.
    pub fn view<T>(&self, look: impl FnOnce(&dyn NodeApi) -> T) -> T {
        look(&**self.shared.node.borrow())
    }

    /// The engine for scripts.
    pub fn scripts(&self) -> &ScriptRunner {
        &self.shared.scripts
    }

    /// The node's time, which the majority of machines corrects.
    pub fn now(&self) -> Now {
        self.shared.clock.node_now()
    }

    /// Queues an input other than a request for the next turn. The links and the disk use this.
    pub fn input(&self, input: Input) {
        self.shared.inbox.push(input);
    }
}

/// Whether a reachable member has a later cluster record. The node's record may then name keys that a flush has dropped.
fn lacks_later_record(node: &dyn NodeApi) -> bool {
    let version = node.record().map_or(0, |record| record.version);
    node.members_behind(version + 1).len() < node.members_behind(u64::MAX).len()
}

/// The callbacks of the requests in progress. A request's id is its index and the number of earlier
/// uses of that index, so a second reply finds no callback.
#[derive(Default)]
pub(crate) struct Waiting {
    places: Vec<RequestSlot>,
    free: Vec<u32>,
}

#[derive(Default)]
struct RequestSlot {
    uses: u32,
    waiter: Option<Waiter>,
}

/// A caller that waits for a request's outcome.
pub(crate) struct Waiter {
    pub(crate) reply: ReplyCallback,
    pub(crate) since: Instant,
    /// Whether the request waits for a change, so that a long wait is no delay.
    pub(crate) is_long_poll: bool,
    pub(crate) token: Option<Token>,
    /// The client that has caused the request, if there is one.
    pub(crate) client: Option<Rc<Liveness>>,
    /// The shard that has handed the request over, and the request's id there.
    pub(crate) sender: Option<(usize, RequestId)>,
}

impl std::fmt::Debug for Waiting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiting").field("requests", &self.len()).finish()
    }
}

impl Waiting {
    /// How many requests wait.
    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    pub(crate) fn insert(&mut self, reply: ReplyCallback, since: Instant) -> RequestId {
        let at = self.free.pop().unwrap_or_else(|| {
            self.places.push(RequestSlot::default());
            u32::try_from(self.places.len() - 1)
                .expect("requests in progress fit into memory, so into 32 bits")
        });
        let place = &mut self.places[at as usize];
        assert!(place.waiter.is_none(), "a free place holds no callback");
        place.uses = place.uses.wrapping_add(1);
        place.waiter = Some(Waiter {
            reply,
            since,
            is_long_poll: false,
            token: None,
            client: liveness::current(),
            sender: None,
        });
        RequestId(u64::from(place.uses) << 32 | u64::from(at))
    }

    fn insert_request(&mut self, request: &Request, reply: ReplyCallback) -> RequestId {
        let id = self.insert(reply, Instant::now());
        if request.action.watch().is_some()
            && let Some((_, Some(waiter))) = self.place(id)
        {
            waiter.is_long_poll = true;
        } else if matches!(&request.action, Action::Moment(it) if it.1.step.outlives_client())
            && let Some((_, Some(waiter))) = self.place(id)
        {
            waiter.client = None;
        }
        id
    }

    /// The position of a request and its waiter, unless the place has been used again.
    fn place(&mut self, id: RequestId) -> Option<(u32, &mut Option<Waiter>)> {
        let at = u32::try_from(id.0 & u64::from(u32::MAX)).ok()?;
        let place =
            self.places.get_mut(at as usize).filter(|place| u64::from(place.uses) == id.0 >> 32)?;
        Some((at, &mut place.waiter))
    }

    /// Records that another shard has handed a request over.
    pub(crate) fn set_sender(&mut self, id: RequestId, sender: (usize, RequestId)) {
        if let Some((_, Some(waiter))) = self.place(id) {
            waiter.sender = Some(sender);
        }
    }

    /// All waiting requests.
    pub(crate) fn all(&self) -> impl Iterator<Item = (RequestId, &Waiter)> {
        (0_u64..).zip(&self.places).filter_map(|(at, place)| {
            Some((RequestId(u64::from(place.uses) << 32 | at), place.waiter.as_ref()?))
        })
    }

    /// The client of a waiting request.
    pub(crate) fn client(&self, id: RequestId) -> Option<&Liveness> {
        let place = self.places.get(usize::try_from(id.0 & u64::from(u32::MAX)).ok()?)?;
        let client = place.waiter.as_ref()?.client.as_deref()?;
        (u64::from(place.uses) == id.0 >> 32).then_some(client)
    }

    /// Whether a request still waits for its outcome.
    pub(crate) fn has(&mut self, id: RequestId) -> bool {
        matches!(self.place(id), Some((_, Some(_))))
    }

    /// Keeps the token of a request until its reply arrives.
    pub(crate) fn set_token(&mut self, id: RequestId, token: Token) {
        if let Some((_, Some(waiter))) = self.place(id) {
            waiter.token = Some(token);
        }
    }

    /// Removes and returns a request's waiter.
    pub(crate) fn remove(&mut self, id: RequestId) -> Option<Waiter> {
        let (at, waiter) = self.place(id)?;
        let waiter = waiter.take()?;
        self.free.push(at);
        Some(waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_reaches_only_its_own_request() {
        let token: Token = "1-2-3".parse().unwrap();
        let mut waiting = Waiting::default();
        let first = waiting.insert(Box::new(|_| {}), Instant::now());
        waiting.set_token(first, token);
        assert_eq!(waiting.remove(first).unwrap().token, Some(token));
        let second = waiting.insert(Box::new(|_| {}), Instant::now());
        waiting.set_token(first, token);
        assert_eq!(waiting.remove(second).unwrap().token, None);
    }

    #[test]
    fn an_id_finds_its_callback_once_and_is_not_reused() {
        let mut waiting = Waiting::default();
        let first = waiting.insert(Box::new(|_| {}), Instant::now());
        let second = waiting.insert(Box::new(|_| {}), Instant::now());
        assert_eq!(waiting.len(), 2);
        assert!(waiting.remove(first).is_some());
        assert!(waiting.remove(first).is_none(), "answered twice");
        let third = waiting.insert(Box::new(|_| {}), Instant::now());
        assert_ne!(first, third, "the same place, another use");
        assert!(waiting.remove(first).is_none());
        assert!(waiting.remove(second).is_some());
        assert!(waiting.remove(third).is_some());
        assert_eq!(waiting.len(), 0);
    }
}
