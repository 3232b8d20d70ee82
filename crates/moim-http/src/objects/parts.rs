//! Reads and writes a very large collection as several records, so that no process holds all of it.
//!
//! A page has only the first part. The server keeps that state of the collection, which takes no memory but keeps its pages
//! on disk. All parts therefore show one moment, however long the client takes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_api::record::{self, KeyRecord, Part, ValueType, Version};
use moim_commands::acl::Rights;
use moim_commands::transfer::{Destination, FULL_PART, SavedPart, encode_part};
use moim_core::NamespaceId;
use moim_core::object::paged::{PagedVersion, attempt};
use moim_core::object::{Bitmap, Collection, Kind as CollectionKind};

use super::Scope;
use super::pages::read_pinned_part;
use super::read::unreadable;
use super::replace::{KeyWriter, NotWritten};
use crate::access::Caller;
use crate::document::RejectionReason;
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal};
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// A paged collection is read in parts if it would take more memory than this.
const WHOLE_BYTES_MAX: u64 = if cfg!(test) { 0 } else { 16 << 20 };

/// How long a state waits for the next request, and how long after its last part.
const IDLE_MAX: Duration = Duration::from_mins(10);
const REPEAT_MAX: Duration = Duration::from_secs(30);

/// The most states that a node keeps. Beyond that it drops the one that would expire first.
const STATES_MAX: usize = 1_024;

const TYPES: [(CollectionKind, ValueType); 6] = [
    (CollectionKind::Bitmap, ValueType::String),
    (CollectionKind::Hash, ValueType::Hash),
    (CollectionKind::Set, ValueType::Set),
    (CollectionKind::SortedSet, ValueType::SortedSet),
    (CollectionKind::List, ValueType::List),
    (CollectionKind::Stream, ValueType::Stream),
];

type States = RefCell<BTreeMap<(NamespaceId, u64), State>>;

/// The collections that clients are reading, by namespace and token.
#[derive(Debug, Default)]
pub(super) struct Readings(Rc<States>);

#[derive(Debug)]
struct State {
    key: Bytes,
    collection: Collection,
    /// The cut that has the elements, if the collection is a stub.
    cut: Option<u64>,
    /// The first rank of each part so far, and of the next one.
    starts: Vec<usize>,
    began: Instant,
    until: Instant,
    /// The clients that have not read the last part. They may be reading another key meanwhile.
    readers: usize,
}

/// Whether a page should have only the first part of this collection.
/// A long bitmap has parts too, because a namespace may reject it as one string.
pub(super) fn is_divided(site: &Site, scope: &Scope, key: &[u8], collection: &Collection) -> bool {
    let bytes_max = || {
        site.context
            .handle
            .view(|node| Some(node.namespaces().get(scope.id)?.usual_value_bytes_max()))
    };
    if !collection.has_elements() {
        true
    } else if collection.is_bitmap() {
        Some(whole_bytes(collection).saturating_add(key.len() as u64)) > bytes_max()
    } else {
        collection.is_paged() && whole_bytes(collection) > WHOLE_BYTES_MAX
    }
}

/// The memory that a collection takes while it becomes one record.
pub(super) fn whole_bytes(collection: &Collection) -> u64 {
    if !collection.is_bitmap() {
        return collection.size().memory_bytes();
    }
    let length = attempt(|| Bitmap::of(collection.unloaded().contents()).unwrap_or_default().len());
    length.unwrap_or(Bitmap::BYTES_MAX) as u64
}

impl Readings {
    /// Keeps a collection, and returns its first part.
    pub(super) async fn begin(
        &self,
        site: &Site,
        scope: &Scope,
        key: &[u8],
        collection: &Collection,
    ) -> Result<KeyRecord, Refusal> {
        let id = (scope.origin, (collection.digest() >> 64) as u64 ^ scope.cut.unwrap_or(0));
        self.keep(id, key, collection, scope.cut);
        self.read(id, 0, Some((site, scope))).await
    }

    fn keep(&self, id: (NamespaceId, u64), key: &[u8], collection: &Collection, cut: Option<u64>) {
        let mut states = self.0.borrow_mut();
        if states.is_empty() {
            tokio::task::spawn_local(drop_idle(Rc::downgrade(&self.0)));
        }
        let (starts, readers) = states
            .remove(&id)
            .map_or_else(|| (vec![0], 1), |known| (known.starts, known.readers + 1));
        if states.len() >= STATES_MAX
            && let Some((&first, _)) = states.iter().min_by_key(|(_, state)| state.until)
        {
            states.remove(&first);
        }
        let (key, collection) = (Bytes::copy_from_slice(key), collection.unloaded());
        let (began, until) = (Instant::now(), Instant::now() + IDLE_MAX);
        states.insert(id, State { key, collection, cut, starts, began, until, readers });
    }

    /// Renews the states that may wait for the client of `id`. An older state belongs to a client that has gone.
    fn renew_waiting(&self, id @ (namespace, _): (NamespaceId, u64)) {
        let mut states = self.0.borrow_mut();
        let Some(began) = states.get(&id).map(|state| state.began) else { return };
        for (_, state) in states.range_mut((namespace, 0)..=(namespace, u64::MAX)) {
            if state.readers > 0 && began <= state.began + IDLE_MAX {
                state.until = Instant::now() + IDLE_MAX;
            }
        }
    }

    /// The parts of a stub come from the node of `source`.
    async fn read(
        &self,
        id: (NamespaceId, u64),
        index: usize,
        source: Option<(&Site, &Scope)>,
    ) -> Result<KeyRecord, Refusal> {
        let start = |it: &State| {
            Some((it.key.clone(), it.collection.clone(), it.cut, *it.starts.get(index)?))
        };
        let (key, collection, cut, from) =
            self.0.borrow().get(&id).and_then(start).ok_or_else(gone)?;
        let (_, value_type) =
            TYPES.into_iter().find(|it| Some(it.0) == collection.kind()).ok_or_else(unexpected)?;
        let (written_ms, expires_ms) = (collection.written().millis(), collection.expires_ms());
        let (value, next) = match source.filter(|_| !collection.has_elements()) {
            Some((site, scope)) => {
                let scope = Scope { cut, ..scope.clone() };
                read_pinned_part(site, &scope, (&key, &collection), from).await?
            }
            None => encode(collection, from).await?,
        };
        if let Some(state) = self.0.borrow_mut().get_mut(&id) {
            state.readers = state.readers.saturating_sub(next.is_none().into());
            state.until = Instant::now()
                + if next.is_some() || state.readers > 0 { IDLE_MAX } else { REPEAT_MAX };
            state.starts.extend(next.filter(|_| state.starts.len() == index + 1));
        }
        if index > 0 {
            self.renew_waiting(id);
        }
        let part = Some(Part { token: id.1, index: index as u64, is_last: next.is_none() });
        Ok(KeyRecord {
            key,
            value_type,
            versions: vec![Version { value, written_ms, expires_ms, flags: 0 }],
            part,
        })
    }
}

async fn encode(collection: Collection, from: usize) -> Result<(Bytes, Option<usize>), Refusal> {
    let version = collection.base_version().cloned();
    let is_revoked = || version.as_ref().is_some_and(PagedVersion::is_revoked);
    let encode =
        move || attempt(|| encode_part(&collection.unloaded().contents(), from, FULL_PART));
    let encoded = tokio::task::spawn_blocking(encode).await.or(Err(unexpected()))?;
    encoded.map_err(|miss| if is_revoked() { gone() } else { unreadable(miss) })
}

/// Drops the states whose clients have gone, until none is left.
async fn drop_idle(states: Weak<States>) {
    loop {
        tokio::time::sleep(REPEAT_MAX).await;
        let Some(states) = states.upgrade() else { return };
        states.borrow_mut().retain(|_, state| state.until > Instant::now());
        if states.borrow().is_empty() {
            return;
        }
    }
}

fn gone() -> Refusal {
    Kind::Gone.because(
        "this node does not have the state of a large key that was being read in parts, for example because it has \
         restarted; run the command again",
    )
}

/// Answers `GET /v1/objects/{namespace}?part=TOKEN.INDEX`.
pub(super) async fn answer(site: &Site, caller: &Caller, scope: &Scope, part: &str) -> HttpResult {
    let parsed =
        part.split_once('.').and_then(|(token, index)| token.parse().ok().zip(index.parse().ok()));
    let why = "'part' must be the token of a record, a dot, and the index of a later part";
    let (token, index) = parsed.ok_or_else(|| Kind::BadRequest.because(why))?;
    let (readings, id) = (&site.transfers.readings, (scope.origin, token));
    let key = readings.0.borrow().get(&id).map(|state| state.key.clone()).ok_or_else(gone)?;
    caller.check(site, "a part of a key", |it| it.check_key(&key, Rights::READ))?;
    let room = site.gather()?;
    Ok(reply::body_in(
        room,
        record::MEDIA_TYPE,
        KeyRecord::encode_all(&[readings.read(id, index, Some((site, scope))).await?]),
    ))
}

impl KeyWriter<'_> {
    /// Writes one part. It has no effect if that part is already stored.
    pub(super) async fn put_part(
        &self,
        Part { token, index, is_last }: Part,
        version: &Version,
    ) -> Result<(), NotWritten> {
        let rejected = |why: &str| NotWritten::Rejected(RejectionReason::Other, why.to_owned());
        let destination = self.destination();
        if destination == Destination::MissingKey {
            return Err(rejected("a key in parts needs pages; lower node.paged_collection_bytes"));
        }
        let (kind, _) = TYPES
            .into_iter()
            .find(|it| it.1 == self.record.value_type)
            .ok_or_else(|| NotWritten::Failed(unexpected()))?;
        let part = SavedPart {
            kind,
            token,
            index,
            is_last,
            expires_ms: version.expires_ms,
            elements: &version.value,
        };
        let stored = self.run(vec![part.command(&self.record.key, destination)], None).await?;
        if stored.and_then(|parts| u64::try_from(parts).ok()).is_some_and(|parts| parts > index) {
            return Ok(());
        }
        let (found, _) = self.watch().await?;
        // Only a restore excludes other writers. Otherwise a complete value may be the old one.
        let is_complete = self.scope.is_restoring && !found.versions.is_empty();
        is_complete.then_some(()).ok_or_else(|| rejected("the earlier parts of the key are missing, or have expired or been evicted; send the key again"))
    }
}

#[cfg(test)]
mod tests {
    use moim_core::clock::{Dot, Hlc};
    use moim_core::object::{Author, Contents, Object, Stamp};

    use super::*;

    #[tokio::test]
    async fn a_key_is_kept_while_the_client_reads_an_earlier_key_of_its_page() {
        let mut list = Contents::new(CollectionKind::List);
        (0..=FULL_PART.elements).for_each(|_| list.insert_item(0, "job".into()));
        let author = Author {
            time: Hlc::from_millis(1),
            wall_ms: 0,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: true,
            kept: None,
            fresh: Dot::LAST.actor,
            writers_max: None,
        };
        let (list, readings) =
            (Collection::revise(None::<&Object>, &list, &author), Readings::default());
        let [first, second] = [1, 2].map(|token| (NamespaceId(0), token));
        tokio::task::LocalSet::new()
            .run_until(async {
                for id in [first, second] {
                    readings.keep(id, b"key", &list, None);
                    assert!(readings.read(id, 0, None).await.is_ok());
                }
                // Another client reads all of the second key.
                readings.keep(second, b"key", &list, None);
                assert!(readings.read(second, 1, None).await.is_ok());
                let now = Instant::now();
                readings.0.borrow_mut().get_mut(&second).unwrap().until = now;
                assert!(readings.read(first, 1, None).await.is_ok());
                assert!(readings.0.borrow()[&second].until >= now + IDLE_MAX);

                readings.0.borrow_mut().get_mut(&first).unwrap().began += 2 * IDLE_MAX;
                readings.0.borrow_mut().get_mut(&second).unwrap().until = now;
                assert!(readings.read(first, 1, None).await.is_ok());
                assert_eq!(readings.0.borrow()[&second].until, now, "a later backup keeps the key");
            })
            .await;
    }
}
