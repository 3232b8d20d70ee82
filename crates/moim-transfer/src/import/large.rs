//! Imports a very large collection in parts, so that no server holds all of it.
//!
//! A value from a snapshot file waits in a temporary file. The token of the parts is a hash of their elements, so a repeated
//! import continues the same value.

use std::fs::File;
use std::io::{BufReader, Read, Seek as _};
use std::sync::Arc;

use moim_api::document::{RecordsWritten, RejectedRecord, RejectionReason};
use moim_api::record::{Bytes, KeyRecord, Part, ValueType};
use moim_commands::payload::{self, DumpError, PieceReader};
use moim_commands::transfer::Elements;
use moim_core::object::Size;
use xxhash_rust::xxh3::Xxh3;

use super::Target;
use crate::pieces::Visit;
use crate::rows::excerpt;
use crate::value::{self, VALUE_BYTES_MAX};
use crate::{Error, ErrorKind, Job, Result, text};

/// A collection with more bytes is sent in parts, if its namespace accepts them.
pub(super) const WHOLE_BYTES_MAX: usize = 32 << 20;

/// How often a value is sent if other clients write its key meanwhile.
const ATTEMPTS_MAX: usize = 3;

/// The size at which a part is full.
const FULL: Size = Size { elements: 2_048, bytes: 1 << 20 };

/// A collection that is read in pieces.
#[derive(Clone, Debug)]
pub(super) struct LargeValue {
    /// The key, the type and the deadline. It has the payload of the value unless there is a file.
    pub(super) record: KeyRecord,
    /// A type byte and a value.
    file: Option<Arc<File>>,
    /// The version of the value's format.
    version: u16,
}

impl PartialEq for LargeValue {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record
            && self.file.as_ref().map(Arc::as_ptr) == other.file.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for LargeValue {}

impl LargeValue {
    /// Checks the value in a temporary file.
    pub(super) fn of_file(
        key: Bytes,
        mut file: File,
        version: u16,
        expires_ms: u64,
    ) -> Result<Self, DumpError> {
        file.rewind().or(Err(DumpError::Content))?;
        let (mut reader, mut value_type) =
            (PieceReader::new(BufReader::new(&file), version)?, None);
        while let Some(piece) = reader.next_piece()? {
            value_type = Some(value::type_of(&piece));
        }
        let record =
            KeyRecord::new(key, value_type.ok_or(DumpError::Content)?, Bytes::new(), expires_ms);
        Ok(Self { record, file: Some(Arc::new(file)), version })
    }

    /// Returns the value of a record, if it is a collection.
    pub(super) fn of_record(record: &KeyRecord) -> Option<Self> {
        let [only] = &record.versions[..] else { return None };
        // A payload ends with its version and a checksum.
        let &[low, high, ..] = only.value.last_chunk::<10>()?;
        (record.value_type != ValueType::String).then(|| Self {
            record: record.clone(),
            file: None,
            version: u16::from_le_bytes([low, high]),
        })
    }

    fn unreadable(&self, cause: impl std::fmt::Debug) -> Error {
        Error::failed(format!(
            "cannot read the value of the key {} again: {cause:?}",
            excerpt(&self.record.key)
        ))
    }

    fn open(&self) -> Result<Box<dyn Read + '_>> {
        let Some(mut file) = self.file.as_deref() else {
            return Ok(Box::new(&*self.record.versions[0].value));
        };
        file.rewind().map_err(|error| self.unreadable(error))?;
        Ok(Box::new(BufReader::new(file)))
    }

    pub(super) fn for_each_piece(&self, visit: Visit<'_>) -> Result<()> {
        let mut reader =
            PieceReader::new(self.open()?, self.version).map_err(|it| self.unreadable(it))?;
        while let Some(piece) = reader.next_piece().map_err(|it| self.unreadable(it))? {
            visit(piece)?;
        }
        Ok(())
    }

    /// Visits the encoded parts, and returns the bytes of the largest element.
    fn for_each_part(&self, mut visit: impl FnMut(Bytes) -> Result<()>) -> Result<u64> {
        let (mut earlier, mut largest_bytes) = (0, 0);
        self.for_each_piece(&mut |piece| {
            let Some(elements) = Elements::of(piece) else { return Ok(()) };
            elements.saved_parts(FULL, earlier).try_for_each(&mut visit)?;
            earlier += elements.size().elements;
            largest_bytes = elements.largest_bytes().max(largest_bytes);
            Ok(())
        })?;
        Ok(largest_bytes)
    }

    fn record_with(&self, value: Bytes, part: Option<Part>) -> [KeyRecord; 1] {
        let KeyRecord { key, value_type, versions, .. } = &self.record;
        [KeyRecord {
            part,
            ..KeyRecord::new(key.clone(), *value_type, value, versions[0].expires_ms)
        }]
    }

    /// Writes the value in parts if its namespace accepts them, and otherwise whole.
    pub(super) fn write(
        &self,
        target: &dyn Target,
        namespace: &str,
        job: &Job,
    ) -> Result<RecordsWritten> {
        if let Some(written) = self.write_parts(target, namespace, job)? {
            return Ok(written);
        }
        if self.file.is_none() {
            return target.write(namespace, std::slice::from_ref(&self.record));
        }
        let mut body = Vec::new();
        self.open()?
            .take(VALUE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut body)
            .map_err(|it| self.unreadable(it))?;
        if body.len() > VALUE_BYTES_MAX {
            let limit = text::bytes(VALUE_BYTES_MAX as u64);
            return Ok(too_large(format!(
                "a value of more than {limit} needs an available namespace with paged collections"
            )));
        }
        job.advance(0, body.len() as u64)?;
        target.write(namespace, &self.record_with(payload::seal(body, self.version), None))
    }

    /// Returns `None` if the namespace accepts no parts. The key is then unchanged.
    pub(super) fn write_parts(
        &self,
        target: &dyn Target,
        namespace: &str,
        job: &Job,
    ) -> Result<Option<RecordsWritten>> {
        let Some(limit_bytes) = target.pair_limit_of_parts(namespace)? else { return Ok(None) };
        let mut hash = Xxh3::new();
        let largest_bytes = self.for_each_part(|part| {
            hash.update(&part);
            hash.update(&part.len().to_le_bytes());
            job.interrupt.check()
        })?;
        let pair_bytes = self.record.key.len() as u64 + largest_bytes;
        if pair_bytes > limit_bytes {
            return Ok(Some(too_large(format!(
                "the key and one element have {pair_bytes} bytes, and the limit is {limit_bytes}; raise it with `moim \
                 namespace set {namespace} max_pair_bytes={pair_bytes}`"
            ))));
        }
        let send = || self.send_parts(hash.digest(), target, namespace, job);
        for _ in 1..ATTEMPTS_MAX {
            match send()? {
                Some(written)
                    if written.rejected.iter().any(|it| it.reason == RejectionReason::Other) => {}
                ended => return Ok(ended),
            }
        }
        send()
    }

    fn send_parts(
        &self,
        token: u64,
        target: &dyn Target,
        namespace: &str,
        job: &Job,
    ) -> Result<Option<RecordsWritten>> {
        let (mut index, mut written) = (0, RecordsWritten::default());
        let mut send = |elements: Bytes, is_last| -> Result<()> {
            if written.rejected.is_empty() {
                // The bytes of a record in memory have been counted already.
                job.advance(0, if self.file.is_some() { elements.len() as u64 } else { 0 })?;
                written = target.write(
                    namespace,
                    &self.record_with(elements, Some(Part { token, index, is_last })),
                )?;
                index += 1;
            }
            Ok(())
        };
        match self.for_each_part(|part| send(part, false)).and_then(|_| send(Bytes::new(), true)) {
            // A server of release 3 cannot decode a part.
            Err(error) if index == 0 && error.kind() == ErrorKind::Failed => Ok(None),
            sent => sent.map(|()| (index > 1).then_some(written)),
        }
    }
}

fn too_large(detail: String) -> RecordsWritten {
    let rejected = vec![RejectedRecord { index: 0, reason: RejectionReason::TooLarge, detail }];
    RecordsWritten { rejected, ..RecordsWritten::default() }
}
