//! Pure functions that compute the next cluster record from the current one and the requested
//! changes.

#[cfg(test)]
mod tests;
mod validation;

use std::collections::{BTreeMap, BTreeSet};

use moim_core::maps::VecMap;
use moim_core::ring::{Copies, Layout, Member, Ring, RingError};
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::{BackupChange, Change, ClusterRecord, assign_zones};
use moim_protocol::namespace::{
    ENDING_ROUNDS, Factors, Namespace, NamespaceEntry, Namespaces, Slots, WhenFull, forget_deleted,
};
use moim_protocol::status::MovePlan;

pub(super) use validation::check;

/// Returns the members that the ring will have when the running change is done.
fn wanted_members(record: &ClusterRecord) -> Vec<Member> {
    record.next.as_ref().unwrap_or(&record.ring).members().to_vec()
}

/// Whether a requested change would have any effect. A namespace that the record does not list is
/// taken from `configured`.
pub(super) fn is_wanted(record: &ClusterRecord, configured: &Namespaces, change: &Change) -> bool {
    let members = wanted_members(record);
    let find = |node: NodeId| members.iter().find(|member| member.node == node);
    match change {
        Change::Join(info) => find(info.member.node).is_none(),
        Change::Leave(node) => find(*node).is_some(),
        Change::Remove(node) => find(*node).is_some() || is_leaving(record, *node),
        Change::Weight(node, weight) => find(*node).is_some_and(|it| it.weight != *weight),
        Change::Disk(node, disk) => record.disks.get(node) != Some(disk),
        Change::Define(policy) => {
            let is_deleted =
                matches!(record.namespaces.get(&policy.origin()), Some(NamespaceEntry::Deleted(_)));
            let known = namespace(record, configured, policy.origin());
            // Redefining a namespace does not change its slots.
            let differs = |known: Namespace| {
                Namespace { slots: policy.slots, generation: policy.generation, ..known.wanted() }
                    != **policy
            };
            !is_deleted
                && !is_taken(&record.namespaces, configured, policy)
                && known.is_none_or(differs)
        }
        Change::Delete(id) => namespace(record, configured, *id).is_some(),
        Change::OneSlot(id) => {
            is_current(record, configured, *id)
                && !record.one_slot.contains(id)
                && !record.switching.contains(id)
        }
        Change::Convert(conversion) => {
            !record.switching.contains(&conversion.before.id())
                && !conversion.is_outdated(&configured.in_record(record))
        }
        Change::Backup(BackupChange::BeginRestore(id, _))
            if !is_current(record, configured, *id) =>
        {
            false
        }
        Change::Backup(change) => record.backups.awaits(change),
        Change::Replace(change) => record.replacements.awaits(change),
        Change::User(user) => record.users.awaits(user),
        Change::Libraries(next) => record.libraries.awaits(next),
        Change::Events(id, classes) => {
            namespace(record, configured, *id).is_some() && record.events_at(*id) != *classes
        }
        Change::Raise(level) => record.level < *level,
        // A withdrawn change may already have votes for the next version. Deciding that version
        // settles its fate.
        Change::Cancel(version) => {
            is_cancellable(record) || (record.next.is_none() && record.version <= *version)
        }
    }
}

/// Returns the members that remain if the running change is cancelled. A removal cannot be taken
/// back: other members have stopped waiting for the removed member, so they may have forgotten
/// deletions that it has not seen. A server that adds shards keeps them too.
fn members_after_cancel(record: &ClusterRecord) -> Vec<Member> {
    let mut members = wanted_members(record);
    members.retain(|it| record.adds_shards_beside(it.node));
    for old in record.ring.members().iter().filter(|it| !record.gone.contains(&it.node)) {
        if members.iter().all(|it| it.node != old.node) {
            members.push(old.clone());
        }
    }
    members.compact_sort_by_key(|member| member.node);
    members
}

/// Whether a running change includes anything other than removals and new shards.
pub(super) fn is_cancellable(record: &ClusterRecord) -> bool {
    let Some(next) = &record.next else { return false };
    next.members() != members_after_cancel(record) || record.namespaces.values().any(is_changing)
}

/// Whether a namespace needs a ring change: for another replication factor, or to end eviction.
pub(super) fn is_changing(agreed: &NamespaceEntry) -> bool {
    matches!(agreed, NamespaceEntry::Defined(policy) if policy.next_n.is_some() || policy.is_ending_eviction())
}

/// Whether another namespace has this name. That happens when two members are asked to create it at
/// the same time.
fn is_taken(
    agreed: &BTreeMap<NamespaceId, NamespaceEntry>,
    configured: &Namespaces,
    policy: &Namespace,
) -> bool {
    let all = configured.with(agreed);
    all.by_name(&policy.name).is_some_and(|known| known.id() != policy.origin())
}

/// Whether this is the id of a namespace's current generation.
fn is_current(record: &ClusterRecord, configured: &Namespaces, id: NamespaceId) -> bool {
    let origin = record.replacements.current.origin_of(id);
    origin.is_some_and(|origin| namespace(record, configured, origin).is_some())
}

/// The policy of the namespace with this origin.
pub(super) fn namespace(
    record: &ClusterRecord,
    configured: &Namespaces,
    id: NamespaceId,
) -> Option<Namespace> {
    match record.namespaces.get(&id) {
        Some(NamespaceEntry::Defined(policy)) => Some(policy.clone()),
        Some(NamespaceEntry::Deleted(_)) => None,
        None => configured.get(id).map(|policy| Namespace {
            sloppy: policy.sloppy && !record.strict.contains(&id),
            ..policy.clone()
        }),
    }
}

/// Whether a member is leaving and the change waits for it. It may die before it has handed over
/// its data.
fn is_leaving(record: &ClusterRecord, node: NodeId) -> bool {
    let stays = record.next.as_ref().is_none_or(|next| next.member(node).is_some());
    record.is_in_force(node) && !stays && !record.gone.contains(&node)
}

/// Returns the record that starts these changes, with the resulting ring as the next ring. Returns
/// `None` if they change nothing.
pub(super) fn begun(
    record: &ClusterRecord,
    configured: &Namespaces,
    changes: &[Change],
) -> Option<ClusterRecord> {
    let version = record.version + 1;
    let mut next = record.clone();
    let mut members = wanted_members(record);
    for change in changes.iter().filter(|change| is_wanted(record, configured, change)) {
        match change {
            Change::Join(info) => {
                next.members.retain(|known| known.member.node != info.member.node);
                let old = next.members.len();
                next.members.push((**info).clone());
                assign_zones(&mut next.members, old, &configured.in_record(record));
                members.push(next.members[old].member.clone());
                next.share_weight(&info.member, &mut members);
            }
            Change::Leave(node) => members.retain(|member| member.node != *node),
            Change::Remove(node) => {
                members.retain(|member| member.node != *node);
                next.gone.insert(*node);
            }
            Change::Weight(node, weight) => {
                if let Some(member) = members.iter_mut().find(|member| member.node == *node) {
                    member.weight = *weight;
                }
            }
            Change::Disk(node, disk) => {
                next.disks.insert(*node, *disk);
            }
            // A policy must not undo an earlier change of its namespace in the same record.
            Change::Define(policy)
                if is_taken(&next.namespaces, configured, policy)
                    || next.namespaces.get(&policy.origin())
                        != record.namespaces.get(&policy.origin()) => {}
            Change::Define(policy) => {
                let is_new = namespace(&next, configured, policy.origin()).is_none();
                if is_new && policy.slots == Slots::One {
                    next.one_slot.insert(policy.origin());
                }
                define(&mut next.namespaces, configured, policy);
                // The conversion would overwrite this policy.
                next.cancel_conversion(policy.origin());
            }
            Change::Cancel(_) => {
                members = members_after_cancel(record);
                cancel_policies(&mut next.namespaces);
            }
            Change::OneSlot(id) => next.switching.extend([*id]),
            Change::Convert(conversion) => next.begin_conversion(conversion),
            Change::Backup(change) => next.backups.apply(change),
            Change::Replace(change) => {
                next.apply_replacement(change, &configured.in_record(record));
            }
            Change::User(user) => next.users.apply(user),
            Change::Libraries(libraries) => {
                if next.libraries.awaits(libraries) {
                    next.libraries = libraries.clone();
                }
            }
            Change::Events(id, classes) => next.events.extend([(*id, *classes)]),
            Change::Raise(level) => next.raise(*level, configured),
            Change::Delete(origin) => delete(&mut next, configured, *origin),
        }
    }
    drop_deleted(&mut next, configured);
    let before = configured.in_record(record);
    next.follow_limits(&configured.in_record(&next), |id| before.get(id).is_none());
    members.compact_sort_by_key(|member| member.node);
    next.next = next_ring(record, &next, configured, members).ok()?;
    let settles =
        |it: &Change| matches!(it, Change::Cancel(_)) && is_wanted(record, configured, it);
    (next != *record || changes.iter().any(settles))
        .then(|| only_members(ClusterRecord { version, ..next }))
}

/// Removes the settings of the deleted namespaces from a record.
fn drop_deleted(next: &mut ClusterRecord, configured: &Namespaces) {
    let deleted: BTreeSet<_> = next.deleted().map(|(id, _)| id).collect();
    next.one_slot.retain(|id| !deleted.contains(id));
    next.switching.retain(|id| !deleted.contains(id));
    next.backups.restores.retain(|id, _| !deleted.contains(id));
    let is_kept =
        |id: &NamespaceId| !matches!(next.namespaces.get(id), Some(NamespaceEntry::Deleted(_)));
    next.events.retain(|id, classes| is_kept(id) && classes.bits() != 0);
    forget_deleted(&mut next.namespaces, configured);
}

/// Deletes a namespace in a record whose version has yet to be raised.
fn delete(next: &mut ClusterRecord, configured: &Namespaces, origin: NamespaceId) {
    let version = next.version + 1;
    // If the configuration defines the same name, delete that too, or it would take over.
    let named = namespace(next, configured, origin).and_then(|it| configured.by_name(&it.name));
    for origin in [Some(origin), named.map(Namespace::origin)].into_iter().flatten() {
        next.namespaces.insert(origin, NamespaceEntry::Deleted(version));
        next.replacements.delete(origin, version);
    }
}

/// Cancels all changes of replication factors, and all switches from `evict` to `reject`.
fn cancel_policies(namespaces: &mut BTreeMap<NamespaceId, NamespaceEntry>) {
    for agreed in namespaces.values_mut() {
        if let NamespaceEntry::Defined(policy) = agreed {
            policy.next_n = None;
            if std::mem::take(&mut policy.ending_rounds) > 0 {
                (policy.when_full, policy.sloppy) = (WhenFull::Evict, false);
            }
        }
    }
}

/// Returns the next ring, or `None` if no data has to move.
fn next_ring(
    record: &ClusterRecord,
    next: &ClusterRecord,
    configured: &Namespaces,
    members: Vec<Member>,
) -> Result<Option<Ring>, RingError> {
    if members == record.ring.members() {
        // The members stay the same, but a new replication factor may still move copies between
        // them.
        let moves = next.namespaces.values().any(is_changing);
        return Ok(moves.then(|| record.ring.clone()));
    }
    if record.next.as_ref().is_some_and(|ring| ring.members() == members) {
        return Ok(record.next.clone());
    }
    // The new ring derives from the current one, so data that has already moved stays wherever the
    // two plans agree.
    let copies = layout_copies(&configured.with(&next.namespaces), &members);
    record.ring.with_members_in(Layout::Teams, record.version + 1, members, copies).map(Some)
}

/// Returns the replication factor for which the ring is laid out, which is normally the largest.
///
/// A layout for N copies gives no machine more than 1/N of the ring. If weights differ, namespaces
/// that the layout cannot affect are therefore ignored: those with a copy on every machine, and
/// those that use the rings of data centres.
pub(super) fn layout_copies(namespaces: &Namespaces, members: &[Member]) -> u8 {
    let mut machines = VecMap::<_, u64>::new();
    for member in members {
        *machines.entry(member.machine).or_default() += u64::from(member.weight);
    }
    let weights_differ = machines.values().min() != machines.values().max();
    let affected = namespaces.all().filter_map(|policy| match policy.n {
        Copies::Anywhere(n) if weights_differ && usize::from(n) < machines.len() => Some(n),
        _ => None,
    });
    affected.max().unwrap_or_else(|| namespaces.copies_max())
}

/// Applies a namespace's new policy. A new replication factor takes effect when the data has moved,
/// and eviction ends when the owners have compared their keys. The rest applies at once.
fn define(
    namespaces: &mut BTreeMap<NamespaceId, NamespaceEntry>,
    configured: &Namespaces,
    policy: &Namespace,
) {
    let known = match namespaces.get(&policy.origin()) {
        Some(NamespaceEntry::Defined(known)) => Some(known),
        _ => configured.get(policy.origin()),
    };
    let ends_eviction = known.is_some_and(Namespace::is_cache) && !policy.evicts();
    let mut defined = match known {
        Some(known) if known.n != policy.n => {
            let next_n = Some(policy.n.clone());
            Namespace { n: known.n.clone(), next_n, ..policy.clone() }
        }
        _ => Namespace { next_n: None, ..policy.clone() },
    };
    defined.ending_rounds = if ends_eviction { ENDING_ROUNDS } else { 0 };
    // The record stores the slots and the generation separately from the definitions.
    namespaces.insert(
        policy.origin(),
        NamespaceEntry::Defined(Namespace { slots: Slots::ByKey, generation: None, ..defined }),
    );
}

/// Counts the copies that move if `after` follows `record`. A node that owns a partition in one
/// namespace may still have to receive it in another.
pub(super) fn moves(
    record: &ClusterRecord,
    after: &ClusterRecord,
    configured: &Namespaces,
) -> MovePlan {
    let namespaces = configured.with(&after.namespaces);
    let next = after.next.as_ref().unwrap_or(&after.ring);
    let mut plan = MovePlan::default();
    for partition in record.ring.partitions().all() {
        let (mut owners, mut new) = (BTreeSet::new(), BTreeSet::<NodeId>::new());
        for Factors { in_force, next: factor } in namespaces.factors() {
            let had: BTreeSet<NodeId> = record.ring.holders_of(partition, in_force).collect();
            let has: BTreeSet<NodeId> = next.holders_of(partition, factor).collect();
            new.extend(has.difference(&had));
            owners.extend(has);
        }
        plan.moved += new.len() as u64;
        plan.copies += owners.len() as u64;
    }
    plan
}

/// Returns the record that ends the running change, or `None` until all awaited members have
/// finished.
pub(super) fn ended(record: &ClusterRecord, moved: &BTreeSet<NodeId>) -> Option<ClusterRecord> {
    let ring = record.next.as_ref()?;
    let awaited = awaited(record);
    if awaited.iter().any(|node| !moved.contains(node)) {
        return None;
    }
    let version = record.version + 1;
    let mut ended = ClusterRecord { version, ring: ring.clone(), next: None, ..record.clone() };
    for agreed in ended.namespaces.values_mut() {
        if let NamespaceEntry::Defined(policy) = agreed {
            let ending_rounds = policy.ending_rounds.saturating_sub(1);
            *policy = Namespace { ending_rounds, ..policy.wanted() };
        }
    }
    // A further round of comparisons is a change that keeps the ring.
    ended.next = ended.namespaces.values().any(is_changing).then(|| ring.clone());
    Some(only_members(ended))
}

/// Returns the members that must report that they have received their data or, if they leave,
/// handed it over.
pub(super) fn awaited(record: &ClusterRecord) -> BTreeSet<NodeId> {
    let rings = [Some(&record.ring), record.next.as_ref()].into_iter().flatten();
    let members = rings.flat_map(Ring::members).map(|member| member.node);
    members.filter(|node| !record.gone.contains(node)).collect()
}

/// Drops the entries of nodes that are in neither ring.
fn only_members(mut record: ClusterRecord) -> ClusterRecord {
    let is_member = |node: &NodeId| {
        let next = record.next.as_ref();
        record.ring.member(*node).is_some() || next.is_some_and(|ring| ring.member(*node).is_some())
    };
    record.members.retain(|info| is_member(&info.member.node));
    record.disks.retain(|node, _| is_member(node));
    let gone = record.gone.iter().copied().filter(is_member).collect();
    record.gone = gone;
    record.members.compact_sort_by_key(|info| info.member.node);
    let has_all = |ring: &Ring| ring.members().iter().all(|it| record.member(it.node).is_some());
    assert!(has_all(&record.ring), "an owner has no address");
    assert!(record.next.as_ref().is_none_or(has_all), "a next owner has no address");
    record
}
