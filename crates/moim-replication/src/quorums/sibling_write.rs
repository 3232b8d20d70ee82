//! Writes in `siblings` namespaces. The local replica first adds the new version to the object that
//! it holds ([`crate::replica`]). The coordinator then sends the whole object to the other owners.

use moim_core::clock::VersionVector;
use moim_core::object::{Context, Header};
use moim_protocol::api::Outcome;
use moim_protocol::namespace::Conflict;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::NewVersion;
use moim_state::node_state::{CreatedSibling, NewSibling, NodeState, Task};

use super::{Job, Origin, Quorums, seen_by};

impl Quorums {
    /// Starts a write of a version that replaces the versions that `context` covers.
    pub fn begin_sibling_write(
        &mut self,
        job: Job,
        new: NewVersion,
        context: Option<Context>,
        state: &mut NodeState,
    ) {
        match seen_by(context) {
            Ok(seen) => self.have_made(job, new, seen, state),
            Err(failure) => self.finish(job.origin, Outcome::Failed(failure), state),
        }
    }

    /// Deletes the versions that `context` covers or, without a context, those that a read at R
    /// sees.
    pub(super) fn begin_sibling_delete(
        &mut self,
        job: Job,
        context: Option<Context>,
        state: &mut NodeState,
    ) {
        if context.is_some() {
            return self.begin_sibling_write(job, NewVersion::deletion(), context, state);
        }
        let admitted = job.admitted.clone();
        self.begin_read(Job { origin: Origin::DeleteOfRead(Box::new(job)), admitted }, state);
    }

    /// Continues a deletion once it has read the versions to delete.
    pub(super) fn delete_what_was_read(
        &mut self,
        job: Job,
        object: Option<&StoredObject>,
        state: &mut NodeState,
    ) {
        let seen = seen_in(object.map(|object| &object.header));
        self.have_made(job, NewVersion::deletion(), seen, state);
    }

    fn have_made(&mut self, job: Job, new: NewVersion, seen: VersionVector, state: &mut NodeState) {
        let wanted = self.want_sibling(job, new, seen, state);
        state.tasks.push_back(Task::MakeSibling(Box::new(wanted)));
    }

    /// Records the origin of a new version, and returns the request for the replica.
    pub fn want_sibling(
        &mut self,
        mut job: Job,
        new: NewVersion,
        seen: VersionVector,
        state: &mut NodeState,
    ) -> NewSibling {
        debug_assert_eq!(
            job.admitted.conflict,
            Conflict::Siblings,
            "the namespace does not keep siblings"
        );
        Self::follow_ring(&mut job.admitted, state);
        self.last_sibling += 1;
        let number = self.last_sibling;
        self.siblings.insert(number, job.origin);
        NewSibling { number, admitted: job.admitted, new, seen }
    }

    /// Continues a write once the local replica has stored the new version, or has failed to.
    pub fn on_sibling_made(
        &mut self,
        number: u64,
        made: Result<Box<CreatedSibling>, Outcome>,
        state: &mut NodeState,
    ) {
        debug_assert!(self.siblings.contains_key(&number), "no write is waiting for this sibling");
        let Some(origin) = self.siblings.remove(&number) else { return };
        match made {
            Ok(made) => {
                let CreatedSibling { admitted, stored, context, batch } = *made;
                self.begin_write(Job { origin, admitted }, stored, Some((context, batch)), state);
            }
            Err(outcome) => self.finish(origin, outcome, state),
        }
    }
}

/// The versions that a read has seen in this object.
pub fn seen_in(held: Option<&Header>) -> VersionVector {
    match held.map(Header::context) {
        Some(Context::Siblings(seen)) => seen,
        Some(Context::Lww(_)) | None => VersionVector::new(),
    }
}
