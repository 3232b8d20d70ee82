//! Reads RocksDB's commit log, which holds the writes that have not reached its tables yet.
//!
//! The log is unsorted and may be larger than memory, so it is read in several passes. Each pass keeps the lowest
//! remaining keys that fit in memory. Once those have been consumed, the log is read again for the keys that follow.
//!
//! A record is `sequence number (8) | writes (4)`, followed by the writes, which have consecutive sequence numbers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::damage;
use super::manifest::FamilyFiles;
use super::parse::Parser;
use super::place::{DeletedRange, Place};
use super::records::Records;
use super::table::Version;
use crate::StorageError;
use crate::files::Files;

/// The memory overhead of an entry.
const ENTRY_BYTES: usize = 100;

// The first two tags apply to the default family. The others are followed by a family number.
const DELETION: u8 = 0;
const VALUE: u8 = 1;
const FAMILY_DELETION: u8 = 4;
const FAMILY_VALUE: u8 = 5;
const NOTHING: u8 = 13;
const FAMILY_RANGE_DELETION: u8 = 14;
const RANGE_DELETION: u8 = 15;

/// A write of any family.
struct Write<'a> {
    family: u64,
    sequence: u64,
    key: &'a [u8],
    change: Change<'a>,
}

enum Change<'a> {
    Put(&'a [u8]),
    Delete,
    DeleteUpTo(&'a [u8]),
}

/// The entries of one family in the logs, in key order.
pub(super) struct LogPart<F> {
    files: Arc<F>,
    family: u64,
    /// The logs, oldest first.
    logs: Vec<String>,
    bytes_max: usize,
    entries: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    bytes: usize,
    /// The first key that is not among the entries, if the logs hold more.
    rest: Option<Bytes>,
}

impl<F: Files> LogPart<F> {
    /// Starts at a key and keeps about `bytes_max` in memory. Also returns the ranges that the logs delete.
    pub(super) fn open(
        files: &Arc<F>,
        number: u64,
        family: &FamilyFiles,
        from: &[u8],
        bytes_max: usize,
    ) -> Result<(Self, Vec<DeletedRange>), StorageError> {
        let mut logs: Vec<_> = files.list()?.into_iter().filter_map(numbered).collect();
        logs.retain(|(number, _)| *number >= family.log);
        logs.sort_unstable();
        let mut part = Self {
            files: Arc::clone(files),
            family: number,
            logs: logs.into_iter().map(|(_, name)| name).collect(),
            bytes_max,
            entries: BTreeMap::new(),
            bytes: 0,
            rest: None,
        };
        let ranges = part.read(from)?;
        Ok((part, ranges))
    }

    pub(super) fn next(&mut self) -> Result<Option<Version>, StorageError> {
        if self.entries.is_empty()
            && let Some(from) = self.rest.take()
        {
            self.read(&from)?;
        }
        Ok(self.entries.pop_first().map(|(key, (sequence, value))| {
            let trailer = sequence << 8 | u64::from(value.is_some());
            Version { place: Place { key, trailer }, value }
        }))
    }

    fn read(&mut self, from: &[u8]) -> Result<Vec<DeletedRange>, StorageError> {
        self.bytes = 0;
        let mut ranges = Vec::new();
        let mut torn: Option<String> = None;
        for name in self.logs.clone() {
            let mut records = Records::open(&*self.files, &name)?;
            while let Some(record) = records.next()? {
                if let Some(torn) = torn {
                    let what = format!("its end is cut off, and {name} goes on after it");
                    return Err(damage(&torn, &what));
                }
                let is_whole = each_write(&record, |write| {
                    if write.family == self.family {
                        ranges.extend(self.take(from, write));
                    }
                });
                is_whole.ok_or_else(|| damage(&name, "it has a broken record"))?;
            }
            torn = torn.or_else(|| records.is_torn().then_some(name));
        }
        Ok(ranges)
    }

    fn take(&mut self, from: &[u8], write: Write<'_>) -> Option<DeletedRange> {
        let Write { sequence, key, change, .. } = write;
        let value = match change {
            Change::DeleteUpTo(to) => {
                let (from, to) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(to));
                return Some(DeletedRange::new(from, to, sequence));
            }
            Change::Put(value) => Some(Bytes::copy_from_slice(value)),
            Change::Delete => None,
        };
        if key < from || self.rest.as_ref().is_some_and(|rest| key >= rest) {
            return None;
        }
        self.bytes += cost(key, value.as_ref());
        let before = self.entries.insert(Bytes::copy_from_slice(key), (sequence, value));
        self.bytes -= before.map_or(0, |(_, value)| cost(key, value.as_ref()));
        while self.bytes > self.bytes_max && self.entries.len() > 1 {
            let Some((key, (_, value))) = self.entries.pop_last() else { break };
            self.bytes -= cost(&key, value.as_ref());
            self.rest = Some(key);
        }
        None
    }
}

fn cost(key: &[u8], value: Option<&Bytes>) -> usize {
    ENTRY_BYTES + key.len() + value.map_or(0, Bytes::len)
}

/// The number and the name of a log.
fn numbered(name: String) -> Option<(u64, String)> {
    let number = name.strip_suffix(".log")?.parse().ok()?;
    Some((number, name))
}

/// Calls `show` for each write of a record. Returns `None` if the record is malformed.
fn each_write(record: &[u8], mut show: impl FnMut(Write<'_>)) -> Option<()> {
    let mut fields = Parser(record);
    let first = fields.u64()?;
    let count = u64::from(fields.u32()?);
    let mut sequence = first;
    while !fields.is_empty() {
        let kind = fields.byte()?;
        let family = match kind {
            NOTHING => continue,
            FAMILY_DELETION | FAMILY_VALUE | FAMILY_RANGE_DELETION => fields.varint()?,
            _ => 0,
        };
        let key = fields.prefixed()?;
        let change = match kind {
            VALUE | FAMILY_VALUE => Change::Put(fields.prefixed()?),
            DELETION | FAMILY_DELETION => Change::Delete,
            RANGE_DELETION | FAMILY_RANGE_DELETION => Change::DeleteUpTo(fields.prefixed()?),
            _ => return None,
        };
        show(Write { family, sequence, key, change });
        sequence += 1;
    }
    (sequence - first == count).then_some(())
}
