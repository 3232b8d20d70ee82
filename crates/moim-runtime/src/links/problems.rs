//! Logs why this node has no link to a peer, and keeps the latest reason that needs an operator.
//!
//! Dialing never stops, so every line here goes through the log limit.

use std::time::Duration;

use tracing::{debug, info, warn};

use super::Links;
use super::hello::HelloError;
use super::link::Link;

/// A link that lasted this long was healthy, so the next problem with its peer is logged at once.
/// A rejected link is closed sooner.
pub(super) const HEALTHY_AFTER: Duration = Duration::from_secs(10);

impl Links {
    /// Returns the latest reason for a missing link that an operator can fix, such as a wrong secret.
    pub fn distrust(&self) -> Option<String> {
        self.distrust.borrow().clone()
    }

    /// Logs a problem that an operator must fix, and keeps it for the readiness check.
    pub fn report(&self, peer: &str, problem: &str) {
        let text = format!("cannot connect to {peer}: {problem}");
        if self.log.borrow_mut().admits(peer, problem) {
            warn!("{text}");
        }
        self.distrust.replace(Some(text));
    }

    /// Logs a failed attempt to dial an address.
    pub(super) fn log_failure(&self, address: &str, why: &str) {
        if self.log.borrow_mut().admits(address, why) {
            info!("cannot reach the peer at {address}: {why}; retrying");
        }
    }

    pub(super) fn log_handshake_failure(&self, address: &str, why: &HelloError) {
        if why.is_distrust() {
            self.report(&format!("the peer at {address}"), &why.to_string());
        } else {
            self.log_failure(address, &why.to_string());
        }
    }

    pub(super) fn log_connected(&self, link: &Link) {
        let Link { peer, address, dialed, .. } = link;
        if self.log.borrow_mut().admits(&subject(link), "connected") {
            info!(%peer, %address, ?dialed, "connected");
        } else {
            debug!(%peer, %address, ?dialed, "connected again");
        }
    }

    pub(super) fn log_disconnected(&self, link: &Link, why: &str) {
        let Link { peer, address, .. } = link;
        if !link.stands() {
            return debug!(%peer, %address, "the peer did not accept a connection: {why}");
        }
        let mut log = self.log.borrow_mut();
        if link.opened.elapsed() >= HEALTHY_AFTER {
            log.forget(&subject(link));
        }
        if !self.was_refused(*peer) && log.admits(&subject(link), "disconnected") {
            info!(%peer, %address, "disconnected: {why}");
        } else {
            debug!(%peer, %address, "disconnected: {why}");
        }
    }

    /// A member closes the connection of a node that it does not accept, without sending a reason.
    /// This reports the likely one.
    pub(super) fn explain_rejection(&self, link: &Link) {
        let own = (self.hello)();
        if link.cluster.is_none() || own.cluster.is_some() {
            return;
        }
        self.note_rejection(link);
        let peer = format!("the member at {}", link.advertised);
        if !own.joins && link.agreed == own.agreed {
            self.report(
                &peer,
                "its cluster does not know this node. If this node has lost its identity.toml, restore that file; otherwise \
                 let it join (node.join instead of node.found)",
            );
        }
    }
}

/// The subject of log lines about the links to one process of a peer.
fn subject(link: &Link) -> String {
    format!("link to {} run {}", link.peer, link.run)
}
