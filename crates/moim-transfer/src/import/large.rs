//! Imports a very large collection in parts, so that no server holds all of it.
//!
//! The token of the parts is a hash of their elements, so a repeated import continues the same value.

use std::sync::Arc;

use moim_api::document::{RecordsWritten, RejectedRecord, RejectionReason};
use moim_api::record::{Bytes, KeyRecord, Part, ValueType};
use moim_commands::payload::{DumpError, PieceReader};
use moim_commands::transfer::Elements;
use moim_core::object::Size;
use xxhash_rust::xxh3::Xxh3;

use super::Target;
use super::packed::Packed;
use crate::pieces::Visit;
use crate::rows::excerpt;
use crate::value::{self, VALUE_BYTES_MAX};
use crate::{Error, Job, Result, text};

/// A collection with more bytes is sent in parts, if its namespace accepts them.
pub(super) const WHOLE_BYTES_MAX: usize = 32 << 20;

/// A changed collection of up to this many bytes is sent whole, so that the server can write only the difference.
const COMPARED_BYTES_MAX: usize = 128 << 20;

/// How often a value is sent if the cluster loses its earlier parts.
const ATTEMPTS_MAX: usize = 3;

/// The size at which a part is full.
const FULL: Size = Size { elements: 2_048, bytes: 1 << 20 };

/// The most bytes to which a value with this type byte is unpacked at once. A larger collection is read in pieces.
pub(super) fn unpacked_bytes_max(kind: u8) -> usize {
    if PieceReader::can_read(kind) { WHOLE_BYTES_MAX } else { VALUE_BYTES_MAX }
}

/// A collection that is read in pieces.
#[derive(Clone, Debug)]
pub(crate) struct LargeValue {
    /// The key, the type and the deadline.
    pub(crate) record: KeyRecord,
    packed: Arc<Packed>,
    /// The bytes of the unpacked elements.
    pub(super) bytes: usize,
    /// Whether the job has already counted the value's bytes.
    is_counted: bool,
}

impl PartialEq for LargeValue {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record && Arc::ptr_eq(&self.packed, &other.packed)
    }
}

impl Eq for LargeValue {}

impl LargeValue {
    /// Checks all pieces of a value.
    pub(super) fn new(key: Bytes, packed: Packed, expires_ms: u64) -> Result<Self, DumpError> {
        let (mut value_type, mut bytes) = (None, 0);
        for piece in packed.pieces()? {
            let piece = piece?;
            (value_type, bytes) = (Some(value::type_of(&piece)), bytes + piece.bytes());
        }
        let record =
            KeyRecord::new(key, value_type.ok_or(DumpError::Content)?, Bytes::new(), expires_ms);
        Ok(Self { record, packed: Arc::new(packed), bytes, is_counted: false })
    }

    /// Returns the value of a record, if it is a collection.
    pub(super) fn of_record(record: &KeyRecord) -> Option<Self> {
        let [only] = &record.versions[..] else { return None };
        let packed =
            Packed::of_payload(&only.value).filter(|_| record.value_type != ValueType::String)?;
        Some(Self {
            record: record.clone(),
            packed: Arc::new(packed),
            bytes: only.value.len(),
            is_counted: true,
        })
    }

    fn unreadable(&self, cause: impl std::fmt::Debug) -> Error {
        Error::failed(format!(
            "cannot read the value of the key {} again: {cause:?}",
            excerpt(&self.record.key)
        ))
    }

    pub(crate) fn for_each_piece(&self, visit: Visit<'_>) -> Result<()> {
        let mut pieces = self.packed.pieces().map_err(|it| self.unreadable(it))?;
        pieces.try_for_each(|piece| visit(piece.map_err(|it| self.unreadable(it))?))
    }

    /// Counts bytes that are about to be sent, and waits for the bandwidth limit.
    fn count(&self, bytes: &[u8], job: &Job) -> Result<()> {
        job.advance(0, if self.is_counted { 0 } else { bytes.len() as u64 })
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
        self.write_whole(target, namespace, job)
    }

    /// Like [`Self::write`], for a value of which the cluster probably has an earlier version.
    pub(super) fn update(
        &self,
        target: &dyn Target,
        namespace: &str,
        job: &Job,
    ) -> Result<RecordsWritten> {
        if self.bytes > COMPARED_BYTES_MAX {
            return self.write(target, namespace, job);
        }
        let written = self.write_whole(target, namespace, job)?;
        if written.rejected.is_empty() {
            return Ok(written);
        }
        Ok(self.write_parts(target, namespace, job)?.unwrap_or(written))
    }

    fn write_whole(
        &self,
        target: &dyn Target,
        namespace: &str,
        job: &Job,
    ) -> Result<RecordsWritten> {
        let payload = match self.packed.whole() {
            Err(DumpError::TooLong) => {
                let limit = text::bytes(VALUE_BYTES_MAX as u64);
                return Ok(too_large(format!(
                    "a value of more than {limit} needs paged collections"
                )));
            }
            result => result.map_err(|it| self.unreadable(it))?,
        };
        self.count(&payload, job)?;
        target.write(namespace, &self.record_with(payload, None))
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
                self.count(&elements, job)?;
                written = target.write(
                    namespace,
                    &self.record_with(elements, Some(Part { token, index, is_last })),
                )?;
                index += 1;
            }
            Ok(())
        };
        self.for_each_part(|part| send(part, false))?;
        send(Bytes::new(), true)?;
        Ok((index > 1).then_some(written))
    }
}

fn too_large(detail: String) -> RecordsWritten {
    let rejected = vec![RejectedRecord { index: 0, reason: RejectionReason::TooLarge, detail }];
    RecordsWritten { rejected, ..RecordsWritten::default() }
}
