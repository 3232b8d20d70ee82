//! Stores the writes of one step in one batch, or refuses them all.
//!
//! Joining a write needs the header of the replica's copy. A group therefore waits until the headers of all its keys are
//! in memory, and pins them there meanwhile.

use std::collections::BTreeMap;

use moim_core::NodeId;
use moim_core::clock::Hlc;

use super::{HintRequest, Replica, Work};
use crate::api::{BatchId, Why};
use crate::message::{GroupedWrite, Message, OpId, WriteGroup, WriteResult};
use crate::stored::Stored;
use crate::target::{Asker, Target};
use crate::turn::{NOTHING, Turn};

/// Groups that wait for keys to be read from disk, by number.
#[derive(Debug, Default)]
pub(super) struct Groups {
    waiting: BTreeMap<u64, Group>,
    last: u64,
}

impl Groups {
    /// When the oldest group arrived.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.waiting.first_key_value().map(|(_, group)| group.arrived)
    }
}

#[derive(Debug)]
struct Group {
    asker: Asker,
    fallback_for: Option<NodeId>,
    writes: Vec<(OpId, Target, Stored)>,
    arrived: Hlc,
    /// Keys that are being read.
    awaited: usize,
}

impl Replica {
    /// A coordinator sends the writes of one step.
    pub(crate) fn on_write_group(&mut self, from: NodeId, group: WriteGroup, turn: &mut Turn) {
        let Some(first) = group.writes.first() else { return };
        let asker = turn.asker(from, first.op, group.budget_ms);
        let ops = group.writes.iter().map(|write| write.op);
        let mut bytes = 0;
        let writes = group.writes.iter().map(|write| {
            bytes += write.object.len();
            self.admit_grouped(asker, (&group, write), bytes, turn)
        });
        let writes = match writes.collect::<Result<Vec<_>, _>>() {
            Ok(writes) => writes,
            Err(result) => {
                let reveals = Self::revealed_by(&result, turn);
                return answer(from, ops.map(|op| (op, result.clone())), reveals, turn);
            }
        };
        let (fallback_for, arrived) = (group.fallback_for, turn.clock.last());
        writes.iter().for_each(|(_, target, _)| turn.store.pin(&target.data_key));
        self.groups.last += 1;
        let number = self.groups.last;
        self.groups
            .waiting
            .insert(number, Group { asker, fallback_for, writes, arrived, awaited: 0 });
        self.advance_group(number, turn);
    }

    /// Checks one write of a group. `bytes` counts its object and those before it.
    fn admit_grouped(
        &mut self,
        asker: Asker,
        (group, write): (&WriteGroup, &GroupedWrite),
        bytes: usize,
        turn: &mut Turn,
    ) -> Result<(OpId, Target, Stored), WriteResult> {
        let GroupedWrite { op, key, object } = write.clone();
        let namespace = group.namespace;
        // A copy, so that a small value in the cache does not keep the whole message in memory.
        let object = if asker.node == turn.own() { object } else { object.to_vec().into() };
        let (target, incoming) = match group.fallback_for {
            Some(owner) => {
                let request = HintRequest { namespace, key, owner, object };
                self.admit_fallback(asker.until_mono_ms, request, bytes, turn)?
            }
            // This node admitted the step when its disk kept up, and its next step goes on from its own copy.
            None if asker.node == turn.own() => Self::admit(
                Asker { until_mono_ms: u64::MAX, ..asker },
                (namespace, &key),
                object,
                turn,
            )
            .map_err(WriteResult::Refused)?,
            None => {
                Self::admit(asker, (namespace, &key), object, turn).map_err(WriteResult::Refused)?
            }
        };
        Ok((op, target, incoming))
    }

    /// One key of a group has been read from disk.
    pub(super) fn on_group_key(&mut self, number: u64, turn: &mut Turn) {
        let Some(group) = self.groups.waiting.get_mut(&number) else { return };
        group.awaited -= 1;
        if group.awaited == 0 {
            self.advance_group(number, turn);
        }
    }

    /// Stores a group if all its keys are in memory, and otherwise waits for those that are not.
    fn advance_group(&mut self, number: u64, turn: &mut Turn) {
        let Some(group) = self.groups.waiting.get_mut(&number) else { return };
        let until_mono_ms = group.asker.until_mono_ms;
        if until_mono_ms <= turn.now.mono_ms {
            turn.stats.expired += 1;
            return drop(self.remove_group(number, turn));
        }
        let is_absent = |target: &&Target| {
            self.loads.has(&target.data_key) || !turn.store.knows(&target.data_key)
        };
        let absent: Vec<Target> =
            group.writes.iter().map(|(_, target, _)| target).filter(is_absent).cloned().collect();
        group.awaited = absent.len();
        if absent.is_empty() {
            return self.store_group(number, turn);
        }
        for target in absent {
            if self.groups.waiting.contains_key(&number) {
                self.work(Work::GroupKey { number, target }, turn);
            }
        }
    }

    fn store_group(&mut self, number: u64, turn: &mut Turn) {
        let Some(Group { asker, fallback_for, writes, .. }) = self.groups.waiting.remove(&number)
        else {
            return;
        };
        let (mut results, mut reveals) = (Vec::with_capacity(writes.len()), NOTHING);
        for (op, target, incoming) in writes {
            let data_key = target.data_key.clone();
            let (held, batch) =
                turn.store.header(&data_key, &mut turn.stats).expect("the key is pinned in memory");
            let held = self.unless_left_over(held.as_ref(), &data_key, turn);
            let (result, batch) =
                self.join_write((target, fallback_for), (held, batch), incoming, turn);
            turn.store.unpin(&data_key);
            results.push((op, result));
            reveals = reveals.max(batch);
        }
        answer(asker.node, results.into_iter(), reveals, turn);
    }

    /// A key of a group could not be read.
    pub(super) fn refuse_group(&mut self, number: u64, why: &Why, turn: &mut Turn) {
        let Some(group) = self.remove_group(number, turn) else { return };
        let results = group.writes.iter().map(|(op, ..)| (*op, WriteResult::Refused(why.clone())));
        answer(group.asker.node, results, NOTHING, turn);
    }

    fn remove_group(&mut self, number: u64, turn: &mut Turn) -> Option<Group> {
        let group = self.groups.waiting.remove(&number)?;
        group.writes.iter().for_each(|(_, target, _)| turn.store.unpin(&target.data_key));
        Some(group)
    }
}

fn answer(
    to: NodeId,
    results: impl Iterator<Item = (OpId, WriteResult)>,
    reveals: BatchId,
    turn: &mut Turn,
) {
    turn.send(to, reveals, Message::WriteGroupReply(results.collect()));
}
