//! Reads the value of a record in [pieces](PartReader), so that it need not fit into memory.

use moim_api::record::{Bytes, KeyRecord, Part, ValueType};
use moim_commands::transfer::PartReader;
use moim_commands::{Content, Kind};

use crate::rows::excerpt;
use crate::{Error, Result, value};

/// Receives the pieces of a value in order.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(Content) -> Result<()>;

/// Returns the part of a key with this token and index.
pub(crate) type ReadPart<'a> = &'a dyn Fn((u64, u64)) -> Result<KeyRecord>;

/// Visits the pieces of a record with one value. It leaves out the fields of a key in parts that have expired at `now_ms`.
pub(crate) fn for_each(
    first: &KeyRecord,
    read_part: ReadPart<'_>,
    now_ms: u64,
    visit: Visit<'_>,
) -> Result<()> {
    if first.part.is_none() {
        return visit(whole(first)?);
    }
    let mut reader = PartReader::new(match first.value_type {
        ValueType::String => Kind::Bitmap,
        ValueType::List => Kind::List,
        ValueType::Set => Kind::Set,
        ValueType::SortedSet => Kind::SortedSet,
        ValueType::Hash => Kind::Hash,
        ValueType::Stream => Kind::Stream,
    });
    let mut next = Some(first.clone());
    while let Some(record) = next {
        let pieces = reader.read(value_of(&record)?.clone()).ok_or_else(|| malformed(first))?;
        pieces
            .filter_map(|it| value::without_expired_fields(it, now_ms))
            .try_for_each(&mut *visit)?;
        next = record.part.and_then(Part::next).map(read_part).transpose()?;
    }
    Ok(())
}

/// Decodes a record with one value that is not in parts.
pub(crate) fn whole(record: &KeyRecord) -> Result<Content> {
    value::content(record.value_type, value_of(record)?).map_err(|_invalid| malformed(record))
}

fn value_of(record: &KeyRecord) -> Result<&Bytes> {
    record.versions.first().map(|it| &it.value).ok_or_else(|| malformed(record))
}

fn malformed(record: &KeyRecord) -> Error {
    Error::failed(format!("cannot decode the value of the key {}", excerpt(&record.key)))
}
