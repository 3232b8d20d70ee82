//! The lock table of a slot. It is a hash with one field for each wide step, so the tables of two sides of a split merge.

use bytes::{BufMut, Bytes};
use moim_commands::{Contents, Edit, Held, KeySet, Keys, Kind, NewValue};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::hidden::{Hidden, Region, is_hidden};
use moim_core::object::Header;
use moim_core::ring::Slot;
use moim_protocol::consensus::RequestKey;

/// The most bytes of key names in one lock.
const NAMES_BYTES_MAX: usize = 256;

/// The state of a wide step in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The step holds its keys, and has not written them.
    Held,
    /// The slot is the step's home, and has its commit record.
    Committed,
    /// The step must not lock or write this slot any more.
    Closed,
    /// Other requests no longer wait for the step. This is a second field, because a change of the first one would
    /// undo its removal on the other side of a split.
    Suspended,
}

/// An entry of a lock table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The transaction coordinator, its run, and the number of the step.
    pub id: RequestKey,
    /// The slot that decides whether the step commits.
    pub home: Slot,
    /// When the step's oldest request began, in Unix milliseconds.
    pub age_ms: u64,
    /// Whether the step's requests may run without a majority.
    pub is_merging: bool,
    pub state: State,
    pub keys: KeySet,
    /// The names of the first keys, for the operator.
    pub names: Bytes,
    /// The number of forced recoveries before the step.
    pub recoveries: u64,
    /// The commit record, if it is small.
    pub record: Bytes,
}

impl Lock {
    /// Returns the lock of a step that has no keys yet.
    pub fn new(id: RequestKey, home: Slot, age_ms: u64, is_merging: bool) -> Self {
        let (keys, names, record) = Default::default();
        Self {
            id,
            home,
            age_ms,
            is_merging,
            state: State::Held,
            keys,
            names,
            recoveries: 0,
            record,
        }
    }

    /// Appends names as far as they fit.
    pub fn add_names(&mut self, names: &[Bytes]) {
        let mut all = self.names.to_vec();
        for name in names.iter().filter(|it| !is_hidden(it)) {
            let separator = (!all.is_empty()).then_some(&b' ');
            let room = NAMES_BYTES_MAX.saturating_sub(all.len());
            all.extend(separator.into_iter().chain(name).take(room));
        }
        self.names = all.into();
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        out.put_u16(self.home.get());
        out.put_varint(self.age_ms);
        out.extend([self.is_merging.into(), self.state as u8]);
        self.keys.encode(out);
        out.put_length_prefixed(&self.names);
        out.put_varint(self.recoveries);
        out.put_length_prefixed(&self.record);
    }

    pub(super) fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        let states = [State::Held, State::Committed, State::Closed, State::Suspended];
        Ok(Self {
            id: RequestKey::take(reader)?,
            home: slot(reader)?,
            age_ms: reader.varint("age of a lock")?,
            is_merging: reader.count("kind of a lock", 1)? == 1,
            state: states[reader.count("state of a lock", states.len() - 1)?],
            keys: KeySet::decode(reader)?,
            names: reader.slice("names of keys")?,
            recoveries: reader.varint("recoveries")?,
            record: reader.slice("record")?,
        })
    }

    /// Whether the encoded lock at the start of these bytes is that of a merging step.
    pub(super) fn peek_is_merging(reader: &mut Reader) -> Result<bool, DecodeError> {
        RequestKey::take(reader)?;
        slot(reader)?;
        reader.varint("age of a lock")?;
        Ok(reader.count("kind of a lock", 1)? == 1)
    }

    /// The same step in another state, without keys.
    #[must_use]
    pub fn in_state(&self, state: State) -> Self {
        Self { state, keys: KeySet::default(), names: Bytes::new(), record: Bytes::new(), ..*self }
    }
}

pub(super) fn slot(reader: &mut Reader) -> Result<Slot, DecodeError> {
    Slot::new(reader.u16("slot")?).ok_or(DecodeError::Invalid("slot"))
}

pub fn table_key(region: Option<Region>, slot: Slot) -> Bytes {
    Hidden::Locks.key_in(region, slot, &[])
}

/// Returns the key of a commit record or a receipt.
pub fn key_with_id(kind: Hidden, region: Option<Region>, slot: Slot, id: RequestKey) -> Bytes {
    let mut name = Vec::new();
    id.put(&mut name);
    kind.key_in(region, slot, &name)
}

pub fn hidden_edit(key: Bytes, value: NewValue) -> Edit {
    Edit { author: None, key, value, independent: false, changed: true, increments: None }
}

/// The decoded entries of a lock table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(pub Vec<Lock>);

impl Table {
    fn of(contents: &Contents) -> Self {
        let fields = contents.range(0..contents.len());
        // A large step has a table in every slot, so spare capacity would add up.
        let mut locks = Vec::with_capacity(usize::from(!contents.is_empty()));
        locks.extend(fields.filter_map(|it| Lock::take(&mut Reader::new(it.value().clone())).ok()));
        Self(locks)
    }

    pub fn of_header(header: Option<&Header>) -> Self {
        let collection = header.and_then(|it| it.collection(0)).filter(|it| it.is_resident());
        collection.map_or_default(|it| Self::of(&it.contents()))
    }

    /// Returns the table in a loaded key.
    pub fn read(keys: &Keys, key: &[u8]) -> Self {
        contents_of(keys, key).map_or_default(Self::of)
    }

    pub fn find(&self, id: RequestKey, state: State) -> Option<&Lock> {
        self.0.iter().find(|lock| (lock.id, lock.state) == (id, state))
    }

    /// The locks that requests wait for. A step without a majority ignores the locks that only a majority can release.
    pub fn blocking(&self, lacks_majority: bool) -> impl Iterator<Item = &Lock> {
        self.0.iter().filter(move |lock| {
            lock.state == State::Held
                && (lock.is_merging || !lacks_majority)
                && self.find(lock.id, State::Suspended).is_none()
        })
    }

    /// The keys of [`Self::blocking`].
    pub fn locked(&self, lacks_majority: bool) -> KeySet {
        let mut locked = KeySet::default();
        self.blocking(lacks_majority).for_each(|lock| locked.add(&lock.keys));
        locked
    }
}

fn contents_of<'keys>(keys: &'keys Keys, key: &[u8]) -> Option<&'keys Contents> {
    match keys.stored(key)? {
        Held::Collection(contents) if contents.kind() == Kind::Hash => Some(contents),
        _ => None,
    }
}

fn field_name(id: RequestKey, is_suspended: bool) -> Bytes {
    let mut name = vec![is_suspended.into()];
    id.put(&mut name);
    name.into()
}

/// Adds or replaces an entry of the table in `key`.
pub(super) fn store(keys: &mut Keys, key: &Bytes, lock: &Lock) {
    let mut contents = contents_of(keys, key).cloned().unwrap_or_else(|| Contents::new(Kind::Hash));
    let mut value = Vec::new();
    lock.put(&mut value);
    contents.put_field(field_name(lock.id, lock.state == State::Suspended), value.into(), None);
    keys.apply(hidden_edit(key.clone(), NewValue::Collection(contents)));
}

/// Removes a step's entries from the table in `key`.
pub fn remove(keys: &mut Keys, key: &Bytes, id: RequestKey) {
    let Some(mut contents) = contents_of(keys, key).cloned() else { return };
    if [false, true].map(|it| contents.remove(&field_name(id, it)).is_some()).contains(&true) {
        keys.apply(hidden_edit(key.clone(), NewValue::Collection(contents)));
    }
}
