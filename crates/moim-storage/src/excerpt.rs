//! Keeps a value out of the commit log if the log already has it within another value.
//!
//! An *excerpt* stands for a put of [`Family::Data`] whose value is a part of its *source*, a value
//! of [`Family::Meta`]. The source is the last earlier put of its key in the same log record, or
//! else the value that its key had before that record. The log stores an excerpt as a put of
//! [`Family::Meta`] under a reserved key:
//!
//! ```text
//! "\0excerpt/" key → offset:u32 length:u32, XXH3:u64 of the value, the key of the source
//! ```
//!
//! A source has the same invariant as the base of a [patch](crate::patch), so a replay meets it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use crate::patch::VALUE_BYTES_MIN;
use crate::{Batch, Family, StorageError, Write};

const KEY_PREFIX: &[u8] = b"\0excerpt/";

/// The most parts that are remembered. Some are never written, such as those of a failed vote.
const PARTS_MAX: usize = 4_096;

/// Finds the sources among the puts of [`Family::Meta`].
#[derive(Clone, Copy, Debug)]
pub struct ExcerptRule {
    /// The start of their keys.
    pub key_prefix: &'static [u8],
    /// Returns the places of the parts of a source that will probably become values.
    pub parts: fn(&Bytes) -> Vec<Range<usize>>,
}

/// Finds the excerpts among the writes of consecutive log records.
#[derive(Debug)]
pub struct Excerpts {
    rule: ExcerptRule,
    /// The source's key and the offset of each expected part, by its hash. These are only hints.
    parts: BTreeMap<u64, (Bytes, usize)>,
    /// The sources that the current record has written so far.
    in_record: BTreeMap<Bytes, Bytes>,
}

impl Excerpts {
    /// Starts without any source.
    pub fn new(rule: ExcerptRule) -> Self {
        Self { rule, parts: BTreeMap::new(), in_record: BTreeMap::new() }
    }

    /// Takes the next write of a record, and returns its excerpt. `had_part` tells whether a meta
    /// key had some bytes at an offset before the record.
    pub fn excerpt_for(
        &mut self,
        write: &Write,
        had_part: impl FnOnce(&[u8], Range<usize>, &[u8]) -> bool,
    ) -> Option<Write> {
        let Write::Put { family, key, value } = write else { return None };
        if *family == Family::Meta && key.starts_with(self.rule.key_prefix) {
            self.note_source(key, value);
        }
        if *family != Family::Data || self.parts.is_empty() || value.len() < VALUE_BYTES_MIN {
            return None;
        }
        let hash = xxh3_64(value);
        let (source_key, offset) = self.parts.remove(&hash)?;
        let place = offset..offset + value.len();
        let is_part = match self.in_record.get(&source_key) {
            Some(source) => source.get(place) == Some(&value[..]),
            None => had_part(&source_key, place, value),
        };
        let offset = u32::try_from(offset).ok()?.to_be_bytes();
        let length = u32::try_from(value.len()).ok()?.to_be_bytes();
        is_part.then(|| Write::Put {
            family: Family::Meta,
            key: [KEY_PREFIX, &key[..]].concat().into(),
            value: [&offset[..], &length, &hash.to_be_bytes(), &source_key].concat().into(),
        })
    }

    fn note_source(&mut self, key: &Bytes, source: &Bytes) {
        self.in_record.insert(key.clone(), source.clone());
        if source.len() < VALUE_BYTES_MIN {
            return;
        }
        if self.parts.len() >= PARTS_MAX {
            self.parts.clear();
        }
        let parts = (self.rule.parts)(source).into_iter();
        let room = PARTS_MAX - self.parts.len();
        for part in parts.filter(|it| it.len() >= VALUE_BYTES_MIN).take(room) {
            self.parts.insert(xxh3_64(&source[part.clone()]), (key.clone(), part.start));
        }
    }

    /// Ends the current record.
    pub fn end_record(&mut self) {
        self.in_record.clear();
    }
}

/// Turns the excerpts of a log record into their writes. `before` returns the value of a meta key
/// before the record. Returns false if it has dropped an excerpt whose source is lost.
pub(crate) fn expand(
    record: &mut Batch,
    before: impl Fn(&[u8]) -> Result<Option<Bytes>, StorageError>,
) -> Result<bool, StorageError> {
    if !record.iter().any(is_excerpt) {
        return Ok(true);
    }
    let mut sources = BTreeMap::new();
    for write in &mut *record {
        let Write::Put { family: Family::Meta, key, value } = &*write else { continue };
        let Some(data_key) = key.strip_prefix(KEY_PREFIX) else {
            sources.insert(key.clone(), value.clone());
            continue;
        };
        let Some((place, hash, source_key)) = decode(value.clone()) else { continue };
        if !sources.contains_key(&source_key) {
            sources.insert(source_key.clone(), before(&source_key)?.unwrap_or_default());
        }
        if let Some(part) = sources[&source_key].get(place).filter(|it| xxh3_64(it) == hash) {
            let key = Bytes::copy_from_slice(data_key);
            *write = Write::Put { family: Family::Data, key, value: Bytes::copy_from_slice(part) };
        }
    }
    let writes = record.len();
    record.retain(|write| !is_excerpt(write));
    Ok(record.len() == writes)
}

fn is_excerpt(write: &Write) -> bool {
    matches!(write, Write::Put { family: Family::Meta, key, .. } if key.starts_with(KEY_PREFIX))
}

/// Returns the place and the hash of the value, and the key of its source.
fn decode(mut excerpt: Bytes) -> Option<(Range<usize>, u64, Bytes)> {
    let offset = excerpt.try_get_u32().ok()? as usize;
    let length = excerpt.try_get_u32().ok()? as usize;
    let hash = excerpt.try_get_u64().ok()?;
    Some((offset..offset + length, hash, excerpt))
}
