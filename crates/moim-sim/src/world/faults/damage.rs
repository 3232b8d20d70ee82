//! Damages disks, and salvages them as a server does before it starts the node.
//!
//! A lost record is absent, or has the value that it had in an earlier copy of the disk. That is harsher than a real
//! engine, which loses whole batches or whole blocks.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_node::salvage::Salvage;
use moim_protocol::keyspace::META_RECORD;
use moim_protocol::namespace::Namespaces;
use moim_storage::memory::MemoryEngine;
use moim_storage::salvage::{LostRange, Owner as _, Report};
use moim_storage::{Batch, Durability, Engine as _, Family, PageLimit, Write};

use super::Sequel;
use crate::random::Random;
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::server::Server;

/// The part of a disk that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Damaged {
    /// Adjacent keys of the data family are lost.
    Table,
    /// Keys of any family are lost.
    Log,
    /// The same, but the cluster record is kept.
    LogExceptRecord,
}

impl World {
    /// Damages the disks of several nodes at the same moment, as far as acknowledged writes can survive that.
    pub(super) fn damage_disks(&mut self, first: usize, lasts_us: u64) {
        let count = self.servers.len();
        let mut struck = 0;
        for node in (first..first + count).map(|at| at % count) {
            if !self.servers[node].is_used() || !self.may_lose_disk(node) {
                continue;
            }
            let kinds = [Damaged::Table, Damaged::Table, Damaged::Log, Damaged::LogExceptRecord];
            let damaged = *self.chance.faults.pick(&kinds);
            self.damage_disk(node, damaged);
            self.plan_sequel(lasts_us, Sequel::Start(node));
            struck += 1;
        }
        if struck > 1 {
            self.count_fault("several disks damaged at once");
        }
    }

    /// Crashes a node, and damages and salvages its disk.
    pub(in crate::world) fn damage_disk(&mut self, node: usize, damaged: Damaged) {
        if self.servers[node].is_up() {
            self.crash_now(node, true);
        }
        self.count_fault("disks damaged");
        self.trace.line(self.now_us, format_args!("n{node} is damaged: {damaged:?}"));
        let (server, random) = (&self.servers[node], &mut self.chance.faults);
        let (lost, report) = choose_losses(server, damaged, random);
        let lose = |(family, key): (Family, Bytes)| match server
            .backup
            .get(family, &key)
            .filter(|_| random.chance(500))
        {
            Some(value) => Write::Put { family, key, value },
            None => Write::Delete { family, key },
        };
        let losses = lost.into_iter().map(lose).collect();
        self.salvage_disk(node, losses, &report);
    }

    /// Applies `losses` to the disk of a node that is down, and salvages it.
    pub(in crate::world) fn salvage_disk(&mut self, node: usize, losses: Batch, report: &Report) {
        self.note_damaged_keys(node, &losses);
        let name = self.chance.faults.bits();
        let salvaged = salvage(&self.servers[node], &self.common.namespaces, losses, report, name);
        self.servers[node].disk.replace(salvaged);
        self.forget_witness(node);
        self.disk_lost_us = Some(self.now_us);
    }
}

fn salvage(
    server: &Server,
    namespaces: &Namespaces,
    losses: Batch,
    report: &Report,
    name: u64,
) -> Disk {
    let engine = MemoryEngine::new(None);
    let puts =
        |family| server.disk.all(family).map(move |(key, value)| Write::Put { family, key, value });
    let before: Batch = Family::ALL.into_iter().flat_map(puts).collect();
    let mut progress = |_bytes| {};
    let mut salvage = Salvage::new(server.id(), &mut progress);
    // Any key may have been in the log, after the lost part.
    salvage.skipped(None);
    salvage.replayed(&before);
    salvage.replayed(&losses);
    let all = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
    let mut disk = Batch::new();
    engine.apply(&[before, losses], Durability::Synced).expect("memory does not fail");
    salvage.repair(&engine, report, namespaces, name).expect("memory does not fail");
    for family in Family::ALL {
        let page =
            engine.scan(family, &[][..]..&[0xff; 64][..], all).expect("memory does not fail");
        disk.extend(page.entries.into_iter().map(|(key, value)| Write::Put { family, key, value }));
    }
    Disk::with(&disk)
}

/// Returns the keys that are lost, and the report that the storage engine would give.
fn choose_losses(
    server: &Server,
    damaged: Damaged,
    random: &mut Random,
) -> (Vec<(Family, Bytes)>, Report) {
    // The earlier copy has the keys whose deletion can be lost.
    let keys = |family| {
        let entries = server.disk.all(family).chain(server.backup.all(family));
        entries.map(move |(key, _)| (family, key)).collect::<BTreeSet<_>>()
    };
    let data = Vec::from_iter(keys(Family::Data));
    if damaged == Damaged::Table && !data.is_empty() {
        let start = random.index(data.len());
        let lost = data[start..=start + random.index((data.len() - start).min(8))].to_vec();
        let (first, last) = (lost[0].1.clone(), lost.last().map(|(_, key)| key.clone()));
        let lost_ranges = vec![LostRange { family: Family::Data, first, last }];
        return (lost, Report { lost_ranges, ..Report::default() });
    }
    let share = *random.pick(&[30, 150, 500]);
    let may_be_lost = |(_, key): &(Family, Bytes)| damaged == Damaged::Log || key != META_RECORD;
    let all = Family::ALL.into_iter().flat_map(keys).filter(may_be_lost);
    let lost = all.filter(|_| random.chance(share)).collect();
    (lost, Report { has_unknown_loss: true, ..Report::default() })
}
