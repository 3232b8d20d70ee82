//! Rules about servers that are down, halted, crashing or not ready, and about their advertised addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::document;

use crate::doctor::survey::{Answer, Server, Silence, Survey};
use crate::document::{Check, Finding};

const GIVE_PASSWORD: &str = "Give the cluster's password with --password-file or MOIM_PASSWORD.";

/// A server keeps crashing if it has restarted this often within an hour, and last after a crash.
const RESTARTS_MIN: u64 = 3;

/// The findings when none of the nodes on the command line answers.
pub fn no_node_answers(silences: &[(String, Silence)]) -> Vec<Finding> {
    let finding = |(address, silence): &(String, Silence)| {
        let finding = match silence {
            Silence::Failed(error) | Silence::NoReport(error) => Finding::critical(
                Check::NodeDown,
                format!("The server does not answer: {error}."),
                "Start the server, or restart it if it hangs. To check the rest of the cluster, \
                 name the HTTP address of another node with --addr.",
            ),
            Silence::Tls(error) => super::certificates::failed_handshake(error),
            Silence::Unauthorized | Silence::PasswordWithheld | Silence::Stranger(_) => {
                Finding::critical(
                    Check::Password,
                    "The password is missing or wrong.",
                    GIVE_PASSWORD,
                )
            }
        };
        finding.at(address)
    };
    silences.iter().map(finding).collect()
}

/// Whether some server that answered is connected to this node.
pub(super) fn is_up_for_peers(node: &str, survey: &Survey) -> bool {
    let mut views = survey.answers().flat_map(|(_, answer)| &answer.nodes);
    views.any(|seen| seen.node == node && !seen.own && seen.state == "up")
}

/// Reports the servers that did not answer.
pub(super) fn silent(survey: &Survey) -> Vec<Finding> {
    let finding = |server: &Server| {
        let silence = server.answer.as_ref().err()?;
        let id = &server.nodes.first()?.node;
        let is_up = server.nodes.iter().any(|node| is_up_for_peers(&node.node, survey));
        let finding = match silence {
            Silence::Unauthorized => Finding::critical(
                Check::Password,
                format!("Node {id} rejects the password that another node accepts."),
                "Give this server the same node.password_file as the others, and restart it.",
            ),
            Silence::PasswordWithheld => Finding::warning(
                Check::Address,
                format!(
                    "A server answers at the address of node {id}, but has no peer connection to \
                     this node. It was not sent the password, so it was not checked."
                ),
                address_remedy("peer"),
            ),
            Silence::Tls(error) => super::certificates::failed_handshake(error),
            Silence::NoReport(error) if is_up => Finding::warning(
                Check::NotReady,
                format!(
                    "Node {id} is connected to its peers, but sent no report: {error}. It was not checked."
                ),
                "If this lasts, run `moim doctor` and read that server's log.",
            ),
            Silence::Failed(error) if is_up => Finding::warning(
                Check::Address,
                format!(
                    "Node {id} is connected to its peers, but does not answer at its advertised \
                     HTTP address: {error}. It was not checked."
                ),
                address_remedy("http"),
            ),
            Silence::Stranger(other) if is_up => Finding::warning(
                Check::Address,
                format!("Node {other} answers at the HTTP address that node {id} advertises."),
                address_remedy("http"),
            ),
            Silence::Failed(error) | Silence::NoReport(error) => down(id, error, survey),
            Silence::Stranger(other) => replaced(id, other, survey),
        };
        Some(finding.at(&server.address))
    };
    survey.servers.iter().filter_map(finding).collect()
}

/// Reports the dead members whose address a new member has taken.
pub(super) fn displaced(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (server, answer) in survey.answers() {
        let mut machines = BTreeSet::new();
        for node in server.nodes.iter().filter(|node| server.has_displaced(node)) {
            if !is_up_for_peers(&node.node, survey) && machines.insert(&node.machine) {
                findings
                    .push(replaced(&node.node, &answer.status.node, survey).at(&server.address));
            }
        }
    }
    findings
}

fn replaced(id: &str, other: &str, survey: &Survey) -> Finding {
    down(id, &format!("node {other} has taken its address"), survey)
}

fn down(id: &str, reason: &str, survey: &Survey) -> Finding {
    let mut remedy = "Start the server, or restart it if it hangs.".to_owned();
    // Removing a node needs a majority.
    if super::cluster::majority(survey).is_empty() {
        remedy = format!(
            "{remedy} If it is gone for good, run `moim node remove {id} --dry-run`, and then the \
             same command without --dry-run."
        );
    }
    let problem = format!("Node {id} answers neither its peers nor HTTP requests: {reason}.");
    Finding::warning(Check::NodeDown, problem, remedy)
}

/// Reports the servers that keep crashing. Between two crashes, such a server looks healthy.
pub(super) fn crashing(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Look in its log and the kernel's log for the cause, such as a lack of \
         memory. A clean restart ends this warning.";
    let check = |(server, answer): (&Server, &Answer)| {
        let locals = super::machines::locals(answer);
        let restarts = locals.iter().map(|it| it.starts_before_crash).max()?;
        let problem = format!(
            "The server has restarted {restarts} times in the last hour, and its last run ended \
             in a crash."
        );
        (restarts >= RESTARTS_MIN)
            .then(|| Finding::warning(Check::Crashes, problem, REMEDY).at(&server.address))
    };
    survey.answers().filter_map(check).collect()
}

pub(super) fn address_remedy(port: &str) -> String {
    let advertised = if port == "peer" { "peer" } else { "client" };
    format!(
        "Check node.listen_{port} and node.advertise_{advertised} on that server, and any \
         firewall in between."
    )
}

pub(super) fn is_halted(answer: &Answer) -> bool {
    answer.status.shards.iter().any(|shard| shard.halted)
}

pub(super) fn has_hung_disk(answer: &Answer) -> bool {
    answer.status.shards.iter().any(|shard| shard.disk_hangs)
}

pub(super) fn is_refilling(answer: &Answer) -> bool {
    let mut transfers = answer.status.shards.iter().flat_map(|shard| &shard.local.transfers);
    transfers.any(|transfer| transfer.reason == "refill")
}

fn refill_remedy(survey: &Survey) -> &'static str {
    let mut silent = survey.servers.iter().filter(|it| it.answer.is_err()).flat_map(|it| &it.nodes);
    if silent.all(|node| is_up_for_peers(&node.node, survey)) {
        "Keep all other servers running until the refill ends. `moim status` shows its progress."
    } else {
        "The refill may be waiting for a server that is down. Start that server, or remove it if it \
         is gone for good (docs/runbooks/damaged-data.md)."
    }
}

/// Reports the servers that answer but do not serve.
pub(super) fn not_serving(survey: &Survey) -> Vec<Finding> {
    let finding = |(server, answer): (&Server, &Answer)| {
        let status = &answer.status;
        let reason = status.reason.as_deref().unwrap_or("it gives no reason");
        let finding = if is_halted(answer) {
            Finding::critical(
                Check::Halted,
                format!("The server has halted, and will not recover by itself: {reason}."),
                "Read its log, remove the cause, and restart it. If the disk is broken, replace \
                 it like a lost disk (docs/runbooks/lost-disk.md).",
            )
        } else if has_hung_disk(answer) {
            Finding::critical(
                Check::Disk,
                format!("The server is not ready: {reason}."),
                "Check its volume and the kernel's log, and keep all other servers running.",
            )
        } else if let Some(finding) = data_loss(answer) {
            finding
        } else if is_refilling(answer) {
            Finding::warning(
                Check::NotReady,
                format!("The server is not ready: {reason}."),
                refill_remedy(survey),
            )
        } else if status.shards.iter().any(|shard| shard.local.groups.catching_up) {
            Finding::warning(
                Check::NotReady,
                format!("The server is not ready: {reason}."),
                "Keep all other servers running until it has caught up. It serves clients meanwhile.",
            )
        } else {
            let finding = Finding::critical(
                Check::NotReady,
                format!("The server is not ready: {reason}."),
                "Resolve the other findings first. If none explains it, read the server's log.",
            );
            Finding { consequence: reason.contains("reaches only"), ..finding }
        };
        finding.at(&server.address)
    };
    // A server that has lost the only copy of one namespace is ready for the others.
    let has_problem = |answer: &Answer| !answer.status.ready || data_loss(answer).is_some();
    survey.answers().filter(|(_, answer)| has_problem(answer)).map(finding).collect()
}

/// Reports a server that has lost data and cannot get it back from the other servers.
fn data_loss(answer: &Answer) -> Option<Finding> {
    let locals = super::machines::locals(answer);
    if locals.iter().any(|local| local.lost_cluster_record) {
        return Some(Finding::critical(
            Check::NotReady,
            "The server has lost its data, and reaches no member that has the cluster record. It \
             does not found a new cluster.",
            "Start a server that still has its data. If there is none, start a new cluster with \
             empty directories and restore a backup (docs/runbooks/damaged-data.md).",
        ));
    }
    let blocked: u64 = locals.iter().map(|local| local.blocked_partitions).sum();
    let problem = format!(
        "The server does not serve {} in at least one namespace. It has lost data there, and too \
         few other owners are intact, so an acknowledged write may be gone.",
        crate::words::counted(blocked, "partition")
    );
    let remedy = "Run `moim cluster recover --dry-run`. A recovery accepts the loss and continues \
         with the data that is left (docs/runbooks/damaged-data.md).";
    (blocked > 0).then(|| Finding::critical(Check::NotReady, problem, remedy))
}

/// Reports advertised addresses that clients cannot use.
pub(super) fn client_addresses(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    let peers =
        || survey.servers.iter().flat_map(|server| &server.nodes).map(|it| &it.addresses.peer);
    let spans_machines = peers().any(|address| ip_of(address).is_some_and(|ip| !is_local(ip)));
    for server in &survey.servers {
        for closed in &server.closed {
            let problem = format!(
                "This machine cannot connect to the advertised {} address {}: {}.",
                closed.port, closed.address, closed.error
            );
            let finding = Finding::warning(Check::Address, problem, address_remedy(closed.port));
            findings.push(finding.at(&server.address));
        }
        let Some(node) = server.nodes.first().filter(|_| spans_machines) else { continue };
        let document::Addresses { cluster, peer, .. } = &node.addresses;
        for (port, address) in [("cluster", cluster), ("peer", peer)] {
            if ip_of(address).is_some_and(is_local) {
                let problem =
                    format!("Other machines cannot use the advertised {port} address {address}.");
                let finding = Finding::warning(Check::Address, problem, address_remedy(port));
                findings.push(finding.at(&server.address));
            }
        }
    }
    findings
}

fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<std::net::SocketAddr>().ok().map(|address| address.ip())
}

/// Whether an address means a different machine on each machine.
fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || ip.is_unspecified()
}
