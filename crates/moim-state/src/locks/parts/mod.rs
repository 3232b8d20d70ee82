//! The *parts* of a wide step that commits in all its groups at once.
//!
//! A part is one hidden key. It has all keys and writes of its step in one group, and it locks those keys. Its slot is its
//! *anchor*. The step is committed when all its parts are prepared.
//!
//! | file | contents |
//! |---|---|
//! | `request` | the requests about a part, and their replies |
//! | `index` | the parts that this node's replica holds or has voted for |

mod index;
mod request;

use bytes::{BufMut, Bytes};
use moim_commands::{Held, Keys, NewValue, Value};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::hidden::{Hidden, Region};
use moim_core::object::Object;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;
use moim_protocol::fields::{list, put_list};

pub use self::index::{Outlook, PartId, PartIndex, StoredPart};
pub use self::request::{Conditions, Expected, PartReply, PartRequest, PartVerb};
use super::{SlotWrites, hidden_edit, key_with_id, table};

/// The state of a part. An aborted or forgotten part is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartState {
    /// The part locks its keys, and has not written them.
    Prepared,
    /// The part is prepared, but other requests no longer wait for it.
    Suspended,
    /// The step has committed, and this part has delivered its writes.
    Finished,
    /// The part was missing when its group was asked, so it will never be prepared.
    AbortRecord,
}

impl PartState {
    /// Whether the part still waits for the outcome of its step.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Prepared | Self::Suspended)
    }
}

/// The start of a part's value. The writes of an open part follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartHead {
    /// The transaction coordinator, its run, and the number of the step.
    pub id: RequestKey,
    pub state: PartState,
    /// The number of forced recoveries before the step.
    pub recoveries: u64,
    /// The anchors of all parts of the step.
    pub anchors: Vec<Slot>,
    /// The keys of an open part. Those that it writes come first, in the order of the writes.
    pub keys: Vec<Bytes>,
}

/// Returns the hidden key of a part.
pub fn part_key(region: Option<Region>, anchor: Slot, id: RequestKey) -> Bytes {
    key_with_id(Hidden::Part, region, anchor, id)
}

impl PartHead {
    /// The same part in another state, without keys.
    #[must_use]
    pub fn in_state(&self, state: PartState) -> Self {
        Self { state, anchors: self.anchors.clone(), keys: Vec::new(), ..*self }
    }

    /// Returns the head in a part's object, unless the part is deleted.
    pub fn of(object: &Object) -> Option<Self> {
        let Object::Lww(version) = object else { return None };
        Self::take(&mut Reader::new(version.value()?.clone())).ok()
    }

    /// Returns the part in a loaded key.
    pub fn read(keys: &Keys, key: &[u8]) -> Option<(Self, SlotWrites)> {
        let Held::Value(value) = keys.stored(key)? else { return None };
        let mut reader = Reader::new(value.bytes.clone());
        let head = Self::take(&mut reader).ok()?;
        if !head.state.is_open() {
            return Some((head, SlotWrites::default()));
        }
        let writes = take_writes(&mut reader, &head.keys).ok()?;
        Some((head, writes))
    }

    /// Writes the part to its loaded key.
    pub fn store(&self, keys: &mut Keys, key: &Bytes, writes: Option<SlotWrites>) {
        debug_assert_eq!(self.state.is_open(), writes.is_some(), "only an open part has writes");
        let mut value = Vec::new();
        self.put(&mut value);
        if let Some(writes) = writes {
            put_writes(&mut value, writes, &self.keys);
        }
        keys.apply(hidden_edit(key.clone(), NewValue::String(Value::new(value.into(), 0))));
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        out.put_u8(self.state as u8);
        out.put_varint(self.recoveries);
        put_list(out, &self.anchors, |out, it| out.put_u16(it.get()));
        put_list(out, &self.keys, |out, it| out.put_length_prefixed(it));
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let states = [
            PartState::Prepared,
            PartState::Suspended,
            PartState::Finished,
            PartState::AbortRecord,
        ];
        Ok(Self {
            id: RequestKey::take(reader)?,
            state: states[reader.count("state of a part", states.len() - 1)?],
            recoveries: reader.varint("recoveries")?,
            anchors: list(reader, table::slot)?,
            keys: list(reader, |it| it.slice("key"))?,
        })
    }
}

/// Encodes writes without their keys, which are the first of `keys`.
fn put_writes(out: &mut Vec<u8>, mut writes: SlotWrites, keys: &[Bytes]) {
    for (at, write) in writes.writes.iter_mut().enumerate() {
        debug_assert_eq!(write.key, keys[at], "a part lists its written keys first");
        write.key = Bytes::new();
    }
    writes.put(out);
}

fn take_writes(reader: &mut Reader, keys: &[Bytes]) -> Result<SlotWrites, DecodeError> {
    let mut writes = SlotWrites::take(reader)?;
    for (at, write) in writes.writes.iter_mut().enumerate() {
        write.key = keys.get(at).ok_or(DecodeError::Invalid("keys of a part"))?.clone();
    }
    Ok(writes)
}
