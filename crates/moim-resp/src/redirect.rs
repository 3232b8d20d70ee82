//! When the cluster port answers `-MOVED`.
//!
//! Any node can serve any key, so a redirection only makes a client reload its slot table: most clients find a new or
//! restarted node in no other way. After such a change, each older connection has a few slots redirected.
//! A node that is about to stop redirects all slots, on every connection.
//!
//! A client sends a redirected command again later, and some clients send its whole pipeline again. Hence these rules:
//!
//! - A redirected slot stays redirected on that connection, for every command, until this node leads the slot again.
//! - A *batch* is the commands that arrive together, extended to the end of an open transaction. A batch sees one slot
//!   table, and no redirection begins once the batch has had a command served that another node leads. So a batch has all
//!   of its commands for a slot redirected, or none.
//! - A command or transaction with keys of several slots never begins a redirection. If one of its slots is redirected
//!   already, it gets `-CROSSSLOT` as in Redis Cluster: no node could take it without reordering its other slots.
//! - Redirections do not loop. Nodes with the same record redirect only to a node that comes
//!   earlier in the partition's order, and a redirection begins only when all connected nodes have
//!   this node's record. A stopping node also redirects to later nodes, once they no longer list it.
//! - A healthy node never redirects a slot that it leads, not even to report another node's failure.
//!   The client would return, and its later commands could overtake the redirected one.

use std::collections::BTreeMap;
use std::rc::Rc;

use moim_core::ring::Slot;
use moim_router::Session;

use super::arguments::Arguments;
use super::command::{Command, Flag};
use super::connection::Connection;
use super::encode::Reply;
use super::redis_server::RedisServer;
use super::session::Replies;
use super::settings::Port;
use super::topology::{SlotTable, host_and_port};

/// Slots that a connection has redirected after each change. redis-py reloads its table after five redirections (older
/// versions after ten), other clients after one. More would only fail more commands in pipelines that do not follow them.
pub(crate) const SLOTS_PER_CHANGE: usize = 10;

/// A connection that gets `-CROSSSLOT` this long after its last new redirection is closed between two commands. The error
/// would otherwise last as long as the connection; the client's next connection has no redirected slots.
const CROSS_SLOT_CLOSE_AFTER_MS: u64 = 5_000;

/// The libraries that hand a `-MOVED` in a pipeline to the application, by their names in
/// `CLIENT SETINFO`. A stopping node begins no redirection in their pipelines.
const FRAGILE_PIPELINES: [&str; 2] = ["ioredis", "jedis"];

/// Returns the error that a command gets instead of being executed or queued, if it gets one.
pub(crate) fn check(
    connection: &Connection,
    command: &Command,
    arguments: Arguments<'_>,
) -> Option<Reply> {
    // Shard channels have key positions, but their messages go to all nodes.
    if connection.port != Port::Cluster || command.has(Flag::PUBSUB) {
        return None;
    }
    let (mut redirects, mut session) =
        (connection.redirects.borrow_mut(), connection.routing.session.borrow_mut());
    let error = redirects.check(connection, &mut session, command, arguments)?;
    if command.name == "exec" {
        session.transaction = None;
    }
    Some(error)
}

/// The redirections of one connection. `RESET` keeps them.
#[derive(Debug, Default)]
pub(crate) struct Redirects {
    /// The newest [`SlotTable::version`] that the connection has seen.
    version: u64,
    /// How many more slots may be redirected.
    allowance: usize,
    /// The redirected slots, each with the serial of the table in which its redirection began.
    slots: BTreeMap<Slot, u64>,
    /// When the last redirection began, on the monotonic clock.
    last_begun_ms: u64,
    /// The table of the current batch; `None` while the connection has nothing to redirect.
    table: Option<Rc<SlotTable>>,
    batch: Batch,
    /// Whether all commands that have arrived were executed since the last one was checked.
    drained: bool,
    /// Whether several commands have arrived together. Only a stopping node records this.
    is_pipeline: bool,
    wants_close: bool,
}

/// What has happened in the current batch.
#[derive(Debug, Default)]
struct Batch {
    /// A command was served although another node may lead its slot.
    served_for_others: bool,
    /// `WATCH` was rejected, so the transaction behind it must not run.
    watch_rejected: bool,
    /// The slots of the open transaction.
    queued: Slots,
}

/// The slots of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Slots {
    #[default]
    None,
    One(Slot),
    Several,
}

impl Slots {
    fn with(self, slot: Slot) -> Self {
        if self == Self::None || self == Self::One(slot) { Self::One(slot) } else { Self::Several }
    }
}

impl Redirects {
    /// For a new connection, whose client is taken to know this version of the table.
    pub(crate) fn new(version: u64) -> Self {
        Self { version, drained: true, ..Self::default() }
    }

    /// All commands that have arrived were executed, and no part of another one has arrived.
    pub(crate) fn end_batch(&mut self) {
        self.drained = true;
        self.is_pipeline = false;
    }

    /// More input follows the next command.
    pub(crate) fn note_pipeline(&mut self) {
        self.is_pipeline = true;
    }

    /// Whether the connection should be closed between two commands.
    pub(crate) fn wants_close(&self) -> bool {
        self.wants_close
    }

    fn begin_batch(&mut self, server: &RedisServer) {
        self.batch = Batch::default();
        if self.allowance == 0
            && self.slots.is_empty()
            && self.version == server.table_version()
            && !server.redirects_own_slots.get()
        {
            self.table = None;
            return;
        }
        // A new redirection checks its target's health, but an existing one relies on the table.
        let cached =
            if self.slots.is_empty() { server.topology.complete_table(&server.node) } else { None };
        let Some(table) = cached.or_else(|| server.slot_table()) else { return };
        // A client that connected before there was a ring cannot have an older table.
        if self.version != table.version() && self.version != 0 {
            self.allowance = SLOTS_PER_CHANGE;
        }
        self.version = table.version();
        if self.table.as_ref().is_none_or(|old| old.serial != table.serial) {
            self.slots.retain(|slot, serial| !table.has_led_after(*slot, *serial));
        }
        self.table = Some(table);
    }

    fn check(
        &mut self,
        connection: &Connection,
        session: &mut Session,
        command: &Command,
        arguments: Arguments<'_>,
    ) -> Option<Reply> {
        let server = &connection.server;
        let drained = std::mem::take(&mut self.drained);
        match &mut session.transaction {
            Some(open) => open.broken |= std::mem::take(&mut self.batch.watch_rejected),
            None if drained => self.begin_batch(server),
            None => {
                self.batch.queued = Slots::None;
                self.batch.watch_rejected &= !matches!(command.name, "unwatch" | "reset");
            }
        }
        let table = Rc::clone(self.table.as_ref()?);

        let (mut slots, mut redirected) = (self.batch.queued, None);
        for slot in slots_of(command, arguments) {
            slots = slots.with(slot);
            redirected = redirected.or_else(|| self.slots.contains_key(&slot).then_some(slot));
        }
        if let Some(transaction) = &session.transaction {
            if let Slots::One(first) = self.batch.queued
                && slots == Slots::Several
                && self.slots.contains_key(&first)
            {
                redirected = Some(first);
            }
            self.batch.queued = slots;
            // Only `EXEC` shows whether all keys of a transaction are of one slot.
            if redirected.is_none() && (command.name != "exec" || transaction.broken) {
                return None;
            }
        }
        let slot = redirected.or_else(|| self.begin(connection, &table, session, slots))?;
        self.batch.watch_rejected |= command.name == "watch";
        if slots == Slots::Several {
            let waited_ms = server.node.now().mono_ms.saturating_sub(self.last_begun_ms);
            self.wants_close |= waited_ms >= CROSS_SLOT_CLOSE_AFTER_MS;
            return Some(cross_slot(slot));
        }
        let leader = table.other_leader(slot)?;
        server.count(|stats| stats.moved += 1);
        Some(Reply::error(moved(slot, &leader.cluster_address)))
    }

    /// Begins to redirect the slot of a command that is about to be executed, if the rules allow it.
    fn begin(
        &mut self,
        connection: &Connection,
        table: &SlotTable,
        session: &Session,
        slots: Slots,
    ) -> Option<Slot> {
        if (self.allowance == 0 && !table.redirects_own_slots()) || self.batch.served_for_others {
            return None;
        }
        let slot = match slots {
            Slots::None => return None,
            Slots::One(slot) => slot,
            Slots::Several => {
                self.batch.served_for_others = true;
                return None;
            }
        };
        let leader = table.other_leader(slot)?.member.node;
        let node = &connection.server.node;
        let client = connection.session.borrow();
        let is_fragile = self.is_pipeline
            && FRAGILE_PIPELINES.iter().any(|library| client.library.0.starts_with(library));
        // The client must read the reply, and must not leave watched keys behind.
        let can_follow = client.replies == Replies::On && !session.is_watching() && !is_fragile;
        if !(can_follow && node.is_record_everywhere() && connection.server.is_healthy(leader)) {
            self.batch.served_for_others = true;
            return None;
        }
        self.allowance = self.allowance.saturating_sub(1);
        self.slots.insert(slot, table.serial);
        self.last_begun_ms = node.now().mono_ms;
        Some(slot)
    }
}

/// The slot of each key of a command. Clients compute it from the key alone, so the namespace plays no part.
fn slots_of(command: &Command, arguments: Arguments<'_>) -> impl Iterator<Item = Slot> {
    command.key_places(arguments).map(move |place| Slot::of_key(arguments.get(place)))
}

/// Clients split the address at its last colon and use the host verbatim, so an IPv6 host has no
/// brackets.
fn moved(slot: Slot, address: &str) -> String {
    let (host, port) = host_and_port(address);
    format!("MOVED {} {host}:{port}", slot.get())
}

fn cross_slot(slot: Slot) -> Reply {
    Reply::error(format!(
        "CROSSSLOT Keys in request don't hash to the same slot, and slot {} was redirected on this connection; send \
         one request for each slot, or reconnect",
        slot.get()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirections_name_hosts_without_brackets() {
        let slot = Slot::new(1).unwrap();
        assert_eq!(moved(slot, "[::1]:7101"), "MOVED 1 ::1:7101");
        assert_eq!(moved(slot, "kv-0.kv.svc:6479"), "MOVED 1 kv-0.kv.svc:6479");
    }
}
