//! Finds the cluster clients whose slot table may lack a node that has returned.
//!
//! Such a client sends `KEYS`, `SCAN` and `DBSIZE` only to the nodes of its table, so it would miss the keys of the returned node.
//! The node that has sent that table is always in it, and refuses the client's next listing.
//!
//! A request does not say which table its client has. So a node remembers the hosts that have got an incomplete table. It
//! refuses one listing on each older connection of such a host, and the first one on a newer connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A node remembers this many hosts.
const HOSTS_MAX: usize = 1 << 16;

/// A client's host, and the newest version of the table that its connection has been told of.
pub(crate) type Client<'a> = (IpAddr, &'a Cell<u64>);

/// The last incomplete table that a host has got.
#[derive(Clone, Copy, Debug)]
struct Sent {
    version: u64,
    /// Whether a client of the host has been told of a newer version.
    is_replaced: bool,
}

/// The hosts that have got an incomplete table from this node.
#[derive(Debug, Default)]
pub(crate) struct OutdatedTables(RefCell<BTreeMap<IpAddr, Sent>>);

impl OutdatedTables {
    /// Records that a client gets this version of the table.
    pub(crate) fn note_sent(&self, client: Client<'_>, version: u64, is_complete: bool) {
        self.must_reload(client, version);
        let mut hosts = self.0.borrow_mut();
        if !is_complete && hosts.insert(client.0, Sent { version, is_replaced: false }).is_none() {
            let other = hosts.keys().copied().find(|it| *it != client.0);
            if let Some(other) = other.filter(|_| hosts.len() > HOSTS_MAX) {
                hosts.remove(&other);
            }
        }
    }

    /// Whether a client's table may lack a node of this version. The client then counts as told.
    pub(crate) fn must_reload(&self, (host, told): Client<'_>, version: u64) -> bool {
        let (told, mut hosts) = (told.replace(version), self.0.borrow_mut());
        hosts.get_mut(&host).filter(|sent| sent.version < version).is_some_and(|sent| {
            !std::mem::replace(&mut sent.is_replaced, true) || told <= sent.version
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn host(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(number).into()
    }

    #[test]
    fn each_older_connection_and_the_first_newer_one_must_reload_once() {
        let tables = OutdatedTables::default();
        let [asker, older, newer, newest] = [1, 1, 2, 2].map(Cell::new);
        tables.note_sent((host(1), &asker), 1, false);
        assert!(!tables.must_reload((host(1), &asker), 1));
        let refusals =
            || [&newer, &newest, &older, &asker].map(|it| tables.must_reload((host(1), it), 2));
        assert_eq!(refusals(), [true, false, true, true]);
        assert_eq!(refusals(), [false; 4]);
    }

    #[test]
    fn a_client_with_a_complete_table_need_not_reload() {
        let (tables, [reloaded, complete]) = (OutdatedTables::default(), [1, 1].map(Cell::new));
        tables.note_sent((host(1), &reloaded), 1, false);
        tables.note_sent((host(1), &reloaded), 2, true);
        tables.note_sent((host(2), &complete), 1, true);
        assert!(!tables.must_reload((host(1), &reloaded), 2));
        assert!(!tables.must_reload((host(2), &complete), 2));
    }

    #[test]
    fn the_latest_host_is_remembered_beyond_the_limit() {
        let tables = OutdatedTables::default();
        for number in (0..=u32::try_from(HOSTS_MAX).unwrap()).rev() {
            tables.note_sent((host(number), &Cell::new(1)), 1, false);
        }
        assert_eq!(tables.0.borrow().len(), HOSTS_MAX);
        assert!(tables.must_reload((host(0), &Cell::new(1)), 2));
    }
}
