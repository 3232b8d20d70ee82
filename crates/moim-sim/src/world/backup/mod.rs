//! The last act of some runs: backups are read while clients write and nodes fail.
//!
//! The first backups read the current data, as `--allow-stale` does. The reader surveys each partition, skips it if it is
//! empty, and otherwise reads its chunks. A failed request is retried on any node. [`Ledger`] judges each backup. The later
//! backups read cuts (`cuts`). After healing, one backup of each kind must succeed.

mod cuts;
mod ledger;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::object::paged::attempt;
use moim_core::ring::Partition;
use moim_protocol::api::{Action, Found};
use moim_protocol::objects::{Objects, Query};
use moim_protocol::{Outcome, Request};

use self::ledger::{Backup, Ledger};
use super::World;
use super::clients::namespace;
use super::pubsub::FAULTS;
use crate::check::Property;
use crate::history::{Key, Use};
use crate::nemesis::Fault;
use crate::profile::Profile;
use crate::random::Random;
use crate::run::SETTLING_US_MAX;

/// The backups that are read during faults.
const BACKUPS: usize = 4;

/// The writes before each backup. More are made while it is read.
const WRITES: usize = 25;

/// How often a backup retries requests during faults before it gives up.
const RETRIES_MAX: usize = 30;

/// The timeout of a chunk. It lets the coordinator give up on slow nodes.
const TIMEOUT_MS: u32 = 3_000;

/// The start of the keys of this act, and the hash tags that put them into two partitions.
const PREFIX: &str = "backup";
const TAGS: [&str; 2] = ["{a}", "{b}"];

const MORE_FAULTS: [(u32, Fault); 4] =
    [(3, Fault::TwoAway), (1, Fault::SlowLink), (1, Fault::SlowDisk), (1, Fault::ReadErrors)];

/// These faults continue if the run had them.
const RING_CHANGES: [Fault; 3] = [Fault::Join, Fault::Leave, Fault::Weight];

/// The keys of a partition with their values.
type Entries = Vec<(Bytes, Found)>;

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    ledger: Ledger,
    /// The retries that the current backup has left.
    retries: usize,
    /// The latest time that any clock has shown, in Unix milliseconds. Clocks can be set back.
    latest_ms: u64,
}

impl World {
    /// Plays the act on a cluster that is at rest.
    pub(crate) fn play_backups(&mut self, mut random: Random) -> Result<(), (Property, String)> {
        // Full disks stay full, and a clock that was an hour ahead has expired the values of the next hour.
        if self.plan.profile == Profile::FullDisks || self.hour_off.is_some() {
            return Ok(());
        }
        let changes = RING_CHANGES.into_iter().filter(|it| self.plan.nemesis.has_any(&[*it]));
        let faults = FAULTS.into_iter().chain(MORE_FAULTS).chain(changes.map(|it| (1, it)));
        self.plan.nemesis.faults = faults.filter(|_| random.chance(600)).collect();
        let skew_ms = self.options().max_clock_skew_ms;
        let mut act = Act {
            random,
            ledger: Ledger::default(),
            retries: 0,
            latest_ms: self.reclaimed_ms + skew_ms,
            world: self,
        };
        let played = act.play().and_then(|()| cuts::play(act.world, act.random));
        played.map_err(|what| (Property::BackupsAreComplete, what))
    }

    /// Sends a query of a backup for the keys that start with `prefix`. Returns the number under which its answer will
    /// be kept.
    pub(super) fn begin_query(
        &mut self,
        node: usize,
        namespace: NamespaceId,
        prefix: &'static str,
        query: Query,
        timeout_ms: u32,
    ) -> u64 {
        let action = Action::Objects { query, cut: None, allow_incomplete: false };
        let (key, timeout_ms) = (prefix.into(), Some(timeout_ms));
        self.begin_request(node, Request { namespace, key, action, r: None, w: None, timeout_ms })
    }

    /// Waits for the answer to a query, but no longer than twice its timeout.
    pub(super) fn end_query(&mut self, look: u64, timeout_ms: u32) -> Option<Outcome> {
        self.run_until(2_000 * u64::from(timeout_ms), |world| world.looked.contains_key(&look));
        self.looked.remove(&look)
    }
}

impl Act<'_> {
    fn play(&mut self) -> Result<(), String> {
        self.world.begin_faults();
        for _ in 0..BACKUPS {
            for _ in 0..WRITES {
                self.write();
                let pause_us = self.random.delay(10_000, 400_000);
                self.world.run_until(pause_us, |_| false);
            }
            self.back_up()?;
        }
        self.latest_ms = self.latest_ms.max(self.world.wall_ms_max());
        self.world.heal_all();
        let end_us = self.world.now_us() + SETTLING_US_MAX;
        while !self.back_up()? {
            if self.world.now_us() >= end_us || self.world.broken.is_some() {
                return Err(format!("no backup succeeds after healing: {}", self.world.unready()));
            }
        }
        Ok(())
    }

    /// A member that is running.
    fn any_node(&mut self) -> Option<usize> {
        let mut running = self.world.members();
        running.retain(|&node| self.world.servers[node].is_up());
        (!running.is_empty()).then(|| *self.random.pick(&running))
    }

    /// Starts a write, and does not wait for it.
    fn write(&mut self) {
        self.ledger.collect(&mut self.world.looked);
        let Some(node) = self.any_node() else { return };
        let (key, action) = self.ledger.draw(&mut self.random, self.world.wall_ms_max());
        let look = self.world.begin_look(node, &key, action, (None, None));
        self.ledger.await_answer(look);
    }

    /// Reads and judges a backup. Returns whether it has succeeded.
    fn back_up(&mut self) -> Result<bool, String> {
        self.ledger.collect(&mut self.world.looked);
        let clocks = (0..self.world.servers.len()).map(|node| self.world.wall_ms(node));
        let began_ms = clocks.min().unwrap_or(0);
        let mut backup = Backup::begin(&self.ledger, began_ms);
        self.retries = RETRIES_MAX;
        for (usage, sloppy) in
            [Use::Register, Use::Cart].map(|it| [(it, true), (it, false)]).concat()
        {
            let like = Key { sloppy, ..Key::strict(usage, "") };
            let id = namespace(&self.world.key_now(&like));
            let Some(record) = self.world.latest_record() else { return Ok(false) };
            for partition in TAGS.map(|tag| record.partition_of(id, tag.as_bytes())) {
                let Some(entries) = self.read_partition(id, partition) else {
                    self.world.count("backups given up");
                    return Ok(false);
                };
                backup.add(&like, entries);
            }
        }
        self.world.count("backups");
        self.ledger.collect(&mut self.world.looked);
        self.latest_ms = self.latest_ms.max(self.world.wall_ms_max());
        self.ledger.judge(&backup, self.latest_ms).map(|()| true)
    }

    fn read_partition(&mut self, id: NamespaceId, partition: Partition) -> Option<Entries> {
        let Objects::Survey(summaries) =
            self.ask(id, Query::Survey { first: partition, last: partition })?
        else {
            return None;
        };
        let (mut entries, mut next) = (Vec::new(), (!summaries.first()?.is_empty()).then_some(0));
        while let Some(from_hash) = next {
            if self.random.chance(500) {
                self.write();
            }
            // The smallest chunk has 16 keys.
            let query = Query::Chunk { partition, from_hash, limit: 1 };
            let Objects::Chunk(mut chunk) = self.ask(id, query)? else { return None };
            // The pages of a collection are read at once, because later writes can delete them.
            for collection in chunk.entries.iter_mut().filter_map(|(_, it)| it.collection.as_mut())
            {
                *collection = attempt(|| collection.resident()).ok()?;
            }
            entries.extend(chunk.entries);
            next = chunk.next_hash;
        }
        Some(entries)
    }

    /// Sends a query until it succeeds, or the backup has no retries left.
    fn ask(&mut self, id: NamespaceId, query: Query) -> Option<Objects> {
        loop {
            if let Some(node) = self.any_node() {
                let look = self.world.begin_query(node, id, PREFIX, query, TIMEOUT_MS);
                if let Some(Outcome::Objects(objects)) = self.world.end_query(look, TIMEOUT_MS) {
                    if self.world.hints() > 0 {
                        self.world.count("queries of backups while there were hints");
                    }
                    return Some(*objects);
                }
            }
            self.retries = self.retries.checked_sub(1)?;
            self.world.run_until(200_000, |_| false);
        }
    }
}
