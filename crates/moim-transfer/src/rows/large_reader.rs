//! Reads the JSON of a collection in [pieces](crate::pieces). The parser of whole values checks each piece.

use std::io::{self, BufRead, Write as _};

use moim_api::record::{Bytes, ValueType};
use moim_commands::Content;
use moim_core::object::stream::StreamId;

use super::scanner::{Scanner, Text, invalid};
use super::{Row, Spelling, collection, stream};

/// A piece ends once its JSON has this many bytes. Unit tests use less.
const PIECE_BYTES: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

impl Row {
    /// Decodes the key.
    pub(crate) fn decoded_key(&self) -> Result<Bytes, String> {
        Spelling::of(self.base64.key).read(self.key.clone())
    }

    /// Visits the pieces of the row's collection, whose text is in `json`. It does not notice a name that occurs in two
    /// pieces. An error in the text has the kind `InvalidData`.
    pub(crate) fn read_pieces(
        &self,
        json: impl BufRead,
        mut visit: impl FnMut(Content) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut scanner, spelling) = (Scanner(json), Spelling::of(self.base64.value));
        let brackets = match self.value_type {
            ValueType::Stream => return read_stream(scanner, spelling, visit),
            ValueType::Hash | ValueType::SortedSet => *b"{}",
            _ => *b"[]",
        };
        each_piece(&mut scanner, brackets, |text| {
            visit(collection::read(self.value_type, text, spelling).map_err(invalid)?)
        })?;
        scanner.end()
    }
}

/// Divides the next array or object into smaller ones. A piece is empty only if the whole is.
fn each_piece(
    scanner: &mut Scanner<impl BufRead>,
    brackets @ [opening, closing]: [u8; 2],
    mut visit: impl FnMut(String) -> io::Result<()>,
) -> io::Result<()> {
    let mut text = Text::open(opening);
    scanner.each_item(brackets, |scanner| {
        if text.bytes() >= PIECE_BYTES {
            visit(text.close(closing)?)?;
        }
        if opening == b'{' {
            scanner.copy_name(&mut text)?;
        } else {
            text.begin_item();
        }
        scanner.copy_value(&mut text)
    })?;
    visit(text.close(closing)?)
}

/// The last piece has the counters and the groups, and no entries.
fn read_stream(
    mut scanner: Scanner<impl BufRead>,
    spelling: Spelling,
    mut visit: impl FnMut(Content) -> io::Result<()>,
) -> io::Result<()> {
    let (mut rest, mut length, mut last_id) = (Text::open(b'{'), 0, StreamId::MIN);
    scanner.each_item(*b"{}", |scanner| {
        if scanner.copy_name(&mut rest)? != "entries" {
            return scanner.copy_value(&mut rest);
        }
        rest.write_all(b"[]")?;
        each_piece(scanner, *b"[]", |entries| {
            let piece =
                stream::read(&format!("{{\"entries\":{entries}}}"), spelling).map_err(invalid)?;
            if let Some(first) = piece.iter().next().filter(|first| first.id() <= last_id) {
                return Err(invalid(format!(
                    "the id {} is not above the one before it",
                    first.id()
                )));
            }
            (length, last_id) = (length + piece.len() as u64, piece.counters().last_id);
            visit(Content::Stream(piece))
        })
    })?;
    scanner.end()?;
    let mut last = stream::read(&rest.close(b'}')?, spelling).map_err(invalid)?;
    let mut counters = last.counters();
    counters.last_id = counters.last_id.max(last_id);
    counters.entries_added = counters.entries_added.max(length);
    last.set_counters(counters);
    visit(Content::Stream(last))
}
