//! Dials peers. Each address has one task, which retries forever.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::membership::Hello;
use moim_router::LocalFuture;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::backoff::Backoff;
use super::hello::{self, SentHello};
use super::problems::HEALTHY_AFTER;
use super::{Dialed, Links, duplicate_id};
use crate::net::{SharedStream, Stream};

/// The timeout for connecting to one socket address.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// After a link is lost, the node with the larger id waits this long, so that both rarely dial at
/// once.
const PATIENCE: Duration = Duration::from_millis(500);

/// A link that lasted this long resets the backoff for dialing.
const STABLE: Duration = Duration::from_secs(1);

/// The delay before redialing an address that leads to this server. Its name may later resolve
/// differently.
const OWN_WAIT: Duration = Duration::from_secs(30);

/// This many members redial a node within a second, even after an unfinished handshake. They are the
/// next members in the order of ids that are not down. A founder that has lost its data thus hears of
/// the existing cluster before it founds another one.
const SUCCESSORS: usize = 4;

/// While a member does not answer, its successors begin an attempt at this interval, or as soon as a
/// longer one has timed out. The rest of a founder's wait is then left for the handshake.
const SUCCESSOR_INTERVAL: Duration = Duration::from_millis(250);

/// How an attempt ended.
pub(super) enum Attempt {
    /// This node answered. A link is being established, unless one exists or the node was recently
    /// rejected.
    Met(NodeId),
    /// The address is this server's own.
    Own,
    Failed(String),
    /// The attempt failed, and the reason has been logged.
    Reported,
    /// A node answered, but the handshake did not finish, usually because of a timeout. A rejected
    /// secret or certificate counts as `Reported`. The reason has been logged.
    Unfinished,
}

async fn connect(place: SocketAddr) -> Result<TcpStream, String> {
    match tokio::time::timeout(CONNECT_WAIT, TcpStream::connect(place)).await {
        Ok(connected) => connected.map_err(|error| error.to_string()),
        Err(_elapsed) => {
            Err(format!("the connection timed out after {} s", CONNECT_WAIT.as_secs()))
        }
    }
}

impl Links {
    /// Replaces the addresses to dial. Established links stay open. Each address has the id of the
    /// expected node, if that is known.
    pub(crate) fn dial(self: &Rc<Self>, addresses: &[(String, Option<NodeId>)]) {
        if self.is_retired.get() {
            return;
        }
        let mut dialers = self.dialers.borrow_mut();
        dialers.retain(|dialed, task| {
            let wanted = addresses.contains(dialed);
            if !wanted {
                task.abort();
                self.down.borrow_mut().retain(|node| Some(*node) != dialed.1);
            }
            wanted
        });
        for dialed @ (address, expected) in addresses {
            let within = expected.is_some_and(|expected| self.is_within(expected));
            if !dialers.contains_key(dialed) && !within {
                let task = Rc::clone(self).dial_forever(address.clone(), *expected);
                dialers.insert(dialed.clone(), tokio::task::spawn_local(task).abort_handle());
            }
        }
    }

    /// Whether a node is this one or another of its server, which is not dialed.
    pub(super) fn is_within(&self, node: NodeId) -> bool {
        node == self.own || self.neighbour(node).is_some()
    }

    /// While names or routes change, an address may lead to an unexpected node. That node may be
    /// linked, but dialing continues until the expected one is found.
    async fn dial_forever(self: Rc<Self>, address: String, expected: Option<NodeId>) {
        let (mut backoff, mut peer) = (Backoff::new(), expected);
        loop {
            if self.until_wanted(peer).await {
                backoff = Backoff::new();
            }
            let dialed = Instant::now();
            let attempt = self.attempt(&address).await;
            if self.is_checking_move.get() {
                self.tried.borrow_mut().insert(address.clone());
            }
            if let Some(node) = expected {
                let mut down = self.down.borrow_mut();
                match attempt {
                    Attempt::Met(_) | Attempt::Unfinished => down.remove(&node),
                    _ => down.insert(node),
                };
            }
            let (mut is_unfinished, mut patience) = (false, Duration::ZERO);
            let is_unanswered = matches!(attempt, Attempt::Failed(_));
            match attempt {
                Attempt::Reported => {}
                Attempt::Unfinished => is_unfinished = true,
                Attempt::Own if expected.is_none() => tokio::time::sleep(OWN_WAIT).await,
                Attempt::Own => {
                    self.log_failure(&address, "the address leads to this server itself");
                }
                Attempt::Failed(why) => self.log_failure(&address, &why),
                Attempt::Met(node) if expected.is_some_and(|expected| expected != node) => {
                    self.log_failure(
                        &address,
                        &format!("a different node, {node}, listens there now"),
                    );
                }
                Attempt::Met(node) => {
                    peer = Some(node);
                    let begun = Instant::now();
                    // A pending link that fails late has most likely timed out in the proofs.
                    is_unfinished = !self.until_settled(node).await && begun.elapsed() >= STABLE;
                    if self.until_lost(node).await {
                        backoff = Backoff::new();
                    }
                    if begun.elapsed() >= HEALTHY_AFTER {
                        self.log.borrow_mut().forget(&address);
                    }
                    if self.own > node {
                        patience = PATIENCE;
                    }
                }
            }
            if is_unfinished && !peer.is_some_and(|peer| self.is_successor_of(peer)) {
                let peers = self.dialers.borrow().len();
                let wait = backoff.next_after_unfinished(dialed.elapsed(), peers);
                // Stop waiting if the peer connects, so that a later loss of that link is noticed.
                tokio::time::timeout(wait, self.until_connected(peer)).await.ok();
            } else if is_unanswered && expected.is_some_and(|node| self.is_successor_of(node)) {
                let wait = backoff.next(patience).min(SUCCESSOR_INTERVAL);
                tokio::time::sleep_until(dialed + wait).await;
            } else {
                tokio::time::sleep(backoff.next(patience)).await;
            }
        }
    }

    /// Whether this node is one of the [`SUCCESSORS`] of a member.
    fn is_successor_of(&self, peer: NodeId) -> bool {
        let members = self.members.borrow();
        let others = members.range(peer..).chain(members.range(..peer)).map(|(node, _)| *node);
        let is_down = |node: NodeId| self.down.borrow().contains(&node) && !self.is_linked(node);
        others
            .filter(|&node| node != peer && !is_down(node))
            .take(SUCCESSORS)
            .any(|node| node == self.own)
    }

    /// Waits while there is a link to this peer, or while the node does not want one. Returns whether
    /// there was a stable link meanwhile.
    async fn until_wanted(&self, peer: Option<NodeId>) -> bool {
        let Some(peer) = peer else { return false };
        let mut was_stable = false;
        loop {
            was_stable |= self.until_lost(peer).await;
            match self.refused_until(peer) {
                Some(until) => tokio::time::sleep_until(until).await,
                None => return was_stable,
            }
        }
    }

    /// Whether the link to this peer is established. Returns `None` without a link.
    fn is_established(&self, peer: NodeId) -> Option<bool> {
        self.peers.borrow().get(&peer).map(|link| link.stands())
    }

    /// Waits until a link to this peer is established. It never returns for an unknown peer.
    async fn until_connected(&self, peer: Option<NodeId>) {
        while peer.and_then(|peer| self.is_established(peer)) != Some(true) {
            self.established.notified().await;
        }
    }

    /// Waits while the link to this peer is pending. Returns whether it is established.
    async fn until_settled(&self, peer: NodeId) -> bool {
        while self.is_established(peer) == Some(false) {
            tokio::select! {
                () = self.established.notified() => {}
                () = self.lost.notified() => {}
            }
        }
        self.is_linked(peer)
    }

    /// Waits while there is a link to this peer. Returns whether the link was established for
    /// [`STABLE`] during this wait.
    async fn until_lost(&self, peer: NodeId) -> bool {
        self.until_settled(peer).await;
        let begun = Instant::now();
        while self.is_linked(peer) {
            self.lost.notified().await;
        }
        begun.elapsed() >= STABLE
    }

    /// Resolves a name. The system tries the next name server after five seconds (resolv.conf(5)).
    /// With a shorter timeout, every attempt would restart at an unresponsive server and fail.
    pub(super) async fn resolved(
        &self,
        address: &str,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut lookup = pin!(lookup);
        if let Ok(found) = tokio::time::timeout(CONNECT_WAIT, &mut lookup).await {
            return found;
        }
        self.log_failure(address, "the lookup of its host name is slow");
        lookup.await
    }

    /// Connects and begins a link, by rule 1 of the module.
    pub(super) async fn attempt(self: &Rc<Self>, address: &str) -> Attempt {
        let lookup = async { Ok(tokio::net::lookup_host(address).await?.collect()) };
        match self.resolved(address, lookup).await {
            Ok(places) => self.attempt_any(address, &places).await,
            Err(error) => Attempt::Failed(error.to_string()),
        }
    }

    /// Starts a link to each of these addresses that leads to another server. The first server may
    /// itself be joining, and know no members.
    pub(super) async fn attempt_any(
        self: &Rc<Self>,
        address: &str,
        places: &[SocketAddr],
    ) -> Attempt {
        let mut outcome = None;
        for &place in places {
            match self.attempt_at(address, place).await {
                // A host name may resolve to all servers, including this one.
                Attempt::Own => drop(outcome.get_or_insert(Attempt::Own)),
                _ if matches!(outcome, Some(Attempt::Met(_))) => {}
                Attempt::Failed(_) | Attempt::Reported
                    if matches!(outcome, Some(Attempt::Unfinished)) => {}
                other => outcome = Some(other),
            }
        }
        outcome
            .unwrap_or_else(|| Attempt::Failed("its host name resolves to no address".to_owned()))
    }

    async fn attempt_at(self: &Rc<Self>, address: &str, place: SocketAddr) -> Attempt {
        let mut stream = match connect(place).await {
            Ok(socket) => Stream::from(socket),
            Err(why) => return Attempt::Failed(why),
        };
        // The peer is still unknown, so a failure to set `TCP_NODELAY` counts as a connection
        // failure.
        let (socket, mut has_answered) = (stream.socket(), false);
        let heard = match socket.set_nodelay(true) {
            // A connection to a closed local port can get that port as its source, and connect to
            // itself.
            Ok(()) if socket.local_addr().ok() == socket.peer_addr().ok() => {
                Err(hello::HelloError::Closed)
            }
            Ok(()) => self.hear_peer(&mut stream, &mut has_answered).await,
            Err(error) => Err(hello::HelloError::Io(error)),
        };
        let attempt = match heard {
            Ok(theirs) if self.is_checking_move.get() && self.is_duplicate(&theirs.hello) => {
                self.meet_original(stream, theirs).await
            }
            heard => heard.and_then(|theirs| self.answer(stream, theirs)),
        };
        attempt.unwrap_or_else(|error| {
            self.log_handshake_failure(address, &error);
            if has_answered && !error.is_distrust() {
                Attempt::Unfinished
            } else {
                Attempt::Reported
            }
        })
    }

    /// Receives the peer's hello within the timeout. It sets `has_answered` when the first frame arrives.
    async fn hear_peer(
        &self,
        stream: &mut Stream,
        has_answered: &mut bool,
    ) -> Result<SentHello, hello::HelloError> {
        hello::in_time(async {
            let greeting = hello::hear_greeting(stream).await?;
            *has_answered = true;
            self.receive_first_hello(stream, greeting).await
        })
        .await
    }

    /// Returns the hellos of the nodes that answer at this address. It starts no link, so a hello is not authenticated.
    pub fn hellos_at<'a>(&'a self, address: &'a str) -> LocalFuture<'a, Vec<Hello>> {
        Box::pin(async move {
            let places = tokio::net::lookup_host(address).await.into_iter().flatten();
            let mut hellos = Vec::new();
            for place in places {
                let Ok(socket) = connect(place).await else { continue };
                let heard = self.hear_peer(&mut Stream::from(socket), &mut false).await;
                hellos.extend(heard.map(|theirs| theirs.hello));
            }
            hellos
        })
    }

    /// Whether a hello comes from another process with this node's id.
    fn is_duplicate(&self, hello: &Hello) -> bool {
        hello.info.member.node == self.own && hello.run != self.run
    }

    /// Gives way to the process from which this node was copied, once that has proven the secret.
    async fn meet_original(
        &self,
        mut stream: Stream,
        theirs: SentHello,
    ) -> Result<Attempt, hello::HelloError> {
        let pending = self.introduce(&mut stream, &theirs)?;
        if let Some(pending) = pending {
            pending.complete(&mut SharedStream::new(stream)).await?;
        }
        self.on_duplicate(self.own, theirs.hello.info.peer_address, u64::MAX);
        Ok(Attempt::Reported)
    }

    /// Answers a hello if that starts a link. It does not yield between the check and the link, so
    /// that two addresses of one node cannot make two links.
    pub(super) fn answer(
        self: &Rc<Self>,
        mut stream: Stream,
        theirs: SentHello,
    ) -> Result<Attempt, hello::HelloError> {
        let node = theirs.hello.info.member.node;
        if self.is_duplicate(&theirs.hello) {
            return Ok(Attempt::Failed(duplicate_id(&theirs.hello)));
        }
        if self.is_within(node) {
            return Ok(Attempt::Own);
        }
        if self.is_cut_from(node, self.is_far(&theirs.hello)) {
            return Ok(Attempt::Failed(self.cut_reason()));
        }
        // A joiner has nothing to learn from a founder that has no cluster yet.
        if theirs.hello.cluster.is_none() && !theirs.hello.joins && (self.hello)().joins {
            let peer = format!("the peer at {}", theirs.hello.info.peer_address);
            self.report(
                &peer,
                "it is still founding its cluster; this node joins once all founders are running",
            );
            return Ok(Attempt::Reported);
        }
        self.forget_refusal_before(&theirs.hello);
        if !self.is_linked(node) && self.refused_until(node).is_none() {
            let owed = self.introduce(&mut stream, &theirs)?;
            let admitted = self.admit(stream, owed, theirs.hello, Dialed::Here);
            assert!(admitted, "there was no link a moment ago");
        }
        Ok(Attempt::Met(node))
    }
}
