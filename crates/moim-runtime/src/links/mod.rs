//! Connections to peers: one duplex TCP connection, called a *link*, for each pair of nodes.
//!
//! **Establishing a link.** Both nodes of a pair may dial. The accepting side sends its hello
//! first.
//!
//! 1. The dialing side answers with its own hello only if it has no link to that node, not even a
//!    pending one. It thus detects a second address of a peer, or its own address, before the other
//!    side notices. A node that dials again has lost its previous link.
//! 2. The accepting side creates a link and confirms it with a pong. The new link replaces an
//!    existing one, with one exception: this node dialed the existing link, it leads to the same
//!    process, and this node has the smaller id. Then the new connection is closed.
//! 3. The dialing side's link *stands* when the first frame after the handshake arrives. Until then
//!    it is pending: nothing is sent over it, and the node does not know of it.
//!
//! This converges to one link. By rule 1, a pair has two links only if both nodes dialed at the
//! same time, and rule 2 then makes both keep the one that the smaller id dialed. The exception in
//! rule 2 is wrong only while this node keeps a link that the peer has lost, and a silent link is
//! closed after `SILENCE_MAX`.
//!
//! No message is lost when both nodes dial. By rule 3, a connection carries no message before its
//! accepting side has confirmed it, so the discarded connection has carried only its handshake. A
//! standing link is replaced only if the peer lost it and dialed again, if the peer restarted, or
//! if a hello was delayed for as long as a link may be silent. Messages in flight are then lost,
//! and the node receives `PeerDown` before the new `PeerUp`.
//!
//! **Admission.** All of this happens inside TLS, with a few exceptions (`encryption`). After the
//! hellos, both sides prove that they know the cluster's secret, if there is one (`trust`, `secret`,
//! `guesses`). A process with the id of a live peer is rejected (`duplicates`). The node never learns
//! of a connection that fails these checks.
//!
//! Links also carry the servers' requests for each other's status (`reports`), and time the node's
//! pings (`pings`).
//!
//! Frames wait in the link's output buffer until the end of the loop's pass, and are sent in one
//! write. Links have no priorities. A slow script makes the links write earlier (`busy`).
//!
//! Each shard of a server is a node, so it has its own links, gossip and votes.

mod backoff;
mod busy;
mod dial;
mod duplicates;
mod encryption;
mod far;
mod frames;
mod guesses;
mod hello;
mod introduction;
mod last_write;
mod link;
mod local;
mod outsiders;
mod pings;
mod problems;
mod reports;
mod resume;
mod secret;
mod shard_counts;
mod trust;
mod welcome;

#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::Input;
use moim_protocol::membership::{ClusterRecord, Duplicate, Hello, MemberInfo};
use moim_protocol::message::Message;
use moim_router::LocalFuture;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::busy::BusyPings;
use self::duplicates::Runs;
pub use self::far::Cut;
use self::guesses::Guesses;
use self::introduction::PendingProof;
use self::last_write::LastWrite;
use self::link::{Link, LinkId};
use self::local::Local;
use self::outsiders::Outsiders;
pub use self::reports::ReportRequest;
use self::reports::Reports;
pub(crate) use self::resume::ResumeGate;
pub use self::shard_counts::{ask_shards, tell_shards};
pub use self::trust::Trust;
use crate::inbox::Inbox;
use crate::log_limit::LogLimit;
use crate::net::{Protocol, Stream};
use crate::recent_waits::RecentWaits;
use crate::shards::Shard;
use crate::stats::LinkStats;

/// A connection that receives nothing for this long is closed. Nodes ping a silent peer every
/// `ping_interval_ms`, so by then many pings are unanswered.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How often links are checked for silence.
const SILENCE_CHECK: Duration = Duration::from_secs(1);

/// The reason for which a retired node closes its links.
const RETIRED: &str = "this node no longer serves";

/// The delay before a rejected peer is dialed again.
const REFUSED_WAIT: Duration = Duration::from_secs(5);

/// The maximum number of rejected peers to remember. Further ones are dialed without the extra delay.
const REFUSED_MAX: usize = 1_000;

/// All connections of a node to its peers.
pub struct Links {
    own: NodeId,
    run: u64,
    hello: Box<dyn Fn() -> Hello>,
    trust: Trust,
    inbox: Rc<Inbox>,
    peers: RefCell<BTreeMap<NodeId, Rc<Link>>>,
    /// The other nodes of this server, if there are any.
    local: OnceCell<Local>,
    /// Links with something to write at the end of this pass.
    dirty: RefCell<Vec<Rc<Link>>>,
    last_write: RefCell<LastWrite>,
    /// Wakes dialers: a link is gone.
    lost: Notify,
    /// Wakes dialers: a pending link is established.
    established: Notify,
    refused: RefCell<VecMap<NodeId, Refusal>>,
    /// The configured addresses of the founders, or of the members to join through.
    configured: RefCell<Vec<String>>,
    /// Members by the last record, and their addresses.
    members: RefCell<BTreeMap<NodeId, String>>,
    /// The dialing tasks, by address and expected peer.
    dialers: RefCell<VecMap<(String, Option<NodeId>), AbortHandle>>,
    /// The dialed members that the last attempt did not reach.
    down: RefCell<BTreeSet<NodeId>>,
    /// How many milliseconds beyond [`SILENCE_MAX`] a link may be silent.
    extra_quiet_ms: Cell<u64>,
    /// Counts links from 1.
    next_link: Cell<u64>,
    /// The number of links established so far.
    connects: Cell<u64>,
    sent_messages: Cell<u64>,
    sent_bytes: Cell<u64>,
    received_bytes: Cell<u64>,
    unidentified: Cell<usize>,
    /// See [`Self::suspend`].
    suspension: RefCell<Option<String>>,
    /// The links that an experiment has cut.
    cut: Cell<Cut>,
    /// The members whose links an experiment has cut one by one.
    cut_peers: RefCell<BTreeSet<NodeId>>,
    /// The added delay for messages from other data centres, for experiments.
    far_delay: Cell<Duration>,
    /// While a large frame arrives, the node gets a ping from its sender at this interval.
    progress_interval: Cell<Duration>,
    /// The limit of each send queue.
    out_bytes_limit: Cell<usize>,
    /// Whether the node has stopped serving, and therefore allows no connections.
    is_retired: Cell<bool>,
    log: RefCell<LogLimit>,
    /// The authentication failure with the last dialed peer, if there was one.
    distrust: RefCell<Option<String>>,
    started: Instant,
    runs: RefCell<Runs>,
    /// The addresses that have been dialed since the start, while a move is being checked.
    tried: RefCell<BTreeSet<String>>,
    /// Whether this node has started at a new address and does not yet know if it is a copy.
    is_checking_move: Cell<bool>,
    /// The earlier process with this node's id, if one was found.
    duplicate: RefCell<Option<Duplicate>>,
    guesses: RefCell<Guesses>,
    outsiders: RefCell<Outsiders>,
    /// See [`Self::until_expected_elsewhere`].
    expected_by: Cell<Option<String>>,
    reports: RefCell<Reports>,
    ping_waits: RefCell<VecMap<NodeId, RecentWaits>>,
}

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Links").field("peers", &self.peers.borrow()).finish_non_exhaustive()
    }
}

/// Describes a process that has the id of a running node.
fn duplicate_id(hello: &Hello) -> String {
    let (node, address) = (hello.info.member.node, &hello.info.peer_address);
    format!(
        "the process at {address} has the id of running node {node}: a data directory was copied"
    )
}

/// The rejection of a peer.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    /// The peer is not dialed before this time.
    until: Instant,
    /// The process that was rejected, if it is known.
    run: Option<u64>,
}

/// The side that opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialed {
    Here,
    There,
}

impl Links {
    /// Creates the links without connections. `hello` is this node's current hello.
    pub(crate) fn new(
        hello: impl Fn() -> Hello + 'static,
        trust: Trust,
        inbox: Rc<Inbox>,
    ) -> Rc<Self> {
        let own = hello();
        Rc::new(Self {
            own: own.info.member.node,
            run: own.run,
            hello: Box::new(hello),
            trust,
            inbox,
            peers: RefCell::default(),
            local: OnceCell::new(),
            dirty: RefCell::default(),
            last_write: RefCell::default(),
            lost: Notify::new(),
            established: Notify::new(),
            refused: RefCell::default(),
            configured: RefCell::default(),
            members: RefCell::default(),
            dialers: RefCell::default(),
            down: RefCell::default(),
            extra_quiet_ms: Cell::new(0),
            next_link: Cell::new(1),
            connects: Cell::new(0),
            sent_messages: Cell::new(0),
            sent_bytes: Cell::new(0),
            received_bytes: Cell::new(0),
            unidentified: Cell::new(0),
            suspension: RefCell::default(),
            cut: Cell::default(),
            cut_peers: RefCell::default(),
            far_delay: Cell::default(),
            progress_interval: Cell::new(Duration::MAX),
            out_bytes_limit: Cell::new(link::OUT_BYTES_LIMIT),
            is_retired: Cell::new(false),
            log: RefCell::default(),
            distrust: RefCell::default(),
            started: Instant::now(),
            runs: RefCell::default(),
            tried: RefCell::default(),
            is_checking_move: Cell::new(false),
            duplicate: RefCell::default(),
            guesses: RefCell::default(),
            outsiders: RefCell::default(),
            expected_by: Cell::default(),
            reports: RefCell::default(),
            ping_waits: RefCell::default(),
        })
    }

    /// Routes messages for this server's other nodes within the process. Call it before sending
    /// anything.
    pub fn share(&self, shard: Shard) {
        if shard.count() > 1 {
            self.local.set(Local::new(shard, self.own)).expect("it is said once");
        }
    }

    /// Adapts later links to the node's ping interval and memory budget.
    pub fn configure(&self, ping_interval_ms: u32, memory_bytes: u64) {
        self.progress_interval.set(Duration::from_millis((ping_interval_ms / 2).into()));
        let half = usize::try_from(memory_bytes / 2).unwrap_or(usize::MAX);
        self.out_bytes_limit.set(half.clamp(link::OUT_BYTES_LIMIT / 2, link::OUT_BYTES_LIMIT));
    }

    /// Queues a message for a peer. Without an established link it is dropped, and the node already
    /// knows that the link is down.
    pub(crate) fn send(&self, peer: NodeId, message: Message) {
        if let Some((local, number)) = self.neighbour(peer) {
            return local.push(number, message);
        }
        let link = self.peers.borrow().get(&peer).filter(|link| link.stands()).cloned();
        let Some(link) = link else { return };
        if matches!(message, Message::Ping) {
            link.note_ping();
        }
        self.sent_messages.update(|count| count + 1);
        match link.push(message, &mut self.last_write.borrow_mut()) {
            Ok(true) => self.dirty.borrow_mut().push(link),
            Ok(false) => {}
            Err(why) => self.close(&link, &why),
        }
    }

    /// Writes this pass's messages to every peer.
    pub(crate) fn flush(&self) {
        let dirty = self.dirty.take();
        for link in &dirty {
            match link.flush() {
                Ok(bytes) => self.count_sent(bytes),
                Err(why) => self.close(link, &why),
            }
        }
        // Reuse the allocation. This loses nothing, because closing a link marks no other link as dirty.
        let mut kept = dirty;
        kept.clear();
        self.dirty.replace(kept);
        if let Some(local) = self.local.get() {
            local.flush();
        }
    }

    /// Returns the local links and the number of `node`, if it is another node of this server.
    fn neighbour(&self, node: NodeId) -> Option<(&Local, usize)> {
        let local = self.local.get()?;
        Some((local, local.find(node)?))
    }

    /// Periodically restores the links to the other nodes of this server.
    pub fn meet_neighbours(self: Rc<Self>) -> LocalFuture<'static, ()> {
        Box::pin(async move {
            while let Some(local) = self.local.get() {
                tokio::time::sleep(local::MEET_EVERY).await;
                local.shard.connect();
            }
        })
    }

    /// Returns the traffic counters.
    pub fn stats(&self) -> LinkStats {
        let peers = self.peers.borrow();
        let standing = peers.values().filter(|link| link.stands()).count();
        LinkStats {
            links: standing + self.local.get().map_or(0, Local::links),
            local_messages: self.local.get().map_or(0, Local::sent),
            connects: self.connects.get(),
            sent_messages: self.sent_messages.get(),
            sent_bytes: self.sent_bytes.get(),
            received_bytes: self.received_bytes.get(),
            waiting_bytes: peers.values().map(|link| link.waiting_bytes()).sum(),
        }
    }

    /// Whether nothing waits to be written.
    pub fn is_flushed(&self) -> bool {
        self.peers.borrow().values().all(|link| link.waiting_bytes() == 0)
    }

    /// Dials the configured addresses, now and in addition to the members of every record. If all
    /// members have moved at once, only the configuration has their addresses.
    pub fn dial_configured(self: &Rc<Self>, addresses: Vec<String>) {
        self.configured.replace(addresses);
        self.dial(&self.configured_beside(&[]));
    }

    /// Returns the configured addresses that are not in `known`. Their node ids are not known yet.
    fn configured_beside(
        &self,
        known: &[(String, Option<NodeId>)],
    ) -> Vec<(String, Option<NodeId>)> {
        let configured = self.configured.borrow();
        let is_new = |named: &&String| known.iter().all(|(address, _)| address != *named);
        configured.iter().filter(is_new).map(|named| (named.clone(), None)).collect()
    }

    /// Dials the members of this record, and stops dialing former members.
    pub fn adopt(self: &Rc<Self>, record: &ClusterRecord) {
        if let Some(local) = self.local.get() {
            local.shard.introduce((self.hello)());
        }
        let address = |info: &MemberInfo| (info.member.node, info.peer_address.clone());
        let before = self.members.replace(record.members.iter().map(address).collect());
        let has_gone = |named: &String| {
            before.iter().any(|(node, address)| address == named && record.member(*node).is_none())
        };
        self.configured.borrow_mut().retain(|named| !has_gone(named));
        let members = self.members.borrow();
        self.ping_waits.borrow_mut().retain(|node, _| members.contains_key(node));
        let mut addresses: Vec<_> =
            members.iter().map(|(node, address)| (address.clone(), Some(*node))).collect();
        addresses.extend(self.configured_beside(&addresses));
        self.dial(&addresses);
    }

    /// Closes the connection to a peer that the node has rejected, and does not reconnect for a
    /// while.
    pub(crate) fn disconnect(&self, peer: NodeId, why: &str) {
        self.refuse(peer);
        if self.log.borrow_mut().admits(&format!("peer {peer}"), why) {
            warn!(%peer, "rejected a peer: {why}");
        }
        if self.members.borrow().is_empty() || self.members.borrow().contains_key(&peer) {
            self.distrust.replace(Some(format!("node {peer} was rejected: {why}")));
        }
        if let Some((local, number)) = self.neighbour(peer) {
            return local.shard.refuse(number, why);
        }
        let link = self.peers.borrow().get(&peer).cloned();
        if let Some(link) = link {
            // Flush first, so that a removed member learns of its removal from the record.
            if let Ok(bytes) = link.flush() {
                self.count_sent(bytes);
            }
            self.close(&link, why);
        }
    }

    /// Permanently closes all links, including local ones, because the node no longer serves. If
    /// another process has its identity, each new connection would displace one of that process.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
        for (_, dialer) in self.dialers.take() {
            dialer.abort();
        }
        self.close_all(RETIRED);
        if let Some(local) = self.local.get() {
            local.shard.retire(RETIRED);
        }
    }

    /// Closes the links to other servers for this reason, until a call without a reason.
    pub fn suspend(&self, reason: Option<&str>) {
        self.suspension.replace(reason.map(str::to_owned));
        if let Some(reason) = reason {
            self.close_all(reason);
        }
    }

    /// Whether all connections are disabled.
    pub(crate) fn is_closed(&self) -> bool {
        self.cut.get() == Cut::All || self.is_retired.get() || self.suspension.borrow().is_some()
    }

    /// The reason why this node rejects a link from which it is cut.
    fn cut_reason(&self) -> String {
        let other = if self.is_retired.get() { RETIRED } else { far::EXPERIMENT };
        self.suspension.borrow().as_deref().unwrap_or(other).to_owned()
    }

    fn close_all(&self, why: &str) {
        let links: Vec<_> = self.peers.borrow().values().cloned().collect();
        for link in links {
            self.close(&link, why);
        }
    }

    /// Extends the limit on silence, because the node pings some peers rarely. The limit never shrinks, because that would
    /// close the links that are quiet at that moment.
    pub(crate) fn allow_quiet(&self, extra_ms: u64) {
        self.extra_quiet_ms.set(self.extra_quiet_ms.get().max(extra_ms));
    }

    /// Closes links on which nothing has arrived for too long. Runs for ever.
    pub fn watch(self: Rc<Self>) -> LocalFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let begun = Instant::now();
                tokio::time::sleep(SILENCE_CHECK).await;
                // After a pause of this process, the peers' messages are still unread.
                if begun.elapsed() > SILENCE_CHECK * 2 {
                    continue;
                }
                let limit = SILENCE_MAX + Duration::from_millis(self.extra_quiet_ms.get());
                let silent = |link: &&Rc<Link>| link.heard().elapsed() > limit;
                let silent: Vec<_> = self.peers.borrow().values().filter(silent).cloned().collect();
                for link in silent {
                    self.close(&link, &format!("it sent nothing for {} s", limit.as_secs()));
                }
            }
        })
    }

    fn refuse(&self, peer: NodeId) {
        let now = Instant::now();
        let mut refused = self.refused.borrow_mut();
        refused.retain(|_, refusal| refusal.until + REFUSED_WAIT > now);
        if refused.len() < REFUSED_MAX {
            let run = self.peers.borrow().get(&peer).map(|link| link.run);
            refused.insert(peer, Refusal { until: now + REFUSED_WAIT, run });
        }
    }

    /// Forgets the rejection of a peer that has restarted since. A founder must hear from an existing
    /// cluster right after each start.
    fn forget_refusal_before(&self, hello: &Hello) {
        let peer = hello.info.member.node;
        let mut refused = self.refused.borrow_mut();
        if refused.get(&peer).and_then(|refusal| refusal.run).is_some_and(|run| run != hello.run) {
            refused.remove(&peer);
        }
    }

    /// Returns the time until which a rejected peer must not be dialed.
    fn refused_until(&self, peer: NodeId) -> Option<Instant> {
        let until = self.refused.borrow().get(&peer)?.until;
        (until > Instant::now()).then_some(until)
    }

    /// Whether a peer was rejected recently, and so will probably be rejected again.
    fn was_refused(&self, peer: NodeId) -> bool {
        let refused = self.refused.borrow();
        refused.get(&peer).is_some_and(|refusal| refusal.until + REFUSED_WAIT > Instant::now())
    }

    /// Whether there is an established or pending link to a peer.
    fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.borrow().contains_key(&peer)
    }

    /// Turns a connection into a link after both hellos, unless the module's rule 2 forbids it or
    /// links are disabled. It also takes the proof that the peer may still owe.
    fn admit(
        self: &Rc<Self>,
        stream: Stream,
        owed: Option<PendingProof>,
        hello: Hello,
        dialed: Dialed,
    ) -> bool {
        let peer = hello.info.member.node;
        let old = self.peers.borrow().get(&peer).cloned();
        let is_far = self.is_far(&hello);
        if self.is_cut_from(peer, is_far)
            || old.as_ref().is_some_and(|old| self.prefers(old, &hello, dialed))
        {
            return false;
        }
        let id = LinkId(self.next_link.replace(self.next_link.get() + 1));
        let from = stream.socket().peer_addr().ok();
        let plain = (!stream.is_encrypted())
            .then(|| self.trust.transport.count_plain(Protocol::Peer, from));
        let link = Link::new(id, dialed, hello, is_far, stream, plain);
        self.peers.borrow_mut().insert(peer, Rc::clone(&link));
        if let Some(old) = old {
            old.abort();
            if old.stands() {
                // The messages in flight on the old link are lost.
                self.inbox.push(Input::PeerDown(peer));
            }
        }
        link.start(self, owed);
        if dialed == Dialed::There {
            self.stand(&link);
            self.confirm(&link);
        }
        true
    }

    /// Whether a link is kept although there is a new connection to its peer: the exception of rule 2.
    fn prefers(&self, old: &Link, hello: &Hello, dialed: Dialed) -> bool {
        old.dialed == Dialed::Here
            && old.run == hello.run
            && dialed == Dialed::There
            && self.own < old.peer
    }

    /// Starts using a link, unless it is already in use.
    fn stand(&self, link: &Link) {
        let Some(hello) = link.stand() else { return };
        self.connects.set(self.connects.get() + 1);
        self.distrust.replace(None);
        self.runs.borrow_mut().note(link.peer, link.run);
        self.note_peer(link);
        self.note_expectation(link, &hello);
        self.log_connected(link);
        self.inbox.push(Input::PeerUp(Box::new(hello)));
        self.established.notify_waiters();
    }

    /// Tells the dialing side that its connection was accepted. The pong is flushed at once, because that side waits
    /// for it.
    fn confirm(&self, link: &Link) {
        let pushed = link.push(Message::Pong, &mut self.last_write.borrow_mut());
        match pushed.and_then(|_first| link.flush()) {
            Ok(bytes) => self.count_sent(bytes),
            Err(why) => self.close(link, &why),
        }
    }

    /// Ends a link, if it has not been replaced.
    fn close(&self, link: &Link, why: &str) {
        link.abort();
        if !self.forget(link) {
            return;
        }
        self.log_disconnected(link, why);
        if link.stands() {
            self.explain_rejection(link);
            self.inbox.push(Input::PeerDown(link.peer));
        }
        self.lost.notify_waiters();
    }

    /// Removes the link if it is the current link to its peer. Returns whether it was.
    fn forget(&self, link: &Link) -> bool {
        let mut peers = self.peers.borrow_mut();
        let is_current = peers.get(&link.peer).is_some_and(|current| current.id == link.id);
        if is_current {
            peers.remove(&link.peer);
        }
        is_current
    }

    fn count_sent(&self, bytes: usize) {
        self.sent_bytes.set(self.sent_bytes.get() + bytes as u64);
    }

    fn count_received(&self, bytes: usize) {
        self.received_bytes.set(self.received_bytes.get() + bytes as u64);
    }
}
