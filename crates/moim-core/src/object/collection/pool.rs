//! Keeps a head from growing with each epoch whose elements live on.
//!
//! A head must list the writer of every element. Once it has many such writers, a new one gives its elements to the *pool*
//! of its node, which all epochs with the same base share. The writer itself then holds no element, and is pruned.
//!
//! A write to a pool need not have seen the earlier ones, so the pool's entry says nothing about seen writes. The writer adds
//! a *period* instead: it has seen all writes to its node's pools from the period's first to its newest time. That holds because
//! a node writes a key in one epoch at a time, with ascending times. A period holds no element either.
//!
//! Pools and periods are entries of the head with reserved epochs.
//!
//! A head keeps an entry for up to six epochs whose elements live on, and one for each node that
//! has written after those. In the first seconds after a lost disk, every such epoch adds an entry.

use super::element::WriteId;
use super::head::{Head, Writer};
use super::paged::Rule;
use crate::clock::{Actor, Epoch, Hlc};

const POOL_SERIAL: u32 = u32::MAX - 2;
const PERIOD_SERIAL: u32 = u32::MAX - 3;
/// The writers that hold the deadline of a shrunk collection (see `shrunk`).
pub(super) const REMOVAL_SERIAL: u32 = u32::MAX - 4;
pub(super) const STAND_IN_SERIAL: u32 = u32::MAX - 5;
/// The run of a reserved epoch has these bits, and a hash in the others.
const RESERVED_RUN: u64 = 0xffff << 48;

pub(super) fn with_serial(Actor { node, epoch }: Actor, serial: u32) -> Actor {
    Actor { node, epoch: Epoch { run: RESERVED_RUN | epoch.run, serial } }
}

pub(super) fn has_serial(Actor { epoch, .. }: Actor, serial: u32) -> bool {
    epoch.serial == serial && epoch.run >= RESERVED_RUN
}

pub(super) fn is_pool(actor: Actor) -> bool {
    has_serial(actor, POOL_SERIAL)
}

/// Whether an actor has a reserved epoch.
pub(super) fn is_reserved(actor: Actor) -> bool {
    (STAND_IN_SERIAL..=POOL_SERIAL).contains(&actor.epoch.serial) && actor.epoch.run >= RESERVED_RUN
}

/// Returns an actor of the writer's node that is named after a write.
fn reserved(writer: &Writer, serial: u32, time: Hlc, Actor { node, epoch }: Actor) -> Actor {
    let words = [time.as_u64(), node.0, epoch.run, epoch.serial.into()].map(u64::to_be_bytes);
    let run = RESERVED_RUN | crate::fingerprint(words.as_flattened());
    Actor { node: writer.actor.node, epoch: Epoch { run, serial } }
}

impl Head {
    /// Whether a period includes this write to a pool.
    pub(super) fn has_period_for(&self, id: WriteId) -> bool {
        self.writers.iter().any(|it| {
            has_serial(it.actor, PERIOD_SERIAL)
                && it.actor.node == id.actor.node
                && (it.first <= id.time || !Rule::PeriodHasStart.holds())
                && id.time <= it.newest
        })
    }

    /// Records the newest write of `writer` as a write to its pool, if `writers_max` other writers hold elements. Returns the
    /// position of that pool.
    pub(super) fn begin_pooled_write(
        &mut self,
        writer: &Writer,
        writers_max: usize,
    ) -> Option<usize> {
        if writer.elements > 0
            || self.writers.iter().filter(|it| it.elements > 0).count() < writers_max
        {
            return None;
        }
        let pool = reserved(writer, POOL_SERIAL, writer.base.written, writer.base.dot.actor);
        let period = reserved(writer, PERIOD_SERIAL, Hlc::ZERO, writer.actor);
        if [pool, period]
            .into_iter()
            .filter_map(|it| self.writer(it))
            .any(|it| it.base != writer.base)
        {
            return None;
        }
        let first = self.writer(period).map_or(writer.newest, |it| it.first);
        self.put(Writer { actor: period, first, ..*writer });
        // A join keeps the later entry of a pool, so that entry must also be right for the elements of the other side.
        Some(self.put(Writer { actor: pool, first: Hlc::ZERO, complete: Hlc::ZERO, ..*writer }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Cluster, Write};
    use super::*;
    use crate::object::Object;

    #[test]
    fn a_head_stops_growing_although_each_restart_leaves_an_element() {
        let mut cluster = Cluster::new();
        cluster.writers_max = 4;
        for round in 0..60 {
            cluster.restart(round % 3);
            cluster.write(round % 3, Write::Push("x"));
            cluster.settle(&[0, 1, 2]);
        }
        assert_eq!(cluster.healed().matches('x').count(), 60);
        let Some(Object::Collection(list)) = &cluster.replicas[0].object else { panic!("no list") };
        // The head also has three pools, and the last writer with its period.
        assert_eq!(list.0.head.writers.len(), 4 + 3 + 2);
    }

    #[test]
    fn a_write_to_a_pool_keeps_an_earlier_one_that_it_has_not_seen() {
        Rule::PeriodHasStart.check(|| {
            let mut cluster = Cluster::new();
            cluster.writers_max = 1;
            cluster.write(1, Write::SAdd("a"));
            cluster.heal();
            let before = cluster.replicas[0].object.clone();
            cluster.write(0, Write::SAdd("b"));
            cluster.send(0, 1);
            cluster.replicas[0].object = before;
            cluster.restart(0);
            cluster.write(0, Write::SAdd("c"));
            assert_eq!(cluster.healed(), "a b c");
        });
    }
}
