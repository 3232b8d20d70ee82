//! A batch's view of the keys: it loads them, shows them to commands, and records their changes.

use bytes::Bytes;
use moim_commands::{Edit, Held, NewValue, Value};
use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::paged::{Allowance, Miss, attempt};
use moim_core::object::{
    Author, Collection, Content, Contents, Header, Object, Size, Stamp, Version,
};
use moim_protocol::api::Effect;
use moim_protocol::consensus::{LoggedChange, LoggedKind};
use moim_protocol::keyspace::LOGGED_SERIAL;
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::node_state::NodeState;
use moim_state::store::CacheLookup;
use moim_storage::Family;

use super::Batch;
use super::proposal::ENTRY_BYTES_MAX;
use crate::consensus::loading::Lack;
use crate::consensus::requests::Waiter;
use crate::consensus::shared::{Context, Read};
use crate::preview::{self, Unstored};

/// The approximate bytes that a change takes in an entry besides its key and value.
const CHANGE_BYTES: u64 = 64;

/// A new collection up to this size is written as pages, which must fit into one entry. A larger one needs a `conversion`.
const CONVERTED_MAX: Size = Size { elements: 1 << 17, bytes: 12 << 20 };

/// One key of a batch.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) target: Target,
    /// The object before the batch.
    pub(super) stored: Option<Header>,
    /// Its elements, if it is a large collection and they were needed.
    pub(super) elements: Option<Collection>,
    /// The object after the commands so far. A changed collection is not encoded yet, and neither is an omitted string.
    pub(super) current: Option<StoredObject>,
    pub(super) is_changed: bool,
}

impl Key {
    pub(super) fn header(&self) -> Option<&Header> {
        self.current.as_ref().map(|current| &current.header)
    }

    /// Whether the batch has dropped the key's string, because it had already loaded too many bytes.
    pub(super) fn is_omitted(&self) -> bool {
        self.current
            .as_ref()
            .is_some_and(|it| matches!(it.header, Header::Lww(_)) && it.encoded.is_empty())
    }

    /// Gives the stored large collection its elements.
    fn fill(&mut self, whole: &Collection, state: &mut NodeState) -> Result<(), Miss> {
        let (key, stub) = (&self.target.data_key, self.stored.as_ref().and_then(Header::large));
        // An equal state may come from before a conversion, or from another node. A write must start from the stored pages.
        let paged = stub.filter(|it| it.location().is_some_and(|it| it.is_paged));
        let opened = paged.map(|stub| state.store.open(key, stub)).transpose()?;
        let whole = state.store.large.indexed(key, opened.as_ref().unwrap_or(whole))?;
        debug_assert!(!self.is_changed, "a changed collection has its elements");
        if let Some(current) = &mut self.current {
            current.header = Header::Collection(whole.clone());
        }
        self.elements = Some(whole);
        Ok(())
    }

    /// Whether `new` continues stored rows that are too many to convert in one turn.
    fn keeps_many_rows(&self, new: &Collection, state: &NodeState) -> bool {
        self.stored.as_ref().and_then(Header::large).is_some_and(|old| {
            let bytes = old.size().memory_bytes().min(new.size().memory_bytes());
            bytes > 2 * state.options.pages.turn_bytes
                && state.needs_conversion(old)
                && old.shares_writer_with(new)
        })
    }

    /// Returns a large collection in the form in which the entry writes it, and with its contents.
    fn writable(&self, new: Collection, state: &mut NodeState) -> Result<Collection, Miss> {
        let fits = new.size().elements <= CONVERTED_MAX.elements
            && new.size().bytes <= CONVERTED_MAX.bytes
            && !self.keeps_many_rows(&new, state);
        if !(new.is_paged() || (fits && state.may_convert() && state.belongs_in_pages(&new))) {
            return Ok(new);
        }
        let paged = state.store.writable(
            &self.target.data_key,
            self.stored.as_ref().and_then(Header::large),
            &new,
            2 * ENTRY_BYTES_MAX as u64,
        )?;
        attempt(|| paged.to_large(state.own()).indexed())
    }
}

impl Batch {
    /// Starts to load a key, unless the batch has it or it belongs to another group.
    pub(in crate::consensus) fn want(&mut self, key: &[u8], cx: &mut Context<'_>) {
        self.want_locks(key, cx);
        let (place, state) = (self.place, &mut *cx.state);
        if self.keys.contains_key(key)
            || state.placement.partition_of(place.namespace, key) != Some(place.partition)
        {
            return;
        }
        let target = Target::new(place.namespace, key, place.partition);
        let (key, data_key) = (target.shared_key(), target.data_key.clone());
        self.keys.insert(
            key.clone(),
            Key { target, stored: None, elements: None, current: None, is_changed: false },
        );
        if self.base.keys == 0 {
            return;
        }
        if let CacheLookup::Ready(stored, _) = state.store.look(&data_key, &mut state.stats) {
            return self.set_loaded(&key, stored, state);
        }
        state.stats.cache_misses += 1;
        self.awaited += 1;
        let id = state.store.next_read();
        cx.shared.reads.insert(id, Read::Key(place, self.number, key));
        state.effects.push(Effect::Load(id, Family::Data, data_key));
    }

    /// Takes a key that was read from disk.
    pub(in crate::consensus) fn on_loaded(
        &mut self,
        key: &Bytes,
        result: Result<Option<Bytes>, String>,
        state: &mut NodeState,
    ) {
        self.awaited -= 1;
        let decoded = result.ok().map(|found| found.map(StoredObject::decode).transpose());
        state.stats.undecodable += u64::from(matches!(decoded, Some(Err(_))));
        let (Some(Ok(stored)), Some(Key { target, .. })) = (decoded, self.keys.get(key)) else {
            self.has_failed = true;
            return;
        };
        // A batch ends when an entry is applied, so the key has not changed since the read began.
        state.store.keep_loaded(&target.data_key, stored.clone());
        self.set_loaded(key, stored, state);
    }

    fn set_loaded(&mut self, key: &[u8], mut stored: Option<StoredObject>, state: &NodeState) {
        let Some(slot) = self.keys.get_mut(key) else { return };
        if let Some(StoredObject { header: Header::Lww(_), encoded }) = &mut stored {
            self.loaded_bytes += encoded.len() as u64;
            if self.loaded_bytes > state.options.kept_bytes_max_of(key) {
                // `clear` would keep the allocation.
                *encoded = Bytes::new();
            }
        }
        (slot.stored, slot.current) = (stored.as_ref().map(|it| it.header.clone()), stored);
    }

    /// Gives a stub its elements from memory, or notes that the current request lacks them. Returns whether it does.
    pub(super) fn want_elements(&mut self, key: &Bytes, state: &mut NodeState) -> bool {
        let Some(slot) = self.keys.get_mut(key) else { return false };
        let Some(stub) = slot.header().and_then(Header::stub) else { return false };
        if let Some(whole) = state.store.large.find(stub.digest()) {
            self.has_failed |= slot.fill(&whole, state).is_err();
            return false;
        }
        self.lack.stubs.insert(slot.target.shared_key(), (slot.target.clone(), stub.clone()));
        true
    }

    /// Keeps the large collections among these keys in memory while the lacking ones are loaded.
    pub(super) fn keep_elements(&mut self, keys: &[Bytes], state: &NodeState) {
        for slot in keys.iter().filter_map(|key| self.keys.get(key)) {
            let large = slot.header().and_then(Header::large);
            let whole = large.and_then(|it| state.store.large.find(it.digest()));
            self.lack.kept.extend(whole.map(|whole| (slot.target.shared_key(), whole)));
        }
    }

    /// Lets the current request wait outside the batch, because a page of one of these keys is being read.
    pub(super) fn await_pages(&mut self, keys: &[Bytes]) {
        for slot in keys.iter().filter_map(|key| self.keys.get(key)) {
            if let Some(stub) =
                slot.stored.as_ref().and_then(Header::large).filter(|_| slot.elements.is_some())
            {
                self.lack
                    .stubs
                    .insert(slot.target.shared_key(), (slot.target.clone(), stub.clone()));
            }
        }
    }

    pub(super) fn lacks_elements(&self) -> bool {
        !self.lack.stubs.is_empty()
    }

    /// Leaves the lacking elements to the group, with the request that waits for them.
    pub(super) fn leave_to_load(&mut self, waiter: Option<Waiter>, state: &NodeState) {
        self.limit_undeclared(state);
        let wanted = std::mem::take(&mut self.wanted);
        let waiter = waiter.map(|waiter| Waiter { wanted, ..waiter });
        self.lacks.push(Lack { waiter, ..std::mem::take(&mut self.lack) });
        self.rounds = 0;
    }

    /// The state that a command sees. `kept_bytes` counts the memory of the keys that the command has got so far.
    pub(super) fn held(&mut self, key: &[u8], kept_bytes: &mut u64, state: &mut NodeState) -> Held {
        let Some(slot) = self.keys.get_mut(key) else { return Held::Missing };
        state.store.note_read(&slot.target.data_key, state.uptime_ms());
        if let Some(large) = slot.header().and_then(Header::large).filter(|it| !it.is_indexed()) {
            let whole = if large.has_elements() {
                Some(large.clone())
            } else {
                state.store.large.find(large.digest()).filter(|it| it.is_indexed() || it.is_paged())
            };
            if let Some(whole) = whole {
                self.has_failed |= slot.fill(&whole, state).is_err();
            }
        }
        match slot.header() {
            Some(Header::Lww(version)) if slot.is_omitted() => {
                Held::Omitted { expires_ms: version.expires_ms }
            }
            // Commands judge expiry themselves, so nothing is hidden here.
            _ => state.store.held(
                slot.current.as_ref(),
                0,
                kept_bytes,
                state.options.kept_bytes_max_of(key),
            ),
        }
    }

    /// The values that the batch has written so far, for a preview. A call adds only the new changes.
    pub(super) fn unstored(&mut self) -> Unstored {
        let (seen, values) = self.previewed.get_or_insert_default();
        for LoggedChange { key, .. } in &self.changes[*seen..] {
            let current = self.keys.get(key).and_then(|slot| slot.current.as_ref());
            let value = current.map_or(Some(Held::Missing), |it| preview::value_of(it, 0));
            Unstored::make_mut(values).insert(key.clone(), value);
        }
        *seen = self.changes.len();
        Unstored::clone(values)
    }

    /// Records the edits of one command. They all get the same stamp.
    pub(super) fn record(&mut self, edits: Vec<Edit>, state: &mut NodeState) {
        let mut stamp = None;
        for Edit { key, value, author, .. } in edits {
            // An entry stores only the last state of a collection, which then includes earlier writes.
            let author = author.filter(|_| self.keys.get(&key).is_some_and(|it| !it.is_changed));
            let is_stored = self.keys.get(&key).is_some_and(|slot| slot.current.is_some());
            let value = match value {
                NewValue::Collection(contents) if contents.is_empty() => NewValue::Deleted,
                value => value,
            };
            if value == NewValue::Deleted && !is_stored {
                continue;
            }
            let stamp = *stamp.get_or_insert_with(|| self.stamp(state));
            match value {
                NewValue::Deleted => self.change(&key, stamp, None, LoggedKind::Deleted),
                NewValue::String(value) => self.set_string(&key, stamp, value),
                NewValue::Collection(contents) => self.set_collection(&key, stamp, contents, state),
            }
            if let Some(author) = author
                && let Some(slot) = self.keys.get(&key)
            {
                let digest = slot.header().map_or_else(|| stamp.as_u64().into(), Header::digest);
                state.store.observed.note_author(author, &slot.target.data_key, digest);
            }
        }
    }

    fn set_string(&mut self, key: &[u8], stamp: Hlc, value: Value) {
        let held = self.keys.get(key).and_then(Key::header);
        let version = Version {
            written: stamp,
            dot: Dot { actor: actor(stamp, 0), counter: 1 },
            created_ms: held.and_then(|held| held.created_ms(0)).unwrap_or_else(|| stamp.millis()),
            expires_ms: value.expires_ms,
            content: Content::Value(value.bytes),
            base: None,
            item: value.item,
        };
        let stored = StoredObject::new(Object::Lww(version));
        let kind = LoggedKind::String(stored.encoded.clone());
        self.bytes += stored.encoded.len() as u64;
        self.change(key, stamp, Some(stored), kind);
    }

    /// Stores a collection as the work of one writer, which is named after the key and the stamp that created it.
    fn set_collection(
        &mut self,
        key: &[u8],
        stamp: Hlc,
        contents: Contents,
        state: &mut NodeState,
    ) {
        let Some(slot) = self.keys.get(key) else { return };
        let held = slot.header().filter(|_| !contents.is_new());
        let kept = match held {
            Some(Header::Collection(held)) => held.writers().next().map(|(actor, _)| actor),
            _ => None,
        };
        let author = Author {
            time: stamp,
            wall_ms: 0,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: held.is_none(),
            kept,
            fresh: actor(stamp, moim_core::fingerprint(&slot.target.data_key)),
            writers_max: None,
        };
        let is_large =
            state.is_large(&contents, contents.bytes(), held) && !moim_core::hidden::is_hidden(key);
        self.bytes += contents.written().memory_bytes() + contents.changes() * CHANGE_BYTES;
        self.bytes += if is_large || slot.is_changed { 0 } else { contents.bytes() };
        if contents.is_paged() && contents.kind() < moim_core::object::Kind::List {
            self.bytes += contents.changes() * state.options.pages.page_bytes;
        }
        let mut is_prepared = true;
        let revise = || {
            let revised = Collection::revise(held, &contents, &author).indexed_after(contents);
            if !(revised.can_be_large() && (is_large || revised.is_paged())) {
                return Ok(revised);
            }
            let large = revised.large_after(held.and_then(Header::large), state.own(), 0).0;
            if large.is_renamed() && self.has_old_key_of(&large) {
                Allowance::blocking(u64::MAX).attempt(|| large.update_indexes())?;
                if large.writable_base().is_some() {
                    return Ok(large.indexed());
                }
            }
            let writable = slot.writable(large.clone(), state);
            is_prepared = !matches!(writable, Err(Miss::Later));
            if is_prepared { writable } else { Ok(large) }
        };
        let Ok(Ok(revised)) = attempt(revise) else {
            self.has_failed = true;
            return;
        };
        self.unprepared.extend((!is_prepared).then(|| slot.target.shared_key()));
        let stored = StoredObject { header: Header::Collection(revised), encoded: Bytes::new() };
        self.change(key, stamp, Some(stored), LoggedKind::Collection);
    }

    /// Takes the pages that another thread has computed for changed keys.
    pub(super) fn prepare_pages(&mut self, state: &mut NodeState) {
        for key in std::mem::take(&mut self.unprepared) {
            let Some(slot) = self.keys.get_mut(&key) else { continue };
            let Some(new) = slot.header().and_then(Header::large).cloned() else { continue };
            match Allowance::blocking(u64::MAX)
                .with_background()
                .attempt(|| slot.writable(new, state))
            {
                Ok(Ok(new)) => {
                    slot.current = Some(StoredObject {
                        header: Header::Collection(new),
                        encoded: Bytes::new(),
                    });
                }
                Ok(Err(Miss::Later)) => self.unprepared.push(key),
                _ => self.has_failed = true,
            }
        }
    }

    /// Whether the batch has renamed this collection from its stored version, so that the new key can take over the pages.
    fn has_old_key_of(&self, renamed: &Collection) -> bool {
        let mut stubs = self.keys.values().filter_map(|slot| slot.stored.as_ref()?.large());
        stubs.any(|stub| moim_state::pages::is_renamed_from(renamed, stub))
    }

    pub(super) fn change(
        &mut self,
        key: &[u8],
        stamp: Hlc,
        new: Option<StoredObject>,
        kind: LoggedKind,
    ) {
        let Some(slot) = self.keys.get_mut(key) else { return };
        (slot.current, slot.is_changed) = (new, true);
        self.bytes += key.len() as u64 + CHANGE_BYTES;
        self.changes.push(LoggedChange { stamp, key: slot.target.shared_key(), kind });
    }
}

/// The writer of a version or a collection. Its serial tells compaction to leave the object alone.
fn actor(stamp: Hlc, key_hash: u64) -> Actor {
    Actor { node: NodeId(stamp.as_u64()), epoch: Epoch { run: key_hash, serial: LOGGED_SERIAL } }
}
