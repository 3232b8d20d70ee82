//! Finds the keys that differ between a source and the cluster.
//!
//! The keys of both sides and of the ledger are sorted together on disk, each with a digest of its value.

use std::collections::BTreeSet;

use moim_api::record::{Cursor, KeyRecord, Version};
use xxhash_rust::xxh3::Xxh3;

use super::digest::Digest;
use super::entry::{Item, id, split_id};
use super::sorter::Sorter;
use super::{Import, now_ms};
use crate::pieces::{self, Visit};
use crate::{Result, value};

/// The bytes of an item after its id: the side and a [`Summary`].
const SUFFIX_BYTES: usize = 1 + 16 + 8 + 8;

/// A key that expires this soon counts as missing, because the clocks of the two sides differ a little.
const CLOCK_MARGIN_MS: u64 = 1_000;

const SOURCE: u8 = 0;
const CLUSTER: u8 = 1;
const LEDGER: u8 = 2;

/// How a key differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    OnlyInSource,
    OnlyInCluster,
    Value,
    Deadline,
    /// The source's value cannot be imported.
    Unsupported,
    /// The digests differ, but a field has expired since one of them was made.
    ExpiredField,
}

/// The result for one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Finding<'a> {
    pub(super) id: &'a [u8],
    pub(super) difference: Option<Difference>,
    pub(super) is_in_source: bool,
    pub(super) is_in_ledger: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Summary {
    /// It is 0 for a value that cannot be imported.
    digest: u128,
    expires_ms: u64,
    /// The earliest deadline of a hash's field, or 0.
    field_expires_ms: u64,
}

pub(super) struct Comparison<'a> {
    import: &'a Import,
    sorter: Sorter,
    /// Deadlines that differ by at most this much count as equal.
    pub(super) tolerance_ms: u64,
    /// The namespaces in which an earlier deadline is no difference, because they have a maximum TTL.
    pub(super) shortening: BTreeSet<String>,
}

/// One key's summaries, indexed by side.
#[derive(Default)]
struct Sides {
    id: Vec<u8>,
    summaries: [Option<Summary>; 3],
    /// Whether a side has returned the key twice, with different values.
    has_changed: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(import: &'a Import) -> Self {
        let sorter = Sorter::new(&import.state_directory);
        Self { import, sorter, tolerance_ms: 0, shortening: BTreeSet::new() }
    }

    pub(super) fn add_source(&mut self, namespace: &str, item: &Item) -> Result<()> {
        match item {
            Item::Record(record) if !record.versions.is_empty() => {
                self.add(id(namespace, &record.key), SOURCE, Summary::of(record))
            }
            Item::Large(value) => {
                let live = |visit: Visit<'_>| {
                    value.for_each_piece(&mut |piece| {
                        value::without_expired_fields(piece, now_ms()).map_or(Ok(()), &mut *visit)
                    })
                };
                self.add(
                    id(namespace, &value.record.key),
                    SOURCE,
                    Summary::of_pieces(&value.record, live)?,
                )
            }
            Item::Unsupported { key, .. } => {
                self.add(id(namespace, key), SOURCE, Summary::default())
            }
            _ => Ok(()),
        }
    }

    /// Reads all keys of a namespace from the cluster.
    pub(super) fn add_cluster(&mut self, namespace: &str) -> Result<()> {
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let records;
            (records, next) = self.import.target.read(namespace, cursor)?;
            for record in &records {
                let Import { target, job, .. } = self.import;
                let read_part = |part| {
                    let record = target.read_part(namespace, part)?;
                    job.advance(0, record.bytes() as u64).map(|()| record)
                };
                let summary = match record.part {
                    Some(_) => Summary::of_pieces(record, |visit| {
                        pieces::for_each(record, &read_part, now_ms(), visit)
                    })?,
                    None => Summary::of(record),
                };
                self.add(id(namespace, &record.key), CLUSTER, summary)?;
            }
            let bytes = records.iter().map(|record| record.bytes() as u64).sum();
            self.import.job.advance(records.len() as u64, bytes)?;
        }
        Ok(())
    }

    pub(super) fn add_ledger(&mut self, id: &[u8]) -> Result<()> {
        self.add(id.to_vec(), LEDGER, Summary::default())
    }

    fn add(&mut self, mut item: Vec<u8>, side: u8, summary: Summary) -> Result<()> {
        item.push(side);
        item.extend(summary.digest.to_be_bytes());
        item.extend(summary.expires_ms.to_be_bytes());
        item.extend(summary.field_expires_ms.to_be_bytes());
        self.sorter.push(item)
    }

    /// Passes each key to `visit`, in the order of their ids.
    pub(super) fn finish(self, mut visit: impl FnMut(Finding<'_>) -> Result<()>) -> Result<()> {
        let Self { sorter, tolerance_ms, shortening, .. } = self;
        let expired_ms = now_ms() + CLOCK_MARGIN_MS;
        let mut judge = |sides: &Sides| {
            let Some((namespace, ..)) = split_id(&sides.id) else { return Ok(()) };
            visit(Finding {
                id: &sides.id,
                difference: sides.difference(
                    expired_ms,
                    tolerance_ms,
                    shortening.contains(namespace),
                ),
                is_in_source: sides.live(SOURCE, expired_ms).is_some(),
                is_in_ledger: sides.summaries[usize::from(LEDGER)].is_some(),
            })
        };
        let mut sides = Sides::default();
        sorter.drain(|item| {
            let (id, [side, summary @ ..]) =
                item.split_last_chunk::<SUFFIX_BYTES>().expect("a summary follows the id");
            if id != sides.id {
                judge(&sides)?;
                sides = Sides { id: id.to_vec(), ..Sides::default() };
            }
            let summary = Summary::decode(summary);
            let earlier = sides.summaries[usize::from(*side)].replace(summary);
            sides.has_changed |= earlier.is_some_and(|it| it.digest != summary.digest);
            Ok(())
        })?;
        judge(&sides)
    }
}

impl Sides {
    fn live(&self, side: u8, expired_ms: u64) -> Option<Summary> {
        self.summaries[usize::from(side)]
            .filter(|it| !value::has_expired(it.expires_ms, expired_ms))
    }

    fn difference(&self, expired_ms: u64, tolerance_ms: u64, shortens: bool) -> Option<Difference> {
        let (source, cluster) = (self.live(SOURCE, expired_ms), self.live(CLUSTER, expired_ms));
        let difference = match (source, cluster) {
            (None, None) => return None,
            (Some(source), _) if source.digest == 0 => return Some(Difference::Unsupported),
            (Some(_), None) => Difference::OnlyInSource,
            (None, Some(_)) => Difference::OnlyInCluster,
            (Some(source), Some(cluster))
                if self.has_changed || source.digest != cluster.digest =>
            {
                Difference::Value
            }
            (Some(Summary { expires_ms: wanted, .. }), Some(Summary { expires_ms, .. })) => {
                let is_earlier = expires_ms != 0 && (wanted == 0 || expires_ms < wanted);
                let is_same =
                    wanted.abs_diff(expires_ms) <= tolerance_ms || (shortens && is_earlier);
                return (!is_same).then_some(Difference::Deadline);
            }
        };
        let mut both = source.iter().chain(&cluster);
        let has_expired_field = both.any(|it| value::has_expired(it.field_expires_ms, expired_ms));
        Some(if has_expired_field { Difference::ExpiredField } else { difference })
    }
}

impl Summary {
    fn of(record: &KeyRecord) -> Self {
        Self::of_digests(record, |version| {
            let mut digest = Digest::default();
            if let Ok(content) = value::content(record.value_type, &version.value) {
                digest.add(content);
            }
            digest
        })
    }

    fn of_pieces(record: &KeyRecord, pieces: impl FnOnce(Visit<'_>) -> Result<()>) -> Result<Self> {
        let mut digest = Digest::default();
        pieces(&mut |piece| {
            digest.add(piece);
            Ok(())
        })?;
        Ok(Self::of_digests(record, |_| std::mem::take(&mut digest)))
    }

    fn of_digests(record: &KeyRecord, mut digest_of: impl FnMut(&Version) -> Digest) -> Self {
        let (mut digest, mut summary) = (Xxh3::new(), Self::default());
        digest.update(&[record.value_type as u8]);
        let mut versions: Vec<_> = record.versions.iter().collect();
        versions.sort_unstable_by_key(|version| &version.value);
        for version in versions {
            let own = digest_of(version);
            let field_expires_ms = own.field_expires_ms.unwrap_or(0);
            digest.update(&own.finish().to_le_bytes());
            digest.update(&version.flags.to_le_bytes());
            (summary.expires_ms, summary.field_expires_ms) = (version.expires_ms, field_expires_ms);
        }
        Self { digest: digest.digest128().max(1), ..summary }
    }

    fn decode(bytes: &[u8; SUFFIX_BYTES - 1]) -> Self {
        let number = |at: usize| u64::from_be_bytes(bytes.as_chunks().0[at]);
        let digest = (u128::from(number(0)) << u64::BITS) | u128::from(number(1));
        Self { digest, expires_ms: number(2), field_expires_ms: number(3) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use moim_api::record::ValueType;
    use moim_commands::Content;

    use super::Difference::*;
    use super::*;
    use crate::import::{Target as _, testing};

    const LATER_MS: u64 = 4_102_444_800_000;

    #[test]
    fn each_kind_of_difference_is_found_and_expiry_is_none() {
        let (import, memory, _directory) = testing::import();
        let mut comparison = Comparison::new(&import);
        (comparison.tolerance_ms, comparison.shortening) = (10, ["3".to_owned()].into());
        let mut expected = BTreeMap::new();
        // Each side has the members of a set, and a deadline.
        for (namespace, key, source, cluster, difference) in [
            ("0", "same", Some(("ab", LATER_MS)), Some(("ba", LATER_MS + 10)), None),
            ("0", "changed", Some(("ab", 0)), Some(("ac", 0)), Some(Value)),
            ("0", "deadline", Some(("a", 0)), Some(("a", LATER_MS)), Some(Deadline)),
            ("3", "shortened", Some(("a", 0)), Some(("a", LATER_MS)), None),
            ("3", "longer", Some(("a", LATER_MS)), Some(("a", 0)), Some(Deadline)),
            ("0", "missing", Some(("a", 0)), None, Some(OnlyInSource)),
            ("0", "deleted", None, Some(("a", 0)), Some(OnlyInCluster)),
            ("0", "expired meanwhile", Some(("a", 100)), None, None),
        ] {
            let record = |(members, expires_ms): (&str, u64)| {
                let set = Content::Set(members.bytes().map(|it| vec![it].into()).collect());
                KeyRecord::new(key.into(), ValueType::Set, value::encode(&set), expires_ms)
            };
            if let Some(source) = source {
                comparison.add_source(namespace, &Item::Record(record(source))).unwrap();
            }
            memory.write(namespace, &Vec::from_iter(cluster.map(record))).unwrap();
            expected.insert(id(namespace, key.as_bytes()), difference);
        }
        let fields = Content::ExpiringHash(vec![("f".into(), "v".into(), 100)]);
        let hash = KeyRecord::new("fields".into(), ValueType::Hash, value::encode(&fields), 0);
        comparison.add_source("0", &Item::Record(hash)).unwrap();
        expected.insert(id("0", b"fields"), Some(ExpiredField));
        ["0", "3"].iter().try_for_each(|namespace| comparison.add_cluster(namespace)).unwrap();
        let mut found = BTreeMap::new();
        let collect = |finding: Finding<'_>| {
            found.insert(finding.id.to_vec(), finding.difference);
            Ok(())
        };
        comparison.finish(collect).unwrap();
        assert_eq!(found, expected);
    }
}
