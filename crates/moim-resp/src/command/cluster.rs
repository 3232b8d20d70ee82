//! `CLUSTER`: the commands of Redis Cluster clients. The slot table is in `topology`.

use std::rc::Rc;

use moim_core::ring::{Partition, SLOTS, Slot};
use moim_router::failure;
use moim_router::keyspace::{Walk, keys_of_slot};

use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::node::ServerNode;
use super::super::slot_replies::node_name;
use super::super::topology::SlotTable;
use super::{Call, Decided, Route};

/// The names that rueidis and valkey-go give in `CLIENT SETINFO`. These libraries ask every server for its slot table,
/// and become cluster clients if they get one. Other libraries send the same commands because they are configured as
/// cluster clients, so only the name tells the two kinds apart.
///
/// They count as probing only with their cache, which is on by default. Programs for release 3 had to turn the cache off,
/// and may depend on being cluster clients: with several addresses, they cannot connect otherwise.
const PROBING_LIBRARIES: [&str; 2] = ["rueidis", "valkey"];

/// Rejects a command of Redis Cluster on a port that presents itself as a standalone Redis.
pub(super) fn check_enabled(call: &Call<'_>) -> Result<(), Reply> {
    if call.server().settings.is_standalone(call.connection.port)
        && (call.command.parent() == Some("cluster")
            || matches!(call.command.name, "readonly" | "readwrite" | "asking" | "clusterscan"))
    {
        // Clients compare this text, so it cannot name the setting.
        return Err(Reply::error("ERR This instance has cluster support disabled"));
    }
    Ok(())
}

/// The partitions that a command about all keys covers on this node's cluster port. Fails while
/// another node's table probably divides them differently, and if the client's table may lack a node.
pub(crate) fn led_partitions(connection: &Connection) -> Result<Vec<Partition>, Reply> {
    let server = &connection.server;
    let table = server.slot_table().ok_or_else(|| failure::not_ready(&server.node))?;
    if let Some(peer) = table.omitted.iter().find(|it| server.is_reached_only_by_others(**it)) {
        return Err(Reply::error(format!(
            "TRYAGAIN this node has lost its link to node {peer}, so the slot tables differ and \
             the command could miss keys. Reload the table and retry in a few seconds, or use the \
             plain port"
        )));
    }
    let client = (connection.peer.ip(), &connection.told_table);
    if server.outdated_tables.must_reload(client, table.versions()) {
        return Err(Reply::error(
            "CLUSTERDOWN a node has returned or the ring has changed since this host got its slot table, so \
             the command could miss keys. Reload the table and retry, or use the plain port",
        ));
    }
    Ok(table.own_partitions().collect())
}

/// The same error for a request for the slot table. Cluster clients know Redis's code for it, and
/// retry.
fn loading(node: &ServerNode) -> Reply {
    match failure::not_ready(node) {
        Reply::Error(text) => {
            Reply::error(String::from_utf8_lossy(&text).replacen("NOTREADY", "LOADING", 1))
        }
        other => other,
    }
}

/// The slot table, unless there is none yet or the client only probes the plain port.
fn table(call: &Call<'_>) -> Result<Rc<SlotTable>, Reply> {
    let session = call.connection.session.borrow();
    // A framework may append its own name in parentheses.
    let library = session.library.0.split('(').next().unwrap_or_default();
    let has_cache = call.connection.tracker.borrow().is_some();
    if !call.on_cluster_port() && has_cache && PROBING_LIBRARIES.contains(&library) {
        return Err(Reply::error(format!(
            "ERR This instance has cluster support disabled on this port; give the client only one address, or use \
             the cluster port at {}",
            call.server().node.own().cluster_address
        )));
    }
    call.server().slot_table().ok_or_else(|| loading(&call.server().node))
}

/// The table for a reply from which the client learns the nodes.
fn sent_table(call: &Call<'_>) -> Result<Rc<SlotTable>, Reply> {
    let (table, connection) = (table(call)?, call.connection);
    let client = (connection.peer.ip(), &connection.told_table);
    call.server().outdated_tables.note_sent(client, table.versions(), table.omitted.is_empty());
    Ok(table)
}

pub(super) fn slots(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::Encoded(sent_table(call)?.replies().slots().clone())))
}

pub(super) fn shards(call: &Call<'_>) -> Decided {
    let reply = sent_table(call)?.replies().shards(call.connection.protocol()).clone();
    Ok(Route::Done(Reply::Encoded(reply)))
}

pub(super) fn nodes(call: &Call<'_>) -> Decided {
    let wall_ms = call.server().node.now().wall_ms;
    Ok(Route::Done(Reply::Verbatim(sent_table(call)?.replies().nodes(wall_ms))))
}

pub(super) fn info(call: &Call<'_>) -> Decided {
    let table = table(call)?;
    let leading = table.replies().leading_nodes();
    let (epoch, own_epoch) = (table.epoch, table.epoch_of(table.own()));
    let node = &call.server().node;
    let state = if node.outage().is_some() { "fail" } else { "ok" };
    // A slot has failed if its partition has no live copy in namespace 0.
    let failed = node
        .copy_counts("0")
        .map_or(0, |counts| counts.without_copy() * u32::from(SLOTS) / counts.partitions().max(1));
    let ok = u32::from(SLOTS) - failed;
    // The table may have fewer nodes than the cluster has members. Its nodes then lead the slots of the missing ones.
    let text = format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:{failed}\r\ncluster_known_nodes:{}\r\ncluster_size:{leading}\r\ncluster_current_epoch:{epoch}\r\n\
         cluster_my_epoch:{own_epoch}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
         total_cluster_links_buffer_limit_exceeded:0\r\n",
        table.members.len()
    );
    Ok(Route::Done(Reply::Verbatim(text)))
}

pub(super) fn myid(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::text(node_name(call.server().node.own().member.node))))
}

pub(super) fn keyslot(call: &Call<'_>) -> Decided {
    let only_slot = call.server().node.only_slot(call.connection.namespace());
    let slot = only_slot.unwrap_or_else(|| Slot::of_key(call.get(2)));
    Ok(Route::Done(Reply::Integer(i64::from(slot.get()))))
}

/// The slot that an argument names.
fn slot(call: &Call<'_>) -> Result<Slot, Reply> {
    let number = u16::try_from(call.integer(2)?).ok();
    number.and_then(Slot::new).ok_or_else(|| Reply::error("ERR Invalid slot"))
}

/// A walk over the one partition that holds a slot.
fn walk_of(call: &Call<'_>, slot: Slot) -> Result<Walk, Reply> {
    let partition = table(call)?.partitions().of(slot);
    let mut walk = Walk::new(&call.connection.routed())?;
    walk.partitions.retain(|led| *led == partition);
    Ok(walk)
}

pub(super) fn scan(call: &Call<'_>) -> Decided {
    let Call { command, arguments, connection } = *call;
    moim_router::keyspace::cluster_scan(&moim_router::Call {
        command,
        arguments,
        connection: &connection.routed(),
    })
}

pub(super) fn countkeysinslot(call: &Call<'_>) -> Decided {
    let slot = slot(call)?;
    let walk = walk_of(call, slot)?;
    Ok(Route::Task(Box::pin(async move {
        let keys = keys_of_slot(walk, slot.get(), usize::MAX).await;
        keys.map_or_else(|error| error, |keys| Reply::count(keys.len()))
    })))
}

pub(super) fn getkeysinslot(call: &Call<'_>) -> Decided {
    let slot = slot(call)?;
    let limit = call.count(3)?;
    let walk = walk_of(call, slot)?;
    Ok(Route::Task(Box::pin(async move {
        let keys = keys_of_slot(walk, slot.get(), limit).await;
        let list =
            |keys: Vec<bytes::Bytes>| Reply::Array(keys.into_iter().map(Reply::Bulk).collect());
        keys.map_or_else(|error| error, list)
    })))
}
