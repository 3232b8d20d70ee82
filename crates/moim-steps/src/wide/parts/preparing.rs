//! Divides a step's keys and writes into one part for each group.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_commands::{Edit, Kind, MoreKeys, NewValue, table};
use moim_core::NodeId;
use moim_core::hidden::is_hidden;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_protocol::program::Program;
use moim_protocol::route::{Reason, Size};
use moim_protocol::scope::GroupId;
use moim_replication::quorums::WideCall;
use moim_state::locks::KeyWrite;
use moim_state::locks::parts::{Conditions, Expected, PartVerb};
use moim_state::node_state::NodeState;

use super::bulk::{Anchors, Bulk};
use super::state::{Parts, PartsPhase, SentPart};
use crate::wide::step::{Source, Step};
use crate::wide::transaction::Phase;
use crate::wide::work::{Mode, Work};

/// Whether a program uses no keys except those that it names. A script, `SORT` and a flush find others.
fn names_all_keys(program: &Program) -> bool {
    let has_patterns = |it: MoreKeys| matches!(it, MoreKeys::Patterns | MoreKeys::SortStore);
    let mut commands = program.code.commands.iter().filter_map(|it| table::find(it.borrow()));
    !program.code.is_transaction
        && !program.has_script()
        && !commands.any(|it| has_patterns(it.more_keys))
}

impl Step {
    /// Whether the step's programs need not read their keys.
    pub(in crate::wide) fn only_overwrites(&self, state: &NodeState) -> bool {
        let mut programs = self.works.iter().flat_map(Work::programs);
        // Notifications and the report for a caching client name the keys that a deletion has found.
        let needs_only_count = self.is_bulk() && state.notifier(self.txn.terms.namespace).is_none();
        programs.all(|it| {
            it.access() == Access::Overwrite
                || (needs_only_count && it.code.caller.is_none() && it.is_bulk())
        }) && !self.notifies_about_reads(state)
    }

    /// The keys that the step need not read, because all programs that use them only overwrite them.
    pub(in crate::wide) fn overwritten_keys(&self, state: &NodeState) -> BTreeSet<Bytes> {
        let programs = || self.works.iter().flat_map(Work::programs);
        let overwrites = |it: &&Program| it.access() == Access::Overwrite && it.watched.is_empty();
        let mut keys: BTreeSet<_> =
            programs().filter(overwrites).flat_map(|it| &it.keys).cloned().collect();
        if keys.is_empty() || self.notifies_about_reads(state) || !programs().all(names_all_keys) {
            return BTreeSet::new();
        }
        for key in programs().filter(|it| !overwrites(it)).flat_map(|it| &it.keys) {
            keys.remove(key);
        }
        keys
    }

    fn notifies_about_reads(&self, state: &NodeState) -> bool {
        state.notifier(self.txn.terms.namespace).is_some_and(|it| it.classes.need_reads())
    }

    /// The keys of the streams among some edits.
    pub(in crate::wide) fn streams_in(edits: &[Edit]) -> Vec<Bytes> {
        let is_stream = |edit: &&Edit| matches!(&edit.value, NewValue::Collection(it) if it.kind() == Kind::Stream);
        edits.iter().filter(is_stream).map(|edit| edit.key.clone()).collect()
    }

    /// Asks each group to prepare its part, or only to confirm its keys if the step writes nothing.
    /// Returns the reason if the step must lock its slots instead.
    pub(in crate::wide) fn begin_preparing(
        &mut self,
        writes: Vec<KeyWrite>,
        streams: &[Bytes],
        awaited: Vec<(Bytes, NodeId)>,
        state: &NodeState,
    ) -> Result<(), Reason> {
        assert_eq!(self.mode(), Mode::Parts, "the other modes prepare no parts");
        let (namespace, has_writes) = (self.txn.terms.namespace, !writes.is_empty());
        let bytes = writes.iter().map(KeyWrite::bytes).sum::<u64>()
            + self.keys.keys().map(|key| key.len() as u64).sum::<u64>();
        let size = Size { keys: self.keys.len(), bytes: bytes.try_into().unwrap_or(usize::MAX) };
        if has_writes && state.is_any_full() {
            return Err(Reason::Owners);
        }
        // Such a command was rejected, whatever its keys hold.
        if self.is_bulk() && self.is_blind() && !has_writes {
            self.keys.clear();
        }
        let voting = self.txn.terms.voting;
        let group_of = |slot: Slot| {
            let partition = state.partitions_in_force().of(slot);
            state.placement.group_of(Place { partition, namespace }, voting)
        };
        let loaded = writes.iter().filter_map(|it| self.keys.get_key_value(&it.key));
        let written: BTreeSet<&Bytes> = loaded.map(|(key, _)| key).collect();
        let only_read = || self.keys.keys().filter(|&key| !written.contains(key));
        let bulk = if self.is_bulk() || !size.fits_group() {
            let writes = writes.iter().map(|it| (&it.key, it.bytes()));
            let keys = writes.chain(only_read().map(|key| (key, key.len() as u64)));
            Some(Bulk::new(keys, self.is_blind(), group_of).ok_or(Reason::Size)?)
        } else {
            None
        };
        let part_of = |key: &[u8]| {
            let slot = Slot::of_key(key);
            (bulk.as_ref().map_or(0, |it| it.number_of(slot, key)), group_of(slot))
        };
        let mut groups = VecMap::<(u64, GroupId), (Vec<Bytes>, Conditions)>::new();
        for write in writes {
            let (keys, conditions) = groups.entry(part_of(&write.key)).or_default();
            keys.push(write.key.clone());
            conditions.writes.writes.push(write);
        }
        for key in only_read() {
            groups.entry(part_of(key)).or_default().0.push(key.clone());
        }
        for key in streams {
            groups.entry(part_of(key)).or_default().1.needs_first_owner = true;
        }
        for (key, node) in awaited {
            groups.entry(part_of(&key)).or_default().1.writes.awaited.push((key, node));
        }
        if has_writes && groups.keys().any(|(_, group)| state.placement.is_moving(group.first)) {
            return Err(Reason::Owners);
        }
        let (mut by_anchor, mut anchors) = (VecMap::new(), Anchors::default());
        let anchor_of =
            |(keys, _): &(Vec<Bytes>, _)| anchors.take(Slot::of_key(&keys[0]), group_of);
        let anchors: Vec<Slot> =
            groups.values().map(anchor_of).collect::<Option<_>>().ok_or(Reason::Size)?;
        for (anchor, (_, (keys, mut conditions))) in anchors.into_iter().zip(groups) {
            conditions.expected = keys.iter().map(|key| self.expected(key)).collect();
            conditions.ran_ms = self.now_ms.expect("the programs have run");
            conditions.writes.begun = self.begun;
            let verb = if has_writes { PartVerb::Prepare } else { PartVerb::Confirm };
            self.txn.calls.push_back(WideCall::Part(anchor, verb(conditions.into())));
            by_anchor.insert(anchor, SentPart { keys, ..SentPart::default() });
        }
        let phase = if has_writes { PartsPhase::Preparing } else { PartsPhase::Confirming };
        self.txn.enter(Phase::Parts(Parts { phase, by_anchor, bulk }));
        Ok(())
    }

    fn expected(&self, key: &Bytes) -> Expected {
        match self.keys.get(key) {
            Some(read) if read.source == Source::Unread => Expected::Unread,
            Some(read) if !self.is_blind() || is_hidden(key) => Expected::of(read.header.as_ref()),
            _ => Expected::Unread,
        }
    }
}
