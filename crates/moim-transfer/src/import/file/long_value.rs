//! The value of a long row, whose text waits in a temporary file.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};

use moim_api::record::Bytes;
use moim_commands::Content;
use serde::de::IgnoredAny;
use xxhash_rust::xxh3::xxh3_128;

use super::lines::ROW_BYTES_MAX;
use crate::import::entry::Item;
use crate::import::packed::Packed;
use crate::import::sorter::{Sorter, write_item};
use crate::import::{Import, state};
use crate::rows::{Row, excerpt, json};
use crate::{Error, Result, text, value};

/// The bytes at the start of a name that are kept for a message about a duplicate.
const SHOWN_NAME_BYTES: usize = 101;

pub(super) struct LongValue {
    pub(super) file: File,
    /// Whether the row has the text as JSON, and not inside a string.
    pub(super) is_json: bool,
}

impl LongValue {
    /// Reads the whole text, for a string.
    pub(super) fn into_text(mut self, import: &Import) -> Result<String> {
        let failed = state::failed(&import.state_directory);
        if self.file.metadata().map_err(&failed)?.len() > ROW_BYTES_MAX as u64 {
            let limit = text::bytes(ROW_BYTES_MAX as u64);
            return Err(Error::failed(format!(
                "the string has more than {limit}; if it is a collection, name its \"type\""
            )));
        }
        let mut text = String::new();
        self.file.rewind().and_then(|()| self.file.read_to_string(&mut text)).map_err(failed)?;
        if self.is_json {
            serde_json::from_str::<IgnoredAny>(&text)
                .map_err(|it| Error::failed(json::describe(it)))?;
        }
        Ok(text)
    }

    /// Checks the collection of a row, and moves its pieces into another file.
    pub(super) fn into_item(mut self, row: &Row, import: &Import, now_ms: u64) -> Result<Item> {
        let (directory, key) = (&import.state_directory, row.decoded_key().map_err(Error::failed)?);
        let invalid = |why: String| {
            Error::failed(format!("the value is not a valid {}: {why}", row.value_type.name()))
        };
        let mut pieces = state::temporary_file(directory)?;
        let mut names = Names { sorter: Sorter::new(directory), count: 0 };
        self.file.rewind().map_err(state::failed(directory))?;
        let read = row.read_pieces(BufReader::new(self.file), |piece| {
            import
                .job
                .interrupt
                .check()
                .and_then(|()| names.add_all(&piece))
                .map_err(io::Error::other)?;
            write_item(&mut pieces, &value::encode(&piece))
        });
        read.map_err(|error| describe(error, import, invalid))?;
        if let Some(name) = names.find_duplicate()? {
            return Err(invalid(format!("{name} occurs twice")));
        }
        Item::of_packed(key, Packed::Pieces(pieces), row.expires_ms, now_ms).map_err(|_malformed| {
            invalid("its ids, counters or groups contradict each other".to_owned())
        })
    }
}

/// Converts an error of the [scanner](crate::rows::scanner). `invalid` describes an error in the text.
pub(super) fn describe(
    error: io::Error,
    import: &Import,
    invalid: impl Fn(String) -> Error,
) -> Error {
    match error.downcast::<Error>() {
        Ok(error) => error,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => invalid(error.to_string()),
        Err(error) => state::failed(&import.state_directory)(error),
    }
}

/// The names of a collection's elements. Each item has a hash of the name, its first bytes and a serial number.
struct Names {
    sorter: Sorter,
    count: u64,
}

impl Names {
    fn add_all(&mut self, piece: &Content) -> Result<()> {
        let mut add = |name: &Bytes| {
            self.count += 1;
            let shown = &name[..name.len().min(SHOWN_NAME_BYTES)];
            self.sorter
                .push([&xxh3_128(name).to_be_bytes(), shown, &self.count.to_be_bytes()].concat())
        };
        match piece {
            Content::Set(members) => members.iter().try_for_each(add),
            Content::SortedSet(members) => members.iter().try_for_each(|it| add(&it.0)),
            Content::Hash(fields) => fields.iter().try_for_each(|it| add(&it.0)),
            Content::ExpiringHash(fields) => fields.iter().try_for_each(|it| add(&it.0)),
            Content::String(_) | Content::List(_) | Content::Stream(_) => Ok(()),
        }
    }

    fn find_duplicate(self) -> Result<Option<String>> {
        let (mut previous, mut duplicate) = (Vec::new(), None);
        self.sorter.drain(|item| {
            let name = &item[..item.len() - size_of::<u64>()];
            if name == previous {
                duplicate.get_or_insert_with(|| excerpt(&name[size_of::<u128>()..]));
            }
            name.clone_into(&mut previous);
            Ok(())
        })?;
        Ok(duplicate)
    }
}
