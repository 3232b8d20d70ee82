//! Client-side caching: remembers which connections have read which keys, and turns the node's notices
//! ([`moim_protocol::tracking`]) into invalidations.
//!
//! Two rules keep a cache from staying stale. A key is tracked before its read starts, so no change can fall between the
//! two. An invalidation waits for the replies to the reads that are in progress, so it cannot overtake an old value.
//!
//! After a gap in the notices, the clients are told to drop their whole caches.
//!
//! | file | contents |
//! |---|---|
//! | `tracker` | the options of one connection, and which of its commands are tracked |
//! | `table` | the tracked keys and prefixes of all connections |
//! | `recent` | recent changes and their authors, for scripts and `NOLOOP` |
//! | `delivery` | holding invalidations back, and encoding them |
//! | `subscription` | the node's subscription, and redirection to a connection of another node |
//! | `stats` | metrics |

mod delivery;
mod recent;
mod stats;
mod subscription;
mod table;
mod tracker;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::acl::Rights;
use moim_core::NamespaceId;
use moim_protocol::tracking::{Caller, Notice, TrackingEvent, VersionHash};
use moim_router::failure::namespace_name;

use recent::Recent;
pub(crate) use stats::TrackingStats;
use subscription::Subscription;
use table::Table;
pub(crate) use tracker::{Mode, Options, Tracker};

use super::connection::Connection;
use super::redis_server::RedisServer;

/// The tracked keys may take the memory for clients' buffers divided by this. So may the invalidations that are held back.
const MEMORY_DIVISOR: usize = 4;

/// The state of client-side caching that a node's connections share.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// The connections that have enabled tracking.
    clients: RefCell<BTreeSet<u64>>,
    /// The number of commands that they have started.
    position: Cell<u64>,
    table: RefCell<Table>,
    recent: RefCell<Recent>,
    subscription: Subscription,
    /// The memory of the invalidations that are held back.
    held_bytes: Cell<usize>,
}

impl Tracking {
    /// The memory of the tracked keys and of the invalidations that are held back.
    pub(crate) fn bytes(&self) -> usize {
        self.table.borrow().bytes() + self.held_bytes.get()
    }
}

impl RedisServer {
    fn tracking_bytes_max(&self) -> usize {
        self.settings.buffers_bytes_max / MEMORY_DIVISOR
    }

    pub(crate) fn on_tracking_event(&self, event: TrackingEvent) {
        match event {
            TrackingEvent::Subscribed(request) => self.tracking.subscription.answer(request, true),
            TrackingEvent::Notices(notices) => {
                self.count(|stats| stats.tracking.notices += notices.len() as u64);
                for notice in notices {
                    self.on_notice(notice);
                }
            }
            TrackingEvent::Missed => self.invalidate_clients_with(|_| true),
            TrackingEvent::Redirection(from, message) => self.on_redirection(from, message),
        }
    }

    /// Tells the chosen tracking clients of this node to drop everything.
    pub(crate) fn invalidate_clients_with(&self, is_chosen: impl Fn(&Options) -> bool) {
        for connection in
            self.tracking.clients.borrow().iter().filter_map(|&id| self.connection(id))
        {
            if connection.tracker.borrow().as_ref().is_some_and(|it| is_chosen(&it.options)) {
                connection.invalidate_all();
            }
        }
        self.invalidate_targets();
    }

    fn on_notice(&self, notice: Notice) {
        match notice {
            Notice::Changed(namespace, key, version) => self.on_change(namespace, &key, version),
            Notice::Wrote(author, version) => {
                self.tracking.recent.borrow_mut().note_author(version, author);
            }
            Notice::UnnamedExpiry => self.invalidate_clients_with(|it| !it.knows_deadlines),
            Notice::Read(caller, key) => self.on_script_read(caller, &key),
            Notice::Redirected(target, key) => {
                if let Some(connection) = self.connection(target) {
                    connection.send_invalidations(vec![key]);
                }
            }
        }
    }

    fn on_change(&self, namespace: NamespaceId, key: &Bytes, version: VersionHash) {
        let Tracking { table, recent, position, .. } = &self.tracking;
        recent.borrow_mut().note_change(key, position.get());
        let audience = table.borrow().audience(key);
        if audience.is_empty() {
            return;
        }
        let author = recent.borrow().author_of(version);
        // The key is a small part of a frame from a peer.
        let key = Bytes::copy_from_slice(key);
        for (client, read_at) in audience {
            let Some(connection) = self.connection(client) else { continue };
            let is_known = author.is_some_and(|it| connection.knows_write(it, read_at));
            let rights = if read_at.is_some() { Rights::NONE } else { Rights::READ };
            if !is_known && connection.may_see(namespace, &key, rights) {
                table.borrow_mut().remove(&key, client);
                connection.invalidate(key.clone());
            }
        }
    }

    /// Tracks a key after a script has read it. The key may have changed in between.
    fn on_script_read(&self, Caller { client, position, .. }: Caller, key: &[u8]) {
        let Some(connection) = self.connection(client).filter(|it| it.tracker.borrow().is_some())
        else {
            return;
        };
        if self.tracking.recent.borrow().may_have_changed(key, position) {
            connection.invalidate(Bytes::copy_from_slice(key));
        } else {
            self.track(key, client, position);
        }
    }

    /// Tracks a key for a client. If the table is full, other keys are invalidated to make room.
    fn track(&self, key: &[u8], client: u64, position: u64) {
        let table = &self.tracking.table;
        table.borrow_mut().insert(key, client, position);
        loop {
            let Some((key, reader)) = table.borrow_mut().evict(self.tracking_bytes_max()) else {
                return;
            };
            self.count(|stats| stats.tracking.evictions += 1);
            if let Some(connection) = self.connection(reader) {
                connection.invalidate(key);
            }
        }
    }
}

impl Connection {
    /// Whether the user may learn that a key has changed.
    fn may_see(&self, namespace: NamespaceId, key: &[u8], rights: Rights) -> bool {
        let user = &self.session.borrow().user;
        let name = || namespace_name(namespace, &self.server.node);
        !user.is_restricted
            || (user.permissions.rule_sets().any(|set| set.check_key(key, rights).is_ok())
                && user.permissions.check_namespace(name().as_bytes()).is_ok())
    }
}
