//! Checks how a change of a namespace affects its stored keys and its writers.

use moim_api::words::{bytes, counted};
use moim_protocol::limits::NamespaceUsage;
use moim_protocol::membership::Change;
use moim_protocol::namespace::Namespace;
use moim_protocol::status::changes::Assessment;
use moim_runtime::agreement::{FIGURES_AGE, is_size_unknown};
use moim_runtime::handle::NodeHandle;

/// Adds the refusals and warnings for a change.
pub(super) async fn check(handle: &NodeHandle, change: &Change, found: &mut Assessment) {
    let (origin, after) = match change {
        Change::Define(policy) => (policy.origin(), Some(&**policy)),
        Change::Delete(id) => (*id, None),
        _ => return,
    };
    let Some(before) = handle.view(|node| node.namespaces().by_origin(origin).cloned()) else {
        return;
    };
    let is_unknown = || handle.view(|node| is_size_unknown(node, &before));
    if after.map_or_else(is_unknown, |after| tightens(&before, after)) {
        // Clients may have just written or deleted the keys, and a new namespace has no figures yet.
        tokio::time::sleep(FIGURES_AGE).await;
    }
    let usage = handle.view(|node| node.namespace_usage(before.id()));
    if is_unknown() {
        check_unknown_size(&before, after, found);
    }
    if usage.keys == 0 {
        return;
    }
    if let Some(after) = after {
        check_size(&before, after, &usage, found);
        warn_writers(&before, after, &usage, found);
    } else {
        found.warnings.push(format!("{}, which the change deletes", contents(&before, &usage)));
    }
}

fn is_lowered(before: Option<u64>, after: Option<u64>) -> bool {
    after.unwrap_or(u64::MAX) < before.unwrap_or(u64::MAX)
}

fn tightens(before: &Namespace, after: &Namespace) -> bool {
    is_lowered(before.max_bytes, after.max_bytes) || (after.evicts() && !before.is_cache())
}

fn contents(policy: &Namespace, usage: &NamespaceUsage) -> String {
    format!(
        "namespace '{}' has about {} ({})",
        policy.name,
        counted(usage.keys, "key"),
        bytes(usage.bytes)
    )
}

/// The clients of a cache with a limit already expect evictions.
fn stays_cache(before: &Namespace, after: &Namespace) -> bool {
    before.evicts() && before.max_bytes.is_some() && after.evicts()
}

/// Assumes that the partitions without a report hold more than any limit.
fn check_unknown_size(before: &Namespace, after: Option<&Namespace>, found: &mut Assessment) {
    let cause = format!(
        "the size of namespace '{}' is unknown while its owners are down or refilling (see `moim status`)",
        before.name
    );
    let Some(after) = after else {
        return found.warnings.push(format!("{cause}, and the change deletes all its keys"));
    };
    if let Some(limit) = after.max_bytes
        && tightens(before, after)
    {
        let effect = if after.evicts() { "delete keys" } else { "reject new data" };
        let list =
            if stays_cache(before, after) { &mut found.warnings } else { &mut found.refusals };
        list.push(format!("{cause}, so a limit of {} may {effect}", bytes(limit)));
    }
}

fn check_size(
    before: &Namespace,
    after: &Namespace,
    usage: &NamespaceUsage,
    found: &mut Assessment,
) {
    if !tightens(before, after) {
        return;
    }
    let contents = contents(before, usage);
    if let Some(limit) = after.max_bytes.filter(|limit| *limit < usage.bytes) {
        let keys =
            u128::from(usage.keys) * u128::from(usage.bytes - limit) / u128::from(usage.bytes);
        let effect = if after.evicts() {
            format!("deletes about {}", counted(keys.max(1), "key"))
        } else {
            "rejects new data".to_owned()
        };
        let list =
            if stays_cache(before, after) { &mut found.warnings } else { &mut found.refusals };
        list.push(format!("{contents}, so a limit of {} {effect} at once", bytes(limit)));
    }
    if after.evicts() && !(before.is_cache() && before.max_bytes.is_some()) {
        let is_excluded = super::namespaces::describe(after).is_operators_cache();
        let backups =
            if is_excluded { ", and backups have its keys only with --include-caches" } else { "" };
        found
            .warnings
            .push(format!("namespace '{}' can lose any key as a cache{backups}", after.name));
    }
}

/// Warns of the settings that affect only later writes.
fn warn_writers(
    before: &Namespace,
    after: &Namespace,
    usage: &NamespaceUsage,
    found: &mut Assessment,
) {
    let effects = [
        (
            before.evicts() && !after.evicts() && after.max_bytes.is_some(),
            "it rejects new data whenever it is full",
        ),
        (
            is_lowered(before.ttl_ms, after.ttl_ms)
                || is_lowered(before.max_ttl_ms, after.max_ttl_ms),
            "keys that are written from now on can expire earlier",
        ),
        (
            after.pair_bytes_max() < before.pair_bytes_max(),
            "values above the new max_pair_bytes cannot be written again",
        ),
    ];
    for (_, effect) in effects.into_iter().filter(|(applies, _)| *applies) {
        found.warnings.push(format!("{}, and {effect}", contents(before, usage)));
    }
}
