//! Checks that a cache stays within its limit, that the stored sizes are right, and that the owners converge.

use std::collections::BTreeMap;

use bytes::Buf;
use moim_core::object::Object;
use moim_protocol::keyspace;
use moim_storage::Family;

use super::clients::Type;
use super::{Act, MS, Variant, Verdict};
use crate::check::Property;
use crate::check::cached::End;
use crate::nemesis::Fault;
use crate::profile::Profile;
use crate::run::SETTLING_US_MAX;
use crate::world::World;
use crate::world::disk::Disk;

/// A replica checks its ceiling before a write waits for the disk. This many bytes may be waiting.
const WAITING_BYTES: u64 = 8_000;
/// Long enough for a comparison between all owners.
const ROUND_US: u64 = 2_000 * MS;

impl Act<'_> {
    /// Checks the size on each node, and the counts of each node that has started since the last call.
    pub(super) fn check_sizes(&mut self) -> Verdict {
        let bytes_max = self
            .policy
            .max_bytes
            .filter(|_| self.variant != Variant::Changing)
            .map_or(u64::MAX, |it| it * 3 / 2 + WAITING_BYTES);
        for (at, server) in self.world.servers.iter().enumerate() {
            let bytes = server
                .node
                .as_ref()
                .map_or(0, |it| it.namespace_usage(self.policy.id()).stored_bytes);
            if bytes > bytes_max {
                return Err((
                    Property::SizesAreBounded,
                    format!("n{at} holds {bytes} bytes, and may hold {bytes_max}"),
                ));
            }
            if self.checked_starts.insert(at, server.starts) != Some(server.starts)
                && is_counted(&server.disk)
            {
                recount(&server.disk)
                    .map_err(|what| (Property::SizesAreBounded, format!("n{at}: {what}")))?;
            }
        }
        Ok(())
    }

    /// Heals all faults, waits for the repair, and judges every key.
    pub(super) fn audit(&mut self) -> Verdict {
        self.world.heal_all();
        self.wait(if self.world.plan.nemesis.has_any(&[Fault::ClockFarOff]) {
            12_000 * MS
        } else {
            500 * MS
        });
        self.converge()?;
        self.check_ranks()?;
        self.checked_starts.clear();
        self.check_sizes()?;
        let mut sessions =
            self.keys.iter().filter(|it| it.kind == Type::Session).flat_map(|it| &it.history);
        if let Some(failed) = sessions
            .find(|it| self.world.plan.profile == Profile::Calm && !matches!(it.end, End::Saw(_)))
        {
            return Err((
                Property::RequestsSucceed,
                format!("a session has failed without a fault: {failed:?}"),
            ));
        }
        let evictions =
            self.world.nodes().map(|it| it.namespace_usage(self.policy.id()).own.evictions).sum();
        self.world.tally.insert("keys evicted", evictions);
        self.judge()
    }

    /// Waits until the owners agree, and a further round of comparisons transfers nothing.
    pub(super) fn converge(&mut self) -> Verdict {
        let exchanged =
            |world: &World| world.nodes().map(|it| it.stats().exchanged_keys).sum::<u64>();
        let (until_us, mut quiet) =
            (self.world.now_us + 3 * SETTLING_US_MAX, (0, self.world.now_us));
        loop {
            let (keys, now_us) = (exchanged(self.world), self.world.now_us);
            if keys != quiet.0 || !self.world.is_ready() {
                quiet = (keys, now_us);
            }
            let settled = if now_us < quiet.1 + ROUND_US {
                Err((
                    Property::RepairsEnd,
                    format!("the cluster does not come to rest: {}", self.world.unready()),
                ))
            } else {
                self.check_rest()
            };
            if settled.is_ok() || now_us > until_us || self.world.broken.is_some() {
                return settled;
            }
            self.wait(ROUND_US / 4);
        }
    }

    fn check_rest(&self) -> Verdict {
        let (world, id) = (&*self.world, self.policy.id());
        if let Some(what) = world.tree_difference().or_else(|| world.orphaned_rows()) {
            return Err((Property::TreesAgree, what));
        }
        if world.servers.iter().any(|it| it.is_up() && !is_counted(&it.disk))
            || world.nodes().any(|it| it.stats().open_votes > 0)
        {
            return Err((Property::CopiesConverge, "a count or a vote is not finished".to_owned()));
        }
        let policy =
            world.nodes().next().and_then(|it| it.namespaces().get(id)).filter(|it| it.evicts());
        let Some((policy, record)) = policy.zip(world.latest_record()) else { return Ok(()) };
        let times: BTreeMap<_, _> =
            world.nodes().map(|it| (it.info().member.node, it.eviction_times())).collect();
        for (place, time) in times.values().flatten() {
            if let Some(owner) = record
                .ring
                .holders_of(place.partition, &policy.n)
                .find(|it| times.get(it).and_then(|it| it.get(place)) != Some(time))
            {
                return Err((
                    Property::CopiesConverge,
                    format!("{owner} lacks the eviction time {time:?} of {place:?}"),
                ));
            }
        }
        // An owner can have tombstones that the evictor lacks.
        let bytes = world.nodes().map(|it| it.namespace_usage(id).bytes).max();
        match policy.max_bytes.filter(|limit| bytes > Some(limit * 11 / 10)) {
            Some(limit) => Err((
                Property::SizesAreBounded,
                format!("the cache keeps {bytes:?} bytes with a limit of {limit}"),
            )),
            None => Ok(()),
        }
    }
}

fn is_counted(disk: &Disk) -> bool {
    disk.get(Family::Trees, b"counted").is_some_and(|mut it| it.get_u64() == 0xffff << 32)
}

/// Compares the stored sizes with the objects, as `docs/internals/disk-format.md` describes both. Compaction may have dropped any value
/// with a deadline, so only the keys of those values count.
fn recount(disk: &Disk) -> Result<(), String> {
    let mut surplus = BTreeMap::<_, i64>::new();
    for (place, slice, size) in disk.trees().limits.sizes {
        let is_lasting = slice.is_none_or(|it| it.end_ms() == u64::MAX);
        *surplus.entry(keyspace::key_at(keyspace::position_of(place))).or_default() +=
            if is_lasting { size.bytes } else { size.lasting_bytes };
    }
    for (key, record) in disk
        .all(Family::Data)
        .filter(|(key, _)| keyspace::place_of_row(key).is_none() && !keyspace::is_hidden(key))
    {
        let value_bytes = match Object::decode(record.clone()).map_err(|error| error.to_string())? {
            Object::Lww(version) => {
                version.value().filter(|_| version.expires_ms == 0).map_or(0, |it| it.len() as u64)
            }
            object => record.len() as u64 + object.large().map_or(0, |it| it.size().bytes),
        };
        *surplus.entry(key.slice(..6)).or_default() -=
            (value_bytes + (key.len() - keyspace::PREFIX_BYTES + 64) as u64).cast_signed();
    }
    surplus.retain(|_, bytes| *bytes != 0);
    if surplus.is_empty() {
        Ok(())
    } else {
        Err(format!("the stored sizes of these trees are wrong by {surplus:?}"))
    }
}
