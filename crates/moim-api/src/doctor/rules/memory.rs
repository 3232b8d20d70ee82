//! Rules about the memory of the servers, and about the clients that hold it.

use super::machines::locals;
use crate::doctor::survey::{Answer, Server, Survey};
use crate::document::{Check, Finding, Local};
use crate::duration::print_ms;
use crate::words::{bytes, counted};

/// A stalled client is reported for this many milliseconds after the server has disconnected it.
const STALLED_REPORTED_MS: u64 = 600_000;

const RAISE: &str = "Raise node.memory_bytes, or add servers (docs/operations/sizing.md#memory).";

const SHRINK_TREES: &str = "The Merkle trees are smaller if the keys are in fewer namespaces and have \
     similar lifetimes.";

/// The names in `memory_parts`, with their descriptions. The program is left out, because no setting shrinks it.
const PARTS: [(&str, &str); 7] = [
    ("objects", "the cached values"),
    ("engine", "the storage engine"),
    ("unsynced", "the writes that wait for the disk"),
    ("owed", "the write retries"),
    ("clients", "the buffers of clients"),
    ("peers", "the messages for peers"),
    ("trees", "the Merkle trees"),
];

/// Reports servers that exceed their memory budget by half, or whose indexes will make them exceed it.
pub(super) fn budgets(survey: &Survey) -> Vec<Finding> {
    let check = |(server, answer): (&Server, &Answer)| {
        let locals = locals(answer);
        let finding = match (exceeded(&locals, server), locals.iter().copied().find_map(indexes)) {
            (Some(size), Some(cause)) => {
                Finding { problem: format!("{} {}", size.problem, cause.problem), ..size }
            }
            (size, cause) => size.or(cause)?,
        };
        Some(finding.at(&server.address))
    };
    survey.answers().filter_map(check).collect()
}

fn exceeded(locals: &[&Local], server: &Server) -> Option<Finding> {
    let first = locals.first()?;
    // The shards share one process, and have equal budgets. A status lacks a shard that hangs.
    let shards = locals.len().max(server.nodes.len()) as u64;
    let budget_bytes = first.memory_budget_bytes?.saturating_mul(shards);
    // The `memory` engine has no disk, and keeps its data outside the budget.
    if first.disk_size_bytes == 0
        || first.memory_bytes.saturating_sub(budget_bytes) <= budget_bytes / 2
    {
        return None;
    }
    let size = format!(
        "The server takes {} of memory, which is over 1.5 times its budget of {}.",
        bytes(first.memory_bytes),
        bytes(budget_bytes)
    );
    let sum = |name: &str| {
        let shards = locals.iter().filter_map(|it| it.memory_parts.get(name).copied());
        shards.reduce(u64::saturating_add)
    };
    let known = PARTS.into_iter().filter_map(|(name, words)| Some((sum(name)?, name, words)));
    let Some((part_bytes, name, words)) = known.max() else {
        return Some(Finding::warning(Check::Memory, size, RAISE));
    };
    let problem =
        format!("{size} The largest measured part is {words}, with {}.", bytes(part_bytes));
    let remedy = if name == "trees" { format!("{RAISE} {SHRINK_TREES}") } else { RAISE.to_owned() };
    Some(Finding::warning(Check::Memory, problem, remedy))
}

/// Reports a node whose indexes take half of its budget.
fn indexes(local: &Local) -> Option<Finding> {
    let (index_bytes, budget_bytes) = (local.index_bytes?, local.memory_budget_bytes?);
    let problem = format!(
        "A node's indexes and Merkle trees take {} of its memory budget of {}. They grow with \
         the data and with the number of different lifetimes, so the process can exceed its budget.",
        bytes(index_bytes),
        bytes(budget_bytes)
    );
    (index_bytes >= budget_bytes / 2).then(|| Finding::warning(Check::Memory, problem, RAISE))
}

/// Reports servers that have recently disconnected a client which held the memory of clients' buffers.
pub(super) fn stalled_clients(survey: &Survey) -> Vec<Finding> {
    const REMEDY: &str = "Find out why that client stops reading or sending. If it is only slow, \
         raise node.memory_bytes.";
    let check = |(server, answer): (&Server, &Answer)| {
        let shards = locals(answer).into_iter().filter_map(|it| it.stalled_clients.as_ref());
        let last = shards.clone().min_by_key(|it| it.closed_ago_ms)?;
        let client = match (&last.address, last.name.as_deref()) {
            (None, _) => "`moim doctor` names it to a user who may run CLIENT LIST.".to_owned(),
            (Some(address), None | Some("")) => {
                format!("It had no name, and the address {address}.")
            }
            (Some(address), Some(name)) => {
                format!("It had the name {name} and the address {address}.")
            }
        };
        let problem = format!(
            "The server has disconnected {} that held the memory of clients' buffers. The last one \
             held {}, and was disconnected {} ago. {client}",
            counted(shards.map(|it| it.count).fold(0, u64::saturating_add), "client"),
            bytes(last.held_bytes),
            print_ms(last.closed_ago_ms)
        );
        (last.closed_ago_ms < STALLED_REPORTED_MS)
            .then(|| Finding::warning(Check::Memory, problem, REMEDY).at(&server.address))
    };
    survey.answers().filter_map(check).collect()
}
