//! Draining: a node that is shutting down tells its peers first, so that no request that they forward to it is lost.
//!
//! If a connection closes while a forwarded request is outstanding, its client has to be told that the outcome is
//! unknown. To avoid that, a stopping node finishes the updates that it has accepted, announces that it is draining,
//! and exits once its peers have acknowledged. Messages from one peer arrive in order, so by then the node has answered
//! everything that the peer sent before it heard the announcement.
//!
//! Invariant: the announcement is sent only after the updates have finished. Otherwise a peer could ask the next owner
//! to serialise updates of a key that this node is still serialising.
//!
//! The server decides how long to wait for a peer that does not acknowledge.

use moim_core::NodeId;
use moim_core::maps::VecSet;

/// The stage of a node's shutdown.
#[derive(Debug, Default)]
pub enum Drain {
    /// The node is serving normally.
    #[default]
    NotYet,
    /// The node still serves, but accepts no new clients, and gossip already says that it stops.
    Announced,
    /// The node is stopping, but still has updates to finish.
    Stopping,
    /// The node has announced that it is draining, and these peers have not acknowledged yet.
    Awaits(VecSet<NodeId>),
}

impl Drain {
    /// Starts the shutdown, unless it has started already.
    pub fn begin(&mut self) {
        if !self.is_stopping() {
            *self = Self::Stopping;
        }
    }

    /// The server will stop soon.
    pub fn announce(&mut self) {
        if !self.is_announced() {
            *self = Self::Announced;
        }
    }

    pub fn is_announced(&self) -> bool {
        !matches!(self, Self::NotYet)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !matches!(self, Self::NotYet | Self::Announced)
    }

    /// Whether the node is stopping but has not told its peers yet.
    #[inline]
    pub fn is_unsaid(&self) -> bool {
        matches!(self, Self::Stopping)
    }

    /// Records that the announcement was sent to these peers.
    pub fn said_to(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        debug_assert!(self.is_unsaid(), "the drain was announced twice");
        *self = Self::Awaits(peers.into_iter().collect());
    }

    /// Records that a peer has acknowledged, or that its connection has closed.
    pub fn heard_by(&mut self, peer: NodeId) {
        if let Self::Awaits(awaited) = self {
            awaited.remove(&peer);
        }
    }

    /// Whether all peers have acknowledged.
    pub fn is_complete(&self) -> bool {
        matches!(self, Self::Awaits(awaited) if awaited.is_empty())
    }
}
