//! The summary of a stored object: all that listings, counts, repair, the sweep and eviction need
//! to know about it. Tables store summaries apart from the values, so that work reads no values.
//!
//! A summary depends only on the object's bytes, and is never sent to a peer.
//!
//! | file | contents |
//! |---|---|
//! | `encoding` | the bytes of a summary |
//! | `rule` | the functions with which the storage engine describes an entry |
//! | `read` | reading a page of summaries |

mod encoding;
mod read;
mod rule;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::{Collection, Header, ItemMeta, Kind, Version};
use smallvec::SmallVec;

pub use self::read::SummaryRead;
pub use self::rule::{DUE_CLOCK_PAIRS, SUMMARY_RULE};
use crate::keyspace;
use crate::limits::{EvictionTime, latest_time};

/// The kind of an object, with the facts that only this kind has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One version.
    Lww,
    /// A collection or a counter.
    Collection {
        /// The type, or `None` if there are no elements.
        kind: Option<Kind>,
        /// Whether the object is the stub of a large collection.
        is_large: bool,
        /// When the last field of a hash expires, in Unix milliseconds, or 0 for never.
        fields_end_ms: u64,
    },
    /// Concurrent versions.
    Siblings {
        /// The number of pairs in the vector clock.
        pairs: usize,
        /// The object's digest.
        digest: u128,
    },
}

/// See the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The kind of the object.
    pub form: Form,
    /// The length of the encoded object.
    pub object_bytes: u64,
    /// The timestamp of the newest write.
    pub written: Hlc,
    /// See [`latest_time`].
    pub latest: Hlc,
    /// Whether a consistent group has written the object.
    pub is_logged: bool,
    /// The stamp, deadline and content of each version, and the bytes of its value. A collection
    /// has one version, whose bytes include the head and all elements.
    pub versions: SmallVec<(Version<()>, u64), 1>,
    /// The encoded object, if it is small enough to be stored as its own summary.
    pub whole: Option<Bytes>,
}

impl Summary {
    /// Describes an object whose encoding has this length.
    pub fn of(object: &Header, object_bytes: usize) -> Self {
        let form = match object {
            Header::Lww(_) => Form::Lww,
            Header::Collection(it) => Form::Collection {
                kind: it.kind(),
                is_large: it.is_large(),
                fields_end_ms: fields_end_ms(it),
            },
            Header::Siblings(it) => {
                Form::Siblings { pairs: it.context().len(), digest: object.digest() }
            }
        };
        let value_bytes = |at: usize| match object {
            Header::Lww(version) => object_bytes.saturating_sub(version.header_bytes()) as u64,
            Header::Collection(_) => {
                object.large().map_or(0, |it| it.size().bytes).wrapping_add(object_bytes as u64)
            }
            Header::Siblings(it) => it.versions()[at].value().map_or(0, Bytes::len) as u64,
        };
        let versions = object.version_headers().enumerate().map(|(at, version)| {
            (
                Version { created_ms: 0, base: None, item: ItemMeta::NONE, ..version },
                value_bytes(at),
            )
        });
        Self {
            form,
            object_bytes: object_bytes as u64,
            written: object.written(),
            latest: latest_time(object),
            is_logged: keyspace::is_logged(object),
            versions: versions.collect(),
            whole: None,
        }
    }

    /// Returns all versions. They lack their bases, so they must not be ranked.
    pub fn version_headers(&self) -> impl Iterator<Item = &Version<()>> {
        self.versions.iter().map(|(version, _)| version)
    }

    /// Whether the object keeps concurrent versions.
    pub fn is_siblings(&self) -> bool {
        matches!(self.form, Form::Siblings { .. })
    }

    /// Returns the object's digest.
    pub fn digest(&self) -> u128 {
        match self.form {
            Form::Lww => Header::Lww(self.only_version().clone()).digest(),
            Form::Collection { .. } => {
                // See `Collection::summary`.
                let actor = self.only_version().dot.actor;
                u128::from(actor.node.0) << 64 | u128::from(actor.epoch.run)
            }
            Form::Siblings { digest, .. } => digest,
        }
    }

    /// Whether a reader finds a value at `wall_ms`.
    pub fn is_live(&self, wall_ms: u64) -> bool {
        if let Form::Collection { fields_end_ms, .. } = self.form
            && (1..=wall_ms).contains(&fields_end_ms)
        {
            return false;
        }
        self.version_headers().any(|version| version.is_live(wall_ms))
    }

    /// Returns the time at which the last value expires, in Unix milliseconds.
    pub fn deadline_ms(&self) -> Option<u64> {
        let values = self.version_headers().filter(|it| it.value().is_some());
        let ends = values.map(|it| if it.expires_ms == 0 { u64::MAX } else { it.expires_ms });
        ends.max().filter(|&deadline_ms| deadline_ms != u64::MAX)
    }

    /// Like [`Self::deadline_ms`], but a hash also ends with its last field.
    pub fn end_ms(&self) -> Option<u64> {
        let fields_end_ms = match self.form {
            Form::Collection { fields_end_ms: at_ms @ 1.., .. } => Some(at_ms),
            _ => None,
        };
        self.deadline_ms().into_iter().chain(fields_end_ms).min()
    }

    /// Returns the deadline of a collection that still has its elements.
    pub fn collection_deadline_ms(&self) -> Option<u64> {
        if matches!(self.form, Form::Collection { .. }) { self.deadline_ms() } else { None }
    }

    /// See [`EvictionTime::hides`].
    pub fn is_hidden_by(&self, time: EvictionTime) -> bool {
        if self.is_siblings() {
            return false;
        }
        let version = self.only_version();
        self.latest <= time.hidden_until(version.value().is_some(), version.expires_ms)
    }

    fn only_version(&self) -> &Version<()> {
        self.version_headers().next().expect("only siblings can have no version")
    }
}

/// Returns the time from which a hash with expiring fields is no longer live, or 0 if it stays
/// live. A bisection finds that time without decoding the fields.
fn fields_end_ms(collection: &Collection) -> u64 {
    let Some(mut low_ms) = collection.next_field_deadline_ms() else { return 0 };
    let mut high_ms = u64::MAX;
    while low_ms < high_ms {
        let middle_ms = low_ms.midpoint(high_ms);
        if collection.is_live(middle_ms) {
            low_ms = middle_ms + 1;
        } else {
            high_ms = middle_ms;
        }
    }
    if high_ms == u64::MAX { 0 } else { high_ms }
}
