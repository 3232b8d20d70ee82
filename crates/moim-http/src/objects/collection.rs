//! Writes the collection of a record, so that readers never see a part of it.
//!
//! | The value | How it is written | Meanwhile, readers see |
//! |---|---|---|
//! | is small | with one `RESTORE` | the old value |
//! | differs little from the old one | as changes, in one write | the old value |
//! | replaces a value, and fits into one write | as one part | the old value |
//! | is larger, or is for a missing key | in parts | the old value, or that the key is missing |
//!
//! [`moim_commands::transfer`] explains why parts are safe to repeat.
//!
//! Parts collect in an unlisted key that expires, and the last part renames that key. A restore
//! into an empty namespace writes the key itself, with a mark that hides it until its last part.

use moim_api::record::Version;
use moim_commands::payload::{self, DumpError};
use moim_commands::transfer::{Destination, Elements, Parts, SUPERSEDED};
use moim_commands::{Content, Kind as CollectionKind, OwnedArguments};
use moim_core::object::{Collection, Size};
use moim_protocol::api::Failure;
use moim_protocol::namespace::PAIR_BYTES_MAX;

use super::pages::read_whole;
use super::replace::{KeyWriter, NotWritten};
use crate::document::RejectionReason;
use crate::operation::unexpected;
use crate::problem::Kind;

/// A larger payload is decoded on another thread.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// The size up to which a collection takes one `RESTORE`. Unit tests use lower limits here and below.
const SMALL: Size = Size { elements: if cfg!(test) { 64 } else { 4_096 }, bytes: 1 << 20 };

/// The size at which a part is full.
const PART: Size = Size { elements: if cfg!(test) { 128 } else { 4_096 }, bytes: 2 << 20 };

/// The most that one write replaces or changes.
const ONE_WRITE: Size = Size { elements: if cfg!(test) { 256 } else { 1 << 17 }, bytes: 8 << 20 };

/// A restore accepts a collection of this many times the memory limit. Merges and deliveries can exceed that limit.
const RESTORED_LIMITS_MAX: u64 = 4;

/// The bytes by which the pending entries of a stream may exceed the memory limit.
const DELIVERY_BYTES_MAX: u64 = 16 << 20;

/// A decoded record.
enum Plan {
    Small,
    Large(Elements, Parts),
}

fn fits(content: &Content, limit: Size) -> bool {
    content.elements() as u64 <= limit.elements && content.bytes() as u64 <= limit.bytes
}

fn is_within(size: Size, limit: Size) -> bool {
    size.elements <= limit.elements && size.bytes <= limit.bytes
}

/// Runs work that takes time in proportion to a collection on another thread.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NotWritten> {
    tokio::task::spawn_blocking(work).await.map_err(|_panicked| NotWritten::Failed(unexpected()))
}

impl KeyWriter<'_> {
    pub(super) async fn put_collection(&self, version: &Version) -> Result<(), NotWritten> {
        let limit_bytes = self.site.context.handle.view(|it| it.options().collection_bytes_max);
        let allowed_bytes = if self.scope.is_restoring {
            limit_bytes.saturating_mul(RESTORED_LIMITS_MAX)
        } else {
            limit_bytes
        };
        let owned = version.clone();
        let decode = move || plan(&owned, allowed_bytes);
        let is_inline = version.value.len() <= INLINE_BYTES_MAX;
        let plan = if is_inline { decode() } else { in_background(decode).await? };
        match plan.map_err(|error| bad_payload(error, limit_bytes))? {
            Plan::Small => self.run(vec![restore(&self.record.key, version)], None).await.map(drop),

            Plan::Large(elements, parts) => {
                Box::pin(self.put_large(elements, parts, version.expires_ms)).await
            }
        }
    }

    /// Whether a string is stored as a bitmap in blocks, because no pair limit allows it.
    pub(super) fn is_bitmap(&self, version: &Version) -> bool {
        (self.record.key.len() + version.value.len()) as u64 > PAIR_BYTES_MAX && version.flags == 0
    }

    pub(super) async fn put_bitmap(&self, version: &Version) -> Result<(), NotWritten> {
        let string = version.value.clone();
        let divide = move || Elements::of_bitmap(&string).map(|it| (it.parts(PART), it));
        let (parts, elements) =
            in_background(divide).await?.ok_or_else(|| NotWritten::Failed(unexpected()))?;
        self.put_large(elements, parts, version.expires_ms).await
    }

    async fn put_large(
        &self,
        mut elements: Elements,
        parts: Parts,
        expires_ms: u64,
    ) -> Result<(), NotWritten> {
        let key = &self.record.key;
        let pair_bytes = key.len() as u64 + elements.largest_bytes();
        let limit_bytes = self.pair_bytes_max();
        if pair_bytes > limit_bytes {
            return Err(self.not_written(&Failure::TooLarge { pair_bytes, limit_bytes }));
        }
        if elements.has_expired(self.site.context.handle.now().wall_ms) {
            return self.delete().await;
        }
        let (found, guard) = self.watch().await?;
        if let Some(old) = self.with_elements(found.collection, &elements).await {
            let key = key.clone();
            let compare = move || {
                let changes = moim_core::object::paged::attempt(|| {
                    elements.changes(&key, &old.unloaded().contents(), ONE_WRITE, expires_ms)
                })
                .ok()
                .flatten();
                (elements, changes)
            };
            let changes;
            (elements, changes) = in_background(compare).await?;
            // If the key has changed since it was read, the whole value is written.
            if let Some(changes) = changes
                && self.run(vec![changes], Some(guard)).await? == Some(1)
            {
                return Ok(());
            }
        }
        if !found.versions.is_empty() && is_within(elements.size(), ONE_WRITE) {
            let whole = elements.parts(Size { elements: u64::MAX, bytes: u64::MAX });
            return self.put_parts(&elements, &whole, expires_ms, Destination::Key).await;
        }
        let destination = self.destination();
        if destination == Destination::MissingKey && !found.versions.is_empty() {
            let why = format!(
                "the key has a value, and replacing it with more than {} elements or {} bytes needs paged collections; \
                 lower node.paged_collection_bytes, or delete the key first",
                ONE_WRITE.elements, ONE_WRITE.bytes
            );
            return Err(NotWritten::Rejected(RejectionReason::TooLarge, why));
        }
        self.put_parts(&elements, &parts, expires_ms, destination).await
    }

    /// Chooses where the parts of a value collect.
    pub(super) fn destination(&self) -> Destination {
        let has_pages = |node: &dyn moim_protocol::NodeApi| {
            node.options().pages.paged_bytes < node.options().collection_bytes_max
        };
        if self.scope.is_restoring {
            // The namespace has no older data. The parts must not expire, because a restore continues after any pause.
            Destination::Key
        } else if self.site.context.handle.view(has_pages) {
            Destination::Staging
        } else {
            Destination::MissingKey
        }
    }

    /// Reads the elements of the key's collection, if few changes may turn it into `new`.
    async fn with_elements(&self, old: Option<Collection>, new: &Elements) -> Option<Collection> {
        let old = old.filter(|old| old.kind() == Some(new.kind()))?;
        if old.size().elements.abs_diff(new.size().elements) > ONE_WRITE.elements
            || old.size().bytes > 2 * (new.size().bytes + ONE_WRITE.bytes)
        {
            return None;
        }
        if old.has_elements() {
            return Some(old);
        }
        let found = read_whole(self.site, self.scope, &self.record.key, true).await.ok()??;
        found.collection.filter(|whole| whole.digest() == old.digest() && whole.has_elements())
    }

    /// Writes the parts that are not stored yet, until the batch's time is over.
    async fn put_parts(
        &self,
        elements: &Elements,
        parts: &Parts,
        expires_ms: u64,
        destination: Destination,
    ) -> Result<(), NotWritten> {
        let (mut next, mut has_progressed) = (0, false);
        while next < parts.count() {
            let unfinished = move || {
                let why =
                    format!("{next} of the {} parts of a large key are written", parts.count());
                NotWritten::Stopped(Kind::Unfinished.because(why))
            };
            if has_progressed && self.scope.is_out_of_time() {
                return Err(unfinished());
            }
            let part: OwnedArguments =
                elements.part(&self.record.key, parts, next, expires_ms, destination);
            let stored = match self.run(vec![part], None).await {
                Err(NotWritten::Failed(_)) if has_progressed => return Err(unfinished()),
                result => result?.unwrap_or(SUPERSEDED),
            };
            let stored = usize::try_from(stored).map_err(|_negative| NotWritten::superseded())?;
            // The reply to the first part may only tell where an earlier request has stopped.
            has_progressed |= next > 0;
            next = stored;
        }
        Ok(())
    }
}

/// The command that replaces a key with a version.
fn restore(key: &[u8], version: &Version) -> OwnedArguments {
    let deadline = version.expires_ms.min(i64::MAX.unsigned_abs()).to_string();
    let words: [&[u8]; 6] =
        [b"restore", key, deadline.as_bytes(), &version.value, b"absttl", b"replace"];
    OwnedArguments::of(&words)
}

fn plan(version: &Version, allowed_bytes: u64) -> Result<Plan, DumpError> {
    // The decoder counts at least 16 bytes for each word of a stream's entry, and a stored word can take fewer.
    let decoded_bytes_max = usize::try_from(allowed_bytes.saturating_mul(2)).unwrap_or(usize::MAX);
    let content = payload::decode(&version.value, decoded_bytes_max).content?;
    if fits(&content, SMALL) || matches!(content, Content::String(_)) {
        return Ok(Plan::Small);
    }
    let elements = Elements::of(content).ok_or(DumpError::Type)?;
    let extra_bytes = match elements.kind() {
        CollectionKind::Stream => allowed_bytes.min(DELIVERY_BYTES_MAX),
        _ => 0,
    };
    if elements.size().memory_bytes() > allowed_bytes.saturating_add(extra_bytes) {
        return Err(DumpError::TooLong);
    }
    let parts = elements.parts(PART);
    Ok(Plan::Large(elements, parts))
}

fn bad_payload(error: DumpError, bytes_max: u64) -> NotWritten {
    let (reason, why) = match error {
        DumpError::Checksum | DumpError::Content => {
            (RejectionReason::Malformed, "the value is not a valid payload of DUMP".to_owned())
        }
        DumpError::Type => (
            RejectionReason::Type,
            "Moim stores only strings, hashes, lists, sets, sorted sets and streams".to_owned(),
        ),
        DumpError::TooLong => (
            RejectionReason::TooLarge,
            format!(
                "one collection may take {bytes_max} bytes of memory, and this one takes more; raise \
                 node.memory_bytes on all servers"
            ),
        ),
    };
    NotWritten::Rejected(reason, why)
}
