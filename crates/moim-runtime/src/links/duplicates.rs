//! Tells a copy of a node from a node that has restarted or moved.
//!
//! Both arrive as a new process with a known node id. The difference is whether the earlier process
//! is still alive. So before a new process replaces a link, the accepting node pings over that
//! link. If the earlier process keeps answering, the link stays and the newcomer receives
//! [`MembershipMessage::Duplicate`]. The accepting node's state machine never learns of the newcomer.
//!
//! A node that receives the message stops serving, unless it may be the earlier of the two
//! processes. At most one of the two stops. If each has links to some members, gossip decides
//! (`moim_state::gossip`).
//!
//! A node that starts at a new address also waits for the first answer of every member before it
//! opens its client ports, so that a copy serves no request.

use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_protocol::Input;
use moim_protocol::membership::{Duplicate, Hello};
use moim_protocol::message::{MembershipMessage, Message};
use moim_router::LocalFuture;
use tokio::time::{Instant, sleep};

use super::Links;

/// A process is alive if it still sends data this long after a newcomer claimed its id. Data that
/// arrives sooner may have been buffered before the process ended.
const ALIVE_AFTER: Duration = Duration::from_secs(1);

/// A process that leaves this many pings in a row unanswered has ended, or is cut off. Pings are
/// counted instead of time, so that a pause of this process is not mistaken for silence.
const UNANSWERED_PINGS_MAX: u32 = 60;

const _: () = assert!(
    ALIVE_AFTER.as_millis() + UNANSWERED_PINGS_MAX as u128 * PING_INTERVAL.as_millis()
        < super::SILENCE_MAX.as_millis(),
    "the newcomer must not give up before it has an answer"
);

/// The interval between pings to the earlier process.
const PING_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node at a new address waits for members that do not answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The number of processes remembered for each peer.
const RUNS_MAX: usize = 4;

/// The number of peers whose processes are remembered. Above it, all are forgotten.
const PEERS_MAX: usize = 2_000;

/// The latest processes of each peer, with the time of their first link, oldest first.
#[derive(Debug, Default)]
pub(super) struct Runs(VecMap<NodeId, Vec<(u64, Instant)>>);

impl Runs {
    /// Records that a process of a peer has a link.
    pub(super) fn note(&mut self, peer: NodeId, run: u64) {
        if self.first_linked(peer, run).is_some() {
            return;
        }
        if self.0.len() >= PEERS_MAX {
            self.0.clear();
        }
        let runs = self.0.entry(peer).or_default();
        runs.push((run, Instant::now()));
        if runs.len() > RUNS_MAX {
            runs.remove(0);
        }
    }

    fn first_linked(&self, peer: NodeId, run: u64) -> Option<Instant> {
        self.0.get(&peer)?.iter().find(|(known, _)| *known == run).map(|&(_, at)| at)
    }
}

impl Links {
    /// Returns the message for the sender of this hello if an earlier process with its id is alive.
    pub(super) async fn refusal_of_duplicate(&self, hello: &Hello) -> Option<Message> {
        let (peer, claimed) = (hello.info.member.node, Instant::now());
        let mut unanswered = 0;
        while unanswered < UNANSWERED_PINGS_MAX {
            let link = self.peers.borrow().get(&peer).cloned();
            let link = link.filter(|link| link.stands() && link.run != hello.run)?;
            let first_linked = |run| self.runs.borrow().first_linked(peer, run);
            let since = first_linked(link.run).unwrap_or(link.opened);
            // The original is back after a pause, during which a copy took its place.
            if first_linked(hello.run).is_some_and(|theirs| theirs < since) {
                return None;
            }
            if link.heard() >= claimed + ALIVE_AFTER {
                let known_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                let peer_address = link.advertised.clone();
                return Some(Message::Membership(MembershipMessage::Duplicate {
                    peer_address,
                    known_ms,
                }));
            }
            let heard = link.heard();
            // If the process has ended and its machine is up, this makes the connection fail.
            self.send(peer, Message::Ping);
            self.flush();
            sleep(PING_INTERVAL).await;
            unanswered = if link.heard() == heard { unanswered + 1 } else { 0 };
        }
        None
    }

    /// Handles a peer's report that another process has had this node's id for `known_ms`. Returns
    /// the reason for closing the connection.
    pub(super) fn on_duplicate(&self, from: NodeId, peer_address: String, known_ms: u64) -> String {
        let is_later = self.started.elapsed() < Duration::from_millis(known_ms);
        let why = format!("another process at {peer_address} is connected to it as this node");
        if is_later || self.connects.get() == 0 {
            let node = self.own;
            self.duplicate
                .replace(Some(Duplicate { node, peer_address: Some(peer_address.clone()) }));
            self.inbox.push(Input::Peer(
                from,
                Message::Membership(MembershipMessage::Duplicate { peer_address, known_ms }),
            ));
        } else {
            let problem = format!("{why}: a data directory was copied; stop the copy");
            self.report(&format!("node {from}"), &problem);
        }
        why
    }

    /// Checks that this node has moved from its former address and is not a copy. Dialing must have
    /// begun. `former` is dialed too, because the original may be the only node that is up.
    pub fn check_move<'a>(
        self: &'a Rc<Self>,
        former: Option<&'a str>,
    ) -> LocalFuture<'a, Result<(), Duplicate>> {
        Box::pin(async move {
            self.is_checking_move.set(true);
            let check = async {
                if let Some(former) = former {
                    self.attempt(former).await;
                }
                while self.duplicate.borrow().is_none() && !self.has_all_answers() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            // Members that are unreachable cannot object.
            tokio::time::timeout(CHECK_TIMEOUT, check).await.ok();
            self.is_checking_move.set(false);
            self.duplicate.take().map_or(Ok(()), Err)
        })
    }

    /// Whether this node has a link to the process that sent this hello, and not only to its node id.
    pub fn is_linked_to_process(&self, hello: &Hello) -> bool {
        let peers = self.peers.borrow();
        peers
            .get(&hello.info.member.node)
            .is_some_and(|link| link.stands() && link.run == hello.run)
    }

    /// Whether every dialed address has accepted this node or failed once.
    fn has_all_answers(&self) -> bool {
        let is_tried = |(address, expected): &(String, Option<NodeId>)| {
            self.tried.borrow().contains(address) || expected.is_some_and(|it| self.is_linked(it))
        };
        self.dialers.borrow().keys().all(is_tried)
            && self.peers.borrow().values().all(|link| link.stands())
    }
}
