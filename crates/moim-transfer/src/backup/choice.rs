//! Chooses the backup that a command reads if the operator has named none.
//!
//! After a disaster, the newest backup is often the wrong one: the timer may have saved the new,
//! empty cluster. So the newest backup is taken only if there is no reason to doubt it.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::manifest::{self, Manifest, Summary};
use super::place::Place;
use crate::{Error, Result, text};

/// The most backups that an error lists. The newest backup of each cluster is listed in addition.
const LISTED_MAX: usize = 10;

/// Reads the manifest with this id. Without an id, it reads the newest backup that has the
/// namespace, unless another backup could be meant.
pub(super) fn choose(place: &Place, id: Option<&str>, namespace: Option<&str>) -> Result<Manifest> {
    if id.is_some() {
        return Manifest::named_or_newest(place, id);
    }
    let (mut candidates, mut newest, mut damaged) = (Vec::new(), None, None);
    let mut snapshots = BTreeSet::new();
    for id in manifest::ids(place)? {
        match Manifest::fetch(place, &id)? {
            Ok(manifest) if namespace.is_none_or(|name| manifest.namespace(name).is_some()) => {
                let mut summary = manifest.summary();
                if let Some(saved) = namespace.and_then(|name| manifest.namespace(name)) {
                    summary.keys = saved.keys();
                    summary.without_snapshot.retain(|name| *name == saved.policy.name);
                }
                let exact = manifest.namespaces.iter().filter(|saved| saved.is_taken_snapshot());
                snapshots.extend(exact.map(|saved| saved.policy.name.clone()));
                candidates.push(summary);
                (newest, damaged) = (Some(manifest), None);
            }
            Ok(_) => {}
            Err(error) => damaged = Some(error.to_string()),
        }
    }
    // Without a candidate, the newest backup gives the error that names the cause.
    let Some(newest) = newest else { return Manifest::named_or_newest(place, None) };
    match damaged.or_else(|| doubt(&candidates, &snapshots, namespace.is_some())) {
        None => Ok(newest),
        Some(reason) => Err(Error::failed(format!(
            "{reason}; choose a backup with --id:{}",
            describe(&candidates)
        ))),
    }
}

/// Returns a reason why the last of these backups may not be the one that the operator wants.
/// `snapshots` names the namespaces of which any of them has a snapshot.
fn doubt(
    candidates: &[Summary],
    snapshots: &BTreeSet<String>,
    wants_one_namespace: bool,
) -> Option<String> {
    let (newest, older) = candidates.split_last()?;
    let is_partial = newest.namespace.is_some() || newest.keys_only;
    let has_other_scope =
        |it: &Summary| (&it.namespace, it.keys_only) != (&newest.namespace, newest.keys_only);
    let most_keys = older.iter().map(|backup| backup.keys).max().unwrap_or(0);
    Some(if older.iter().any(|backup| backup.cluster != newest.cluster) {
        "the place has backups of several clusters".to_owned()
    } else if !newest.complete {
        "the newest backup is incomplete".to_owned()
    } else if newest.without_snapshot.iter().any(|name| snapshots.contains(name)) {
        "the newest backup may have a part of a transaction, and an older one is a snapshot"
            .to_owned()
    } else if !wants_one_namespace && is_partial && older.iter().any(has_other_scope) {
        "the newest backup has only a part of the cluster".to_owned()
    } else if newest.keys.saturating_mul(2) < most_keys {
        "the newest backup has fewer than half the keys of an older one".to_owned()
    } else {
        return None;
    })
}

/// One line for each of the newest backups.
fn describe(candidates: &[Summary]) -> String {
    let mut lines = String::new();
    for (at, backup) in candidates.iter().enumerate() {
        let later = &candidates[at + 1..];
        if later.len() >= LISTED_MAX && later.iter().any(|it| it.cluster == backup.cluster) {
            continue;
        }
        let part = match &backup.namespace {
            Some(name) => format!(", only namespace {}", text::visible(name.as_bytes())),
            None if backup.keys_only => ", only keys".to_owned(),
            None => String::new(),
        };
        let keys = text::counted(backup.keys, "key");
        let cluster = text::visible(backup.cluster.as_bytes());
        let state = if backup.complete { "complete" } else { "incomplete" };
        let snapshot = if backup.without_snapshot.is_empty() { "" } else { ", not a snapshot" };
        write!(lines, "\n  {}  {keys}, {state}{snapshot}, cluster {cluster}{part}", backup.id).ok();
    }
    lines
}
