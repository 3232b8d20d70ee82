//! Changes namespaces during a run. It deletes and recreates them, changes their replica counts and
//! levels, and switches them to one slot.

use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_node::Node;
use moim_protocol::membership::Change;
use moim_protocol::namespace::{Namespace, Slots};
use moim_protocol::{Input, keyspace};
use moim_storage::Family;

use super::Sequel;
use crate::history::Key;
use crate::world::clients::namespace_name;
use crate::world::{CARTS, GROUPS, SLOPPY, SLOPPY_CARTS, World};

/// The namespaces that clients use. The first one is never deleted.
const USED: [&str; 4] = ["0", CARTS, SLOPPY, SLOPPY_CARTS];

/// Pairs of R and W that give the same guarantees with three copies.
const STRONG: [(u8, u8); 4] = [(2, 2), (2, 2), (1, 3), (3, 1)];

/// The maximum delay between a namespace change and the following switch to one slot, in microseconds.
const SWITCH_AFTER_US_MAX: u64 = 600_000;

impl World {
    /// Changes a namespace's number of copies. Its levels stay reachable, and keep their promises.
    pub(super) fn change_copies(&mut self) {
        if self.plan.groups.is_some() {
            return self.change_owners_of_groups();
        }
        let shape = &self.plan.shape;
        let n = self.chance.faults.between(u64::from(shape.r.max(shape.w)), u64::from(shape.n));
        let name = *self.chance.faults.pick(&USED);
        let copies = Copies::anywhere(n).expect("copies are few");
        let n = if copies == self.plan.shape.n { self.plan.copies() } else { copies };
        let known = self.policy_now(name).map(Namespace::wanted);
        if let Some(known) = known.filter(|known| known.n != n) {
            self.ask_for_change("copies", Change::Define(Box::new(Namespace { n, ..known })));
        }
    }

    /// Gives the groups three owners if they have five, and five if they have three.
    fn change_owners_of_groups(&mut self) {
        let Some(known) = self.policy_now(GROUPS).map(Namespace::wanted) else { return };
        let n = Copies::from(if known.n == 3 { 5 } else { 3 });
        self.ask_for_change("copies", Change::Define(Box::new(Namespace { n, ..known })));
    }

    /// Deletes a namespace, creates it again, or changes its levels.
    pub(super) fn change_namespace(&mut self) {
        let name = *self.chance.faults.pick(&USED);
        let (r, w) = *self.chance.faults.pick(&STRONG);
        let is_deleted = self.chance.faults.chance(500) && name != USED[0];
        let (kind, change) = match self.policy_now(name).map(Namespace::wanted) {
            None => {
                let slots = *self.chance.faults.pick(&[Slots::ByKey, Slots::ByKey, Slots::One]);
                let made = Namespace { slots, ..self.usual_policy(name) };
                ("namespaces made", Change::Define(Box::new(made)))
            }
            Some(known) if is_deleted => ("namespaces deleted", Change::Delete(known.id())),
            Some(known) => {
                let (r, w) = (Level::Count(r), Level::Count(w));
                ("levels", Change::Define(Box::new(Namespace { r, w, ..known })))
            }
        };
        self.ask_for_change(kind, change);
        // A new namespace may still be empty then, or clients may be writing its first keys. Any other keeps its slots.
        let switch_us = self.chance.faults.between(0, SWITCH_AFTER_US_MAX);
        self.plan_sequel(switch_us, Sequel::OneSlot(name));
    }

    /// A node is asked to switch a namespace without a look at its own copies first, so that members also cancel switches.
    pub(super) fn switch_to_one_slot(&mut self, name: &str) {
        let asked = self.chance.faults.index(self.servers.len());
        if let Some(id) = self.policy_now(name).map(Namespace::id).filter(|_| self.faults_on) {
            self.count_fault("switches to one slot");
            self.hand(asked, Input::ChangeRing(Change::OneSlot(id)));
        }
    }

    /// Crashes a node's server or cuts it off, while a namespace changes.
    pub(in crate::world) fn take_server_away(&mut self, node: usize, crashes: bool, lasts_us: u64) {
        if crashes { self.crash(node, lasts_us) } else { self.cut_off(node, lasts_us) }
    }

    /// Returns every namespace to its planned settings.
    pub(crate) fn restore_namespaces(&mut self) {
        for name in USED {
            let usual = self.usual_policy(name);
            if self.policy_now(name).map(Namespace::wanted).as_ref() == Some(&usual) {
                continue;
            }
            let wanted = Change::Define(Box::new(usual));
            for node in 0..self.servers.len() {
                self.hand(node, Input::ChangeRing(wanted.clone()));
            }
        }
    }

    /// Whether every node has all the clients' namespaces, with the planned copies and levels.
    pub(crate) fn has_namespaces(&self) -> bool {
        let (copies, levels) = (self.plan.copies(), self.plan.levels());
        let is_usual = |policy: &Namespace| policy.n == copies && (policy.r, policy.w) == levels;
        let has_all = |node: &Node| {
            USED.iter().all(|name| node.namespaces().by_name(name).is_some_and(is_usual))
        };
        self.nodes().all(has_all)
    }

    /// Returns a key's current or next number of copies, whichever is lower.
    pub(crate) fn copies_least(&self, key: &Key) -> u8 {
        let policy = self.policy_now(namespace_name(key));
        let copies = policy.into_iter().flat_map(|policy| policy.next_n.iter().chain([&policy.n]));
        copies.map(Copies::total).min().unwrap_or(self.plan.shape.n)
    }

    /// Whether a key's namespace has one slot.
    pub(crate) fn has_one_slot(&self, key: &Key) -> bool {
        self.policy_now(namespace_name(key)).is_some_and(|policy| policy.slots == Slots::One)
    }

    /// Returns the key in the current incarnation of its namespace.
    pub(crate) fn key_now(&self, key: &Key) -> Key {
        let made = self.policy_now(namespace_name(key)).map_or(key.made, |policy| policy.made);
        Key { made, ..key.clone() }
    }

    /// Describes any data of a deleted namespace that remains on a disk.
    pub(crate) fn left_of_deleted(&self) -> Option<String> {
        let known = self.latest_node()?.namespaces();
        self.servers.iter().enumerate().find_map(|(node, server)| {
            let mut held = server.disk.all(Family::Data);
            let left = held.find_map(|(data_key, _)| {
                let (namespace, _, key) = keyspace::split_data_key(&data_key)?;
                let namespace =
                    keyspace::place_of_row(&data_key).map_or(namespace, |it| it.namespace);
                known.get(namespace).is_none().then_some((namespace, key))
            });
            left.map(|(namespace, key)| format!("n{node} still holds {key:?} of {namespace:?}"))
        })
    }

    pub(in crate::world) fn latest_node(&self) -> Option<&Node> {
        self.nodes().max_by_key(|node| node.record().map(|record| record.version))
    }

    /// Returns a namespace's policy in the latest cluster record.
    fn policy_now(&self, name: &str) -> Option<&Namespace> {
        self.latest_node()?.namespaces().by_name(name)
    }

    /// Returns the planned policy for the existing namespace of this name, or for a new one if it was deleted.
    fn usual_policy(&self, name: &str) -> Namespace {
        let configured = self.common.namespaces.by_name(name).expect("clients use it").clone();
        let version = self.latest_record().map_or(0, |record| record.version);
        let made = self.policy_now(name).map_or(version + 1, |policy| policy.made);
        let slots = self.policy_now(name).map_or(configured.slots, |policy| policy.slots);
        Namespace { made, slots, ..configured }
    }
}
