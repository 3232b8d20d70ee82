//! Finds the namespaces that have lost most of their keys between two backups, as after `FLUSHALL`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use super::manifest::Summary;
use crate::text;

/// The most losses of one namespace for which backups stay. A queue can lose its keys every hour.
const LOSSES_MAX: usize = 3;

/// A namespace that has fewer than half of its earlier keys.
pub(super) struct Loss<'a> {
    pub(super) before: &'a Summary,
    pub(super) after: &'a Summary,
    namespace: &'a str,
    keys_before: u64,
    keys_after: u64,
}

impl<'a> Loss<'a> {
    /// Compares two backups of one scope.
    pub(super) fn between(before: &'a Summary, after: &'a Summary) -> Vec<Self> {
        let mut losses = Vec::new();
        for (namespace, &keys_before) in &before.namespace_keys {
            let keys_after = after.namespace_keys.get(namespace).copied().unwrap_or(0);
            let is_known = after.complete && after.missing_caches().all(|it| it != namespace);
            if is_known && keys_after.saturating_mul(2) < keys_before {
                losses.push(Self { before, after, namespace, keys_before, keys_after });
            }
        }
        losses
    }

    /// Returns the largest losses of each namespace that complete backups show since this time.
    pub(super) fn largest_since(newest_first: &[&'a Summary], since_ms: u64) -> Vec<Self> {
        let complete: Vec<_> = newest_first.iter().copied().filter(|it| it.complete).collect();
        let pairs = complete.windows(2).filter(|pair| pair[0].started_ms >= since_ms);
        let mut losses: Vec<_> = pairs.flat_map(|pair| Self::between(pair[1], pair[0])).collect();
        losses.sort_by_key(|loss| Reverse(loss.keys_before - loss.keys_after));
        let mut counts = BTreeMap::<&str, usize>::new();
        losses.retain(|loss| {
            let count = counts.entry(loss.namespace).or_default();
            *count += 1;
            *count <= LOSSES_MAX
        });
        losses
    }
}

impl fmt::Display for Loss<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "namespace '{}' has {} in backup {}, but {} in backup {}",
            text::visible(self.namespace.as_bytes()),
            text::counted(self.keys_before, "key"),
            self.before.id,
            self.keys_after,
            self.after.id
        )
    }
}
