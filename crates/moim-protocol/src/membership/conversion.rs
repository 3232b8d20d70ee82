//! A *conversion* gives an empty numbered database any policy, including another mode.
//!
//! The database first rejects writes until all members have found it empty
//! (`ring_change/switches`). It then gets a new generation with the new policy, and the old one is
//! dropped. So the nodes treat it as a new namespace, and no tombstone, vote or late message of one
//! mode meets another mode. Connections follow the generation, as they do after a flush.

use moim_core::NamespaceId;

use super::ClusterRecord;
use crate::namespace::{Namespace, NamespaceEntry, Namespaces, Slots};

/// A request for a conversion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The policy and generation that the request has read. It applies only to them.
    pub before: Namespace,
    /// The new policy.
    pub after: Namespace,
}

impl Conversion {
    /// Whether the database has changed since the request has read it.
    pub fn is_outdated(&self, all: &Namespaces) -> bool {
        all.by_origin(self.before.origin()).is_none_or(|it| it.wanted() != self.before)
    }

    /// Whether the database has the new policy.
    pub fn is_done(&self, all: &Namespaces) -> bool {
        all.by_origin(self.before.origin())
            .is_some_and(|it| *it == Namespace { generation: it.generation, ..self.after.clone() })
    }
}

impl ClusterRecord {
    /// Returns the reason if the namespace with this origin cannot be converted now.
    pub fn check_conversion(&self, origin: NamespaceId) -> Result<(), String> {
        let id = self.replacements.current.of(origin).id;
        let mut open = self.replacements.open.values();
        let obstacle = if origin.0 >= NamespaceId::NUMBERED {
            "unless it is one of the databases 0 to 15: create another namespace"
        } else if self.next.is_some() {
            "during a ring change: wait for it"
        } else if self.backups.restores.contains_key(&id) {
            "during a restore: finish the restore first"
        } else if self.losses.iter().any(|it| it.namespaces.contains(&id)) {
            "while a removed node may have its only copies: see `moim doctor`"
        } else if open.any(|it| !it.is_committed && it.spares.contains_key(&origin)) {
            "during a flush: try again"
        } else {
            return Ok(());
        };
        Err(format!("a namespace cannot take another preset, mode or conflict rule {obstacle}"))
    }

    /// Makes the database reject writes, so that the members can check it.
    pub fn begin_conversion(&mut self, conversion: &Conversion) {
        let id = conversion.before.id();
        self.switching.insert(id);
        self.conversions.insert(id, Namespace { generation: None, ..conversion.after.clone() });
    }

    /// Cancels the conversion of the namespace with this origin, if it has one.
    pub fn cancel_conversion(&mut self, origin: NamespaceId) {
        let id = self.replacements.current.of(origin).id;
        if self.conversions.remove(&id).is_some() {
            self.switching.remove(&id);
        }
    }

    /// Ends the switch of a generation that all members have found empty. The record already has
    /// its new version. A conversion is cancelled if an obstacle has appeared since its start.
    pub fn complete_switch(&mut self, id: NamespaceId, configured: &Namespaces) {
        self.switching.remove(&id);
        let Some(policy) = self.conversions.remove(&id) else {
            self.one_slot.insert(id);
            return;
        };
        let origin = policy.origin();
        if self.check_conversion(origin).is_err() {
            return;
        }
        let new = self.restart_generation(origin, &configured.in_record(self));
        if policy.slots == Slots::One {
            self.one_slot.insert(new);
        }
        let entry = NamespaceEntry::Defined(Namespace { slots: Slots::ByKey, ..policy });
        self.namespaces.insert(origin, entry);
        self.follow_limits(&configured.in_record(self), |id| id == new);
    }
}
