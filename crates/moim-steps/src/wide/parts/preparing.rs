//! Divides a step's keys and writes into one part for each group.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::Access;
use moim_commands::{Edit, Kind, NewValue};
use moim_core::NodeId;
use moim_core::hidden::is_hidden;
use moim_core::maps::VecMap;
use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_protocol::api::Request;
use moim_protocol::program::{GROUP_BYTES_MAX, GROUP_KEYS_MAX};
use moim_protocol::scope::GroupId;
use moim_replication::quorums::WideCall;
use moim_state::admitted::AdmittedRequest;
use moim_state::locks::KeyWrite;
use moim_state::locks::parts::{Conditions, Expected, PartVerb};
use moim_state::turn::Turn;

use super::SentPart;
use super::bulk::Bulk;
use crate::slot::may_borrow;
use crate::wide::queue::Work;
use crate::wide::recovery::owners_of;
use crate::wide::step::{Phase, Step};

/// Each part leaves a tombstone, which stays while an owner is down. A step that locks this few keys leaves none, so it is
/// preferred after this many milliseconds.
const FEW_KEYS: usize = 4;
const DOWN_MS: u64 = 60_000;

/// Whether a request may commit in parts.
pub(in crate::wide) fn may_prepare(
    request: &Request,
    admitted: &AdmittedRequest,
    is_bulk: bool,
    turn: &Turn,
) -> bool {
    let programs = request.action.programs();
    let keys: usize = programs.iter().map(|it| it.keys.len()).sum();
    // If one group has all partitions, one step has already failed to run the request.
    let partitions = || turn.placement.scope_of(admitted.target.place()).partitions().len();
    let fits = || {
        keys <= GROUP_KEYS_MAX
            && programs.iter().map(|it| it.code.weight()).sum::<usize>() <= GROUP_BYTES_MAX
            && partitions() < turn.placement.partition_count().into()
    };
    let is_borrowed = may_borrow(turn) && (is_bulk || programs.len() > 1);
    turn.has_owner_sets()
        && !turn.placement.is_consistent(request.namespace)
        && (admitted.has_fenced_steps() || is_borrowed)
        && may_reply_early(request, admitted)
        && (is_bulk || fits())
        // A blocking command usually writes nothing.
        && (programs.iter().any(|it| it.code.wants_wake_up) || are_groups_fit(request, keys, turn))
}

/// Whether the reply may precede the writes. A client that sets a write level does not expect that, and a read at a local level
/// does not wait for a part.
fn may_reply_early(request: &Request, admitted: &AdmittedRequest) -> bool {
    request.w.is_none()
        && admitted.sets.majority_reaches(admitted.w, &admitted.centres)
        && (admitted.centres.is_empty() || !(admitted.r.is_local() || admitted.usual.0.is_local()))
}

/// Whether the groups of a request with this many keys should get parts now.
fn are_groups_fit(request: &Request, keys: usize, turn: &Turn) -> bool {
    let is_down = |&owner: &NodeId| {
        !turn.is_linked(owner)
            && turn.link_changed_mono_ms(owner).unwrap_or(0) + DOWN_MS <= turn.now.mono_ms
    };
    let is_fit = |slot: Slot| {
        !turn.placement.is_moving(turn.partitions_in_force().of(slot))
            && (keys > FEW_KEYS || !owners_of(request.namespace, slot, turn).iter().any(is_down))
    };
    let mut named = request.action.programs().iter().flat_map(|it| &it.keys);
    // Only its owner can store the abort record of a single copy, so a lost shard would keep the
    // other parts locked.
    let lacks_shard =
        may_borrow(turn) && !turn.placement.other_shards().iter().all(|&it| turn.can_ask(it));
    !turn.is_any_full() && !lacks_shard && named.all(|key| is_fit(Slot::of_key(key)))
}

impl Step {
    /// Whether the step's programs need not read their keys.
    pub(in crate::wide) fn only_overwrites(&self, turn: &Turn) -> bool {
        let mut programs = self.works.iter().flat_map(Work::programs);
        // Notifications and the report for a caching client name the keys that a deletion has found.
        let needs_only_count = self.is_bulk() && turn.notifier(self.terms.namespace).is_none();
        programs.all(|it| {
            it.access() == Access::Overwrite || (needs_only_count && it.code.caller.is_none())
        }) && !turn.notifier(self.terms.namespace).is_some_and(|it| it.classes.need_reads())
    }

    /// The keys of the streams among some edits.
    pub(in crate::wide) fn streams_in(edits: &[Edit]) -> Vec<Bytes> {
        let is_stream = |edit: &&Edit| matches!(&edit.value, NewValue::Collection(it) if it.kind() == Kind::Stream);
        edits.iter().filter(is_stream).map(|edit| edit.key.clone()).collect()
    }

    /// Asks each group to prepare its part, or only to confirm its keys if the step writes nothing. Returns false if the
    /// step must lock its slots instead.
    pub(in crate::wide) fn begin_preparing(
        &mut self,
        writes: Vec<KeyWrite>,
        streams: &[Bytes],
        awaited: Vec<(Bytes, NodeId)>,
        turn: &Turn,
    ) -> bool {
        let (namespace, has_writes) = (self.terms.namespace, !writes.is_empty());
        let bytes = writes.iter().map(KeyWrite::bytes).sum::<u64>()
            + self.keys.keys().map(|key| key.len() as u64).sum::<u64>();
        let is_large = self.keys.len() > GROUP_KEYS_MAX || bytes > GROUP_BYTES_MAX as u64;
        if (is_large && !self.is_bulk()) || (has_writes && turn.is_any_full()) {
            return false;
        }
        // Such a command was rejected, whatever its keys hold.
        if self.is_bulk() && !has_writes {
            self.keys.clear();
        }
        let group_of = |slot: Slot| {
            let partition = turn.partitions_in_force().of(slot);
            turn.placement.group_of(Place { partition, namespace })
        };
        let bulk = self.is_bulk().then(|| Bulk::new(&writes, group_of));
        let part_of = |key: &[u8]| {
            let slot = Slot::of_key(key);
            (bulk.as_ref().map_or(0, |it| it.number_of(slot)), group_of(slot))
        };
        let mut groups = VecMap::<(usize, GroupId), (Vec<Bytes>, Conditions)>::new();
        let written: BTreeSet<Bytes> = writes.iter().map(|it| it.key.clone()).collect();
        for write in writes {
            let (keys, conditions) = groups.entry(part_of(&write.key)).or_default();
            keys.push(write.key.clone());
            conditions.writes.writes.push(write);
        }
        for key in self.keys.keys().filter(|&key| !written.contains(key)) {
            groups.entry(part_of(key)).or_default().0.push(key.clone());
        }
        for key in streams {
            groups.entry(part_of(key)).or_default().1.needs_first_owner = true;
        }
        for (key, node) in awaited {
            groups.entry(part_of(&key)).or_default().1.writes.awaited.push((key, node));
        }
        if has_writes && groups.keys().any(|(_, group)| turn.placement.is_moving(group.first)) {
            return false;
        }
        for (_, (keys, mut conditions)) in groups {
            conditions.expected = keys.iter().map(|key| self.expected(key)).collect();
            conditions.ran_ms = self.now_ms.expect("the programs have run");
            conditions.writes.begun = self.begun;
            let verb = if has_writes { PartVerb::Prepare } else { PartVerb::Confirm };
            let anchor = Slot::of_key(&keys[0]);
            self.calls.push_back(WideCall::Part(anchor, verb(conditions.into())));
            self.parts.by_anchor.insert(anchor, SentPart { keys, ..SentPart::default() });
        }
        self.parts.bulk = bulk;
        self.parts.may_forget = true;
        self.phase = if has_writes { Phase::Preparing } else { Phase::Confirming };
        true
    }

    fn expected(&self, key: &Bytes) -> Expected {
        match self.keys.get(key) {
            Some(read) if !self.parts.is_blind || is_hidden(key) => {
                Expected::of(read.header.as_ref())
            }
            _ => Expected::Unread,
        }
    }
}
