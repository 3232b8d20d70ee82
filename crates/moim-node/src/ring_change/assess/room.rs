//! Estimates how much data each server would receive, and checks it against the server's disk.
//!
//! A member's data is attributed to namespaces by their number of keys and their sampled object
//! size. Keys are hashed, so all partitions of a namespace are taken to be equally large. Space
//! that the change frees does not count, because members delete their old copies only after the
//! change has ended.

use moim_core::maps::VecMap;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::limits::scaled;
use moim_protocol::membership::{Change, MemberInfo};
use moim_protocol::status::changes;
use moim_protocol::status::heat::HeatReport;

use super::{Assessment, Group, Proposal, final_ring};

/// A disk that would end up within this many percentage points of its limit gets a warning.
const MARGIN_PERCENT: u64 = 5;

/// With a limit of 100 %, a disk gets no warning if this much stays free. Any compaction fits into that space.
const AMPLE_BYTES: u64 = 1 << 30;

pub(super) fn check(proposal: &Proposal<'_>, groups: &[Group<'_>], found: &mut Assessment) {
    check_size_limits(proposal, groups, found);
    let incoming = incoming_bytes(proposal, groups);
    found.bytes = incoming.values().sum();
    if proposal.before.next.is_some()
        && proposal.after.next == proposal.before.next
        && !changes_copies(groups)
    {
        return;
    }
    // The nodes of a server share its disk.
    let mut servers = VecMap::<_, (&MemberInfo, u64)>::new();
    for (info, bytes) in
        incoming.iter().filter_map(|(node, bytes)| Some((proposal.after.member(*node)?, bytes)))
    {
        servers.entry((info.member.machine, &info.http_address)).or_insert((info, 0)).1 += bytes;
    }
    // New servers are the remedy for full disks, and a cancellation is the way out of a stuck
    // change.
    let is_remedy =
        proposal.changes.iter().all(|it| matches!(it, Change::Join(_) | Change::Cancel(_)));
    for (info, bytes) in servers.into_values().filter(|&(_, bytes)| bytes > 0) {
        let Some(disk) = proposal.report(info.member.node).and_then(Disk::of) else { continue };
        found.depends_on_disk_space |= bytes >= disk.size_bytes / 100;
        let finding = format!("{} {}", changes::name(info), disk.describe(bytes));
        let is_joiner = proposal.before.member(info.member.node).is_none();
        if !disk.fits(bytes, 0) && is_joiner {
            found.joiner_lacks_room = Some(disk.describe(bytes));
        } else if !disk.fits(bytes, 0) && !is_remedy {
            found.refusals.push(format!(
                "{finding}. Free space on it, or add a server first (`moim node add`)"
            ));
        } else if disk.nears_limit(bytes) {
            found.warnings.push(finding);
        }
    }
}

/// Refuses a new or higher `max_bytes` if a server's shares of all limits would not fit on its disk.
fn check_size_limits(proposal: &Proposal<'_>, groups: &[Group<'_>], found: &mut Assessment) {
    let before = |id| proposal.namespaces_before.get(id).and_then(|it| it.max_bytes);
    if !proposal.namespaces_after.all().any(|it| it.max_bytes > before(it.id())) {
        return;
    }
    let mut servers = VecMap::<_, (&MemberInfo, u64)>::new();
    for group in groups {
        let limits = group.all.iter().filter_map(|it| it.max_bytes).fold(0, u64::saturating_add);
        let (each, copies) =
            (scaled(limits, 1, group.partitions.len() as u64), group.after.wanted().n);
        let owners = group
            .partitions
            .iter()
            .flat_map(|&at| final_ring(proposal.after).holders_of(at, &copies));
        for info in owners.filter_map(|owner| proposal.after.member(owner)) {
            let (_, sum) =
                servers.entry((info.member.machine, &info.http_address)).or_insert((info, 0));
            *sum = sum.saturating_add(each);
        }
    }
    found.refusals.extend(servers.into_values().find_map(|(info, bytes)| {
        let disk = Disk::of(proposal.report(info.member.node)?)?;
        let usable_bytes = scaled(disk.size_bytes, disk.limit_percent, 100);
        (bytes > usable_bytes).then(|| format!(
            "the size limits of all namespaces would allow {} MiB on {}, whose disk takes {} MiB. Choose a lower max_bytes, or add a server first (`moim node add`)",
            bytes >> 20,
            changes::name(info),
            usable_bytes >> 20
        ))
    }));
}

fn changes_copies(groups: &[Group<'_>]) -> bool {
    groups.iter().any(|group| group.before.is_some_and(|it| it.next_n != group.after.next_n))
}

/// The file system of a server.
struct Disk {
    size_bytes: u64,
    used_bytes: u64,
    limit_percent: u64,
}

impl Disk {
    /// Returns `None` if the node keeps its data in memory.
    fn of(report: &HeatReport) -> Option<Self> {
        let size_bytes = Some(report.usage.disk_size_bytes).filter(|&bytes| bytes > 0)?;
        let used_bytes = size_bytes.saturating_sub(report.usage.disk_available_bytes);
        let limit_percent = u64::from(report.fitness.disk_limit_percent);
        Some(Self { size_bytes, used_bytes, limit_percent })
    }

    fn fits(&self, bytes: u64, margin_percent: u64) -> bool {
        let limit = scaled(self.size_bytes, self.limit_percent.saturating_sub(margin_percent), 100);
        self.used_bytes.saturating_add(bytes) <= limit
    }

    fn nears_limit(&self, bytes: u64) -> bool {
        let is_ample = self.limit_percent == 100 && self.fits(bytes.saturating_add(AMPLE_BYTES), 0);
        !is_ample && !self.fits(bytes, MARGIN_PERCENT)
    }

    fn describe(&self, bytes: u64) -> String {
        let per_mille = |bytes| {
            let per_mille = scaled(bytes, 1_000, self.size_bytes);
            format!("{}.{} %", per_mille / 10, per_mille % 10)
        };
        format!(
            "would receive about {} MiB, which takes its disk of {} MiB from {} to {} full (the limit is {} %)",
            bytes.div_ceil(1 << 20),
            self.size_bytes >> 20,
            per_mille(self.used_bytes),
            per_mille(self.used_bytes.saturating_add(bytes)),
            self.limit_percent
        )
    }
}

/// Returns the number of bytes that each member still has to receive if the change starts.
fn incoming_bytes(proposal: &Proposal<'_>, groups: &[Group<'_>]) -> VecMap<NodeId, u64> {
    let reports = proposal.survey.reports.iter();
    let held: VecMap<_, _> = reports
        .filter_map(|(&node, report)| {
            Some((node, bytes_by_namespace(report.as_deref().ok()?, proposal)?))
        })
        .collect();
    let mut incoming = VecMap::<NodeId, u64>::new();
    for group in groups {
        let Some(before) = group.before else { continue };
        let (planned, wanted) = (before.wanted().n, group.after.wanted().n);
        // For each member: the copies that it has, those that it would get, and those that it is
        // getting already.
        let mut counts = VecMap::<NodeId, [u64; 3]>::new();
        for &partition in &group.partitions {
            let owners: Vec<_> = proposal.before.ring.holders_of(partition, &before.n).collect();
            for &owner in &owners {
                counts.entry(owner).or_default()[0] += 1;
            }
            for next in final_ring(proposal.after)
                .holders_of(partition, &wanted)
                .filter(|it| !owners.contains(it))
            {
                let is_planned = final_ring(proposal.before).holds(next, partition, &planned);
                counts.entry(next).or_default()[1 + usize::from(is_planned)] += 1;
            }
        }
        let (mut bytes, mut copies) = (0_u64, 0);
        for (node, held) in
            held.iter().filter(|(node, _)| counts.get(node).is_some_and(|it| it[0] > 0))
        {
            let sizes = group.all.iter().filter_map(|policy| held.get(&policy.id()));
            bytes = sizes.fold(bytes, |sum, size| sum.saturating_add(*size));
            copies += counts[node][0];
        }
        for (node, [_, new, planned]) in counts {
            let progress = proposal.progress.get(&node).filter(|progress| progress.total > 0);
            let left =
                progress.map_or(planned, |it| scaled(planned, it.left.min(it.total), it.total));
            let sum = incoming.entry(node).or_default();
            *sum = sum.saturating_add(scaled(bytes, new + left, copies));
        }
    }
    incoming
}

/// Divides a member's data among its namespaces. Returns `None` if the member does not have all its
/// data, or is too old to report the details.
fn bytes_by_namespace(
    report: &HeatReport,
    proposal: &Proposal<'_>,
) -> Option<VecMap<NamespaceId, u64>> {
    let fitness = &report.fitness;
    if !fitness.is_filled {
        return None;
    }
    let total = |sizes: &mut dyn Iterator<Item = u64>| sizes.fold(0, u64::saturating_add);
    let keys = total(&mut fitness.keys.iter().map(|&(_, keys)| keys));
    let mean_bytes = scaled(report.usage.live_bytes, 1, keys).max(1);
    let weight = |&(namespace, keys): &(NamespaceId, u64)| {
        keys.saturating_mul(
            proposal.survey.object_bytes.get(&namespace).copied().unwrap_or(mean_bytes),
        )
    };
    let whole = total(&mut fitness.keys.iter().map(weight));
    Some(
        fitness
            .keys
            .iter()
            .map(|it| (it.0, scaled(report.usage.live_bytes, weight(it), whole)))
            .collect(),
    )
}
