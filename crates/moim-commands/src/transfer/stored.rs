//! Divides a stored collection into parts without holding it in memory. A backup saves those parts, and a restore sends them.

use bytes::Bytes;
use moim_core::codec::Reader;
use moim_core::object::{Bitmap, Size};

use super::{Destination, Edit, Element, Operation, Part, Step, Unfinished, apply_edit};
use crate::{Content, Contents, Kind, OwnedArguments, Stream};

/// The size at which a part is full. A restore may change two pages of indexes for each element.
pub const FULL_PART: Size = Size { elements: 2_048, bytes: 1 << 20 };

/// Encodes the elements from rank `from` on, until they have the number or the bytes of `full`. Also returns the rank of the
/// next part, if there is one. Backups contain this encoding.
pub fn encode_part(contents: &Contents, from: usize, full: Size) -> (Bytes, Option<usize>) {
    let (kind, mut out, mut next) = (contents.kind(), Vec::new(), from);
    for stored in contents.range(from..contents.len()) {
        let mut element = Element::of_stored(stored, kind);
        if kind == Kind::List {
            element.number = next as u64;
        }
        Edit::Put(element).put(&mut out);
        next += 1;
        if (next - from) as u64 >= full.elements || out.len() as u64 >= full.bytes {
            break;
        }
    }
    (out.into(), (next < contents.len()).then_some(next))
}

/// The output of [`encode_part`], with its place in the value.
#[derive(Clone, Copy, Debug)]
pub struct SavedPart<'a> {
    /// The type of the value.
    pub kind: Kind,
    /// Identifies the value.
    pub token: u64,
    /// The number of earlier parts.
    pub index: u64,
    /// Whether it completes the value.
    pub is_last: bool,
    /// The deadline of the value in Unix milliseconds, or 0 for none.
    pub expires_ms: u64,
    /// The encoded elements.
    pub elements: &'a [u8],
}

impl SavedPart<'_> {
    /// The operation that writes the part.
    pub fn command(self, key: &[u8], destination: Destination) -> OwnedArguments {
        let Self { kind, token, index, is_last, expires_ms, elements } = self;
        // A hash has one more field until its last part. Otherwise it would disappear if all fields so far expired.
        let extra = Element { name: placeholder(token), ..Element::default() };
        let edits = match (kind, index, is_last) {
            (Kind::Hash, _, true) => vec![Edit::Remove(extra)],
            (Kind::Hash, 0, false) => vec![Edit::Put(extra)],
            _ => Vec::new(),
        };
        let step =
            Step::Part(Part { token: token & Unfinished::TOKEN_MAX, index, is_last, destination });
        Operation { kind, step, expires_ms, edits }.command_with(key, elements)
    }
}

/// The name of the field that an unfinished hash has in addition to its own.
pub(super) fn placeholder(token: u64) -> Bytes {
    format!("\0moim: unfinished {token:016x}").into()
}

/// Decodes the parts of a value into *pieces*: small values with consecutive elements, or consecutive bytes of a string.
/// The last piece of a stream has its counters and groups.
#[derive(Debug)]
pub struct PartReader {
    kind: Kind,
    /// The records of a stream so far, without its entries.
    groups: Contents,
    /// The length of a string so far.
    length: usize,
}

impl PartReader {
    /// Starts before the first part of a value.
    pub fn new(kind: Kind) -> Self {
        Self { kind, groups: Stream::default().into_contents(), length: 0 }
    }

    /// Returns the pieces of the next part, or `None` if it is malformed.
    pub fn read(&mut self, part: Bytes) -> Option<Box<dyn Iterator<Item = Content>>> {
        const STRING_PIECE_BYTES: usize = 1 << 20;
        let mut contents =
            if self.kind == Kind::Stream { self.groups.clone() } else { Contents::new(self.kind) };
        for edit in Edit::decode_all(Reader::new(part)).ok()? {
            matches!(edit, Edit::Put(_)).then_some(())?;
            apply_edit(&mut contents, edit, false)?;
        }
        if let Some(bitmap) = Bitmap::of(contents.clone()) {
            let (start, end) = (self.length, bitmap.len().max(self.length));
            self.length = end;
            let piece = move |at: usize| {
                Content::String(bitmap.read(at..end.min(at + STRING_PIECE_BYTES)).into())
            };
            return Some(Box::new((start..end).step_by(STRING_PIECE_BYTES).map(piece)));
        }
        let piece = Content::of(&contents);
        if let Content::Stream(stream) = &piece {
            self.groups = stream.without_entries().into_contents();
        }
        Some(Box::new(std::iter::once(piece)))
    }
}
