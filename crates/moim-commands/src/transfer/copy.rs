//! The operations with which a node copies a collection that is too large for one step.
//!
//! The node reads the source in parts, and writes them to a staging key in the target's slot. It then runs the client's
//! `RENAME`, `RENAMENX` or `COPY` with a [`StagedCopy`]. That command takes the staged value instead of copying the source.
//! The node must watch the source in all reads and in that last command.

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put as _, Reader};
use moim_core::hidden::staging_key;
use moim_core::object::Size;

use super::stored::placeholder;
use super::{Destination, KINDS, SavedPart, Unfinished, encode_part, malformed};
use crate::program::Code;
use crate::work::Work;
use crate::{
    Arguments, Contents, Edit, Held, Keys, Kind, NewValue, OwnedArguments, Reply, SizeLimits,
    WRITTEN_BYTES_MAX, table,
};

const READ: &[u8] = b"moim.part";
const FINISH: &[u8] = b"moim.staged";

/// A part ends as soon as it has this many bytes.
const PART_BYTES: u64 = 2 << 20;

/// Consecutive elements of the source.
#[derive(Debug)]
pub struct SourcePart {
    kind: Kind,
    elements: Bytes,
    /// The rank at which the next part begins, if there is one.
    pub next: Option<u64>,
}

impl SourcePart {
    /// The operation that reads at most `count` elements from the rank `from` on.
    pub fn command(source: &[u8], from: u64, count: u64) -> OwnedArguments {
        OwnedArguments::of(&[
            READ,
            source,
            from.to_string().as_bytes(),
            count.to_string().as_bytes(),
        ])
    }

    /// Decodes the bulk string that this operation returns.
    pub fn decode(reply: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(reply));
        let kind = KINDS[reader.count("type", KINDS.len() - 1)?];
        let next = Some(reader.varint("next rank")?).filter(|&rank| rank > 0);
        Ok(Self { kind, elements: reader.rest(), next })
    }
}

pub(crate) fn is_read(arguments: Arguments<'_>) -> bool {
    arguments.len() == 4 && arguments.get(0) == READ
}

pub(crate) fn read(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let contents =
        keys.stored_collection(arguments.get(1))?.ok_or_else(|| Reply::error("ERR no such key"))?;
    let number = |at| usize::try_from(arguments.integer(at).ok()?).ok();
    let kind = KINDS.iter().position(|kind| *kind == contents.kind());
    let (Some(kind), Some(from), Some(count)) =
        (kind, number(2).filter(|&it| it < contents.len()), number(3))
    else {
        return Err(malformed(keys));
    };
    Work::Lookup.charge(keys, count)?;
    let (elements, next) =
        encode_part(&contents, from, Size { elements: count as u64, bytes: PART_BYTES });
    let mut out = Vec::new();
    out.put_varint(kind as u64);
    out.put_varint(next.unwrap_or(0) as u64);
    out.extend_from_slice(&elements);
    Ok(Reply::Bulk(out.into()))
}

/// A copy in a staging key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedCopy {
    token: u64,
    /// The number of parts that are stored.
    pub parts: u64,
}

impl StagedCopy {
    /// A copy without parts. Each copy needs another random number.
    pub fn new(random: u64) -> Self {
        Self { token: random & Unfinished::TOKEN_MAX, parts: 0 }
    }

    /// The staging key.
    pub fn key(self, target: &[u8]) -> Bytes {
        staging_key(target, self.token)
    }

    /// The operation that stores the next part. It returns the number of stored parts, and may be repeated.
    pub fn add(self, target: &[u8], part: &SourcePart) -> OwnedArguments {
        let (Self { token, parts: index }, kind) = (self, part.kind);
        SavedPart { kind, token, index, is_last: false, expires_ms: 0, elements: &part.elements }
            .command(target, Destination::Staging)
    }

    /// The operation that runs the client's command with this copy. The target must be the first key of its program.
    pub fn finish(self, command: Arguments<'_>) -> OwnedArguments {
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        OwnedArguments::gather([FINISH, &encoded].into_iter().chain(command.skip(0)))
    }

    /// The copy that a program finishes, if it is such a program.
    pub fn of_code(code: &Code) -> Option<Self> {
        Self::of(code.commands.first()?.borrow())
    }

    pub(crate) fn of(arguments: Arguments<'_>) -> Option<Self> {
        (arguments.len() > 2 && arguments.get(0) == FINISH).then_some(())?;
        Self::decode(&mut Reader::new(arguments.bytes(1))).ok()
    }

    /// Appends the bytes that [`Self::decode`] reads.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_varint(self.token);
        out.put_varint(self.parts);
    }

    /// Reads a copy that another node has named.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { token: reader.varint("token")?, parts: reader.varint("parts")? })
    }

    /// Runs the operation of [`Self::finish`].
    pub(crate) fn run(self, keys: &mut Keys, arguments: Arguments<'_>) -> Reply {
        let arguments = arguments.tail(2);
        let Some(command) = table::find(arguments) else { return malformed(keys) };
        keys.use_staged_copy(self);
        command.call(keys, arguments)
    }

    /// Deletes the staging key, which must be loaded, and returns its value for the target. Refuses the run unless the
    /// value is complete.
    pub fn take(self, keys: &mut Keys, target: &[u8], expires_ms: u64) -> Result<Contents, Reply> {
        let key = self.key(target);
        let mut staged = match keys.stored_value(&key, keys.now_ms())? {
            Held::Collection(it) if it.expires_ms() & Unfinished::PARTS_MAX == self.parts => it,
            _ => return Err(keys.refuse_with(Self::LOST)),
        };
        if staged.kind() == Kind::Hash {
            staged.remove(&placeholder(self.token));
        }
        let fits = staged.len() as u64 <= SizeLimits::SMALL.elements
            && staged.bytes() <= WRITTEN_BYTES_MAX;
        let Some(mut contents) = staged.renamed().or_else(|| fits.then(|| staged.detached()))
        else {
            return Err(keys.refuse_with(
                "TOOLARGE a copy of this size must be stored in pages; nothing was changed. Lower \
                 node.paged_collection_bytes on all servers",
            ));
        };
        contents.set_expires_ms(expires_ms);
        let value = NewValue::Deleted;
        keys.apply(Edit {
            author: None,
            key,
            value,
            independent: true,
            changed: true,
            increments: None,
        });
        Ok(contents)
    }

    /// The error for a copy whose earlier parts are gone.
    pub const LOST: &str = "TRYAGAIN the unfinished copy of the collection was evicted or lost; nothing was changed. Retry \
                            the command";
}
