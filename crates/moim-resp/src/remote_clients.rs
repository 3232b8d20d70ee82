//! Sends Sentinel clients back to their own data centre.
//!
//! A Sentinel names a master in another data centre if its own has no healthy server. That master remembers the client's
//! IP address, because the Sentinel may restart. It then asks the client's data centre whether it can serve again.
//!
//! The master closes the connections of a remembered address only once. So a client of the master's own data centre
//! loses at most one connection if it shares that address.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use moim_core::NodeId;

use super::arguments::OwnedArguments;
use super::connection::{Connection, Leaving};
use super::encode::Reply;
use super::redis_server::RedisServer;
use super::referrals::ADDRESSES_MAX;
use super::settings::Port;

/// The pause between two checks of a data centre, and between the steps of a return.
const INTERVAL: Duration = Duration::from_secs(1);

/// A data centre must pass this many checks in a row, so that clients do not follow a short recovery.
const CHECKS_MIN: u32 = 3;

/// The clients that other data centres have sent to this server, by the name of their data centre.
#[derive(Debug, Default)]
pub(crate) struct RemoteClients(RefCell<BTreeMap<String, Clients>>);

#[derive(Debug, Default)]
struct Clients {
    addresses: BTreeSet<IpAddr>,
    /// The checks that their data centre has passed since it last failed one, or sent a client.
    passed_checks: u32,
}

impl RemoteClients {
    pub(crate) fn add(&self, centre: String, client: IpAddr) {
        let mut centres = self.0.borrow_mut();
        let clients = centres.entry(centre).or_default();
        clients.passed_checks = 0;
        if clients.addresses.len() < ADDRESSES_MAX {
            clients.addresses.insert(client.to_canonical());
        }
    }

    /// Records the result of a check. Removes and returns the addresses if their clients must return now.
    fn note_check(&self, centre: &str, has_passed: bool) -> Option<BTreeSet<IpAddr>> {
        let mut centres = self.0.borrow_mut();
        let clients = centres.get_mut(centre)?;
        clients.passed_checks = if has_passed { clients.passed_checks + 1 } else { 0 };
        if clients.passed_checks < CHECKS_MIN {
            return None;
        }
        centres.remove(centre).map(|clients| clients.addresses)
    }
}

impl RedisServer {
    /// Returns the clients of each data centre that serves again. It must be called once a second.
    pub async fn return_remote_clients(&self) {
        let centres: Vec<_> = self.remote_clients.0.borrow().keys().cloned().collect();
        for centre in centres {
            let has_passed = self.can_keep_clients(&centre).await;
            if let Some(addresses) = self.remote_clients.note_check(&centre, has_passed) {
                self.send_back(&centre, &addresses).await;
            }
        }
    }

    /// Whether a data centre has a healthy server, and none of its Sentinels would send a client away again.
    /// This node's links do not show that, because a connected server can still lack its quorum.
    async fn can_keep_clients(&self, centre: &str) -> bool {
        let question = |_| OwnedArguments::of(&["sentinel", "ckquorum", ""]);
        let replies = self.call_peers(self.nodes_up_in(centre), question, INTERVAL).await.replies;
        let healthy: Option<i64> = replies.values().map(Reply::integer).sum();
        healthy.is_some_and(|count| count > 0)
    }

    async fn send_back(&self, centre: &str, addresses: &BTreeSet<IpAddr>) {
        let is_remote = |connection: &Connection| {
            connection.port == Port::Plain
                && addresses.contains(&connection.peer.ip().to_canonical())
        };
        // A connection that closes together with a reply has no command in flight.
        self.each(|connection| {
            if is_remote(connection) {
                connection.leave(Leaving::AfterReply);
            }
        });
        tokio::time::sleep(INTERVAL).await;
        // Jedis and Lettuce's `MasterReplica` reconnect to the same master until a Sentinel announces another.
        for node in self.nodes_up_in(centre) {
            for address in addresses {
                let notice = OwnedArguments::of(&["sentinel", "primary", &address.to_string()]);
                self.notify_peer(node, &notice);
            }
        }
        tokio::time::sleep(INTERVAL).await;
        self.each(|connection| {
            // A client stays if a Sentinel has sent it here again.
            let is_back = !connection.is_leaving() && self.is_sentinel_client(connection);
            if is_remote(connection) && !is_back {
                connection.leave(Leaving::Now);
            }
        });
    }

    fn nodes_up_in(&self, centre: &str) -> Vec<NodeId> {
        let Some(record) = self.node.borrow_record() else { return Vec::new() };
        let members = record.members.iter().map(|info| &info.member);
        members.filter(|it| it.dc == centre && self.node.is_up(it.node)).map(|it| it.node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_return_once_and_only_after_a_lasting_recovery() {
        let (remote, client) = (RemoteClients::default(), IpAddr::from([10, 0, 0, 1]));
        let stays = |checks: &[bool]| checks.iter().all(|it| remote.note_check("a", *it).is_none());
        remote.add("a".to_owned(), client);
        assert!(stays(&[true, true, false, true, true]));
        remote.add("a".to_owned(), client);
        assert!(stays(&[true, true]));
        assert_eq!(remote.note_check("a", true), Some([client].into()));
        assert!(stays(&[true; 4]));
    }
}
