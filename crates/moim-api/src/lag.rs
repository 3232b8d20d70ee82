//! Combines the replication lags of nodes into those of their data centres.

use std::collections::BTreeMap;

use crate::document::Local;

/// A higher lag gets a warning, in milliseconds.
pub const WARNING_MS: u64 = 30_000;

/// A node that does not know its lag reports more milliseconds than this, which is ten years.
pub const KNOWN_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// How far one data centre is behind another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag<'a> {
    /// The data centre that receives the writes.
    pub to: &'a str,
    /// The data centre that has acknowledged them.
    pub from: &'a str,
    /// The highest lag of the receiving nodes, in milliseconds.
    pub ms: u64,
}

/// Returns the lag of each pair of data centres. Each report comes with its node's data centre.
pub fn of_data_centres<'a>(reports: impl Iterator<Item = (&'a str, &'a Local)>) -> Vec<Lag<'a>> {
    let lags = reports.flat_map(|(to, local)| {
        local.replication_lag_ms.iter().map(move |(from, ms)| ((to, from.as_str()), *ms))
    });
    highest(lags).into_iter().map(|((to, from), ms)| Lag { to, from, ms }).collect()
}

/// Returns the highest lag for each key.
pub fn highest<K: Ord>(lags: impl Iterator<Item = (K, u64)>) -> BTreeMap<K, u64> {
    let mut all = BTreeMap::new();
    for (key, ms) in lags {
        let known = all.entry(key).or_insert(ms);
        *known = ms.max(*known);
    }
    all
}
