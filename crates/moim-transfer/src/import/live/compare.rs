//! Finds the keys that differ between the source and the cluster.
//!
//! The keys of both sides and of the ledger are sorted together on disk, each with a digest of its value.

use std::path::Path;

use moim_api::record::{Bytes, Record, ValueType};
use moim_commands::Content;
use xxhash_rust::xxh3::Xxh3;

use crate::import::entry::{Item, id};
use crate::import::now_ms;
use crate::import::sorter::Sorter;
use crate::{Result, value};

/// The bytes of an item after its id: the side, the digest and the deadline.
const SUMMARY_BYTES: usize = 1 + 16 + 8;

const SOURCE: u8 = 0;
const CLUSTER: u8 = 1;
const LEDGER: u8 = 2;

/// The digest of a value, and its deadline.
type Summary = (u128, u64);

pub(super) struct Comparison {
    sorter: Sorter,
    /// Deadlines that differ by at most this much count as equal.
    tolerance_ms: u64,
}

/// One key's summaries, indexed by side.
#[derive(Default)]
struct Sides {
    id: Vec<u8>,
    summaries: [Option<Summary>; 3],
    /// Whether a side has returned the key twice, with different values.
    has_changed: bool,
}

impl Comparison {
    pub(super) fn new(directory: &Path, tolerance_ms: u64) -> Self {
        Self { sorter: Sorter::new(directory), tolerance_ms }
    }

    /// Adds a key of the source. One that cannot be imported always differs, so that it is reported again.
    pub(super) fn add_source(&mut self, namespace: &str, item: &Item) -> Result<()> {
        match item {
            Item::Record(record) if !record.versions.is_empty() => {
                self.add(id(namespace, &record.key), SOURCE, summary(record))
            }
            Item::Unsupported { key, .. } => self.add(id(namespace, key), SOURCE, (0, 0)),
            _ => Ok(()),
        }
    }

    pub(super) fn add_cluster(&mut self, namespace: &str, record: &Record) -> Result<()> {
        self.add(id(namespace, &record.key), CLUSTER, summary(record))
    }

    pub(super) fn add_ledger(&mut self, id: &[u8]) -> Result<()> {
        self.add(id.to_vec(), LEDGER, (0, 0))
    }

    fn add(&mut self, mut item: Vec<u8>, side: u8, (digest, expires_ms): Summary) -> Result<()> {
        item.push(side);
        item.extend(digest.to_be_bytes());
        item.extend(expires_ms.to_be_bytes());
        self.sorter.push(item)
    }

    /// Adds the ids of the keys that must be copied again to `differing`. Returns the number of the source's keys.
    pub(super) fn finish(self, differing: &mut Sorter) -> Result<u64> {
        let (mut sides, mut source_keys) = (Sides::default(), 0);
        let mut judge = |sides: Sides| {
            source_keys += u64::from(sides.summaries[usize::from(SOURCE)].is_some());
            if sides.differ(self.tolerance_ms) { differing.push(sides.id) } else { Ok(()) }
        };
        self.sorter.drain(|item| {
            let (id, [side, summary @ ..]) =
                item.split_last_chunk::<SUMMARY_BYTES>().expect("a summary follows the id");
            if id != sides.id {
                judge(std::mem::replace(
                    &mut sides,
                    Sides { id: id.to_vec(), ..Sides::default() },
                ))?;
            }
            let digest = u128::from_be_bytes(*summary.first_chunk().expect("the digest is first"));
            let summary =
                (digest, u64::from_be_bytes(*summary.last_chunk().expect("the deadline is last")));
            sides.has_changed |= sides.summaries[usize::from(*side)].replace(summary).is_some();
            Ok(())
        })?;
        judge(sides)?;
        Ok(source_keys)
    }
}

impl Sides {
    fn differ(&self, tolerance_ms: u64) -> bool {
        match self.summaries {
            // A key that is equal by chance is written too, so that the ledger learns of it.
            [Some(source), Some(cluster), Some(_)] => {
                self.has_changed
                    || source.0 != cluster.0
                    || source.1.abs_diff(cluster.1) > tolerance_ms
            }
            [Some(_), ..] | [None, Some(_), Some(_)] => true,
            [None, ..] => false,
        }
    }
}

fn summary(record: &Record) -> Summary {
    let mut digest = Xxh3::new();
    digest.update(&[record.value_type as u8]);
    for version in &record.versions {
        let bytes = canonical(record.value_type, &version.value).unwrap_or_default();
        digest.update(&(bytes.len() as u64).to_le_bytes());
        digest.update(&bytes);
    }
    (digest.digest128(), record.versions.first().map_or(0, |version| version.expires_ms))
}

/// Encodes a value so that equal values have equal bytes, in whatever order a server has listed their elements.
fn canonical(value_type: ValueType, bytes: &Bytes) -> Option<Bytes> {
    let mut content =
        value::without_expired_fields(value::content(value_type, bytes).ok()?, now_ms())?;
    match &mut content {
        Content::Set(members) => members.sort_unstable(),
        Content::Hash(fields) => fields.sort_unstable(),
        Content::ExpiringHash(fields) => fields.sort_unstable(),
        Content::SortedSet(members) => {
            members.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            for (_, score) in members {
                // Moim stores a score of -0 as 0.
                *score += 0.0;
            }
        }
        Content::String(_) | Content::List(_) | Content::Stream(_) => {}
    }
    Some(value::encode(&content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::entry::split_id;

    #[test]
    fn keys_that_differ_are_copied_and_the_keys_of_others_stay() {
        let directory = tempfile::tempdir().unwrap();
        let mut comparison = Comparison::new(directory.path(), 10);
        // Each side has the members of a set, and a deadline.
        for (key, source, cluster, is_in_ledger) in [
            ("same", Some(("ab", 100)), Some(("ba", 110)), true),
            ("changed", Some(("ab", 0)), Some(("ac", 0)), true),
            ("deadline", Some(("a", 100)), Some(("a", 0)), true),
            ("missing", Some(("a", 0)), None, false),
            ("deleted", None, Some(("a", 0)), true),
            ("foreign", None, Some(("a", 0)), false),
            ("expired", None, None, true),
        ] {
            let record = |(members, expires_ms): (&str, u64)| {
                let set = Content::Set(members.bytes().map(|it| vec![it].into()).collect());
                Record::new(key.into(), ValueType::Set, value::encode(&set), expires_ms)
            };
            if let Some(source) = source {
                comparison.add_source("0", &Item::Record(record(source))).unwrap();
            }
            if let Some(cluster) = cluster {
                comparison.add_cluster("0", &record(cluster)).unwrap();
            }
            if is_in_ledger {
                comparison.add_ledger(&id("0", key.as_bytes())).unwrap();
            }
        }
        let (mut differing, mut keys) = (Sorter::new(directory.path()), Vec::new());
        assert_eq!(comparison.finish(&mut differing), Ok(4));
        let collect = |id: &[u8]| {
            keys.push(String::from_utf8(split_id(id).unwrap().1.to_vec()).unwrap());
            Ok(())
        };
        differing.drain(collect).unwrap();
        assert_eq!(keys, ["changed", "deleted", "missing", "deadline"]);
    }
}
