//! The last act of a run. It begins on the healed cluster and has one kind of fault, so its checks can be stricter.

use super::clients::Type;
use super::{Act, MS, Variant, Verdict};
use crate::check::Property;
use crate::check::cached::Call;
use crate::run::SETTLING_US_MAX;
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::kinds::Kind;

/// The sweep usually reaches a stable tombstone within this time.
const SWEEP_US: u64 = 6_000 * MS;

impl Act<'_> {
    pub(super) fn play_ending(&mut self) -> Verdict {
        let ending = self.random.index(6);
        if self.variant == Variant::Changing || ending > 4 {
            return Ok(());
        }
        // From here on, only forced evictions remove keys.
        self.policy.max_bytes = None;
        self.define()?;
        self.wait(500 * MS);
        if self.variant == Variant::NeverFull {
            self.variant = Variant::Full;
        }
        let key = self.new_key(Type::Plain);
        let mut owners: Vec<_> = self.ranks(key).into_iter().map(|(node, _)| node).collect();
        owners.sort_by_key(|&node| self.world.wall_ms(node));
        let (slowest, others) = (owners[0], &owners[1..]);
        if others.is_empty() {
            // All other endings need a second copy.
            self.ask(slowest, key, Call::Set)?;
            self.delete_and_forget(slowest, key)?;
            return self.check_ranks().and_then(|()| self.judge());
        }
        self.ask(slowest, key, Call::Set)?;
        self.wait(200 * MS);
        match ending {
            _ if self.variant == Variant::Weak => self.lose_only_copy(slowest, others, key)?,
            0 => self.write_after_eviction(slowest, others, key)?,
            1 => self.delete_and_forget(slowest, key)?,
            // A read can leave out an owner only if two others remain.
            4 if others.len() > 1 => self.read_after_miss(slowest, others, key)?,
            _ => self.refill_after_eviction(slowest, others, key)?,
        }
        self.world.network.calm();
        self.check_ranks()?;
        self.judge()
    }

    /// A write must survive an earlier eviction, even if its coordinator's clock is behind the eviction time.
    fn write_after_eviction(&mut self, writer: usize, others: &[usize], key: usize) -> Verdict {
        self.lose(Kind::Limits);
        let until_ms = self.world.wall_ms(others[0]);
        for &node in others {
            self.evict(
                node,
                key,
                u32::try_from(self.world.wall_ms(node).saturating_sub(until_ms)).unwrap_or(0),
            );
        }
        self.wait(5 * MS);
        let mut ranks = self.ranks(key);
        ranks.retain(|(node, rank)| *node != writer && rank.millis() == until_ms);
        self.ask(writer, key, Call::Set)?;
        // An owner that has evicted later than the others may outrank the write without being asked.
        if ranks.len() == others.len() { self.expect_hit(others[0], key) } else { Ok(()) }
    }

    /// The rank of a deleted key must not fall when its tombstone is removed.
    fn delete_and_forget(&mut self, node: usize, key: usize) -> Verdict {
        self.ask(node, key, Call::Delete)?;
        self.check_ranks()?;
        let (deleted_ms, until_us) =
            (self.world.wall_ms_max(), self.world.now_us + SETTLING_US_MAX);
        while self.world.now_us < until_us
            && self.world.broken.is_none()
            && self.world.nodes().all(|it| it.stability_view().until_ms <= Some(deleted_ms))
        {
            self.wait(1_000 * MS);
        }
        self.wait(SWEEP_US);
        Ok(())
    }

    /// One owner has evicted a key and cannot tell the others. If it reports a miss, they must not return the value.
    fn read_after_miss(&mut self, evictor: usize, others: &[usize], key: usize) -> Verdict {
        self.lose(Kind::Limits);
        self.world.network.filter(others.iter().map(|&to| (evictor, to)).collect(), Kind::Write);
        self.evict(evictor, key, 0);
        self.begin(evictor, key, Call::Read);
        self.wait(100 * MS);
        self.ask_without(others[0], &[evictor], key, Call::Read).map(drop)
    }

    /// A refilled owner must have every state that W of the owners had. Its own may have been one of them.
    fn refill_after_eviction(&mut self, lost: usize, others: &[usize], key: usize) -> Verdict {
        self.lose(Kind::Limits);
        let w = usize::from(self.policy.w.resolve(self.policy.n.total()));
        let first = self.random.index(others.len());
        for &node in others.iter().cycle().skip(first).take(w - 1) {
            self.evict(node, key, 0);
        }
        self.wait(50 * MS);
        // This key is missing everywhere, so only the eviction times give it a rank.
        let unwritten = self.new_key(Type::Plain);
        self.keys[unwritten].name = format!("{}'", self.keys[key].name);
        let before = [key, unwritten].map(|key| (key, self.ranks(key)));
        self.refill(lost)?;
        for (key, mut ranks) in before {
            ranks.retain(|(node, _)| *node != lost);
            ranks.sort_by_key(|&(_, rank)| std::cmp::Reverse(rank));
            let own = self.ranks(key).into_iter().find(|(node, _)| *node == lost);
            if let Some(((_, rank), &(_, least))) = own.zip(ranks.get(w.saturating_sub(2))) {
                self.expect_rank(lost, key, rank, least)?;
            }
        }
        Ok(())
    }

    /// With W=1, the predecessor of a write must not stay when the only copy of that write is lost.
    fn lose_only_copy(&mut self, lost: usize, others: &[usize], key: usize) -> Verdict {
        self.ask_without(lost, others, key, Call::Set)?;
        self.refill(lost)?;
        self.converge()
    }

    fn refill(&mut self, node: usize) -> Verdict {
        self.world.crash_now(node, false);
        self.world.servers[node].disk.replace(Disk::default());
        self.wait(500 * MS);
        self.world.start(node);
        if self.world.run_until_nodes(SETTLING_US_MAX, World::is_ready) {
            return Ok(());
        }
        Err((Property::RepairsEnd, format!("the refill does not end: {}", self.world.unready())))
    }
}
