//! Checks what a change does to the copies of each namespace.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::quorum::Level;
use moim_core::ring::{Copies, Member, Partition, Ring};
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::changes;

use super::{Assessment, Group, Proposal, final_ring};

pub(super) fn check(proposal: &Proposal<'_>, groups: &[Group<'_>], found: &mut Assessment) {
    check_removal(proposal, groups, found);
    check_deletion(proposal, found);
    for group in groups {
        check_count(proposal, group, found);
        check_levels(proposal, group, found);
        check_spread(proposal, group, found);
    }
}

/// Checks that the partitions of removed members have other owners that are live and filled.
fn check_removal(proposal: &Proposal<'_>, groups: &[Group<'_>], found: &mut Assessment) {
    let removed = proposal.removed();
    if removed.is_empty() {
        return;
    }
    let is_filled = |node| proposal.report(node).map(|it| it.fitness.is_filled);
    let has_copy =
        |node: NodeId| !proposal.after.gone.contains(&node) && is_filled(node) == Some(true);
    let is_refilling =
        |node: &NodeId| !proposal.after.gone.contains(node) && is_filled(*node) == Some(false);
    found.is_data_elsewhere = true;
    let mut without_copy = BTreeSet::new();
    for group in groups {
        let Some(policy) = group.before else { continue };
        let (mut lost, mut unconfirmed, mut at_risk, mut absent) = (0, 0, 0, BTreeSet::new());
        for &partition in &group.partitions {
            let owners: Vec<_> = proposal.before.ring.holders_of(partition, &policy.n).collect();
            if !owners.iter().any(|owner| removed.contains(owner)) {
                continue;
            }
            let missing = owners.iter().filter(|&&owner| !has_copy(owner)).count();
            if missing == owners.len() && owners.iter().any(is_refilling) {
                unconfirmed += 1;
            } else if missing == owners.len() {
                lost += 1;
                without_copy.insert(partition);
                absent.extend(owners.into_iter().filter(|it| !proposal.after.gone.contains(it)));
            } else if missing >= fewest_acknowledgements(policy, owners.len()) {
                at_risk += 1;
            }
        }
        found.is_data_elsewhere &= lost + unconfirmed + at_risk == 0;
        let (name, all) = (group.name(), group.partitions.len());
        if policy.is_consistent() {
            // The check of majorities covers both cases.
            continue;
        }
        if lost > 0 {
            let absent: Vec<_> =
                absent.iter().filter_map(|it| proposal.before.member(*it).cloned()).collect();
            let others = match absent.as_slice() {
                [] => String::new(),
                absent => {
                    format!(", or bring back an owner that is down ({})", changes::list(absent))
                }
            };
            found.refusals.push(format!(
                "{lost} of {all} partitions of {name} (n={}) have no other live copy, so their keys would be lost. Start \
                 this server again and use `moim node leave`{others}",
                policy.n
            ));
        }
        if unconfirmed > 0 {
            found.refusals.push(format!(
                "{unconfirmed} of {all} partitions of {name} have their other copies only on servers that are refilling or \
                 have halted. Those copies are kept, but the writes that they lack would be lost. After a power failure, \
                 those are only the unsynced writes. Start this server again if you can"
            ));
        }
        if at_risk > 0 {
            found.warnings.push(format!(
                "{at_risk} of {all} partitions of {name} have lost enough owners to form a write quorum (w={}), so writes \
                 that only those owners acknowledged may be lost",
                policy.w
            ));
        }
    }
    found.partitions_without_copy = without_copy.len() as u64;
}

/// Reports how many keys the deletion of a namespace would destroy.
fn check_deletion(proposal: &Proposal<'_>, found: &mut Assessment) {
    let [Change::Delete(id)] = proposal.changes else { return };
    let Some(policy) = proposal.namespaces_before.by_origin(*id) else { return };
    let reports = proposal.survey.reports.values().flatten().map(|it| &it.fitness);
    let held = reports.flat_map(|it| &it.keys).filter(|(namespace, _)| *namespace == policy.id());
    let copies = proposal.before.ring.copies(policy.n.total());
    let keys = held.fold(0, |sum: u64, &(_, keys)| sum.saturating_add(keys)) / u64::from(copies);
    found.warnings.push(format!(
        "all keys of namespace '{}' would be deleted for good (a sample suggests about {keys})",
        policy.name
    ));
}

/// Returns the smallest number of owners that can acknowledge a write at the namespace's default
/// level.
fn fewest_acknowledgements(policy: &Namespace, owners: usize) -> usize {
    let owners = u8::try_from(owners).unwrap_or(u8::MAX);
    let voting = match &policy.n {
        Copies::Within(centres) if policy.w.is_local() => centres.values().copied().min(),
        _ => None,
    };
    usize::from(policy.w.resolve(voting.unwrap_or(owners).clamp(1, owners)))
}

/// Returns the number of copies that each partition gets in a ring.
fn placed(ring: &Ring, partition: Partition, copies: &Copies) -> usize {
    ring.holders_of(partition, copies).count()
}

/// Warns if a namespace would have fewer copies than before, or fewer than it is being set to.
fn check_count(proposal: &Proposal<'_>, group: &Group<'_>, found: &mut Assessment) {
    let (ring_before, ring_after) = (final_ring(proposal.before), final_ring(proposal.after));
    let (wanted, name) = (group.after.wanted().n, group.name());
    let before = group.before.map(|policy| policy.wanted().n);
    let is_redefined = before.as_ref() != Some(&wanted);
    let has = placed(ring_after, group.partitions[0], &wanted);
    let had = before.as_ref().map(|before| placed(ring_before, group.partitions[0], before));
    if let Copies::Within(centres) = &wanted {
        for (centre, &n) in centres {
            let placed_in = |ring: &Ring| ring.within(centre).map_or(0, |ring| ring.copies(n));
            let there = placed_in(ring_after);
            if there < n && (is_redefined || there < placed_in(ring_before)) {
                found.warnings.push(format!(
                    "{name} would have {there} of {n} copies in data centre '{centre}', which would have too few machines"
                ));
            }
        }
    } else if has < usize::from(wanted.total())
        && (is_redefined || had.is_some_and(|had| has < had))
    {
        found.warnings.push(format!(
            "{name} would have {has} of {wanted} copies, because a machine holds at most one copy of a key"
        ));
    }
    let is_cancelled = matches!(proposal.changes, [Change::Cancel(_)]);
    if is_redefined && !is_cancelled && wanted.total() == 1 {
        found.warnings.push(format!(
            "{name} would have a single copy: losing any server loses its keys for good"
        ));
    } else if let Some(had) = had.filter(|&had| is_redefined && !is_cancelled && has < had) {
        found.warnings.push(format!(
            "{name} would go from {had} to {has} copies, and the others are deleted"
        ));
    }
}

/// Checks that the default levels can still be reached, and that reads still overlap writes.
fn check_levels(proposal: &Proposal<'_>, group: &Group<'_>, found: &mut Assessment) {
    let partition = group.partitions[0];
    // While data moves, a level must be reached among the current owners and among the next.
    let copies = |record, policy: &Namespace| {
        let last = placed(final_ring(record), partition, &policy.wanted().n);
        (placed(&record.ring, partition, &policy.n).min(last), last)
    };
    let needs = |level: Level, copies: usize| {
        usize::from(level.resolve(u8::try_from(copies).unwrap_or(u8::MAX)))
    };
    let exceeds = |policy: &Namespace, copies| {
        [("w", policy.w), ("r", policy.r)]
            .into_iter()
            .find(|&(_, level)| needs(level, copies) > copies)
    };
    let overlaps =
        |policy: &Namespace, copies| needs(policy.r, copies) + needs(policy.w, copies) > copies;
    let (name, (least, last)) = (group.name(), copies(proposal.after, group.after));
    let before = group.before.map(|policy| (policy, copies(proposal.before, policy)));
    if let Some((key, level)) = exceeds(group.after, last)
        && before.is_none_or(|(policy, (_, last))| exceeds(policy, last).is_none())
    {
        let finding = format!(
            "{name} has {key}={level} and would have only {last} copies, so requests at that level would fail. Lower the \
             level (`moim namespace set`), or add a server"
        );
        // A dead member already fails these requests, and an operator who sets the level may add
        // servers next.
        let is_leave = proposal.changes.iter().any(|it| matches!(it, Change::Leave(_)));
        if is_leave { &mut found.refusals } else { &mut found.warnings }.push(finding);
    } else if let Some((key, level)) = exceeds(group.after, least)
        && before.is_some_and(|(policy, (least, _))| exceeds(policy, least).is_none())
    {
        found.warnings.push(format!(
            "{name} has {least} copies until the data has moved, so requests at {key}={level} fail until then"
        ));
    }
    if !overlaps(group.after, last)
        && before.is_some_and(|(policy, (_, last))| overlaps(policy, last))
    {
        let Namespace { r, w, .. } = group.after;
        found.warnings.push(format!(
            "with r={r}, w={w} and {last} copies, a read in {name} can miss an acknowledged write"
        ));
    }
}

/// Warns if a change of members would put the copies of partitions into fewer zones or data
/// centres.
fn check_spread(proposal: &Proposal<'_>, group: &Group<'_>, found: &mut Assessment) {
    let (before, after) = (final_ring(proposal.before), final_ring(proposal.after));
    if before.members() == after.members() {
        return;
    }
    let (copies, name, all) = (group.after.wanted().n, group.name(), group.partitions.len());
    let zones = |ring, partition| distinct(ring, partition, &copies, |it| (&it.dc, &it.zone));
    let fewer_zones =
        group.partitions.iter().filter(|&&at| zones(after, at) < zones(before, at)).count();
    if fewer_zones > 0 {
        found.warnings.push(format!(
            "{fewer_zones} of {all} partitions of {name} would have their copies in fewer zones than now"
        ));
    }
    let in_one_centre = |ring| {
        group.partitions.iter().filter(|&&at| distinct(ring, at, &copies, |it| &it.dc) == 1).count()
    };
    let (was, is) = (in_one_centre(before), in_one_centre(after));
    if is > was {
        found.warnings.push(format!(
            "{is} of {all} partitions of {name} would have all their copies in one data centre (now: {was})"
        ));
    }
}

/// Counts the different values of an attribute among the owners of a partition.
fn distinct<'a, T: Ord>(
    ring: &'a Ring,
    partition: Partition,
    copies: &Copies,
    attribute: fn(&'a Member) -> T,
) -> usize {
    let owners = ring.holders_of(partition, copies).filter_map(|node| ring.member(node));
    owners.map(attribute).collect::<BTreeSet<_>>().len()
}
