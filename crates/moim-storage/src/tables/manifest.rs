//! The manifest: the file that lists the live tables, their levels and their deleted ranges.
//!
//! Every change writes a complete new manifest, syncs it and renames it over the old one. No older manifest remains
//! that could take effect again, and a crash leaves the state either before or after the change. The file holds two
//! copies of its contents. If one is damaged the other is used, and if both are, the tables are reported as corrupt.
//!
//! Each copy takes half of the file and contains:
//!
//! - `MoimMan1` and the length of the rest (u32).
//! - The next table number (u64), and whether the tables have a commit log (u8).
//! - For each family and level, the number of tables (u32).
//! - For each of those tables, its number (u64), its size (u64), the number of deleted ranges (u32), and the start and
//!   end of each range (a u32 length followed by the bytes).
//! - A CRC-32 of all of the above.

use std::sync::Arc;

use bytes::Bytes;

use super::fields::{Fields, length, put_text};
use super::table::{self, Table};
use super::version::{LEVELS, Levels, TableRef, Version};
use crate::files::{File, Files};
use crate::summary::SummaryRule;
use crate::{Family, StorageError};

/// The name of the manifest file.
pub(crate) const NAME: &str = "manifest";

/// The temporary name of a new manifest.
const NEW_NAME: &str = "manifest.new";

const MAGIC: &[u8; 8] = b"MoimMan1";

/// Each copy is padded to a multiple of this, so that the copies share no disk block.
const COPY_BYTES: usize = 4 << 10;

/// The manifest's fields other than the tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct About {
    /// No table has this number or one above it. It is also the manifest's generation.
    pub(super) next: u64,
    /// Whether a commit log belongs to the tables.
    pub(super) has_log: bool,
}

/// Why a manifest was not replaced.
#[derive(Debug)]
pub(super) enum NotReplaced {
    /// The old manifest is still current.
    Kept(StorageError),
    /// Either manifest may be current.
    Unknown(StorageError),
}

/// Replaces the manifest durably. The tables' contents must already be durable.
pub(super) fn replace<F: Files>(
    files: &F,
    about: About,
    version: &Version<F>,
) -> Result<(), NotReplaced> {
    let copy = write(about, version);
    let prepare = || {
        // Preallocate, so that a full disk fails before anything has changed.
        let file = files.create(NEW_NAME, 2 * copy.len() as u64)?;
        file.write(0, &copy)?;
        file.write(copy.len() as u64, &copy)?;
        file.sync()?;
        // The tables' directory entries must be durable before the manifest lists them.
        files.sync()
    };
    if let Err(error) = prepare() {
        // Free the space of the incomplete file.
        drop(files.remove(NEW_NAME));
        return Err(NotReplaced::Kept(error));
    }
    files.rename(NEW_NAME, NAME).map_err(|error| match error {
        StorageError::Full(_) => NotReplaced::Kept(error),
        _ => NotReplaced::Unknown(error),
    })?;
    files.sync().map_err(NotReplaced::Unknown)
}

fn write<F: Files>(about: About, version: &Version<F>) -> Vec<u8> {
    let mut content = Vec::new();
    content.extend(about.next.to_be_bytes());
    content.push(u8::from(about.has_log));
    for tables in version.0.iter().flat_map(|levels| &levels.0) {
        content.extend(length(tables.len()).to_be_bytes());
        for table in tables.iter() {
            content.extend(table.table.number.to_be_bytes());
            content.extend(table.table.bytes.to_be_bytes());
            content.extend(length(table.erased.iter().count()).to_be_bytes());
            for (from, to) in table.erased.iter() {
                put_text(&mut content, from);
                put_text(&mut content, to);
            }
        }
    }
    let mut copy = MAGIC.to_vec();
    put_text(&mut copy, &content);
    copy.extend(crc32fast::hash(&copy).to_be_bytes());
    copy.resize(copy.len().next_multiple_of(COPY_BYTES), 0);
    copy
}

/// The content of the current manifest.
pub(super) struct Current<F: Files> {
    pub(super) about: About,
    pub(super) version: Version<F>,
    /// Whether both copies are intact. Otherwise the manifest should be rewritten.
    pub(super) is_whole: bool,
}

/// Reads the manifest and opens all tables. Returns `None` for a new directory.
pub(super) fn read<F: Files>(
    files: &F,
    rule: Option<SummaryRule>,
) -> Result<Option<Current<F>>, StorageError> {
    let names = files.list()?;
    if names.binary_search_by(|name| name[..].cmp(NAME)).is_err() {
        return match names.iter().find(|name| table::number(name).is_some()) {
            None => Ok(None),
            Some(table) => Err(damaged(&format!("it is gone, and {table} is there"))),
        };
    }
    let file = files.open(NAME)?;
    let bytes = usize::try_from(file.bytes()?).unwrap_or(usize::MAX);
    let content = file.read(0, bytes)?;
    let (first, second) = content.split_at(content.len() / 2);
    let copies = [check(first), check(second)];
    let is_whole = copies.iter().all(Option::is_some);
    let whole = copies.into_iter().flatten().next();
    let whole = whole.ok_or_else(|| damaged("neither of its copies matches its checksum"))?;
    let mut fields = Fields(whole);
    let about = read_about(&mut fields).ok_or_else(contradicts)?;
    let mut version = Version::default();
    for levels in &mut version.0 {
        *levels = Arc::new(read_levels(&mut fields, files, &names, rule)?);
    }
    Ok(Some(Current { about, version, is_whole }))
}

/// The tables that a manifest lists, each with its family and level, newest first.
pub(super) type Listing = Vec<(Family, usize, Listed)>;

/// What is left of a manifest.
pub(super) struct Remains {
    pub(super) listing: Listing,
    pub(super) generation: u64,
    /// Whether both copies are intact.
    pub(super) is_whole: bool,
}

/// Fails if the manifest is older than the generation that the log needs. Opening such tables would delete the newer ones.
pub(crate) fn check_generation<F: Files>(files: &F, needed: u64) -> Result<(), StorageError> {
    match salvage(files)? {
        Some(Remains { generation, .. }) if generation < needed => Err(damaged(&format!(
            "it is an earlier version, with generation {generation} instead of at least {needed}; \
             the disk has lost a synced write, or the file was replaced"
        ))),
        _ => Ok(()),
    }
}

/// Reads any copy that is left of a manifest, and opens no table.
pub(super) fn salvage<F: Files>(files: &F) -> Result<Option<Remains>, StorageError> {
    if !files.list()?.iter().any(|name| name == NAME) {
        return Ok(None);
    }
    let file = files.open(NAME)?;
    let content = file.read(0, usize::try_from(file.bytes()?).unwrap_or(usize::MAX));
    let content = content.unwrap_or_default();
    let starts = (0..content.len()).step_by(COPY_BYTES);
    let copies: Vec<_> = starts.filter_map(|at| check(&content[at..])).collect();
    let read = |copy: &[u8]| {
        let (mut fields, mut listing) = (Fields(copy), Vec::new());
        let generation = read_about(&mut fields)?.next;
        for (family, level) in
            Family::ALL.into_iter().flat_map(|it| (0..LEVELS).map(move |at| (it, at)))
        {
            for _ in 0..fields.u32()? {
                listing.push((family, level, Listed::read(&mut fields)?));
            }
        }
        Some(Remains { listing, generation, is_whole: copies.len() == 2 })
    };
    Ok(copies.first().copied().and_then(read))
}

fn damaged(what: &str) -> StorageError {
    StorageError::Corruption(format!("{NAME} of the tables: {what}"))
}

fn contradicts() -> StorageError {
    damaged("it is inconsistent")
}

fn read_levels<F: Files>(
    fields: &mut Fields<'_>,
    files: &F,
    names: &[String],
    rule: Option<SummaryRule>,
) -> Result<Levels<F>, StorageError> {
    let mut levels = Levels::default();
    for level in &mut levels.0 {
        for _ in 0..fields.u32().ok_or_else(contradicts)? {
            let listed = Listed::read(fields).ok_or_else(contradicts)?;
            let name = table::name(listed.number);
            if names.binary_search(&name).is_err() {
                return Err(damaged(&format!("{name} is gone")));
            }
            Arc::make_mut(level).push(listed.open(files, rule)?);
        }
    }
    Ok(levels)
}

/// Returns the content of a copy if it is intact.
fn check(copy: &[u8]) -> Option<&[u8]> {
    let mut fields = Fields(copy);
    let is_one = fields.take(MAGIC.len())? == MAGIC;
    let content = fields.text()?;
    let checked = &copy[..MAGIC.len() + 4 + content.len()];
    (is_one && fields.u32()? == crc32fast::hash(checked)).then_some(content)
}

fn read_about(fields: &mut Fields<'_>) -> Option<About> {
    Some(About { next: fields.u64()?, has_log: fields.u8()? != 0 })
}

/// A table as the manifest names it.
pub(super) struct Listed {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) erased: Vec<(Bytes, Bytes)>,
}

impl Listed {
    fn read(fields: &mut Fields<'_>) -> Option<Self> {
        let (number, bytes) = (fields.u64()?, fields.u64()?);
        let mut erased = Vec::new();
        for _ in 0..fields.u32()? {
            let from = Bytes::copy_from_slice(fields.text()?);
            erased.push((from, Bytes::copy_from_slice(fields.text()?)));
        }
        Some(Self { number, bytes, erased })
    }

    fn open<F: Files>(
        self,
        files: &F,
        rule: Option<SummaryRule>,
    ) -> Result<TableRef<F>, StorageError> {
        let table =
            TableRef::new(Arc::new(Table::open(files, self.number, self.bytes)?.for_rule(rule)));
        let erased: Vec<_> = self.erased.iter().map(|(from, to)| (from, to)).collect();
        Ok(table.without(&erased))
    }
}
