//! A version: the result of one write to one key, with its timestamp, expiry and value.

use bytes::Bytes;

use super::ItemMeta;
use crate::NodeId;
use crate::clock::{Actor, Dot, Epoch, Hlc};

/// The content of a version. With `V = ()`, it records only whether there is a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<V = Bytes> {
    /// Opaque bytes.
    Value(V),
    /// A tombstone.
    Deleted,
    /// The value expired and its space was reclaimed. The header stays (INV-7).
    Dropped,
}

/// The time and identity of a write. Stamps are unique and put all writes in a total order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The hybrid timestamp.
    pub written: Hlc,
    /// Distinguishes writes that have the same timestamp.
    pub dot: Dot,
}

impl Stamp {
    pub(super) fn moment(self) -> Moment {
        (self.written, self.dot.actor.node)
    }

    /// Returns the lowest stamp above this one. No write has it, because an actor's next write has a later time.
    #[must_use]
    pub(super) fn next(self) -> Self {
        let Self { written, dot } = self;
        if dot.counter < Dot::COUNTER_MAX {
            return Self { written, dot: Dot { counter: dot.counter + 1, ..dot } };
        }
        let actor = Actor { node: NodeId(0), epoch: Epoch { run: 0, serial: 0 } };
        Self { written: written.next(), dot: Dot { actor, counter: 1 } }
    }

    /// Whether this base stands for that write. A string's base is raised slightly when it becomes a bitmap in blocks.
    pub fn is_based_on(self, write: Self) -> bool {
        (self.written, self.dot.actor) == (write.written, write.dot.actor) && self >= write
    }
}

/// Identifies a write by its time and node.
pub(super) type Moment = (Hlc, NodeId);

/// The earlier writes by which a revision ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ancestors {
    /// The independent write that the revision derives from.
    pub base: Stamp,
    /// For a *refresh*, the write that last changed the value. A refresh changes only the deadline.
    /// A refresh of version 0.5.0 lacks this stamp, and ranks like a change of the value.
    pub changed: Option<Stamp>,
}

impl From<Stamp> for Box<Ancestors> {
    fn from(base: Stamp) -> Self {
        Self::new(Ancestors { base, changed: None })
    }
}

/// The order of the writes to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The base comes first, so a revision never undoes a newer independent write.
    pub(super) base: Stamp,
    /// The last change of the value comes next, so a refresh never undoes a newer change.
    pub(super) changed: Moment,
    pub(super) own: Stamp,
}

impl Rank {
    /// Returns the rank of a write that changes the value. Such writes rank by their two stamps.
    pub(super) fn of_change(base: Stamp, own: Stamp) -> Self {
        Self { base, changed: own.moment(), own }
    }

    pub(super) fn of<V>(version: &Version<V>) -> Self {
        Self { base: version.base(), changed: version.changed().moment(), own: version.stamp() }
    }

    pub(super) fn is_refresh(self) -> bool {
        self.changed != self.own.moment()
    }
}

/// An immutable version of a value, with its metadata. With `V = ()`, it holds only the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<V = Bytes> {
    /// The hybrid timestamp of the write. Users see its 64 bits as the version number.
    pub written: Hlc,
    /// Identifies the write.
    pub dot: Dot,
    /// When the key was created, as far as the coordinator knew, in Unix milliseconds. A tombstone that deleted nothing
    /// uses this field differently: see [`Version::unchanged_since`].
    pub created_ms: u64,
    /// The expiry deadline in Unix milliseconds, or 0 for none. The node that serves a read checks it, so expiry needs
    /// no messages.
    pub expires_ms: u64,
    /// The value, or the reason that there is none.
    pub content: Content<V>,
    /// In `lww`, the writes that a *revision* derives from. A revision is a write whose result depends on
    /// the version that it replaces, such as `EXPIRE`, `INCR` or `SET NX`. The field is `None` for an independent
    /// write, and is boxed because most writes are independent.
    pub base: Option<Box<Ancestors>>,
    /// The value's Memcached flags and nonce. Siblings and versions without a value have none.
    pub item: ItemMeta,
}

/// A flag in `created_ms` that marks a tombstone that deleted nothing. No real wall or hybrid time has this bit set.
const DELETED_NOTHING: u64 = 1 << 63;

impl<V> Version<V> {
    /// If this tombstone deleted nothing, returns the time of the last write that did change the key, or zero if none
    /// was known.
    pub fn unchanged_since(&self) -> Option<Hlc> {
        let is_marked = self.value().is_none() && self.created_ms & DELETED_NOTHING != 0;
        is_marked.then(|| Hlc::from_u64(self.created_ms & !DELETED_NOTHING))
    }

    /// Marks a tombstone as having deleted nothing, because the key has been absent since the write at `since`.
    pub fn mark_unchanged(&mut self, since: Hlc) {
        debug_assert!(self.value().is_none(), "only a deletion can leave a key unchanged");
        self.created_ms = since.as_u64() | DELETED_NOTHING;
    }

    /// Returns when the key was created, in Unix milliseconds. For a tombstone that deleted nothing, returns its write
    /// time.
    pub fn creation_ms(&self) -> u64 {
        if self.unchanged_since().is_some() { self.written.millis() } else { self.created_ms }
    }

    /// Returns the timestamp and dot of the write.
    pub fn stamp(&self) -> Stamp {
        Stamp { written: self.written, dot: self.dot }
    }

    /// Returns the stamp of the independent write that a revision derives from, or the version's own stamp otherwise.
    pub fn base(&self) -> Stamp {
        self.base.as_ref().map_or_else(|| self.stamp(), |it| it.base)
    }

    /// Returns the stamp of the write that last changed or deleted the value.
    pub fn changed(&self) -> Stamp {
        self.base.as_ref().and_then(|it| it.changed).unwrap_or_else(|| self.stamp())
    }

    /// Whether the write is marked as a change of only the deadline.
    pub fn is_refresh(&self) -> bool {
        self.base.as_ref().is_some_and(|it| it.changed.is_some())
    }

    /// Returns the version without its value.
    pub fn header(&self) -> Version<()> {
        self.with_value(|| ())
    }

    /// Returns a copy in which the value, if there is one, is replaced by the result of `value`.
    pub(super) fn with_value<W>(&self, value: impl FnOnce() -> W) -> Version<W> {
        let Self { written, dot, created_ms, expires_ms, item, .. } = *self;
        let content = match self.content {
            Content::Value(_) => Content::Value(value()),
            Content::Deleted => Content::Deleted,
            Content::Dropped => Content::Dropped,
        };
        Version { written, dot, created_ms, expires_ms, content, base: self.base.clone(), item }
    }

    /// Returns a copy whose content is [`Content::Dropped`].
    #[must_use]
    pub fn without_value(&self) -> Version {
        let Self { written, dot, created_ms, expires_ms, .. } = *self;
        let (content, base) = (Content::Dropped, self.base.clone());
        Version { written, dot, created_ms, expires_ms, content, base, item: ItemMeta::NONE }
    }

    /// Whether the write depended on the version that it replaced.
    pub fn is_revision(&self) -> bool {
        self.base.is_some()
    }

    /// Whether this is the tombstone of an eviction, which outranks every write up to its time.
    pub fn is_eviction(&self) -> bool {
        self.dot == Dot::LAST && self.value().is_none()
    }

    /// Whether this version wins over `other` under `lww`.
    pub fn outranks(&self, other: &Self) -> bool {
        self.precedence() > other.precedence()
    }

    /// Returns the value, if there is one, even if it has expired.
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

    /// Whether the version has a value that has not expired at `wall_ms`.
    pub fn is_live(&self, wall_ms: u64) -> bool {
        self.value().is_some() && !self.is_expired(wall_ms)
    }

    /// Returns the key by which `lww` picks a winner. Between copies of the same version, the one
    /// whose value has been dropped wins.
    pub(super) fn precedence(&self) -> (Rank, bool) {
        (Rank::of(self), matches!(self.content, Content::Dropped))
    }
}
