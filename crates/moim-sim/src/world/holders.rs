//! Checks that a write is on the synced disks of W owners at the moment of its acknowledgement
//! (INV-2, INV-5).
//!
//! This check looks at the disks rather than at the clients' replies. It therefore catches a
//! premature acknowledgement even if no crash follows.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Context, Object};
use moim_core::ring::{Copies, Ring};
use moim_protocol::{Outcome, keyspace};
use moim_storage::Family;

use super::World;
use super::clients::namespace;
use super::server::Server;
use crate::check::cart;
use crate::history::Key;

impl World {
    /// Whether a copy includes an acknowledged write, or a version that replaces it.
    pub(super) fn has_write(
        &self,
        copy: &Object,
        key: &Key,
        context: &Context,
        version: Hlc,
    ) -> bool {
        match (context, copy.context()) {
            (Context::Siblings(written), Context::Siblings(held)) => {
                let earlier = self.history.iter().filter(|operation| operation.key == *key);
                let is_old = cart::are_old(earlier, self.now_us);
                let pairs_max = self.common.options.clock_pairs_max;
                held.descends(&cart::without_pruned(written, &held, pairs_max, &is_old))
            }
            _ => copy.base().is_some_and(|base| base.written >= version),
        }
    }

    /// Checks that W owners have synced a write, or a version that replaces it, before the client
    /// gets the acknowledgement. Old clock pairs are ignored, because owners prune them at
    /// different times. A fallback counts if it has also synced its hint.
    pub(super) fn check_held(&mut self, operation: u64, outcome: &Outcome) {
        let Outcome::Written { context, version } = outcome else { return };
        let Some(entry) = self.entry(operation) else { return };
        // A disk that was lost during the request may have held the write when its node acknowledged it.
        if self.disk_lost_us.is_some_and(|lost_us| lost_us >= entry.start.at_us) {
            return;
        }
        let (namespace, key) = (namespace(&entry.key), Bytes::from(entry.key.name.clone()));
        let Some(latest) = self.latest_record() else { return };
        let partition = latest.partition_of(namespace, &key);
        let data_key = keyspace::data_key(partition, namespace, &key);
        let synced = |node: &NodeId, family| {
            let disk = self.index_of(*node).map(|index| &self.servers[index].disk);
            disk.and_then(|disk| disk.get_synced(family, &data_key))
        };
        let holds = |node: &NodeId| {
            let held = synced(node, Family::Data);
            let object = held.and_then(|held| Object::decode(held).ok());
            object.is_some_and(|object| self.has_write(&object, &entry.key, context, *version))
        };
        let mut nodes = self.servers.iter().filter_map(|server| server.node.as_ref());
        let policy = nodes
            .rfind(|node| node.record() == Some(latest))
            .and_then(|node| node.namespaces().get(namespace));
        let Some(policy) = policy else { return };
        let keeps = |node: &NodeId| holds(node) && synced(node, Family::Hints).is_some();
        let next_n = policy.next_n.as_ref().unwrap_or(&policy.n);
        let is_next =
            |node| latest.next.as_ref().is_some_and(|ring| ring.holds(node, partition, next_n));
        let held_among = |(ring, n): (&Ring, &Copies)| {
            let owners = || ring.holders_of(partition, n);
            // A fallback in one ring may have no role in the other ring.
            let others = || {
                let all = self.servers.iter().map(Server::id);
                all.filter(|&node| !ring.holds(node, partition, n)).filter(holds)
            };
            let fallbacks = others().filter(keeps).count();
            // Hints for permanently lost members were delivered to their replacements.
            let gone = owners().filter(|owner| latest.gone.contains(owner)).count();
            let next_owners =
                others().filter(|node| is_next(*node) && !keeps(node)).count().min(gone);
            let held = owners().filter(holds).count() + fallbacks + next_owners;
            u8::try_from(held).unwrap_or(u8::MAX)
        };
        // A coordinator with an older ring has written to enough of the owners that the data moves
        // from.
        let mut running = self.servers.iter().filter(|server| server.is_up());
        let begun_us = entry.start.at_us;
        let is_known = running
            .all(|server| server.record_version == latest.version && server.adopted_us <= begun_us);
        let next = latest.next.as_ref().filter(|_| is_known);
        let next = next.map(|ring| (ring, next_n));
        let rings = [Some((&latest.ring, &policy.n)), next].into_iter().flatten();
        let count = |(ring, n): (&Ring, &Copies)| {
            let needed = self.plan.needed_among(entry.w, ring.holders_of(partition, n).count());
            (held_among((ring, n)), needed.all)
        };
        let too_few = rings.map(count).find(|(held, needed)| held < needed);
        if let Some((held, needed)) = too_few {
            self.unheld.push((operation, held, needed));
        }
    }
}
