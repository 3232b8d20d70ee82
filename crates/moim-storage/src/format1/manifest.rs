//! Finds out which files of a RocksDB directory hold live data. The file `CURRENT` names a manifest, which is a log of
//! changes to the list of tables.
//!
//! A change is a sequence of tagged fields. Fields that RocksDB never writes with Moim's options are rejected, except
//! for those that RocksDB marks as safe to ignore.

use std::collections::BTreeMap;

use super::parse::Parser;
use super::place::Place;
use super::records::Records;
use super::{damage, table_name};
use crate::StorageError;
use crate::files::{File as _, Files};

pub(super) const CURRENT: &str = "CURRENT";

/// The size limit of the file `CURRENT`.
const CURRENT_BYTES_MAX: usize = 100;

const COMPARATOR: u64 = 1;
const LOG: u64 = 2;
const NEXT_FILE: u64 = 3;
const LAST_SEQUENCE: u64 = 4;
const COMPACTED_UP_TO: u64 = 5;
const REMOVED_TABLE: u64 = 6;
const LOG_BEFORE: u64 = 9;
const LOG_NEEDED: u64 = 10;
const NEW_TABLE: u64 = 103;
const FAMILY: u64 = 200;
const NEW_FAMILY: u64 = 201;
const FAMILY_MAX: u64 = 203;
/// This bit is set in the tags of fields that may be skipped.
const HARMLESS: u64 = 1 << 13;

/// This bit is set in the tags of table fields that must not be skipped.
const TABLE_NEEDED: u64 = 1 << 6;
const TABLE_LOG_NEEDED: u64 = 3;

/// The key order that Moim uses, which is RocksDB's default.
const BYTEWISE: &[u8] = b"leveldb.BytewiseComparator";

/// The family that every RocksDB database has.
pub(super) const UNNAMED: &str = "default";

/// A sorted table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableFile {
    pub(super) level: u64,
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) smallest: Place,
    pub(super) largest: Place,
    /// The greatest sequence number in it.
    pub(super) sequence_max: u64,
}

impl TableFile {
    /// Estimates how many bytes of the table precede a key. Keys are spread evenly, because they begin with a partition
    /// and a hash.
    pub(super) fn bytes_before(&self, key: &[u8]) -> u64 {
        let place = |key: &[u8]| {
            let mut start = [0; 8];
            let length = key.len().min(start.len());
            start[..length].copy_from_slice(&key[..length]);
            u128::from(u64::from_be_bytes(start))
        };
        let (first, last) = (place(&self.smallest.key), place(&self.largest.key));
        let passed = place(key).clamp(first, last) - first;
        let bytes = u128::from(self.bytes) * passed / (last - first).max(1);
        if self.largest.key < key { self.bytes } else { u64::try_from(bytes).unwrap_or(self.bytes) }
    }
}

/// The files of a family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FamilyFiles {
    pub(super) name: String,
    /// The family's writes in logs older than this one are already in tables.
    pub(super) log: u64,
    /// By level and number.
    pub(super) tables: BTreeMap<(u64, u64), TableFile>,
}

/// The files of each family, by RocksDB's family number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) families: BTreeMap<u64, FamilyFiles>,
}

#[derive(Debug, Default)]
struct Change {
    family: u64,
    new_family: Option<String>,
    log: Option<u64>,
    log_needed: u64,
    has_next_file: bool,
    removed: Vec<(u64, u64)>,
    new: Vec<TableFile>,
}

impl Manifest {
    /// Reads the current manifest.
    pub(super) fn read<F: Files>(files: &F) -> Result<Self, StorageError> {
        let current = files.open(CURRENT)?.read(0, CURRENT_BYTES_MAX)?;
        let name = std::str::from_utf8(&current).ok().and_then(|name| name.strip_suffix('\n'));
        let name = name.filter(|name| name.starts_with("MANIFEST-") && !name.contains('/'));
        let name = name.ok_or_else(|| damage(CURRENT, "it names no manifest"))?;
        if !files.list()?.iter().any(|file| file == name) {
            return Err(damage(name, "it is gone"));
        }
        let unnamed = FamilyFiles { name: UNNAMED.to_owned(), ..FamilyFiles::default() };
        let mut manifest = Self { families: BTreeMap::from([(0, unnamed)]) };
        let (mut log_needed, mut is_begun) = (0, false);
        let mut records = Records::open(files, name)?;
        while let Some(record) = records.next()? {
            let change = Change::parse(&record).map_err(|what| damage(name, what))?;
            log_needed = log_needed.max(change.log_needed);
            is_begun |= change.has_next_file;
            manifest.apply(change).map_err(|what| damage(name, &what))?;
        }
        if !is_begun {
            return Err(damage(name, "its beginning is missing"));
        }
        for family in manifest.families.values_mut() {
            family.log = family.log.max(log_needed);
        }
        Ok(manifest)
    }

    fn apply(&mut self, change: Change) -> Result<(), String> {
        let Change { family: number, new_family, log, removed, new, .. } = change;
        if let Some(name) = new_family {
            let family = FamilyFiles { name, ..FamilyFiles::default() };
            if self.families.insert(number, family).is_some() {
                return Err(format!("it makes family {number} twice"));
            }
        }
        let family = self.families.get_mut(&number);
        let family = family.ok_or_else(|| format!("it has no family {number}"))?;
        family.log = family.log.max(log.unwrap_or_default());
        for table in removed {
            if family.tables.remove(&table).is_none() {
                return Err(format!("it removes {}, which is not there", table_name(table.1)));
            }
        }
        for table in new {
            let name = table_name(table.number);
            if family.tables.insert((table.level, table.number), table).is_some() {
                return Err(format!("it adds {name} twice"));
            }
        }
        Ok(())
    }
}

impl Change {
    fn parse(record: &[u8]) -> Result<Self, &'static str> {
        let (mut change, mut fields) = (Self::default(), Parser(record));
        while !fields.is_empty() {
            change.take(&mut fields)?;
        }
        Ok(change)
    }

    fn take(&mut self, fields: &mut Parser<'_>) -> Result<(), &'static str> {
        const SHORT: &str = "a field of it is cut off";
        let tag = fields.varint().ok_or(SHORT)?;
        let taken = match tag {
            COMPARATOR => {
                let name = fields.prefixed();
                if name.is_some_and(|name| name != BYTEWISE) {
                    return Err("its keys are in an order that Moim does not use");
                }
                name.map(drop)
            }
            LOG => fields.varint().map(|log| self.log = Some(log)),
            LOG_NEEDED => fields.varint().map(|log| self.log_needed = log),
            NEXT_FILE => fields.varint().map(|_| self.has_next_file = true),
            LAST_SEQUENCE | LOG_BEFORE | FAMILY_MAX => fields.varint().map(drop),
            COMPACTED_UP_TO => fields.varint().and_then(|_level| fields.prefixed()).map(drop),
            REMOVED_TABLE => {
                let table = fields.varint().zip(fields.varint());
                table.map(|table| self.removed.push(table))
            }
            NEW_TABLE => self.take_table(fields)?.map(|table| self.new.push(table)),
            FAMILY => fields.varint().map(|family| self.family = family),
            NEW_FAMILY => fields
                .prefixed()
                .map(|name| self.new_family = Some(String::from_utf8_lossy(name).into_owned())),
            _ if tag & HARMLESS != 0 => fields.prefixed().map(drop),
            _ => return Err("it has a field that Moim never had written"),
        };
        taken.ok_or(SHORT)
    }

    fn take_table(&mut self, fields: &mut Parser<'_>) -> Result<Option<TableFile>, &'static str> {
        let Some(table) = TableFile::take(fields) else { return Ok(None) };
        loop {
            let Some(tag) = fields.varint() else { return Ok(None) };
            if tag == 1 {
                return Ok(Some(table));
            }
            if tag & TABLE_NEEDED != 0 {
                return Err("a table of it has a field that Moim never had written");
            }
            let Some(field) = fields.prefixed() else { return Ok(None) };
            if tag == TABLE_LOG_NEEDED {
                self.log_needed = Parser(field).u64().unwrap_or_default();
            }
        }
    }
}

impl TableFile {
    fn take(fields: &mut Parser<'_>) -> Option<Self> {
        let (level, number, bytes) = (fields.varint()?, fields.varint()?, fields.varint()?);
        let (smallest, largest) =
            (Place::parse(fields.prefixed()?)?, Place::parse(fields.prefixed()?)?);
        let (_sequence_min, sequence_max) = (fields.varint()?, fields.varint()?);
        Some(Self { level, number, bytes, smallest, largest, sequence_max })
    }
}
