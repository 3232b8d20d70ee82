//! One write of one key.

use bytes::Bytes;

use crate::clock::{Dot, Hlc};

/// What a write left behind: with `()` for its bytes, only whether there is a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<V = Bytes> {
    /// Opaque bytes.
    Value(V),
    /// A tombstone.
    Deleted,
    /// The value expired and was given back; the header stays (INV-7).
    Dropped,
}

/// When a write was made, and which it is: no two writes share one, and all are ordered by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// In hybrid time.
    pub written: Hlc,
    /// Tells apart what was written in the same moment.
    pub dot: Dot,
}

/// An immutable version of a value, with its figures; with `()` for the value, only those.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<V = Bytes> {
    /// When it was written, in hybrid time. Users see its 64 bits as the version number.
    pub written: Hlc,
    /// Which write it is.
    pub dot: Dot,
    /// When the key came into being, in Unix milliseconds, as far as the coordinator knew. A tombstone that deleted nothing
    /// keeps something else here: see [`Version::unchanged_since`].
    pub created_ms: u64,
    /// The absolute deadline in Unix milliseconds, 0 for none. Whoever serves a read judges it; nothing is sent.
    pub expires_ms: u64,
    /// The value, or what became of it.
    pub content: Content<V>,
    /// In `lww`, the independent write that this one goes back to, if it is a *revision*: one that was decided on the
    /// strength of the version that it replaces (`EXPIRE`, `INCR`, `SET NX`). `None` if it is independent itself. Boxed,
    /// because most are.
    pub base: Option<Box<Stamp>>,
}

/// Set in `created_ms` of a tombstone that deleted nothing. No time in milliseconds or in hybrid time has this bit.
const DELETED_NOTHING: u64 = 1 << 63;

impl<V> Version<V> {
    /// If this tombstone deleted nothing, the time of the last write that did change the key; zero if none was known.
    pub fn unchanged_since(&self) -> Option<Hlc> {
        let is_marked = self.value().is_none() && self.created_ms & DELETED_NOTHING != 0;
        is_marked.then(|| Hlc::from_u64(self.created_ms & !DELETED_NOTHING))
    }

    /// Marks a tombstone as one that deleted nothing, because the key has been missing since this write.
    pub fn mark_unchanged(&mut self, since: Hlc) {
        debug_assert!(self.value().is_none(), "only a deletion can leave a key unchanged");
        self.created_ms = since.as_u64() | DELETED_NOTHING;
    }

    /// When the key came into being, in Unix milliseconds. For a tombstone that deleted nothing, when it was written.
    pub fn creation_ms(&self) -> u64 {
        if self.unchanged_since().is_some() { self.written.millis() } else { self.created_ms }
    }

    /// When it was written, and which write it is.
    pub fn stamp(&self) -> Stamp {
        Stamp { written: self.written, dot: self.dot }
    }

    /// The independent write that it goes back to, which is itself unless it is a revision.
    pub fn base(&self) -> Stamp {
        self.base.as_deref().copied().unwrap_or_else(|| self.stamp())
    }

    /// All of it but the value.
    pub fn header(&self) -> Version<()> {
        self.with_value(|| ())
    }

    /// The same with another value, if it has one.
    pub(super) fn with_value<W>(&self, value: impl FnOnce() -> W) -> Version<W> {
        let Self { written, dot, created_ms, expires_ms, .. } = *self;
        let content = match self.content {
            Content::Value(_) => Content::Value(value()),
            Content::Deleted => Content::Deleted,
            Content::Dropped => Content::Dropped,
        };
        Version { written, dot, created_ms, expires_ms, content, base: self.base.clone() }
    }

    /// The same version with its value given back.
    #[must_use]
    pub fn without_value(&self) -> Version {
        let Self { written, dot, created_ms, expires_ms, .. } = *self;
        let (content, base) = (Content::Dropped, self.base.clone());
        Version { written, dot, created_ms, expires_ms, content, base }
    }

    /// Whether it was decided on the strength of the version that it replaces.
    pub fn is_revision(&self) -> bool {
        self.base.is_some()
    }

    /// Whether `lww` chooses this version when it meets `other`.
    pub fn outranks(&self, other: &Self) -> bool {
        self.precedence() > other.precedence()
    }

    /// The value, if there is one, expired or not.
    pub fn value(&self) -> Option<&V> {
        match &self.content {
            Content::Value(value) => Some(value),
            Content::Deleted | Content::Dropped => None,
        }
    }

    /// Whether the deadline has passed at `wall_ms`.
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= wall_ms
    }

    /// Whether a reader may see the value at `wall_ms`.
    pub fn is_live(&self, wall_ms: u64) -> bool {
        self.value().is_some() && !self.is_expired(wall_ms)
    }

    /// The order in which `lww` chooses: by the independent write that a version goes back to, so that no revision of what
    /// came before outranks a newer one, however late it is; then by its own stamp; then the copy whose value is already gone.
    pub(super) fn precedence(&self) -> (Stamp, Stamp, bool) {
        (self.base(), self.stamp(), matches!(self.content, Content::Dropped))
    }
}
