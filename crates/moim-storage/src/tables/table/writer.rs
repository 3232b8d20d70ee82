//! Writes a table.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use super::{COUNT_BYTES, MAGIC, MAGIC_WITH_PROPERTIES, Table, checksum, name};
use crate::StorageError;
use crate::files::{File, Files};
use crate::tables::block::{self, BlockBuilder};
use crate::tables::fields::{length, put_text};
use crate::tables::filter::{Filter, KeyHash};
use crate::tables::index::{self, Extent, IndexBuilder};
use crate::tables::properties::{Properties, PropertiesBuilder, PropertyOptions};

/// The bytes written and synced at once. A sync of the log queues behind them, for about 1 ms.
const WRITE_BYTES: usize = 1 << 20;

/// A value of this many bytes gets a block of its own, so that reads of its neighbours do not load it.
const OWN_BLOCK_BYTES: usize = 64 << 10;

/// A table that is being written.
pub(in crate::tables) struct TableWriter<F: Files> {
    number: u64,
    file: Arc<F::File>,
    block_bytes: usize,
    block: BlockBuilder,
    index: IndexBuilder,
    properties: Option<PropertiesBuilder>,
    keys: Vec<KeyHash>,
    value_bytes: u64,
    deletions: u64,
    first: Option<Bytes>,
    last: Vec<u8>,
    /// The separator of the current block.
    separator: Vec<u8>,
    /// Ready to be written.
    out: Vec<u8>,
    written_bytes: u64,
}

impl<F: Files> TableWriter<F> {
    /// Begins a table.
    pub(in crate::tables) fn new(
        files: &F,
        number: u64,
        block_bytes: usize,
    ) -> Result<Self, StorageError> {
        Ok(Self {
            number,
            file: files.create(&name(number), 0)?,
            block_bytes,
            block: BlockBuilder::default(),
            index: IndexBuilder::default(),
            properties: None,
            keys: Vec::new(),
            value_bytes: 0,
            deletions: 0,
            first: None,
            last: Vec::new(),
            separator: Vec::new(),
            out: Vec::new(),
            written_bytes: 0,
        })
    }

    /// Makes an empty table compute its properties.
    pub(in crate::tables) fn with_properties(self, options: Option<PropertyOptions>) -> Self {
        let builder = |options| PropertiesBuilder::new(options, self.number, self.block_bytes);
        Self { properties: options.map(builder), ..self }
    }

    pub(in crate::tables) fn number(&self) -> u64 {
        self.number
    }

    /// Bytes so far.
    pub(in crate::tables) fn bytes(&self) -> u64 {
        self.written_bytes + (self.out.len() + self.block.bytes()) as u64
    }

    /// The bytes that its blocks so far would take at their standard size, without compression.
    pub(in crate::tables) fn nominal_bytes(&self) -> u64 {
        (self.index.count() * self.block_bytes) as u64
    }

    /// Adds an entry whose key is above all others; without a value it is a deletion.
    pub(in crate::tables) fn add(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        assert!(self.first.is_none() || key > &self.last[..], "a table is in the order of keys");
        if self.first.is_none() {
            self.first = Some(Bytes::copy_from_slice(key));
        }
        let value_bytes = value.map_or(0, <[u8]>::len);
        self.value_bytes += value_bytes as u64;
        if value_bytes >= OWN_BLOCK_BYTES {
            self.end_block()?;
        }
        let before = (!self.keys.is_empty()).then_some(&self.last[..]);
        if let Some(properties) = &mut self.properties {
            properties.limit_summaries(self.written_bytes + self.out.len() as u64);
            properties.add(self.index.count(), before, key, value);
        }
        if self.block.is_empty() {
            index::separator(before, key).clone_into(&mut self.separator);
        }
        match value {
            Some(value) if value_bytes >= block::HUGE_BYTES => {
                self.write_huge(key, value)?;
            }
            _ => self.block.add(key, value),
        }
        self.keys.push(KeyHash::of(key));
        self.deletions += u64::from(value.is_none());
        self.last.clear();
        self.last.extend_from_slice(key);
        if self.block.bytes() >= self.block_bytes { self.end_block() } else { Ok(()) }
    }

    /// Writes a whole block with one entry.
    fn write_huge(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let place = self.bytes();
        let parts = block::with_huge_value(key, value, (self.number, place));
        let bytes = parts.iter().map(|part| part.len()).sum();
        self.index.push(&self.separator, Extent { place, bytes });
        parts.iter().try_for_each(|part| self.append(part))
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        for chunk in bytes.chunks(WRITE_BYTES) {
            self.out.extend_from_slice(chunk);
            if self.out.len() >= WRITE_BYTES {
                self.write_out()?;
            }
        }
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), StorageError> {
        if self.block.is_empty() {
            return Ok(());
        }
        let start = self.out.len();
        let place = self.written_bytes + start as u64;
        self.block.finish((self.number, place), &mut self.out);
        self.index.push(&self.separator, Extent { place, bytes: self.out.len() - start });
        if self.out.len() >= WRITE_BYTES { self.write_out() } else { Ok(()) }
    }

    fn write_out(&mut self) -> Result<(), StorageError> {
        self.file.write(self.written_bytes, &self.out)?;
        self.written_bytes += self.out.len() as u64;
        self.out.clear();
        self.file.sync()
    }

    /// Finishes a non-empty table and syncs its file, but not the directory.
    pub(in crate::tables) fn finish(mut self) -> Result<Table<F>, StorageError> {
        self.end_block()?;
        let index = std::mem::take(&mut self.index).finish();
        let filter = Filter::of(&self.keys, self.value_bytes);
        let first = self.first.take().expect("a table has entries");
        let entries = self.keys.len() as u64;
        let (properties, summaries) = match self.properties.take() {
            Some(properties) => properties.finish(self.bytes() + COUNT_BYTES as u64),
            None => (Properties::unknown(index.count()), Vec::new()),
        };
        if !summaries.is_empty() {
            self.append(&entries.to_be_bytes())?;
            self.append(&summaries)?;
        }
        let mut about = Vec::with_capacity(index.bytes() * 4 + filter.bytes().len());
        about.extend(entries.to_be_bytes());
        about.extend(self.deletions.to_be_bytes());
        put_text(&mut about, &first);
        put_text(&mut about, &self.last);
        let magic = if let Some(version) = properties.stored_version {
            index.write_packed(&mut about);
            properties.write(version, &mut about);
            MAGIC_WITH_PROPERTIES
        } else {
            index.write_plain(&mut about);
            MAGIC
        };
        about.extend_from_slice(filter.bytes());
        self.out.extend_from_slice(&about);
        self.out.extend_from_slice(magic);
        self.out.extend(length(about.len()).to_be_bytes());
        self.out.extend(checksum(self.number, &about).to_be_bytes());
        self.write_out()?;
        Ok(Table {
            number: self.number,
            bytes: self.written_bytes,
            first,
            last: self.last.into(),
            entries,
            deletions: self.deletions,
            index,
            filter,
            file: self.file,
            properties,
            was_cached: AtomicBool::new(false),
        })
    }
}
