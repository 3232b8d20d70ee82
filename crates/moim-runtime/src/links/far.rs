//! Simulates several data centres on one machine, by delaying the messages between them or cutting
//! them off from each other.

use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::membership::Hello;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, sleep_until};

use super::Links;
use crate::inbox::Inbox;

/// The most socket reads whose frames are being delayed. Beyond it, the peer has to wait.
const ON_THE_WAY_MAX: usize = 10_000;

/// The reason for which an experiment closes a link.
pub(super) const EXPERIMENT: &str = "cut off for an experiment";

/// The links that an experiment cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cut {
    /// No link is cut.
    #[default]
    None,
    /// The links to other data centres are cut.
    Far,
    /// All links are cut.
    All,
    /// Cuts or restores the link to one peer, and leaves the other links as they are.
    Peer {
        /// The other end of the link.
        node: NodeId,
        /// False restores the link.
        is_cut: bool,
    },
}

impl Links {
    /// Cuts or restores links for an experiment. A cut link is closed, and does not reconnect until it is restored.
    pub fn cut(&self, cut: Cut) {
        match cut {
            Cut::Peer { node, is_cut: true } => self.cut_peers.borrow_mut().extend([node]),
            Cut::Peer { node, is_cut: false } => {
                self.cut_peers.borrow_mut().retain(|it| *it != node);
            }
            Cut::None => {
                self.cut.set(cut);
                self.cut_peers.borrow_mut().clear();
            }
            Cut::Far | Cut::All => self.cut.set(cut),
        }
        let links = self.peers.borrow().clone();
        for (peer, link) in links {
            if cut == Cut::All
                || cut == Cut::Far && link.is_far
                || self.cut_peers.borrow().contains(&peer)
            {
                self.close(&link, EXPERIMENT);
            }
        }
    }

    /// Delays the messages from other data centres, for experiments.
    pub fn delay_far(&self, delay: Duration) {
        self.far_delay.set(delay);
    }

    /// Whether a link to this peer must not be made.
    pub(super) fn is_cut_from(&self, peer: NodeId, is_far: bool) -> bool {
        self.is_closed()
            || self.cut.get() == Cut::Far && is_far
            || self.cut_peers.borrow().contains(&peer)
    }

    pub(super) fn is_far(&self, hello: &Hello) -> bool {
        (self.hello)().info.member.dc != hello.info.member.dc
    }
}

/// The queue of delayed messages from a distant peer.
pub(super) type Way = Sender<(Instant, Vec<Input>)>;

/// Returns a delay queue that leads to the inbox, and the future that drains it.
pub(super) fn way(inbox: Rc<Inbox>) -> (Way, impl Future<Output = ()>) {
    let (way, said) = channel(ON_THE_WAY_MAX);
    (way, bring(said, inbox))
}

async fn bring(mut said: Receiver<(Instant, Vec<Input>)>, inbox: Rc<Inbox>) {
    while let Some((at, mut inputs)) = said.recv().await {
        sleep_until(at).await;
        inbox.append(&mut inputs);
    }
}

/// Queues inputs with a delay of `takes`.
pub(super) async fn send(way: &Way, takes: Duration, inputs: &mut Vec<Input>) {
    if !inputs.is_empty() {
        // The receiving task ends with the connection.
        drop(way.send((Instant::now() + takes, std::mem::take(inputs))).await);
    }
}
