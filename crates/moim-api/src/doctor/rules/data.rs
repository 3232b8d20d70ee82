//! Rules about the safety of the data: copies, lag, zones, transfers and deletions.

use std::collections::BTreeSet;

use moim_core::maps::VecMap;
use moim_core::ring::host_of;

use crate::document::{Copies, CopyCounts, Loss, Namespace, Node};
use crate::duration::print_ms;

use super::list;
use super::machines::locals;
use super::servers::is_halted;
use crate::doctor::survey::{Server, Silence, Survey};
use crate::document::{Check, Finding};
use crate::lag::{self, Lag};
use crate::words::{self, describe_loss, namespaces_of};

/// Deletions that have been kept for longer than this get a warning, in milliseconds. A minute or
/// two is usual.
const DELETIONS_KEPT_MS_MAX: u64 = 600_000;

/// Reports partitions that lack copies.
pub(super) fn copies(survey: &Survey) -> Vec<Finding> {
    let status = &survey.best.status;
    let has_refills = survey.answers().any(|(_, answer)| super::servers::is_refilling(answer));
    let of_group = |counts| {
        [
            missing_copies(counts, has_refills, survey).map(Finding::into_consequence),
            too_few_machines(counts, survey),
        ]
    };
    status.redundancy.iter().flat_map(of_group).flatten().collect()
}

fn missing_copies(counts: &CopyCounts, has_refills: bool, survey: &Survey) -> Option<Finding> {
    let CopyCounts { partitions, without_copy, copies_possible, .. } = *counts;
    let scope = format!("of {partitions} partitions of {}", namespaces_of(&counts.namespaces));
    let short: u32 = counts.by_copies.iter().take(copies_possible.into()).sum();
    if are_only_unchecked(survey) {
        let problem = format!("{short} {scope} have copies that the doctor could not check.");
        let remedy =
            "Run `moim doctor --addr` with the address of another server. Do not stop any server.";
        return (short > 0).then(|| Finding::warning(Check::Copies, problem, remedy));
    }
    if without_copy > 0 && has_refills {
        return Some(Finding::critical(
            Check::Copies,
            format!(
                "{without_copy} {scope} have only owners that are refilling or down. Their keys cannot be read yet."
            ),
            "Start any server that is down, and let the refills end. A refilling server keeps the \
             data that it has, also if another server is removed (docs/runbooks/damaged-data.md).",
        ));
    }
    if without_copy > 0 {
        return Some(Finding::critical(
            Check::Copies,
            format!("{without_copy} {scope} have no live copy. Their keys cannot be read."),
            "Bring back the servers that are down, with their disks. They hold the only copies, so \
             removing them from the cluster gives these keys up.",
        ));
    }
    let remedy = wait_for_copies(survey).unwrap_or(
        "Bring back the servers that are down, or remove those that are gone for good. Do not \
         stop another server until all copies are back.",
    );
    match counts.by_copies.get(1) {
        _ if short == 0 => None,
        Some(&last) if last > 0 => Some(Finding::critical(
            Check::Copies,
            format!("{last} {scope} have only one live copy left."),
            remedy,
        )),
        _ => Some(Finding::warning(Check::Copies, format!("{short} {scope} lack a copy."), remedy)),
    }
}

/// Whether some servers were not sent the password, and no other has failed. Those servers run, so their copies are
/// probably live.
fn are_only_unchecked(survey: &Survey) -> bool {
    let is_unchecked = |it: &Server| matches!(it.answer, Err(Silence::PasswordWithheld));
    let is_sound = |it: &Server| it.answer.as_ref().is_ok_and(|answer| !is_halted(answer));
    survey.servers.iter().any(is_unchecked)
        && survey.servers.iter().all(|it| is_unchecked(it) || is_sound(it))
}

/// The remedy for missing copies if every server runs and is connected.
pub(super) fn wait_for_copies(survey: &Survey) -> Option<&'static str> {
    let status = &survey.best.status;
    let are_all_up =
        survey.answers().count() == survey.servers.len() && status.nodes_up == status.nodes;
    are_all_up.then_some(
        "A server has just started, or is refilling. Run `moim doctor` again in a minute. Do not stop \
         another server until all copies are back.",
    )
}

fn too_few_machines(counts: &CopyCounts, survey: &Survey) -> Option<Finding> {
    let CopyCounts { copies_wanted, copies_possible, .. } = *counts;
    if copies_possible >= copies_wanted {
        return None;
    }
    let problem = format!(
        "The keys of {} should have {copies_wanted} copies, but there are machines for only \
         {copies_possible}.",
        namespaces_of(&counts.namespaces)
    );
    if let Some(finding) = unused_data_centre(counts, &problem, survey) {
        return Some(finding);
    }
    let command =
        if lacks_data_centre(survey) { "`moim namespace place`" } else { "`moim namespace set`" };
    let remedy =
        format!("Add servers on other machines (`moim node add`), or lower n ({command}).");
    // A single server is a deliberate setup.
    let finding = if survey.best.status.machines == 1 { Finding::note } else { Finding::warning };
    Some(finding(Check::Copies, problem, remedy))
}

/// Whether namespace 0 wants copies in a data centre that has no member.
fn lacks_data_centre(survey: &Survey) -> bool {
    let Some(Copies::Within(centres)) = survey.default_namespace().map(|it| &it.n) else {
        return false;
    };
    centres.keys().any(|centre| survey.best.nodes.iter().all(|node| node.dc != *centre))
}

/// Explains a lack of machines by a server whose `dc` was probably forgotten or mistyped.
fn unused_data_centre(counts: &CopyCounts, problem: &str, survey: &Survey) -> Option<Finding> {
    let namespace = survey.default_namespace().filter(|it| counts.namespaces.contains(&it.name))?;
    let Copies::Within(centres) = &namespace.n else { return None };
    let unused = survey.best.nodes.iter().find(|node| !centres.contains_key(&node.dc))?;
    let remedy = format!(
        "Node {} is in data centre '{}', where these keys have no copies. If its node.dc is wrong, \
         remove it and add it again with an empty directory. Otherwise add servers, or change n.",
        unused.node, unused.dc
    );
    Some(Finding::warning(Check::Copies, problem, remedy))
}

/// Reports recent removals that left partitions without a copy. The operator had to confirm them.
pub(super) fn losses(survey: &Survey) -> Vec<Finding> {
    let finding = |loss: &Loss| {
        let remedy = format!(
            "If a removed server still has its disk and has not returned yet, start it within {}. It hands the keys over.",
            print_ms(loss.accepted_for_ms)
        );
        Finding::note(Check::Copies, format!("{}.", describe_loss(loss)), remedy)
    };
    survey.best.status.losses.iter().map(finding).collect()
}

/// Reports the namespaces that reject clients because their restore has not finished.
pub(super) fn restores(survey: &Survey) -> Vec<Finding> {
    let finding = |(name, mark): (&String, &crate::document::Restore)| {
        let problem = format!("Namespace {name} is being restored, so its clients get -LOADING.");
        let remedy = format!(
            "If the restore is not running, continue it with `moim backup restore --from PLACE {}`, or give it up \
             with DELETE /v1/restores/{name}.",
            mark.flags(name)
        );
        Finding::critical(Check::Restore, problem, remedy)
    };
    survey.best.status.restores.iter().map(finding).collect()
}

/// Reports the namespaces that have the risks of a cache without its purpose, as after `CONFIG SET maxmemory 0`.
pub(super) fn unlimited_caches(survey: &Survey) -> Vec<Finding> {
    let finding = |name: &String| {
        let problem = format!(
            "Namespace {name} is a cache without a size limit, and can lose keys in a fault."
        );
        let remedy =
            format!("Set its max_bytes, or run `moim namespace set {name} when_full=reject`.");
        Finding::note(Check::Copies, problem, remedy)
    };
    survey.best.status.unlimited_caches.iter().map(finding).collect()
}

/// Reports the namespaces that lack the remote copies of namespace 0, as after an interrupted
/// `moim namespace place`.
pub(super) fn single_data_centre(survey: &Survey) -> Vec<Finding> {
    let centres = |namespace: &Namespace| match namespace.wanted_n() {
        Copies::Within(centres) => centres.len(),
        Copies::Anywhere(_) => 0,
    };
    let local = survey.namespaces.iter().filter(|it| centres(it) == 1);
    let names: Vec<_> = local.map(|it| it.name.clone()).collect();
    if names.is_empty() || survey.default_namespace().is_none_or(|it| centres(it) < 2) {
        return Vec::new();
    }
    let problem =
        format!("The loss of one data centre can take all copies of {}.", namespaces_of(&names));
    vec![Finding::note(
        Check::Copies,
        problem,
        "If that is not intended, run `moim namespace place`.",
    )]
}

/// Reports where the failure of one host or zone would take several of a key's copies in namespace 0.
pub(super) fn zones(survey: &Survey) -> Vec<Finding> {
    let Some(namespace) = survey.default_namespace() else { return Vec::new() };
    let groups: Vec<(Option<&String>, u8)> = match &namespace.n {
        Copies::Anywhere(n) => vec![(None, *n)],
        Copies::Within(centres) => centres.iter().map(|(dc, n)| (Some(dc), *n)).collect(),
    };
    let finding = |(dc, n): (Option<&String>, u8)| {
        let mut zones = VecMap::<_, BTreeSet<_>>::new();
        let nodes = survey.best.nodes.iter().filter(|node| dc.is_none_or(|dc| *dc == node.dc));
        for node in nodes.clone() {
            zones.entry((&node.dc, &node.zone)).or_default().insert(&node.machine);
        }
        let machines: usize = zones.values().map(BTreeSet::len).sum();
        let copies = usize::from(n).min(machines);
        if let Some(finding) = shared_hosts(nodes, copies, zones.len()) {
            return Some(finding);
        }
        // With fewer than three copies, no placement keeps a majority. With three zones, none holds
        // a majority.
        if copies < 3 || zones.len() >= 3 {
            return None;
        }
        let servers = dc.map_or_else(
            || "The servers".to_owned(),
            |dc| format!("The servers of data centre {dc}"),
        );
        let remedy =
            "Place the servers in three or more zones, and name each server's zone with node.zone.";
        if zones.len() == 1 {
            let problem = format!(
                "{servers} are all in one zone, so its failure would take all their copies."
            );
            return Some(Finding::note(Check::Zones, problem, remedy));
        }
        let problem = format!(
            "{servers} are in only two zones ({}), so the failure of one zone can take the \
             majority of a key's {n} copies.",
            list(zones.keys().map(|(_, zone)| zone))
        );
        Some(Finding::warning(Check::Zones, problem, remedy))
    };
    groups.into_iter().filter_map(finding).collect()
}

/// Reports the hosts whose servers can hold two copies of a key. The ring prevents that only if those servers share a zone, and
/// there is a zone for each copy.
fn shared_hosts<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    copies: usize,
    zones: usize,
) -> Option<Finding> {
    let mut hosts = VecMap::<_, VecMap<_, _>>::new();
    for node in nodes {
        if let Some(host) = host_of(&node.addresses.peer) {
            hosts.entry((host, &node.dc)).or_default().insert(&node.machine, &node.zone);
        }
    }
    let shared = hosts.iter().filter(|(_, machines)| {
        let has_one_zone = machines.values().min() == machines.values().max();
        machines.len() > 1 && (zones < copies || !has_one_zone)
    });
    let shared: Vec<_> = shared.map(|((host, _), _)| host).collect();
    if copies < 2 || shared.is_empty() {
        return None;
    }
    let problem = format!(
        "These hosts run several servers that can hold copies of the same key: {}. The failure of one host \
         can take several copies.",
        list(shared)
    );
    let remedy = if hosts.len() < copies {
        format!("Add servers on other hosts, until there are {copies} hosts.")
    } else {
        "Give the servers of each host a zone of their own. For one server at a time, run `moim node leave`, empty \
         its data directory, and start it with node.join and the new node.zone."
            .to_owned()
    };
    Some(Finding::warning(Check::Zones, problem, remedy))
}

/// Reports long jobs that make no progress.
pub(super) fn transfers(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let transfers = locals(answer).into_iter().flat_map(|local| &local.transfers);
        for transfer in transfers.filter(|transfer| transfer.stalled) {
            let (name, unit) = match (transfer.reason.as_str(), &transfer.peer) {
                ("group", _) => ("copy of consistent groups".to_owned(), "group"),
                ("collection", _) => ("transfer of large collections".to_owned(), "collection"),
                ("comparison", Some(peer)) => (format!("comparison with node {peer}"), "partition"),
                (_, Some(peer)) => (format!("handoff to node {peer}"), "object"),
                (reason, None) => (reason.to_owned(), "partition"),
            };
            let problem = format!(
                "The {name} has made no progress for {}, with {} left.",
                print_ms(transfer.idle_ms),
                words::counted(transfer.left, unit)
            );
            let remedy = if transfer.reason == "sweep" {
                "The server cannot read these partitions, so their deleted keys stay on disk. Look for \
                 disk errors in its log."
            } else {
                "Make sure that the other owners are up, and that the receiver has disk space \
                 and a correct clock. The transfer then resumes by itself."
            };
            findings.push(Finding::warning(Check::Transfer, problem, remedy).at(&server.address));
        }
    }
    findings
}

/// Reports a member that keeps the cluster from reclaiming deleted keys.
///
/// A member that is up is never blamed. It has only just returned, or the lag is due to a clock
/// that was corrected, and both pass without any action.
pub(super) fn deletions(survey: &Survey) -> Vec<Finding> {
    let locals = survey.answers().flat_map(|(_, answer)| locals(answer));
    let held = locals
        .filter_map(|local| Some((local.settled_lag_ms, local.settled_held_back_by.as_ref()?)));
    let is_away = |id: &String| {
        survey.best.nodes.iter().any(|node| node.node == *id && node.state == "unreachable")
    };
    let overdue = held.filter(|&(lag_ms, node)| lag_ms > DELETIONS_KEPT_MS_MAX && is_away(node));
    let finding = |(lag_ms, node)| {
        let problem = format!(
            "Deleted keys have not been reclaimed for {}, because node {node} is away.",
            print_ms(lag_ms)
        );
        let remedy = "Bring that node back, or remove it if it is gone for good.";
        Finding::warning(Check::Deletions, problem, remedy).into_consequence()
    };
    overdue.max().map(finding).into_iter().collect()
}

/// Reports each data centre that is far behind another.
pub(super) fn replication_lags(survey: &Survey) -> Vec<Finding> {
    let members = survey.answers().filter_map(|(it, answer)| Some((it.nodes.first()?, answer)));
    let reports = members.flat_map(|(node, answer)| {
        locals(answer).into_iter().map(|local| (node.dc.as_str(), local))
    });
    let finding = |Lag { to, from, ms }: Lag<'_>| {
        let [to, from] = [to, from].map(|name| words::visible(name.as_bytes()));
        let problem = if ms > lag::KNOWN_MS_MAX {
            format!("Data centre {to} does not know how far it is behind data centre {from}.")
        } else {
            format!(
                "Data centre {to} is up to {} behind data centre {from}, so its reads may miss writes.",
                print_ms(ms)
            )
        };
        let remedy = "Check the servers of both data centres, and the bandwidth between them.";
        Finding::warning(Check::ReplicationLag, problem, remedy).into_consequence()
    };
    let lags = lag::of_data_centres(reports).into_iter();
    lags.filter(|it| it.ms > lag::WARNING_MS).map(finding).collect()
}
