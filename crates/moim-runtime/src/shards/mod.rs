//! Connects the nodes of one server, each of which runs on its own thread.
//!
//! The nodes share no data. Two of them are linked by a queue instead of a connection. The queue carries the same
//! messages without encoding them, and those messages have passed the same durability gate.
//!
//! A queue behaves like a connection. Messages arrive in order, between `PeerUp` and `PeerDown`. If the reader lets the
//! queue grow too long, the link ends; the sender then treats that node as unreachable and keeps write retries for it.
//!
//! The first node owns the shared ports. It hands client connections to the other nodes and collects their status.
//!
//! Locks are taken in the order pair or signs, handle, mailbox. Only the signs are held for longer than a push.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::membership::Hello;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

pub use self::task::ShardTask;
pub(crate) use self::tray::{Ticket, Tray};
use crate::audit::Audit;
use crate::inbox::Mailbox;
use crate::log_limit::LogLimit;
use crate::net::Protocol;

/// The limit on the messages that wait for a node, as on a connection. Further messages close the
/// link. The messages of one pass may exceed it, as the largest object does.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// The delay before a rejected node is linked again. Network links use the same delay.
const REFUSED_WAIT: Duration = Duration::from_secs(5);

/// The capacity of a node's queues of client connections and of tasks. Nothing is handed over to a full queue.
pub const ON_THEIR_WAY_MAX: usize = 256;

/// All nodes of a server.
#[derive(Debug)]
pub struct Shards {
    nodes: Vec<NodeId>,
    handles: Vec<Mutex<Option<ShardHandle>>>,
    /// The nodes that run but no longer serve. They have no links.
    retired: Vec<AtomicBool>,
    /// The nodes that get no clients yet, because they have been added and are not ready.
    joining: Vec<AtomicBool>,
    /// The nodes that have left the cluster and have no more data to hand over.
    settled: Vec<AtomicBool>,
    /// Whether a node that has left keeps data that the cluster may lack.
    keeps_data: AtomicBool,
    /// The signs that the server belongs in another cluster. No node serves while there is one.
    signs: Mutex<BTreeSet<String>>,
    /// The state of each pair of nodes, ordered by the higher number and then the lower one.
    pairs: Vec<Mutex<Pair>>,
    trays: Vec<Tray>,
    audit: Audit,
}

/// The channels to a running node.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    /// The node's current hello.
    pub hello: Hello,
    /// Receives inputs for the shard's node.
    pub mailbox: Arc<Mailbox>,
    /// Takes connections of Redis and Memcached clients.
    pub clients: mpsc::Sender<(Protocol, std::net::TcpStream, std::time::Instant)>,
    /// Receives tasks from the first node.
    pub tasks: mpsc::Sender<ShardTask>,
}

/// The link between two nodes.
#[derive(Debug, Default)]
struct Pair {
    /// The mailboxes of both nodes, with the lower number first.
    link: Option<[Arc<Mailbox>; 2]>,
    refused_until: Option<Instant>,
    log: LogLimit,
}

/// One node's view of the nodes of its server. It may be the only node.
#[derive(Clone, Debug)]
pub struct Shard {
    shards: Arc<Shards>,
    number: usize,
}

impl Shards {
    /// Creates the shared state for these nodes. None of them is running yet.
    pub fn new(nodes: Vec<NodeId>) -> Arc<Self> {
        let count = nodes.len();
        let handles = nodes.iter().map(|_| Mutex::default()).collect();
        let pairs = (0..count * count.saturating_sub(1) / 2).map(|_| Mutex::default()).collect();
        let flags = || nodes.iter().map(|_| AtomicBool::default()).collect();
        let (retired, joining, settled) = (flags(), flags(), flags());
        Arc::new(Self {
            nodes,
            handles,
            retired,
            joining,
            settled,
            keeps_data: AtomicBool::default(),
            signs: Mutex::default(),
            pairs,
            trays: (0..count).map(|_| Tray::default()).collect(),
            audit: Audit::default(),
        })
    }

    /// Returns the shard with this number, counted from 0.
    pub fn shard(self: &Arc<Self>, number: usize) -> Shard {
        assert!(number < self.nodes.len(), "a server knows its nodes");
        Shard { shards: Arc::clone(self), number }
    }

    fn pair(&self, a: usize, b: usize) -> MutexGuard<'_, Pair> {
        let (low, high) = (a.min(b), a.max(b));
        assert!(low < high && high < self.nodes.len(), "a pair is two nodes of this server");
        self.pairs[high * (high - 1) / 2 + low].lock()
    }

    fn is_retired(&self, number: usize) -> bool {
        self.retired[number].load(Ordering::Acquire)
    }

    fn handle(&self, number: usize) -> Option<ShardHandle> {
        self.handles[number].lock().clone()
    }
}

impl Shard {
    /// A server of one node.
    pub fn alone() -> Self {
        Shards::new(vec![NodeId(0)]).shard(0)
    }

    /// Returns this shard's number, counted from 0. The first shard listens on the shared ports.
    pub fn number(&self) -> usize {
        self.number
    }

    /// The server's log of refusals and administrative actions.
    pub fn audit(&self) -> &Audit {
        &self.shards.audit
    }

    /// How many nodes the server has.
    pub fn count(&self) -> usize {
        self.shards.nodes.len()
    }

    /// Returns the numbers of the other shards.
    pub(crate) fn others(&self) -> impl Iterator<Item = usize> + use<'_> {
        (0..self.count()).filter(|&other| other != self.number)
    }

    /// Returns the shard number of `node`, if it belongs to this server.
    pub fn find(&self, node: NodeId) -> Option<usize> {
        self.shards.nodes.iter().position(|&known| known == node)
    }

    /// The id of the node with this number.
    pub(crate) fn node(&self, number: usize) -> NodeId {
        self.shards.nodes[number]
    }

    pub(crate) fn tray(&self, number: usize) -> &Tray {
        &self.shards.trays[number]
    }

    /// Makes a node look at its tray, if it is running.
    pub(crate) fn wake(&self, number: usize) {
        let mailbox = self.shards.handles[number].lock().as_ref().map(|it| Arc::clone(&it.mailbox));
        if let Some(mailbox) = mailbox {
            mailbox.wake();
        }
    }

    /// Whether the node with this number has halted.
    pub fn has_retired(&self, number: usize) -> bool {
        self.shards.is_retired(number)
    }

    /// Records whether this node is an added shard that cannot serve clients yet.
    pub fn set_joining(&self, is_joining: bool) {
        self.shards.joining[self.number].store(is_joining, Ordering::Release);
    }

    /// Returns the first node that is neither joining nor retired, starting at `from` and wrapping around. Returns this node
    /// if there is none.
    pub fn next_serving(&self, from: usize) -> usize {
        let numbers = (from..from + self.count()).map(|number| number % self.count());
        let is_joining = |number: usize| self.shards.joining[number].load(Ordering::Acquire);
        { numbers }
            .find(|&number| !self.shards.is_retired(number) && !is_joining(number))
            .unwrap_or(self.number)
    }

    /// Registers this node and links it to the others, until the returned guard is dropped.
    pub fn enter(&self, handle: ShardHandle) -> Present {
        let signs = self.shards.signs.lock();
        if !signs.is_empty() {
            handle.mailbox.push(Input::OtherCluster(true));
        }
        *self.shards.handles[self.number].lock() = Some(handle);
        drop(signs);
        self.connect();
        Present(self.clone())
    }

    /// Changes the signs that the server belongs in another cluster. All nodes then stop or resume serving together.
    /// `on_change` gets the old and the new signs, and runs before any other change.
    pub fn change_signs(
        &self,
        change: impl FnOnce(&mut BTreeSet<String>),
        on_change: impl FnOnce(&BTreeSet<String>, &BTreeSet<String>),
    ) {
        let mut signs = self.shards.signs.lock();
        let before = signs.clone();
        change(&mut signs);
        if *signs != before {
            for handle in (0..self.count()).filter_map(|number| self.shards.handle(number)) {
                handle.mailbox.push(Input::OtherCluster(!signs.is_empty()));
            }
            on_change(&before, &signs);
        }
    }

    /// Whether there is a sign that the server belongs in another cluster.
    pub fn has_signs(&self) -> bool {
        !self.shards.signs.lock().is_empty()
    }

    /// Sets the hello for this node's future links.
    pub(crate) fn introduce(&self, hello: Hello) {
        if let Some(handle) = &mut *self.shards.handles[self.number].lock() {
            handle.hello = hello;
        }
    }

    /// Links this node with all others that run and are not linked to it.
    pub(crate) fn connect(&self) {
        self.others().for_each(|other| self.meet(other));
    }

    fn meet(&self, other: usize) {
        let mut pair = self.shards.pair(self.number, other);
        let refused = pair.refused_until.is_some_and(|until| until > Instant::now());
        let retired = self.shards.is_retired(self.number) || self.shards.is_retired(other);
        if pair.link.is_some() || refused || retired {
            return;
        }
        let (low, high) = (self.number.min(other), self.number.max(other));
        let (Some(low), Some(high)) = (self.shards.handle(low), self.shards.handle(high)) else {
            return;
        };
        let nodes = (low.hello.info.member.node, high.hello.info.member.node);
        low.mailbox.push(Input::PeerUp(Box::new(high.hello)));
        high.mailbox.push(Input::PeerUp(Box::new(low.hello)));
        (pair.link, pair.refused_until) = (Some([low.mailbox, high.mailbox]), None);
        if pair.log.admits("link", "connected") {
            info!(nodes = %format_args!("{}, {}", nodes.0, nodes.1), "connected to another node of this server");
        }
    }

    /// Whether messages reach the other node.
    pub(crate) fn is_linked(&self, other: usize) -> bool {
        self.shards.pair(self.number, other).link.is_some()
    }

    /// Delivers messages of `bytes` bytes to another node. Without a link they are dropped, and
    /// this node already knows that the link is down.
    pub(crate) fn deliver(&self, other: usize, messages: &mut Vec<Input>, bytes: usize) {
        let pair = self.shards.pair(self.number, other);
        let Some(mailboxes) = &pair.link else { return messages.clear() };
        let waiting = mailboxes[usize::from(other > self.number)].deliver(messages, bytes);
        drop(pair);
        if waiting - bytes >= WAITING_BYTES_MAX {
            self.close(other, &format!("more than {WAITING_BYTES_MAX} bytes are queued for it"));
        }
    }

    /// Closes the link to a node that this one has rejected, and does not reopen it for a while.
    pub(crate) fn refuse(&self, other: usize, why: &str) {
        self.shards.pair(self.number, other).refused_until = Some(Instant::now() + REFUSED_WAIT);
        self.close(other, why);
    }

    /// Records whether this node, which has left the cluster, has delivered all its writes. Returns
    /// whether all serving nodes of the server have.
    pub fn settle(&self, owes_nothing: bool) -> bool {
        let settled = &self.shards.settled;
        settled[self.number].store(owes_nothing, Ordering::Release);
        let is_over = |at: usize| settled[at].load(Ordering::Acquire) || self.shards.is_retired(at);
        owes_nothing && (0..self.count()).all(is_over)
    }

    /// Notes whether this node keeps data that the cluster may lack, and returns whether any node of the server has said so.
    pub fn keeps_data(&self, keeps: bool) -> bool {
        self.shards.keeps_data.fetch_or(keeps, Ordering::AcqRel) || keeps
    }

    /// Closes all links of this node until it restarts. It still answers status requests.
    pub(crate) fn retire(&self, why: &str) {
        // Set this first, so that the code below sees any link that is being opened.
        self.shards.retired[self.number].store(true, Ordering::Release);
        self.others().for_each(|other| self.close(other, why));
    }

    fn close(&self, other: usize, why: &str) {
        let nodes = &self.shards.nodes;
        let mut pair = self.shards.pair(self.number, other);
        let Some([low, high]) = pair.link.take() else { return };
        low.push(Input::PeerDown(nodes[self.number.max(other)]));
        high.push(Input::PeerDown(nodes[self.number.min(other)]));
        if pair.log.admits("link", why) {
            info!(peer = %nodes[other], "disconnected from another node of this server: {why}");
        }
    }

    /// Passes a client's connection to another node. Returns it if that node is absent or its queue
    /// is full. The client may have waited since `since`.
    pub fn hand_over(
        &self,
        other: usize,
        protocol: Protocol,
        client: std::net::TcpStream,
        since: std::time::Instant,
    ) -> Result<(), std::net::TcpStream> {
        let Some(handle) = self.shards.handle(other) else { return Err(client) };
        handle.clients.try_send((protocol, client, since)).map_err(|refused| refused.into_inner().1)
    }

    /// Sends a task to another node. Returns whether it was queued.
    pub fn ask(&self, other: usize, task: ShardTask) -> bool {
        self.shards.handle(other).is_some_and(|handle| handle.tasks.try_send(task).is_ok())
    }
}

/// A guard that unregisters its node when it is dropped.
#[derive(Debug)]
pub struct Present(Shard);

impl Drop for Present {
    fn drop(&mut self) {
        let shard = &self.0;
        shard.shards.handles[shard.number].lock().take();
        shard.others().for_each(|other| shard.close(other, "it ends"));
        shard.shards.retired[shard.number].store(false, Ordering::Release);
    }
}

mod task;
#[cfg(test)]
mod tests;
mod tray;
