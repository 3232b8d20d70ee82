//! Collects a turn's changes for client-side caching. Nothing is collected while no node subscribes.

use bytes::Bytes;
use moim_commands::Keys;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::object::{Content, Header};
use moim_protocol::tracking::{Caller, Notice, VersionHash};

/// Something that happened to the store. Keys are persisted keys.
#[derive(Debug)]
pub enum Observation {
    Changed(Bytes, VersionHash),
    /// An owner has forgotten a dead key, or a fallback has handed a key over.
    Removed(Bytes),
    /// A value was read or written that expires at this time, in Unix milliseconds.
    Expires(Bytes, u64),
    /// Whole trees were removed.
    Dropped,
    /// A notice for one subscriber.
    Addressed(NodeId, Notice),
}

/// The observations that the part `invalidation` has not taken yet.
#[derive(Debug, Default)]
pub struct Observed {
    pub is_on: bool,
    pub list: Vec<Observation>,
}

impl Observed {
    #[inline]
    pub(super) fn note(&mut self, observation: impl FnOnce() -> Observation) {
        if self.is_on {
            self.list.push(observation());
        }
    }

    /// Records the new object of a key, or its deletion by a consistent group.
    #[inline]
    pub(super) fn note_write(&mut self, key: &Bytes, header: Option<&Header>) {
        if !self.is_on || moim_protocol::keyspace::is_unlisted(key) {
            return;
        }
        let version = |it: &Header| VersionHash::of(key, it.digest());
        self.note(|| Observation::Changed(key.clone(), header.map_or(VersionHash::NONE, version)));
        self.note_deadlines(key, header);
    }

    /// Identifies the deletion that was just recorded by its stamp, because it leaves no object.
    pub fn stamp_deletion(&mut self, stamp: Hlc) {
        if let Some(Observation::Changed(key, version)) = self.list.last_mut() {
            *version = VersionHash::of(key, stamp.as_u64().into());
        }
    }

    /// Records the deadlines of an object that a client may cache. Fields need none, because a write removes them.
    #[inline]
    pub(super) fn note_deadlines(&mut self, key: &Bytes, header: Option<&Header>) {
        if let Some(header) =
            header.filter(|_| self.is_on && !moim_protocol::keyspace::is_unlisted(key))
        {
            let expiring = header
                .version_headers()
                .filter(|it| it.expires_ms != 0 && it.content != Content::Deleted);
            self.list.extend(expiring.map(|it| Observation::Expires(key.clone(), it.expires_ms)));
        }
    }

    /// Tells a client's node that the client alone has made the state with this digest.
    pub fn note_author(&mut self, author: Caller, key: &[u8], digest: u128) {
        self.note(|| {
            Observation::Addressed(author.node, Notice::Wrote(author, VersionHash::of(key, digest)))
        });
    }

    /// Tells a client's node which keys the client's scripts have just read.
    #[inline]
    pub fn note_script_reads(&mut self, keys: &mut Keys) {
        let Some((caller, reads)) = keys.take_traced_reads() else { return };
        for key in reads {
            self.note(|| Observation::Addressed(caller.node, Notice::Read(caller, key)));
        }
    }
}
