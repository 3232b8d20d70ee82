//! Pure functions that compute the next cluster record from the current one and the requested
//! changes.

use std::collections::{BTreeMap, BTreeSet};

use moim_core::ring::{Copies, Layout, MEMBERS_MAX, Member, Ring, RingError};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::{BackupChange, Change, ClusterRecord, FeatureLevel, SHARED_WEIGHT};
use moim_protocol::namespace::{
    ENDING_ROUNDS, Factors, Namespace, NamespaceEntry, Namespaces, Slots, WhenFull, forget_deleted,
};
use moim_protocol::status::MovePlan;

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
            let differs = |known: &Namespace| {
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
    members.sort_by_key(|member| member.node);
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
pub(super) fn namespace<'policy>(
    record: &'policy ClusterRecord,
    configured: &'policy Namespaces,
    id: NamespaceId,
) -> Option<&'policy Namespace> {
    match record.namespaces.get(&id) {
        Some(NamespaceEntry::Defined(policy)) => Some(policy),
        Some(NamespaceEntry::Deleted(_)) => None,
        None => configured.get(id),
    }
}

/// Whether a member is leaving and the change waits for it. It may die before it has handed over
/// its data.
fn is_leaving(record: &ClusterRecord, node: NodeId) -> bool {
    let stays = record.next.as_ref().is_none_or(|next| next.member(node).is_some());
    record.is_in_force(node) && !stays && !record.gone.contains(&node)
}

/// Returns the reason if a change is invalid.
pub(super) fn check(
    record: &ClusterRecord,
    configured: &Namespaces,
    change: &Change,
) -> Result<(), String> {
    let members = wanted_members(record);
    let is_member = |node: &NodeId| members.iter().any(|member| member.node == *node);
    match change {
        Change::Join(_) if members.len() >= MEMBERS_MAX => {
            Err(format!("a cluster can have at most {MEMBERS_MAX} members"))
        }
        Change::Join(info)
            if info.member.weight == SHARED_WEIGHT
                && members.iter().all(|it| it.machine != info.member.machine) =>
        {
            Err("the server of this shard is not a member".to_owned())
        }
        Change::Leave(node) if record.adds_shards_beside(*node) => {
            Err(format!("the server of node {node} is adding shards: wait until that has finished"))
        }
        // Repeating a command is not an error: it follows the change that is running.
        Change::Leave(node) | Change::Remove(node) if is_leaving(record, *node) => Ok(()),
        Change::Remove(node) if record.gone.contains(node) => Ok(()),
        Change::Weight(node, _) if is_leaving(record, *node) => Err(format!(
            "node {node} is leaving the cluster: to keep it, run `moim node cancel` first"
        )),
        Change::Leave(node) | Change::Weight(node, _) if record.gone.contains(node) => {
            Err(format!("node {node} is being removed from the cluster"))
        }
        Change::Weight(_, 0) => Err("a weight must be at least 1".to_owned()),
        Change::Leave(node) | Change::Remove(node) if is_member(node) && members.len() == 1 => {
            Err("it is the last member: stop it instead".to_owned())
        }
        Change::Leave(node) | Change::Remove(node) | Change::Weight(node, _)
            if !is_member(node) =>
        {
            Err(format!("node {node} is not a member of this cluster"))
        }
        Change::Define(policy) => check_namespace(record, configured, policy),
        Change::Convert(conversion) => {
            record.check_conversion(conversion.before.origin())?;
            check_settings(record, &conversion.after)
        }
        Change::Replace(change) => record.check_replacement(change, &configured.in_record(record)),
        Change::User(user) => record.users.check(user),
        Change::Libraries(next) => next.check(),
        Change::Delete(id) if id.0 < NamespaceId::NUMBERED => {
            Err(format!("namespace {} cannot be deleted: use FLUSHDB to delete its keys", id.0))
        }
        _ => Ok(()),
    }
}

fn check_namespace(
    record: &ClusterRecord,
    configured: &Namespaces,
    policy: &Namespace,
) -> Result<(), String> {
    configured.with(&record.namespaces).check(policy).map_err(|error| error.to_string())?;
    let known = namespace(record, configured, policy.origin());
    if known.is_none() && record.has_generation(policy.origin()) {
        return Err(format!(
            "the id of namespace '{}' is in use: choose another name",
            policy.name
        ));
    }
    if let Some(known) = known.as_ref().filter(|known| known.mode != policy.mode) {
        return Err(format!(
            "mode = '{}' is fixed when a namespace is created: run `moim namespace create NAME mode={}`, and give your \
             clients the database number that it prints",
            known.mode, policy.mode
        ));
    }
    if let Some(known) = known.filter(|known| known.conflict != policy.conflict) {
        return Err(format!(
            "conflict = '{}' is fixed when a namespace is created: create another namespace",
            known.conflict
        ));
    }
    if policy.slots == Slots::ByKey && record.one_slot.contains(&policy.id()) {
        return Err(format!(
            "namespace '{}' has one slot for good: to spread keys over the cluster, use another database or namespace",
            policy.name
        ));
    }
    check_settings(record, policy)
}

/// Checks a policy regardless of the one that it replaces.
fn check_settings(record: &ClusterRecord, policy: &Namespace) -> Result<(), String> {
    policy.check_eviction()?;
    policy.check_leases()?;
    if policy.refresh_slack_percent > 0 && record.level < FeatureLevel::FIVE {
        return Err("refresh_slack_percent needs feature level 5: run `moim upgrade finish` first"
            .to_owned());
    }
    let Copies::Within(centres) = &policy.n else { return Ok(()) };
    let members = wanted_members(record);
    let is_empty = |centre: &&String| members.iter().all(|member| member.dc != **centre);
    let Some(centre) = centres.keys().find(is_empty) else { return Ok(()) };
    let known: BTreeSet<_> = members.iter().map(|member| format!("'{}'", member.dc)).collect();
    let known: Vec<_> = known.into_iter().collect();
    Err(format!("no member is in data centre '{centre}'; the members are in {}", known.join(", ")))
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
                members.push(info.member.clone());
                next.members.retain(|known| known.member.node != info.member.node);
                next.members.push((**info).clone());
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
            Change::Raise(level) => next.level = next.level.max(*level),
            Change::Delete(origin) => delete(&mut next, configured, *origin),
        }
    }
    drop_deleted(&mut next, configured);
    let before = configured.in_record(record);
    next.follow_limits(&configured.in_record(&next), |id| before.get(id).is_none());
    members.sort_by_key(|member| member.node);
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
    let mut machines = BTreeMap::<_, u64>::new();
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
    record.members.sort_by_key(|info| info.member.node);
    let has_all = |ring: &Ring| ring.members().iter().all(|it| record.member(it.node).is_some());
    assert!(has_all(&record.ring), "an owner has no address");
    assert!(record.next.as_ref().is_none_or(has_all), "a next owner has no address");
    record
}

#[cfg(test)]
mod tests {
    use std::slice;

    use moim_core::MachineId;
    use moim_core::ring::{PartitionCount, Ring};
    use moim_protocol::membership::MemberInfo;
    use moim_protocol::namespace::Conflict;

    use super::*;

    fn info(node: u64) -> MemberInfo {
        let (node, machine) = (NodeId(node), MachineId(node));
        let member = Member { node, machine, zone: String::new(), dc: String::new(), weight: 2 };
        MemberInfo {
            member,
            peer_address: node.to_string(),
            redis_address: String::new(),
            cluster_address: String::new(),
            http_address: String::new(),
        }
    }

    fn record(nodes: std::ops::RangeInclusive<u64>) -> ClusterRecord {
        let members: Vec<_> = nodes.map(info).collect();
        let placed = members.iter().map(|info| info.member.clone()).collect();
        ClusterRecord::new(7, Ring::found(PartitionCount::DEFAULT, placed, 3).unwrap(), members)
    }

    fn begun(record: &ClusterRecord, changes: &[Change]) -> Option<ClusterRecord> {
        super::begun(record, &Namespaces::default(), changes)
    }

    fn check(record: &ClusterRecord, change: &Change) -> Result<(), String> {
        super::check(record, &Namespaces::default(), change)
    }

    fn ids(record: &ClusterRecord) -> Vec<u64> {
        record.members.iter().map(|info| info.member.node.0).collect()
    }

    #[test]
    fn a_node_joins_in_two_versions() {
        let first = record(1..=3);
        let join = Change::Join(Box::new(info(4)));
        let moving = begun(&first, &[join.clone(), Change::Leave(NodeId(9))]).unwrap();
        assert_eq!((moving.version, ids(&moving)), (2, vec![1, 2, 3, 4]));
        assert_eq!(moving.ring, first.ring);
        assert_eq!(begun(&moving, &[join]), None, "it is under way");
        let plan = moves(&first, &moving, &Namespaces::default());
        assert_eq!(plan, MovePlan { moved: 3 * 4096 / 4, copies: 3 * 4096 });
        let moved: BTreeSet<_> = (1..=4).map(NodeId).collect();
        assert_eq!(ended(&moving, &moved.iter().copied().skip(1).collect()), None);
        let last = ended(&moving, &moved).unwrap();
        assert_eq!((last.version, last.next.is_none(), last.ring.members().len()), (3, true, 4));
        assert_eq!(ended(&last, &moved), None);
    }

    /// All four nodes hold all of one namespace, but the other namespaces still move.
    #[test]
    fn moves_are_counted_in_each_namespace() {
        let (wide, four) = (Namespace { n: 4.into(), ..Namespace::new("wide") }, record(1..=4));
        let configured = Namespaces::new(&Namespace::new("0"), vec![wide]).unwrap();
        let leaving = super::begun(&four, &configured, &[Change::Leave(NodeId(4))]).unwrap();
        let plan = moves(&four, &leaving, &configured);
        assert_eq!(plan, MovePlan { moved: 3 * 4096 / 4, copies: 3 * 4096 });
    }

    #[test]
    fn a_change_waits_for_leaving_members_but_not_for_removed_ones() {
        let changes = [Change::Remove(NodeId(4)), Change::Leave(NodeId(5))];
        let moving = begun(&record(1..=5), &changes).unwrap();
        assert_eq!(ids(&moving), [1, 2, 3, 4, 5]);
        assert_eq!(awaited(&moving), [1, 2, 3, 5].map(NodeId).into());
        let last = ended(&moving, &awaited(&moving)).unwrap();
        assert_eq!((ids(&last), last.gone.len()), (vec![1, 2, 3], 0));
    }

    #[test]
    fn a_member_removed_while_leaving_is_not_waited_for() {
        let leaving = begun(&record(1..=4), &[Change::Leave(NodeId(4))]).unwrap();
        let lost = [Change::Remove(NodeId(4))];
        assert_eq!(check(&leaving, &lost[0]), Ok(()));
        let without = begun(&leaving, &lost).unwrap();
        assert_eq!((without.version, &without.next), (3, &leaving.next));
        assert_eq!(awaited(&without), [1, 2, 3].map(NodeId).into());
        assert_eq!(begun(&without, &lost), None, "it is under way");
        assert_eq!(check(&without, &lost[0]), Ok(()), "repeating the command follows the change");
    }

    #[test]
    fn a_change_during_another_starts_from_the_current_ring() {
        let moving = begun(&record(1..=3), &[Change::Join(Box::new(info(4)))]).unwrap();
        let taken_back = begun(&moving, &[Change::Remove(NodeId(4))]).unwrap();
        assert_eq!((taken_back.next, taken_back.members.len()), (None, 3));
        let both = begun(&moving, &[Change::Join(Box::new(info(5)))]).unwrap();
        assert_eq!(both.next.unwrap().members().len(), 5);
    }

    #[test]
    fn cancelling_restores_the_current_ring() {
        let first = record(1..=4);
        let wider = Namespace { n: 4.into(), ..Namespace::new("7") };
        for change in [
            Change::Join(Box::new(info(5))),
            Change::Leave(NodeId(4)),
            Change::Weight(NodeId(4), 1),
            Change::Define(Box::new(wider)),
        ] {
            let moving = begun(&first, slice::from_ref(&change)).unwrap();
            assert!(is_cancellable(&moving), "{change:?}");
            let back = begun(&moving, &[Change::Cancel(2)]).unwrap();
            assert_eq!((&back.ring, &back.next, ids(&back)), (&first.ring, &None, ids(&first)));
            assert_eq!(begun(&back, &[Change::Cancel(2)]), None, "it is done");
        }
    }

    #[test]
    fn cancelling_keeps_removals() {
        let both = [Change::Remove(NodeId(4)), Change::Leave(NodeId(5))];
        let moving = begun(&record(1..=5), &both).unwrap();
        let removing = begun(&moving, &[Change::Cancel(2)]).unwrap();
        let staying = removing.next.as_ref().unwrap().members().iter().map(|it| it.node.0);
        assert_eq!(staying.collect::<Vec<_>>(), [1, 2, 3, 5]);
        assert_eq!(begun(&removing, &[Change::Cancel(3)]), None);
    }

    #[test]
    fn cancelling_a_queued_change_uses_up_the_version_it_may_have_votes_for() {
        let first = record(1..=3);
        let settled = begun(&first, &[Change::Cancel(1)]).unwrap();
        assert_eq!(settled, ClusterRecord { version: 2, ..first });
    }

    #[test]
    fn a_namespace_on_every_machine_does_not_stop_weights_from_working() {
        let wide = Namespace { n: 5.into(), ..Namespace::new("wide") };
        let configured = Namespaces::new(&Namespace::new("0"), vec![wide]).unwrap();
        let lighter = [Change::Weight(NodeId(2), 1)];
        let next = super::begun(&record(1..=5), &configured, &lighter).unwrap().next.unwrap();
        let held = next.partitions().all().filter(|&at| next.owns(NodeId(2), at, 3)).count();
        assert!(held.abs_diff(3 * 4096 / 9) < 50, "{held}");
    }

    fn carts(made: u64) -> Namespace {
        Namespace { made, ..Namespace::new("carts") }
    }

    #[test]
    fn creating_and_deleting_a_namespace_take_one_version_each() {
        let first = record(1..=3);
        let define = Change::Define(Box::new(carts(2)));
        assert_eq!(check(&first, &define), Ok(()));
        let made = begun(&first, slice::from_ref(&define)).unwrap();
        assert_eq!((made.version, made.next.is_none(), made.namespaces.len()), (2, true, 1));
        assert_eq!(begun(&made, slice::from_ref(&define)), None, "it already exists");
        let gone = begun(&made, &[Change::Delete(carts(2).id())]).unwrap();
        assert_eq!(gone.namespaces[&carts(2).id()], NamespaceEntry::Deleted(3));
        assert_eq!(begun(&gone, &[define]), None, "an earlier request cannot recreate it");
        let again = begun(&gone, &[Change::Define(Box::new(carts(4)))]).unwrap();
        assert_ne!(carts(2).id(), carts(4).id());
        assert_eq!(again.namespaces.len(), 2);
    }

    #[test]
    fn a_policy_does_not_undo_an_earlier_change_in_the_same_record() {
        let with_ttl = |ms| Change::Define(Box::new(Namespace { ttl_ms: Some(ms), ..carts(2) }));
        let made = begun(&record(1..=3), &[with_ttl(1)]).unwrap();
        for first in [with_ttl(2), Change::Delete(carts(2).id())] {
            assert_eq!(begun(&made, &[first.clone(), with_ttl(3)]), begun(&made, &[first]));
        }
    }

    #[test]
    fn configuring_a_created_namespace_later_keeps_its_identity() {
        let made = begun(&record(1..=3), &[Change::Define(Box::new(carts(2)))]).unwrap();
        let configured = Namespaces::new(&Namespace::new("0"), vec![carts(0)]).unwrap();
        let all = configured.with(&made.namespaces);
        assert_eq!(all.by_name("carts"), Some(&carts(2)));
        assert_eq!(all.get(carts(0).id()), None);
        let gone = super::begun(&made, &configured, &[Change::Delete(carts(2).id())]).unwrap();
        assert_eq!(configured.with(&gone.namespaces).by_name("carts"), None);
    }

    #[test]
    fn changing_copies_takes_two_versions_and_changing_levels_one() {
        let first = record(1..=5);
        let policy = |n: u8, sloppy| Namespace { n: n.into(), sloppy, ..Namespace::new("7") };
        let moving = begun(&first, &[Change::Define(Box::new(policy(5, false)))]).unwrap();
        assert_eq!(moving.next.as_ref(), Some(&first.ring), "no partition has another first owner");
        let NamespaceEntry::Defined(seven) = &moving.namespaces[&NamespaceId(7)] else { panic!() };
        assert_eq!((&seven.n, &seven.next_n, seven.sloppy), (&3.into(), &Some(5.into()), false));
        let back = begun(&moving, &[Change::Define(Box::new(policy(3, true)))]).unwrap();
        assert_eq!(back.next, None, "nothing is to move any more");
        let last = ended(&moving, &awaited(&moving)).unwrap();
        let NamespaceEntry::Defined(seven) = &last.namespaces[&NamespaceId(7)] else { panic!() };
        assert_eq!((&seven.n, &seven.next_n, last.next), (&5.into(), &None, None));
    }

    #[test]
    fn invalid_namespace_changes_are_rejected_with_a_reason() {
        let first = record(1..=3);
        let refused = |policy| check(&first, &Change::Define(Box::new(policy))).unwrap_err();
        let siblings = Namespace { conflict: Conflict::Siblings, ..Namespace::new("0") };
        assert!(refused(siblings).contains("fixed"));
        let n = "seoul:3".parse().unwrap();
        assert_eq!(
            refused(Namespace { n, ..carts(2) }),
            "no member is in data centre 'seoul'; the members are in ''"
        );
        assert!(
            check(&first, &Change::Delete(NamespaceId(3)))
                .unwrap_err()
                .contains("cannot be deleted")
        );
    }
}
