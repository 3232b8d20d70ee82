//! The operations with which an import or a restore writes a large collection.
//!
//! A value is written in one of two ways:
//!
//! - **As parts,** which collect at a [`Destination`]. A part applies only if exactly the earlier parts of its value are
//!   there. So a part that is sent twice applies once, and writers of one value share the work.
//! - **As changes** to the value that the key has, in one write. The sender watches the key.
//!
//! Clients and scripts cannot send these operations, because they are not in the table of commands.
//!
//! | file | contents |
//! |---|---|
//! | [`copy`] | `RENAME` and `COPY` in parts |
//! | `elements` | a value as a list of elements, and its parts |
//! | `changes` | the difference between two values |
//! | `staging` | building a value beside the one that it replaces |
//! | `stored` | the parts of a value that does not fit into memory |

mod changes;
pub mod copy;
mod elements;
mod staging;
mod stored;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use moim_core::codec::{DecodeError, Put as _, Reader};

pub use self::elements::{Elements, Parts};
pub use self::stored::{FULL_PART, PartReader, SavedPart, encode_part};
pub use crate::keys::Unfinished;
use crate::work::Work;
use crate::{Arguments, Contents, Expiry, Keys, Kind, OwnedArguments, Reply};

const NAME: &str = "moim.transfer";

/// An operation names its type by the position in this list. The order is part of the peer protocol.
const KINDS: [Kind; 6] =
    [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List, Kind::Stream, Kind::Bitmap];

/// The reply to a part if the earlier parts of its value are gone. Otherwise the reply is the number of stored parts.
pub const SUPERSEDED: i64 = -1;

/// Where the parts of a value collect. The numbers are part of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// A staging key, which the last part renames. Only a paged collection can be renamed at any size.
    Staging = 0,
    /// The key itself, which has an [`Unfinished`] mark until the last part. The first part removes the key's value.
    Key = 1,
    /// Like [`Self::Key`], but the first part does not apply if the key has a value.
    MissingKey = 2,
}

impl Destination {
    const ALL: [Self; 3] = [Self::Staging, Self::Key, Self::MissingKey];
}

/// An element of any type of collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Element {
    name: Bytes,
    value: Bytes,
    /// The deadline of a field, the bits of a score, or the rank of a list's item.
    number: u64,
}

/// A change of one element. Only the name of a removed element counts, or its rank in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Edit {
    Put(Element),
    Remove(Element),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part {
    /// Identifies the value.
    token: u64,
    index: u64,
    is_last: bool,
    destination: Destination,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Part(Part),
    /// Changes to the current value.
    Changes,
}

#[derive(Debug)]
struct Operation {
    kind: Kind,
    step: Step,
    /// The deadline of the complete value in Unix milliseconds, or 0 for none.
    expires_ms: u64,
    edits: Vec<Edit>,
}

pub(crate) fn is_operation(arguments: Arguments<'_>) -> bool {
    arguments.len() == 3 && arguments.get(0) == NAME.as_bytes()
}

pub(crate) fn run(keys: &mut Keys, arguments: Arguments<'_>) -> Reply {
    match Operation::decode(Reader::new(Bytes::copy_from_slice(arguments.get(2)))) {
        Ok(operation) => operation.apply(keys, arguments.get(1)).unwrap_or_else(|error| error),
        Err(_) => malformed(keys),
    }
}

fn malformed(keys: &mut Keys) -> Reply {
    keys.refuse_with("ERR a node sent a malformed part of a collection; nothing was changed")
}

impl Edit {
    fn decode_all(mut reader: Reader) -> Result<Vec<Self>, DecodeError> {
        let mut edits = Vec::new();
        while reader.remaining() > 0 {
            let edit = if reader.count("edit", 1)? == 0 { Self::Put } else { Self::Remove };
            // The bytes are copied, so that an element does not keep its whole part in memory.
            let name = Bytes::copy_from_slice(&reader.slice("name")?);
            let value = Bytes::copy_from_slice(&reader.slice("value")?);
            edits.push(edit(Element { name, value, number: reader.varint("number")? }));
        }
        Ok(edits)
    }

    fn put(&self, out: &mut Vec<u8>) {
        let (Self::Put(element) | Self::Remove(element)) = self;
        out.push(matches!(self, Self::Remove(_)).into());
        out.put_length_prefixed(&element.name);
        out.put_length_prefixed(&element.value);
        out.put_varint(element.number);
    }
}

impl Operation {
    fn command(&self, key: &[u8]) -> OwnedArguments {
        self.command_with(key, &[])
    }

    /// Returns the command with further edits after its own.
    fn command_with(&self, key: &[u8], encoded_edits: &[u8]) -> OwnedArguments {
        let mut out = Vec::new();
        let kind = KINDS.iter().position(|kind| *kind == self.kind);
        out.put_varint(kind.expect("a counter is sent as a string") as u64);
        match self.step {
            Step::Changes => out.push(0),
            Step::Part(Part { token, index, is_last, destination }) => {
                out.push(1 + u8::from(is_last));
                out.push(destination as u8);
                out.put_varint(token);
                out.put_varint(index);
            }
        }
        out.put_varint(self.expires_ms);
        self.edits.iter().for_each(|edit| edit.put(&mut out));
        out.extend_from_slice(encoded_edits);
        OwnedArguments::of(&[NAME.as_bytes(), key, &out])
    }

    fn decode(mut reader: Reader) -> Result<Self, DecodeError> {
        let kind = KINDS[reader.count("type", KINDS.len() - 1)?];
        let step = match reader.count("step", 2)? {
            0 => Step::Changes,
            step => {
                let destination =
                    Destination::ALL[reader.count("destination", Destination::ALL.len() - 1)?];
                let (token, index) = (reader.varint("token")?, reader.varint("part")?);
                if token > Unfinished::TOKEN_MAX || index >= Unfinished::PARTS_MAX {
                    return Err(DecodeError::Invalid("part"));
                }
                Step::Part(Part { token, index, is_last: step == 2, destination })
            }
        };
        let expires_ms = reader.varint("deadline")?.min(i64::MAX.unsigned_abs());
        Ok(Self { kind, step, expires_ms, edits: Edit::decode_all(reader)? })
    }

    fn apply(self, keys: &mut Keys, key: &[u8]) -> Result<Reply, Reply> {
        let (mark, has_value) = keys.transfer_state(key)?;
        let complete_ms = self.final_deadline(keys);
        let (contents, expires_ms, parts) = match self.step {
            Step::Changes if mark.is_some() || !has_value => (None, 0, 0),
            Step::Changes => (keys.stored_collection(key)?, complete_ms, 1),
            Step::Part(part) if part.destination == Destination::Staging => {
                return self.stage(keys, key, part);
            }
            Step::Part(Part { token, index, is_last, destination }) => {
                let own = mark.filter(|mark| mark.token == token);
                let contents = match own {
                    Some(own) if own.parts != index => return Ok(Reply::count(own.parts)),
                    Some(_) => keys.stored_collection(key)?,
                    None if has_value && destination == Destination::MissingKey => None,
                    None => (index == 0).then(|| Contents::new(self.kind)),
                };
                let next = Unfinished { token, parts: index + 1 };
                (contents, if is_last { complete_ms } else { next.deadline() }, next.parts)
            }
        };
        let Some(contents) = contents.filter(|it| it.kind() == self.kind) else {
            return Ok(Reply::Integer(SUPERSEDED));
        };
        self.write(keys, key, contents, expires_ms).map(|()| Reply::count(parts))
    }

    /// The deadline of the complete value, within the namespace's maximum TTL.
    fn final_deadline(&self, keys: &Keys) -> u64 {
        keys.deadline(Expiry::of_deadline(self.expires_ms))
    }

    /// Applies the edits to `contents`, and stores the result.
    fn write(
        self,
        keys: &mut Keys,
        key: &[u8],
        mut contents: Contents,
        expires_ms: u64,
    ) -> Result<(), Reply> {
        Work::Change.charge(keys, self.edits.len())?;
        for edit in self.edits {
            apply_edit(&mut contents, edit, self.step == Step::Changes)
                .ok_or_else(|| malformed(keys))?;
        }
        contents.set_expires_ms(expires_ms);
        keys.put_transferred(key, contents)
    }
}

/// Returns `None` if the edit is not valid for these contents.
fn apply_edit(contents: &mut Contents, edit: Edit, is_change: bool) -> Option<()> {
    let Element { name, value, number } = match edit {
        Edit::Put(element) => element,
        Edit::Remove(item) if contents.kind() == Kind::List => {
            return contents.remove_at(usize::try_from(item.number).ok()?).map(drop);
        }
        Edit::Remove(element) => {
            contents.remove(&element.name);
            return Some(());
        }
    };
    match contents.kind() {
        Kind::Hash => {
            contents.put_field(name.clone(), value, None);
            if number != 0 {
                contents.set_field_deadline(&name, number);
            }
        }
        Kind::Set => {
            contents.put_member(name);
        }
        Kind::SortedSet => {
            let score = Some(f64::from_bits(number)).filter(|score| !score.is_nan())?;
            contents.put_score(name, score, None);
        }
        Kind::List if is_change => {
            let rank = usize::try_from(number).ok().filter(|rank| *rank <= contents.len())?;
            contents.insert_item(rank, value);
        }
        Kind::List => contents.put_numbered_item(u32::try_from(number).ok()?, value),
        Kind::Stream => contents.put_valid_record(name, value).then_some(())?,
        Kind::Bitmap => contents.put_valid_block(name, value).then_some(())?,
        Kind::Counter => return None,
    }
    Some(())
}
