//! Lets a read wait for the elements of large collections.
//!
//! Replicas answer with stubs. A read needs elements only if it must merge concurrent copies, or if a step
//! or an [`Action::Fetch`](moim_protocol::api::Action::Fetch) asks for them. `replica/collections` gets them.
//! A client's read also gets them if this node has the same state in its own pages.
//!
//! A write-back also sends only the stub. If a write replaces that state before the stale owners have fetched its
//! elements, the read starts again.

use moim_core::NodeId;
use moim_core::object::paged::attempt;
use moim_core::object::{Collection, Header, JoinError, JoinResult, Object};
use moim_protocol::api::{Intent, ReplicaError};
use moim_protocol::found::COPIED_BYTES_MAX;
use moim_protocol::message::{OpId, ReadPart};
use moim_protocol::mutations::Mutation;
use moim_protocol::stored::StoredObject;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::{NodeState, Task, Timer};

use super::holders::{DigestedObject, Holder, HolderReply, ReadOp};
use super::write::WriteOp;
use super::{Job, Operation, Origin, Quorums, StepKeyId};

/// How often a read starts again because the owners had not fetched or merged the elements yet.
const REREADS_MAX: u8 = 4;

/// The next step of a read whose paged copies cannot be read or merged.
pub(super) enum Unreadable {
    /// One holder now counts as failed, so the read must count its answers again.
    LeftOut,
    AskMore,
    Wait,
    /// The read needs every copy. It starts again, because the owners merge their copies meanwhile.
    ReadAgain,
}

impl ReadOp {
    /// Starts to fetch the next stub whose elements the read needs. Returns whether there is one.
    pub(super) fn fetch_elements(&mut self, id: OpId, state: &mut NodeState) -> bool {
        let mut has_stub = false;
        for holder in &mut self.holders {
            if let HolderReply::Object(Some(held)) = &mut holder.reply {
                if self.job.is_get() {
                    state.store.open_for_read(&self.job.admitted.target.data_key, &mut held.stored);
                }
                if let Some(filled) = state.store.large.filled(&held.stored.header) {
                    held.stored.header = filled;
                }
                has_stub |= held.stored.header.stub().is_some();
            }
        }
        let Some((holder, stub)) = has_stub.then(|| self.needed_stub()).flatten() else {
            return false;
        };
        let admitted = self.admitted();
        let wanted = (admitted.target.apart(), stub.clone(), admitted.deadline_mono_ms);
        state.tasks.push_back(Task::Fetch(id, holder, Box::new(wanted)));
        if let Origin::Step(_) = self.job.origin {
            state.timers.set(state.now.mono_ms + super::owner_loads::SLOW_MS, Timer::SlowLoad(id));
        }
        self.is_fetching = true;
        true
    }

    /// Reads the pages that the answer needs. If that fails, or a merge is too long for one turn, one holder counts as
    /// failed. Repair then merges the copies. Returns `None` if the read can be answered.
    pub(super) fn leave_out_unreadable(&mut self, state: &NodeState) -> Option<Unreadable> {
        if !self.holders.iter().filter_map(large_copy).any(Collection::is_paged) {
            return None;
        }
        let is_copied =
            self.admitted().wants_elements && !matches!(self.job.origin, Origin::Step(_));
        let mut joined = None;
        for holder in &mut self.holders {
            let HolderReply::Object(Some(held)) = &mut holder.reply else { continue };
            let header = &mut held.stored.header;
            // A collection that is copied to a client first gets all its elements.
            if let Some(large) =
                header.large().filter(|it| is_copied && it.size().bytes <= COPIED_BYTES_MAX)
            {
                let Ok(whole) = attempt(|| large.resident()) else {
                    holder.reply = HolderReply::Failed(ReplicaError::CatchUp);
                    return Some(Unreadable::LeftOut);
                };
                *header = Header::Collection(whole);
            }
            joined = join_paged(joined, header);
            if joined.is_none() {
                break;
            }
        }
        joined.is_none().then(|| self.leave_out_diverged(state))
    }

    /// Leaves out the copy with which the fewest holders agree. Unless R holders agree, the other owners must answer first.
    fn leave_out_diverged(&mut self, state: &NodeState) -> Unreadable {
        let copies =
            self.holders.iter().filter(|it| matches!(it.reply, HolderReply::Object(Some(_))));
        let counts: Vec<(NodeId, usize)> =
            copies.map(|it| (it.node, self.count_agreeing(it))).collect();
        let needed = usize::from(self.needed());
        if counts.iter().all(|&(_, count)| count < needed) {
            if self.count(|reply| matches!(reply, HolderReply::Unasked)) > 0 {
                return Unreadable::AskMore;
            }
            if self.late().next().is_some() {
                return Unreadable::Wait;
            }
            if usize::from(self.answered()) <= needed
                && self.admitted().rereads < REREADS_MAX
                && !state.has_bug(Mutation::MergeUnawaited)
            {
                self.job.admitted.rereads += 1;
                self.awaits_merge = true;
                return Unreadable::ReadAgain;
            }
        }
        let rarest = counts.into_iter().rev().min_by_key(|&(_, count)| count);
        let (node, _) = rarest.expect("the failed merge had copies");
        self.set(node, HolderReply::Failed(ReplicaError::CatchUp));
        Unreadable::LeftOut
    }

    /// Counts the holders whose copy equals this holder's, or is an earlier or later state of it.
    fn count_agreeing(&self, holder: &Holder) -> usize {
        let agrees = |other: &&Holder| {
            let both = large_copy(holder).zip(large_copy(other));
            other.reply.state() == holder.reply.state()
                || both.is_some_and(|(a, b)| a.has_seen(b) || b.has_seen(a))
        };
        self.holders.iter().filter(agrees).count()
    }

    fn needed_stub(&self) -> Option<(NodeId, &Collection)> {
        let objects = self.holders.iter().filter_map(|holder| match &holder.reply {
            HolderReply::Object(Some(held)) => Some((holder.node, &held.stored.header)),
            _ => None,
        });
        let mut newest = objects.clone().next()?;
        for object in objects.clone().skip(1) {
            match newest.1.join(object.1) {
                Ok(JoinResult::Incoming) => newest = object,
                Ok(JoinResult::Unchanged) | Err(JoinError::KindMismatch) => {}
                Ok(JoinResult::Merged(_)) | Err(JoinError::NeedsElements) => {
                    return { objects }.find_map(|(node, header)| Some((node, header.stub()?)));
                }
            }
        }
        let stub = newest.1.stub()?;
        let is_allowed =
            matches!(self.job.origin, Origin::Step(_)) || stub.size().bytes <= COPIED_BYTES_MAX;
        let is_needed = self.admitted().wants_elements && is_allowed;
        is_needed.then_some((newest.0, stub))
    }
}

fn large_copy(holder: &Holder) -> Option<&Collection> {
    let HolderReply::Object(Some(held)) = &holder.reply else { return None };
    held.stored.header.large()
}

/// Joins the next copy, or returns `None` if that fails.
fn join_paged(joined: Option<Header>, next: &Header) -> Option<Header> {
    match joined.as_ref().map_or(Ok(JoinResult::Incoming), |it| it.join(next)) {
        Ok(JoinResult::Incoming) => Some(next.clone()),
        Ok(JoinResult::Merged(Object::Collection(both))) => Some(Header::Collection(both)),
        Err(JoinError::NeedsElements) => None,
        _ => joined,
    }
}

/// Returns the request with which a read can start again if the write-back of `stored` fails.
pub(super) fn reread_of(read: &Job, stored: &StoredObject) -> Option<Box<AdmittedRequest>> {
    let (admitted, is_awaited) = (&read.admitted, !matches!(read.origin, Origin::Nobody));
    (is_awaited && stored.header.large().is_some() && admitted.rereads < REREADS_MAX)
        .then(|| Box::new(AdmittedRequest { rereads: admitted.rereads + 1, ..admitted.clone() }))
}

impl WriteOp {
    /// The step that waits for this write, if it is the write-back of a large collection.
    pub(super) fn waiting_step(&self) -> Option<StepKeyId> {
        let Some(Origin::Step(key_id)) = self.origin else { return None };
        (self.intent == Intent::Read && self.stored.header.large().is_some()).then_some(key_id)
    }

    /// Whether this is a write-back that a read still waits for, and whose elements an owner could not get.
    pub(super) fn needs_reread(&self) -> bool {
        self.reread.is_some()
            && self.origin.is_some()
            && self.votes.missing().any(|(_, why)| why == ReplicaError::CatchUp)
    }
}

impl Quorums {
    /// Drops a write-back, and repeats its read within the original deadline.
    pub(super) fn repeat_read(&mut self, id: OpId, state: &mut NodeState) {
        let Some(Operation::Write(op)) = self.operations.remove(id) else { return };
        if let (Some(origin), Some(admitted)) = (op.origin, op.reread) {
            self.begin_read(Job { origin, admitted: *admitted }, state);
        }
    }

    /// Continues a read with the elements of the stub that `holder` has returned, or with a later state of that holder.
    pub fn on_fetched(
        &mut self,
        id: OpId,
        holder: NodeId,
        result: Result<Collection, ReplicaError>,
        state: &mut NodeState,
    ) {
        let read = match self.operations.get_mut(id) {
            Some(Operation::Read(read)) => read,
            Some(Operation::Objects(_)) => {
                return self.on_objects_fetched(id, holder, result, state);
            }
            _ => return,
        };
        read.is_fetching = false;
        match result {
            Ok(whole) => {
                let encoded = Object::Collection(whole.clone()).encode();
                let stored = StoredObject { header: Header::Collection(whole), encoded };
                read.set(holder, HolderReply::Object(Some(Box::new(DigestedObject::new(stored)))));
            }
            // The holder's copy has probably been replaced.
            Err(ReplicaError::CatchUp) if state.can_ask(holder) => {
                let is_fallback = read.holders.iter().any(|it| it.node == holder && it.is_fallback);
                let want = if is_fallback { ReadPart::Hinted } else { ReadPart::Object };
                self.ask(id, holder, want, state);
            }
            Err(why) => read.set(holder, HolderReply::Failed(why)),
        }
        self.drive_read(id, state);
    }
}

#[cfg(test)]
mod tests {
    use moim_core::NamespaceId;
    use moim_core::clock::Hlc;
    use moim_core::quorum::Level;
    use moim_protocol::api::{Action, Request};
    use moim_protocol::limits::tombstone;

    use super::*;

    /// Counts how often a read of all copies starts again, while it cannot merge them.
    fn rereads(mutation: Option<Mutation>) -> u8 {
        let mut state = NodeState::first_of_three();
        state.options.mutation = mutation;
        let (namespace, key, r) = (NamespaceId(0), "key".into(), Some(Level::All));
        let request = Request { namespace, key, action: Action::Get, r, w: None, timeout_ms: None };
        let admitted = Quorums::new(1).admit(&request, 0, 0, &mut state).unwrap();
        let (owners, job) = (admitted.owners.clone(), Job { origin: Origin::Nobody, admitted });
        let mut read = ReadOp::new(job, owners.iter().copied(), None, None);
        for owner in owners {
            let copy = StoredObject::new(Object::Lww(tombstone(Hlc::from_millis(owner.0))));
            read.set(owner, HolderReply::Object(Some(Box::new(DigestedObject::new(copy)))));
        }
        while matches!(read.leave_out_diverged(&state), Unreadable::ReadAgain) {}
        read.admitted().rereads
    }

    #[test]
    fn a_read_that_needs_every_copy_waits_for_their_merge() {
        assert_eq!(rereads(None), REREADS_MAX);
        assert_eq!(rereads(Some(Mutation::MergeUnawaited)), 0);
    }
}
