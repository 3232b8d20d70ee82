//! Prepares the writes of paged collections. Reading a page can fail, so all reads happen before a write begins.

use bytes::Bytes;
use moim_core::maps::SlabMap;
use moim_core::object::paged::{Allowance, Miss, PagedVersion, Rebuild, attempt};
use moim_core::object::{Collection, Header, JoinError, JoinResult, Object};
use moim_protocol::stored::StoredObject;
use moim_storage::Batch;

use super::Store;
use crate::pages::{self, Pages};

/// How long the result of a join waits for its write, in milliseconds.
const JOINED_MS: u64 = 5_000;

/// The result of a join that involves pages.
#[derive(Debug)]
pub(super) struct Joined {
    /// The digests of this node's copy and of the incoming object.
    inputs: (Option<u128>, u128),
    result: Collection,
    /// When it is dropped. The time is set at the end of the turn.
    until_mono_ms: Option<u64>,
}

impl Store {
    /// Adds the writes that `change` makes to this turn's batch.
    pub fn write_pages<R>(&mut self, change: impl FnOnce(&mut Pages, &mut Batch) -> R) -> R {
        let start = self.batch.len();
        let result = change(&mut self.pages, &mut self.batch);
        for write in &self.batch[start..] {
            self.batch_bytes += write.bytes() as u64;
            self.pages.note_write(self.next_batch, write);
        }
        result
    }

    /// Deletes garbage and evicts pages, at the end of a batch.
    pub(super) fn tidy_pages(&mut self, mono_ms: u64) {
        self.joined.retain(|_, it| *it.until_mono_ms.get_or_insert(mono_ms + JOINED_MS) > mono_ms);
        if !self.large.evicted_tails.is_empty() {
            self.end_evicted_tails();
        }
        for key in self.write_pages(|pages, writes| pages.tidy(mono_ms, writes)) {
            self.large.forget(&key);
        }
        self.large.evict_pages(mono_ms);
    }

    /// Writes the pages of evicted tails, so that the next reader need not replay them. Tails beyond the work of one turn stay.
    fn end_evicted_tails(&mut self) {
        let mut room = u32::from(self.pages.shape.tail_pages);
        for (key, stored) in std::mem::take(&mut self.large.evicted_tails) {
            if room > 0 && !self.joined.contains_key(&key) {
                room = room
                    .saturating_sub(stored.base_version().map_or(0, PagedVersion::unwritten_pages));
                self.write_pages(|pages, writes| pages.end_tail(&key, &stored, writes));
            }
        }
    }

    /// Writes the pages of a key's tail if possible, because another node will read the volume with this `root`. That node
    /// would need a round trip for each row of a replay.
    pub fn end_tail(&mut self, key: &Bytes, root: &[u8]) {
        if let Some(Header::Collection(stub)) = self.peek_header(key)
            && pages::prefix_of(key, &stub).is_some_and(|prefix| root.starts_with(&prefix))
            && let Ok(stored) = self.open(key, &stub)
            && let Some(written) = self.write_pages(|pages, out| pages.end_tail(key, &stored, out))
        {
            self.large.keep_stored(key, &written);
        }
    }

    /// Returns the collection of this node's paged stub, and caches it.
    pub fn open(&mut self, key: &Bytes, stub: &Collection) -> Result<Collection, Miss> {
        let is_stored =
            |it: &Collection| it.base_version().is_some_and(|it| pages::is_stored(it, stub));
        if let Some(whole) = self.large.find(stub.digest()).filter(is_stored) {
            return Ok(whole);
        }
        let whole = self.write_pages(|pages, writes| pages.open(key, stub, writes))?;
        self.large.keep_stored(key, &whole);
        Ok(whole)
    }

    /// Returns the collection of a stub, if it is this node's copy, is paged, and opens without waiting for the disk.
    pub fn open_at_once(&mut self, key: &Bytes, stub: &Collection) -> Option<Collection> {
        let Some(Header::Collection(own)) = self.peek_header(key) else { return None };
        if own.digest() != stub.digest() || !own.location()?.is_paged {
            return None;
        }
        self.large.note_use(key);
        let mut allowance = Allowance::deferring(self.pages.shape.turn_bytes.max(1));
        allowance.attempt(|| self.open(key, &own)).ok()?.ok()
    }

    /// Gives the result of a client's read its elements, if [`Self::open_at_once`] succeeds. The client's node then needs no step.
    #[inline]
    pub fn open_for_read(&mut self, key: &Bytes, stored: &mut StoredObject) {
        if let Some(whole) = stored.header.stub().and_then(|stub| self.open_at_once(key, stub)) {
            stored.header = Header::Collection(whole);
        }
    }

    /// Returns the version from which to build `wanted`: that of this node's stub, or an empty one if they share nothing.
    pub fn start_for(
        &mut self,
        key: &Bytes,
        own: Option<&Collection>,
        wanted: &Collection,
    ) -> Result<PagedVersion, Miss> {
        let is_usable = |prefix: Bytes| !self.pages.is_being_renamed(&prefix);
        let start = match own.filter(|own| {
            pages::prefix_of(key, own).is_some_and(is_usable) && own.shares_writer_with(wanted)
        }) {
            Some(own) => self.open(key, own)?.base_version().cloned().ok_or(Miss::Unreadable)?,
            None => self.create_volume(key),
        };
        if self.pages.replaces_rows_of(wanted) {
            start.volume().allow_any_size();
        }
        Ok(start)
    }

    /// Returns an empty volume for a fetched collection of a consistent group. It is not part of the group's rows.
    pub fn create_local_volume(&mut self, key: &[u8]) -> PagedVersion {
        // The first local id is that of the group's archive.
        let number = moim_core::fingerprint(&self.rows.next_id().to_be_bytes()).max(1);
        self.pages.create(key, moim_protocol::keyspace::LOCAL_ROWS | u128::from(number))
    }

    /// Returns the empty version of a new volume.
    pub fn create_volume(&mut self, key: &Bytes) -> PagedVersion {
        self.pages.create(key, self.rows.next_id())
    }

    /// Applies the delta of a write to the stored pages of `key`, if the write was made from that state. The result then
    /// shares those pages, even if the write already had its elements in another form.
    pub fn apply_to_pages(
        &mut self,
        key: &Bytes,
        own: &Collection,
        write: &mut StoredObject,
    ) -> Option<()> {
        pages::prefix_of(key, own)?;
        let object = Object::decode(write.encoded.clone()).ok()?;
        let stub = object.stub().filter(|it| {
            it.digest_before_delta() == Some(own.digest()) && it.digest() == write.header.digest()
        })?;
        let before = self.open(key, own).ok()?;
        let whole = attempt(|| self.large.finish(stub.apply_delta(|_| Some(before))?)).ok()??;
        write.header = Header::Collection(whole);
        Some(())
    }

    /// Lets each renamed collection in a group of writes take over the pages of its old key, if the group replaces that key.
    /// Any other renamed collection is copied. The caller must end with [`Pages::end_renames`] before the batch ends.
    pub fn begin_renames(&mut self, writes: &mut [(&Bytes, &mut StoredObject)]) {
        let mut replaced = SlabMap::new();
        for &mut (key, ref write) in &mut *writes {
            let (Some(held), new) = (self.peek_header(key), &write.header) else { continue };
            if let Some(own) = held.large().filter(|_| new.covers(&held) && !held.covers(new)) {
                let base =
                    new.large().filter(|it| !it.is_renamed()).and_then(Collection::base_version);
                if base.map(|it| it.volume().prefix()) != pages::prefix_of(key, own).as_ref() {
                    replaced.insert(own.digest(), (key, own.clone()));
                }
            }
        }
        for (key, write) in writes
            .iter_mut()
            .filter(|(_, it)| it.header.large().is_some_and(Collection::is_renamed))
        {
            let source = Object::decode(write.encoded.clone())
                .ok()
                .and_then(|it| it.stub()?.digest_before_delta());
            let Some((old_key, own)) = source.and_then(|digest| replaced.remove(&digest)) else {
                continue;
            };
            let is_current = write
                .header
                .large()
                .is_some_and(|it| pages::is_renamed_from(it, &own) && it.writable_base().is_some());
            if is_current || self.apply_to_pages(old_key, &own, write).is_some() {
                self.pages.begin_rename(old_key, &own, key);
            }
        }
    }

    /// Returns an equal collection that can be written as pages in place of the stub `own`, without a further read.
    /// `bytes_max` limits the work of copying it.
    pub fn writable(
        &mut self,
        key: &Bytes,
        own: Option<&Collection>,
        new: &Collection,
        bytes_max: u64,
    ) -> Result<Collection, Miss> {
        if new.base_version().is_some_and(|base| self.pages.can_follow(key, own, base)) {
            attempt(|| new.update_indexes())?;
            if new.writable_base().is_some() {
                return Ok(new.clone());
            }
        }
        let start = self.start_for(key, own, new)?;
        attempt(|| Rebuild::copy(start, new).finish_within(bytes_max))
    }

    /// Joins `incoming` into this node's copy `held`, if that involves pages and gives a collection to write. Both must have
    /// their elements at hand. A collection becomes paged only if `may_convert` is set. After a miss, the caller must
    /// compute the result in steps, and pass it to [`Self::keep_joined`]. A new collection of up to `at_once_bytes` needs
    /// no steps, which would take three times as long.
    pub(crate) fn join_paged(
        &mut self,
        key: &Bytes,
        held: Option<&Header>,
        incoming: &Header,
        (may_convert, at_once_bytes): (bool, u64),
    ) -> Result<Option<Collection>, Miss> {
        let (own, shape) = (held.and_then(Header::large), self.pages.shape);

        let needs_pages = |it: &Collection| {
            it.is_paged() || (may_convert && it.can_be_large() && shape.is_paged(it.size(), false))
        };
        let filled = held.and_then(|held| self.large.filled(held));
        let held = filled.as_ref().or(held);
        let replaces_rows = may_convert && self.pages.replaces_rows() && incoming.large().is_some();
        if !replaces_rows
            && !own.and_then(Collection::location).is_some_and(|it| it.is_paged)
            && !held.into_iter().chain([incoming]).filter_map(Header::large).any(needs_pages)
        {
            return Ok(None);
        }
        let inputs = (held.map(Header::digest), incoming.digest());
        let is_valid = |it: &&Joined| {
            it.inputs == inputs && !it.result.base_version().is_some_and(PagedVersion::is_revoked)
        };
        let is_remnant = |it: &Header| matches!(it, Header::Collection(it) if it.is_remnant() && !it.is_shrunk());
        // A remnant has the digest of its collection. Only a shrunk one can need a long merge.
        let known = self.joined.get(key).filter(is_valid).filter(|_| !is_remnant(incoming));
        let mut result = match known {
            Some(known) => known.result.clone(),
            None => match (
                held.map_or(Ok(JoinResult::Incoming), |it| it.join(incoming)),
                incoming.large(),
            ) {
                (Ok(JoinResult::Incoming), Some(new)) => new.clone(),
                (Ok(JoinResult::Merged(Object::Collection(both))), _) => both,
                (Err(JoinError::NeedsElements), _) => return Err(Miss::TooLarge),
                _ => return Ok(None),
            },
        };
        if self.pages.holds_writes(key) {
            return Err(Miss::Later);
        }
        if needs_pages(&result) || (replaces_rows && result.is_large()) {
            let is_new = own.is_none() && !result.is_paged();
            let is_at_once = is_new && result.size().memory_bytes() <= at_once_bytes;
            let bytes_max = if is_at_once { u64::MAX } else { shape.turn_bytes };
            result = self.writable(key, own, &result, bytes_max)?;
        }
        self.keep_joined(key, inputs, result.clone());
        Ok(Some(result))
    }

    /// Keeps the result of joining the objects with these digests, until the key is written.
    pub fn keep_joined(&mut self, key: &Bytes, inputs: (Option<u128>, u128), result: Collection) {
        self.joined.insert(key.clone(), Joined { inputs, result, until_mono_ms: None });
    }
}
