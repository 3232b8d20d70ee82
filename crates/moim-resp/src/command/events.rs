//! The setting `notify-keyspace-events`.

use moim_commands::events::Classes;
use moim_core::NamespaceId;
use moim_protocol::NodeApi;
use moim_protocol::membership::{Change, ClusterRecord};
use moim_protocol::namespace::Namespace;
use moim_runtime::agreement::agree;
use moim_runtime::handle::NodeHandle;

/// Changes `notify-keyspace-events` for the cluster, and waits until all connected members have the new value.
pub(super) async fn set(
    handle: &NodeHandle,
    namespace: NamespaceId,
    classes: Classes,
) -> Result<(), String> {
    let origin =
        handle.view(|node| node.namespaces().get(namespace).map_or(namespace, Namespace::origin));
    let change = Change::Events(ClusterRecord::events_entry(origin), classes);
    let version = |node: &dyn NodeApi| node.record().map_or(0, |record| record.version);
    let asked_at = handle.view(version);
    // Another client may have replaced the value by the time that this node looks.
    let is_decided = |node: &dyn NodeApi| {
        node.record().is_some_and(|record| record.events_at(origin) == classes)
            || (version(node) > asked_at && !node.changes_asked().contains(&change))
    };
    agree(handle, &change, is_decided).await.map_err(|error| error.to_string())
}
