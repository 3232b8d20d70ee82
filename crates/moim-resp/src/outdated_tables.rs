//! Finds the cluster clients whose slot table may lack a node that has returned or joined.
//!
//! Such a client sends `KEYS`, `SCAN` and `DBSIZE` only to the nodes of its table, so it would miss the keys of the other node.
//! The node that has sent that table is always in it, and refuses the client's next listing.
//!
//! A request does not say which table its client has. So a node remembers the hosts that have got a table. If that table was incomplete
//! or has an older ring, the node refuses one listing on each older connection of the host, and the first one on a newer connection.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A node remembers this many hosts.
const HOSTS_MAX: usize = 1 << 16;

/// A client's host, and the newest version of the table that its connection has been told of.
pub(crate) type Client<'a> = (IpAddr, &'a Cell<u64>);

/// The version of a table, and the first version that has its ring.
pub(crate) type Versions = (u64, u64);

/// The tables that a host has got.
#[derive(Clone, Copy, Debug, Default)]
struct Sent {
    /// The version of the last one.
    last: u64,
    /// The last version that may lack a node of a later one.
    lacking: Option<u64>,
    /// Whether a client of the host has been told of a version after that.
    is_replaced: bool,
}

/// The hosts that have got a table from this node.
#[derive(Debug, Default)]
pub(crate) struct OutdatedTables(RefCell<BTreeMap<IpAddr, Sent>>);

impl OutdatedTables {
    /// Records that a client gets this table.
    pub(crate) fn note_sent(&self, client: Client<'_>, versions: Versions, is_complete: bool) {
        self.must_reload(client, versions);
        let mut hosts = self.0.borrow_mut();
        let sent = hosts.entry(client.0).or_default();
        sent.last = versions.0;
        if !is_complete {
            (sent.lacking, sent.is_replaced) = (Some(versions.0), false);
        }
        let other = hosts.keys().copied().find(|it| *it != client.0);
        if let Some(other) = other.filter(|_| hosts.len() > HOSTS_MAX) {
            hosts.remove(&other);
        }
    }

    /// Whether a client's table may lack a node of this one. The client then counts as told.
    pub(crate) fn must_reload(&self, (host, told): Client<'_>, (version, ring): Versions) -> bool {
        let (told, mut hosts) = (told.replace(version), self.0.borrow_mut());
        let Some(sent) = hosts.get_mut(&host) else { return false };
        if sent.last < ring {
            *sent = Sent { last: ring, lacking: Some(ring - 1), is_replaced: false };
        }
        sent.lacking.filter(|it| *it < version).is_some_and(|lacking| {
            !std::mem::replace(&mut sent.is_replaced, true) || told <= lacking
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
        tables.note_sent((host(1), &asker), (1, 1), false);
        assert!(!tables.must_reload((host(1), &asker), (1, 1)));
        let refusals = || {
            [&newer, &newest, &older, &asker].map(|it| tables.must_reload((host(1), it), (2, 1)))
        };
        assert_eq!(refusals(), [true, false, true, true]);
        assert_eq!(refusals(), [false; 4]);
    }

    #[test]
    fn a_client_with_a_complete_table_need_not_reload() {
        let (tables, [reloaded, complete]) = (OutdatedTables::default(), [1, 1].map(Cell::new));
        tables.note_sent((host(1), &reloaded), (1, 1), false);
        tables.note_sent((host(1), &reloaded), (2, 1), true);
        tables.note_sent((host(2), &complete), (1, 1), true);
        assert!(!tables.must_reload((host(1), &reloaded), (2, 1)));
        assert!(!tables.must_reload((host(2), &complete), (2, 1)));
    }

    #[test]
    fn a_client_with_a_table_of_an_older_ring_must_reload_once() {
        let (tables, [asker, other]) = (OutdatedTables::default(), [1, 1].map(Cell::new));
        tables.note_sent((host(1), &asker), (1, 1), true);
        assert!(!tables.must_reload((host(1), &other), (2, 1)));
        let refusals = || [&asker, &other].map(|it| tables.must_reload((host(1), it), (3, 3)));
        assert_eq!(refusals(), [true; 2]);
        assert_eq!(refusals(), [false; 2]);
    }

    #[test]
    fn the_latest_host_is_remembered_beyond_the_limit() {
        let tables = OutdatedTables::default();
        for number in (0..=u32::try_from(HOSTS_MAX).unwrap()).rev() {
            tables.note_sent((host(number), &Cell::new(1)), (1, 1), false);
        }
        assert_eq!(tables.0.borrow().len(), HOSTS_MAX);
        assert!(tables.must_reload((host(0), &Cell::new(1)), (2, 1)));
    }
}
