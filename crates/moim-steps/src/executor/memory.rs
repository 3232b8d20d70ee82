//! Loads the large collections that a step needs, within a limit for all steps of the node.
//!
//! A step first reads only stubs. When a program needs more (see [`moim_state::wanted`]), the step reserves the memory and reads
//! the key again with its elements. It keeps the reservation until it ends.
//!
//! A step never waits for memory while it holds some, so steps cannot deadlock. It ends instead, and the program goes back
//! to the front of the queue. The next step runs only that request, and reserves all that it has asked for at once.
//!
//! The limit covers the large collections of all available namespaces. Strings, and each batch of a
//! consistent group, are limited one step at a time. The memory of steps comes on top of a full
//! cache.

use bytes::Bytes;
use moim_commands::Want;
use moim_core::object::{Collection, Header};
use moim_protocol::api::Outcome;
use moim_protocol::stored::StoredObject;
use moim_state::node_state::{NodeState, field_deadline_ms};
use moim_state::wanted::PREFETCHED_BYTES_MAX;

use super::budget::Budget;
use super::step::{Step, StepKey, Stop};
use super::waiter::{Task, Waiter};
use crate::read_limits;
use crate::runner::outcome_of_miss;

/// The result of [`Step::load_wanted`].
pub(super) enum Loading {
    /// The program can run.
    Done,
    Stopped(Stop),
    /// The program's collections do not fit into memory together.
    TooLarge,
}

impl StepKey {
    fn large_bytes(&self) -> u64 {
        self.held.as_ref().and_then(Header::large).map_or(0, Collection::memory_bytes)
    }
}

impl Step {
    /// Returns the error for the step's only request, if further reads cannot help it.
    pub(super) fn early_rejection(&self, state: &NodeState) -> Option<Outcome> {
        let waiter = self.pending.front()?;
        if self.memory.has_several || matches!(waiter.task, Task::Update(_) | Task::Pipeline(_)) {
            return None;
        }
        let held = |key: &Bytes| self.keys.stored(key);
        read_limits::early_rejection(waiter.programs(), self.memory.kept_bytes, held, state)
    }

    /// Indexes a large collection that was read for its elements, and turns any other into its stub. A collection that is
    /// indexed already is kept if it fits, because that saves a second run of the program.
    pub(super) fn keep_or_drop_elements(
        &mut self,
        at: usize,
        collection: &mut Collection,
        budget: &Budget,
        state: &mut NodeState,
    ) {
        let Some(location) = collection.location().filter(|_| collection.has_elements()) else {
            return;
        };
        let step_key = &mut self.key_reads[at];
        if !step_key.is_reserved
            && (collection.is_indexed() || collection.is_paged())
            && !self.memory.is_exclusive
        {
            step_key.is_reserved = self.memory.reserve(collection.memory_bytes(), budget, state);
        }
        let indexed = step_key
            .is_reserved
            .then(|| state.store.large.indexed(&step_key.target.data_key, collection));
        if let Some(Err(miss)) = indexed {
            self.culprits.push(at);
            self.failed.get_or_insert_with(|| outcome_of_miss(miss, state.own(), &state.options));
        }
        *collection = indexed.and_then(Result::ok).unwrap_or_else(|| collection.to_stub(location));
    }

    /// Starts to load the collections that the waiter's next program lacks.
    pub(super) fn load_wanted(
        &mut self,
        waiter: &mut Waiter,
        budget: &mut Budget,
        state: &mut NodeState,
    ) -> Loading {
        if waiter.origin.is_deadline() {
            self.want_expired_fields(waiter, state);
        }
        if waiter.wanted.is_empty() {
            return Loading::Done;
        }
        let room_bytes = state.options.step_bytes_max.saturating_sub(self.memory.kept_bytes);
        let bytes_of = |key: &[u8]| self.step_key(key).map_or(0, StepKey::large_bytes);
        let Some(mut keys) = waiter.wanted.next(&self.keys, room_bytes, bytes_of) else {
            // The values of other requests may take the room.
            let is_alone = self.memory.is_exclusive;
            return if is_alone { Loading::TooLarge } else { Loading::Stopped(Stop::Full) };
        };
        keys.retain(|key| self.keys.lacks(key, Want::Elements));
        if keys.is_empty() {
            return Loading::Done;
        }
        let bytes = keys.iter().map(|key| bytes_of(key)).fold(0, u64::saturating_add);
        if !self.memory.reserve(bytes, budget, state) {
            let may_wait = self.memory.share.bytes == 0 && !self.has_results;
            budget.is_memory_awaited |= may_wait;
            return Loading::Stopped(if may_wait { Stop::Pause } else { Stop::Full });
        }
        for key in keys {
            self.load_elements(self.positions[&key], budget, state);
        }
        self.prefetch(budget, state);
        Loading::Stopped(Stop::Read)
    }

    /// Asks for the elements of a hash whose expired fields this request is meant to remove.
    fn want_expired_fields(&self, waiter: &mut Waiter, state: &NodeState) {
        let key = waiter.admitted.target.shared_key();
        let deadline_ms = self.step_key(&key).and_then(|it| field_deadline_ms(it.held.as_ref()?));
        if deadline_ms.is_some_and(|deadline_ms| deadline_ms <= state.now.wall_ms) {
            waiter.wanted.add(&key, Want::Elements);
        }
    }

    /// Loads the step's smaller stubs too, as far as they fit.
    fn prefetch(&mut self, budget: &Budget, state: &mut NodeState) {
        for at in 0..self.key_reads.len() {
            let (step_key, bytes) = (&self.key_reads[at], self.key_reads[at].large_bytes());
            // Half of the memory stays free, so that an exclusive step has room for the collections that it needs.
            let is_cheap = (1..=PREFETCHED_BYTES_MAX).contains(&bytes)
                && self.memory.share.bytes + bytes <= state.options.step_bytes_max / 2;
            if is_cheap
                && !step_key.is_reserved
                && self.keys.lacks(step_key.target.key(), Want::Elements)
                && self.memory.reserve(bytes, budget, state)
            {
                self.load_elements(at, budget, state);
            }
        }
    }

    /// Gives a stub its elements from memory, or has it read again. Its memory must be reserved.
    fn load_elements(&mut self, at: usize, budget: &Budget, state: &mut NodeState) {
        let step_key = &mut self.key_reads[at];
        step_key.is_reserved = true;
        match step_key.held.as_ref().and_then(|held| state.store.large.filled(held)) {
            Some(header) => {
                self.load(at, Some(StoredObject { header, encoded: Bytes::new() }), budget, state);
            }
            None => self.memory.rereads.push(at),
        }
    }

    pub(super) fn load(
        &mut self,
        at: usize,
        mut stored: Option<StoredObject>,
        budget: &Budget,
        state: &mut NodeState,
    ) {
        self.memory.window.note(stored.as_ref().map_or(0, |it| it.encoded.len()));
        if self.key_reads[at].is_reserved {
            self.expiries.forget(at);
        }
        if let Some(StoredObject { header: Header::Collection(it), .. }) = &mut stored {
            let was_indexed = it.is_indexed();
            self.keep_or_drop_elements(at, it, budget, state);
            self.note_large(at, it, was_indexed, state);
        }
        let key = self.key_reads[at].target.shared_key();
        let kept_bytes_max = state.options.kept_bytes_max_of(&key);
        // A wide step may write a key that has expired since its programs ran.
        let mut wall_ms =
            if self.locks.has_parts || self.reads_locks_of(&key) { 0 } else { state.now.wall_ms };
        if let Some(StoredObject { header, .. }) = &stored {
            self.expiries.note(at, header, self.keys.events_need_reads());
            // A hash whose fields have all expired is loaded too, so that they can be removed. Commands do not see it.
            let has_room = self.memory.kept_bytes <= kept_bytes_max;
            wall_ms = if has_room && field_deadline_ms(header).is_some() { 0 } else { wall_ms };
        }
        let held =
            state.store.held(stored.as_ref(), wall_ms, &mut self.memory.kept_bytes, kept_bytes_max);
        if let Some(written) = self.kind.written().filter(|written| written.key == key) {
            written.note_read(stored.as_ref());
        }
        self.key_reads[at].held = stored.map(|stored| stored.header);
        self.keys.load(key, held);
    }
}
