//! Compares a running Redis with the cluster, and changes neither.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use serde::Serialize;

use super::{Access, Consent, Databases, connect, damaged_state};
use crate::Result;
use crate::import::Import;
use crate::import::compare::{Comparison, Difference};
use crate::import::entry::split_id;
use crate::rows::excerpt;

/// The most keys that are named for each kind of difference.
const NAMED_MAX: usize = 10_000;

/// The result of [`verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// The number of keys that are equal on both sides.
    pub equal: u64,
    /// The keys and function libraries that differ, by the kind of difference.
    pub differences: BTreeMap<&'static str, Differing>,
}

/// The keys with one kind of difference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Differing {
    /// Their number.
    pub count: u64,
    /// The keys. If there are very many, not all are here.
    pub keys: Vec<NamedKey>,
}

/// A key or a function library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NamedKey {
    /// The namespace. It is empty for a library.
    pub namespace: String,
    /// The key in quotes, escaped and shortened for a terminal. For a library, it is the first line of the code.
    pub key: String,
}

impl Verification {
    /// The kind of difference of a key that Moim cannot hold.
    pub const UNSUPPORTED: &str = "cannot be imported";

    fn add(&mut self, kind: &'static str, namespace: &str, key: &[u8]) {
        let differing = self.differences.entry(kind).or_default();
        differing.count += 1;
        if differing.keys.len() < NAMED_MAX {
            differing.keys.push(NamedKey { namespace: namespace.to_owned(), key: excerpt(key) });
        }
    }
}

/// Compares the values and deadlines of all keys, and the source's function libraries.
pub fn verify(import: &Import, access: &Access, consent: Consent) -> Result<Verification> {
    let (job, began) = (&import.job, Instant::now());
    let mut source = connect(import, access, consent)?;
    let databases = Databases::choose(import, &mut source)?;
    source.await_master(began, &job.interrupt)?;
    let mut comparison = Comparison::new(import);
    super::read_source(import, &mut source, &databases, &mut comparison)?;
    source.check_current()?;
    job.progress.begin("comparing, reading Moim");
    // A database that is empty in the source may still have keys in Moim.
    let numbered = import.target.namespaces()?.into_iter().filter_map(|name| name.parse().ok());
    for (_, namespace) in databases.among(numbered) {
        comparison.add_cluster(&namespace)?;
    }
    let mut result = Verification::default();
    comparison.finish(|finding| {
        let (namespace, key, _) = split_id(finding.id).ok_or_else(damaged_state)?;
        let kind = match finding.difference {
            None => {
                result.equal += u64::from(finding.is_in_source);
                return Ok(());
            }
            Some(Difference::OnlyInSource) => "missing in Moim",
            Some(Difference::OnlyInCluster) => "only in Moim",
            Some(Difference::Value) => "different value",
            Some(Difference::Deadline) => "different deadline",
            Some(Difference::Unsupported) => Verification::UNSUPPORTED,
            Some(Difference::ExpiredField) => "a field expired during the comparison",
        };
        result.add(kind, namespace, key);
        Ok(())
    })?;
    let codes = source.libraries()?.unwrap_or_else(|error| {
        job.progress.note(&format!("warning: function libraries are not compared: {error}"));
        BTreeSet::new()
    });
    let loaded = if codes.is_empty() { Vec::new() } else { import.target.libraries()? };
    for code in codes.iter().filter(|code| !loaded.contains(code)) {
        let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
        result.add("function library missing or different", "", first_line);
    }
    Ok(result)
}
