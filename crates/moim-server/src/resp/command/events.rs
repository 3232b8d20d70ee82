//! The setting `notify-keyspace-events`, and the notifications of commands that take several requests.

use moim_commands::events::{Class, Classes, Notifier};
use moim_core::NamespaceId;
use moim_node::Node;
use moim_node::membership::{Change, Record};
use moim_node::pubsub::ChannelRequest;

use super::super::store::Store;
use crate::agreement::agree;
use crate::handle::NodeHandle;

impl Store {
    /// The keyspace notifications that are switched on in a namespace.
    pub(super) fn events_of(&self, namespace: NamespaceId) -> Classes {
        self.record(|record| record.map(|it| it.events_of(namespace)).unwrap_or_default())
    }

    /// The maker of a namespace's keyspace notifications, unless they are off.
    pub(super) fn notifier(&self, namespace: NamespaceId) -> Option<Notifier> {
        match self {
            Self::Node(handle) => handle.view(|node| node.notifier(namespace)),
            #[cfg(test)]
            Self::Fake(_) => None,
        }
    }

    /// Publishes an event, if its class is switched on.
    pub(super) fn announce(
        &self,
        namespace: NamespaceId,
        class: Class,
        event: &'static str,
        key: &[u8],
    ) {
        for publication in
            self.notifier(namespace).iter().flat_map(|it| it.messages(class, event, key))
        {
            self.submit_to_channels(ChannelRequest::Publish { id: None, publication });
        }
    }

    /// Changes `notify-keyspace-events` for the cluster, and waits until all connected members have the new value.
    pub(super) async fn set_events(
        &self,
        namespace: NamespaceId,
        classes: Classes,
    ) -> Result<(), String> {
        match self {
            Self::Node(handle) => handle.set_events(namespace, classes).await,
            #[cfg(test)]
            Self::Fake(_) => Err("this server has no node".to_owned()),
        }
    }
}

impl NodeHandle {
    async fn set_events(&self, namespace: NamespaceId, classes: Classes) -> Result<(), String> {
        let change = Change::Events(Record::events_entry(namespace), classes);
        let version = |node: &Node| node.record().map_or(0, |record| record.version);
        let asked_at = self.view(version);
        // Another client may have replaced the value by the time that this node looks.
        let is_decided = |node: &Node| {
            node.record().is_some_and(|record| record.events_of(namespace) == classes)
                || (version(node) > asked_at && !node.changes_asked().contains(&change))
        };
        agree(self, &change, is_decided).await.map_err(|error| error.to_string())
    }
}
