//! Times the pings that the node sends to the peers in its data centre. It sends none of its own.

use std::time::Instant;

use moim_core::NodeId;
use moim_protocol::Input;
use moim_protocol::message::Message;

use super::Links;
use super::link::Link;

/// A delay counts if it shows in this many recent seconds. A link has only a few pings in a second,
/// so many seconds have no delay even if it loses every tenth packet.
const SECONDS_MIN: usize = 6;

impl Links {
    /// Returns the time that pings to a peer often take, in milliseconds. The node pings only
    /// quiet peers, so a link that is always busy has no figure.
    pub fn ping_ms(&self, peer: NodeId) -> Option<u64> {
        self.ping_waits.borrow().get(&peer)?.reached_ms(SECONDS_MIN, Instant::now())
    }

    /// Ends the wait for the link's oldest ping, if these inputs have a pong. The waits are kept by
    /// peer, because a bad link often reconnects.
    pub(super) fn note_pong(&self, link: &Link, inputs: &[Input]) {
        let Some(sent) = link.pinged.get() else { return };
        if inputs.iter().any(|input| matches!(input, Input::Peer(_, Message::Pong))) {
            link.pinged.set(None);
            let now = Instant::now();
            self.ping_waits.borrow_mut().entry(link.peer).or_default().record(now - sent, now);
        }
    }
}

impl Link {
    /// Starts the wait for a pong, unless an earlier ping is unanswered.
    pub(super) fn note_ping(&self) {
        if !self.is_far && self.pinged.get().is_none() {
            self.pinged.set(Some(Instant::now()));
        }
    }
}
