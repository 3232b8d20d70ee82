//! Divides a stored collection into parts without holding it in memory. A backup saves those parts, and a restore sends them.

use bytes::Bytes;
use moim_core::object::Size;

use super::{Edit, Element, Operation, Step, Unfinished};
use crate::{Contents, Kind, OwnedArguments};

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
    pub fn command(self, key: &[u8]) -> OwnedArguments {
        let Self { kind, token, index, is_last, expires_ms, elements } = self;
        // A hash has one more field until its last part. Otherwise it would lose its mark if all fields so far expired.
        let extra = Element {
            name: format!("\0moim: unfinished {token:016x}").into(),
            ..Element::default()
        };
        let edits = match (kind, index, is_last) {
            (Kind::Hash, _, true) => vec![Edit::Remove(extra)],
            (Kind::Hash, 0, false) => vec![Edit::Put(extra)],
            _ => Vec::new(),
        };
        let step = Step::Part { token: token & Unfinished::TOKEN_MAX, index, is_last };
        Operation { kind, step, expires_ms, edits }.command_with(key, elements)
    }
}
