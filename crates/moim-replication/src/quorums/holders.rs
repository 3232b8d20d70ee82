//! The decision logic of a quorum read. It tracks the *holders* of a key, which are its owners and
//! any fallbacks that were asked, records their replies, and chooses the next step. `read` performs
//! the steps.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::JoinResult;
use moim_core::quorum::Level;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::ReplicaError;
use moim_protocol::message::fence::Pass;
use moim_protocol::message::{ReadPart, ReadResult};
use moim_protocol::stored::StoredObject;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;
use smallvec::SmallVec;

use super::Job;

/// A node that may hold the key.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) node: NodeId,
    /// Whether the node is a fallback rather than an owner.
    pub(super) is_fallback: bool,
    pub(super) reply: HolderReply,
    /// The time up to which its copy includes every write of the key, or zero.
    complete: Hlc,
}

impl Holder {
    /// Whether the reply is informative: it comes from an owner, or from a fallback that has the
    /// key.
    fn knows(&self) -> bool {
        match self.reply {
            HolderReply::Digest(Some(_)) | HolderReply::Object(Some(_)) => true,
            HolderReply::Digest(None) | HolderReply::Object(None) => !self.is_fallback,
            HolderReply::Unasked | HolderReply::Asked(..) | HolderReply::Failed(_) => false,
        }
    }

    /// Whether this is a fallback that does not have the key.
    pub(super) fn is_empty_handed(&self) -> bool {
        self.is_fallback
            && matches!(self.reply, HolderReply::Digest(None) | HolderReply::Object(None))
    }
}

/// A holder's reply so far.
#[derive(Clone, Debug)]
pub(super) enum HolderReply {
    Unasked,
    /// The holder was asked for this part of the object at this time on the monotonic clock.
    Asked(ReadPart, u64),
    Digest(Option<u128>),
    /// The object is boxed because usually only one holder sends it, and every reply would
    /// otherwise be this large.
    Object(Option<Box<DigestedObject>>),
    Failed(ReplicaError),
}

impl HolderReply {
    pub(super) fn state(&self) -> CopyState {
        match self {
            Self::Digest(digest) => CopyState::Known(*digest),
            Self::Object(held) => CopyState::of(held.as_deref()),
            Self::Unasked | Self::Asked(..) | Self::Failed(_) => CopyState::Unknown,
        }
    }
}

/// An object with its digest, which is cached because it is compared several times.
#[derive(Clone, Debug)]
pub(super) struct DigestedObject {
    pub(super) stored: StoredObject,
    digest: u128,
}

impl DigestedObject {
    pub(super) fn new(stored: StoredObject) -> Self {
        let digest = stored.header.digest();
        Self { stored, digest }
    }
}

/// The digest of a holder's copy, if known. `Known(None)` means that the holder has no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyState {
    Unknown,
    Known(Option<u128>),
}

impl CopyState {
    pub(super) fn of(held: Option<&DigestedObject>) -> Self {
        Self::Known(held.map(|held| held.digest))
    }
}

/// A read in progress.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(crate) struct ReadOp {
    pub(super) job: Job,
    /// Later reads of the same key, which wait for the next quorum read.
    pub(super) next: Option<Box<Job>>,
    /// The holders, in the order in which they are asked.
    pub(super) holders: SmallVec<Holder, 3>,
    /// The replica that was asked because another one was slow.
    pub(super) hedge: Option<NodeId>,
    /// When the read began, in Unix milliseconds, if it is sampled for staleness.
    pub(super) sampled_wall_ms: Option<u64>,
    pub(super) mismatch: bool,
    /// Whether any replica that answered had to read its disk.
    pub(super) from_disk: bool,
    /// If set, the read no longer expects an answer from silent owners, nor from fallbacks that
    /// were asked up to this time.
    late_mono_ms: Option<u64>,
    /// Whether no further fallback can be asked.
    pub(super) alone: bool,
    /// Whether the read waits for the elements of a large collection.
    pub(super) is_fetching: bool,
    /// Whether the read has paused until the owners have merged their copies. It then starts again.
    pub(super) awaits_merge: bool,
    /// This node, if its own copy must be part of the result whenever it is available.
    own: Option<NodeId>,
}

/// A read request for one replica.
pub(super) struct ReadQuestion {
    pub(super) namespace: NamespaceId,
    pub(super) key: Bytes,
    pub(super) want: ReadPart,
    pub(super) is_use: bool,
    pub(super) deadline_mono_ms: u64,
    pub(super) pass: Option<Arc<Pass>>,
}

/// The number of holders in each state.
#[derive(Clone, Copy, Default)]
struct ReplyCounts {
    unasked: usize,
    asked: usize,
    /// The asked holders that are still expected to answer soon.
    awaited: usize,
    /// Owners that answered, and fallbacks that have the key.
    known: usize,
    /// Fallbacks that do not have the key.
    empty_handed: usize,
}

impl ReplyCounts {
    /// The answers that count towards R. Fallbacks without the key count only if there is also an
    /// informative answer.
    fn answered(&self) -> usize {
        if self.known == 0 { 0 } else { self.known + self.empty_handed }
    }
}

/// The next step of a read.
pub(super) enum ReadStep {
    Wait,
    /// Ask one more owner for this part of the object.
    AskMore(ReadPart),
    /// Ask a fallback.
    Fallback,
    /// Ask these owners, which sent a digest, for their objects.
    Fetch(Vec<NodeId>),
    /// All holders that answered agree, or all their objects have arrived.
    Done,
    Impossible,
}

impl ReadOp {
    /// Loads into the CPU cache what handling a reply will touch: the replies so far, and the
    /// object's reference count, which changes when the client gets the value.
    pub(super) fn prefetch(&self) -> usize {
        let object = self.holders.iter().find_map(|holder| match &holder.reply {
            HolderReply::Object(held) => held.as_deref(),
            _ => None,
        });
        let is_unique = object.is_some_and(|held| held.stored.encoded.is_unique());
        usize::from(self.from_disk) + usize::from(is_unique)
    }

    #[inline]
    pub(super) fn new(
        job: Job,
        owners: impl Iterator<Item = NodeId>,
        own: Option<NodeId>,
        sampled_wall_ms: Option<u64>,
    ) -> Self {
        let holder = |node| Holder {
            node,
            is_fallback: false,
            reply: HolderReply::Unasked,
            complete: Hlc::ZERO,
        };
        let holders = owners.map(holder).collect();
        let alone = !job.admitted.sloppy || job.admitted.is_fenced;
        Self {
            job,
            next: None,
            holders,
            hedge: None,
            sampled_wall_ms,
            mismatch: false,
            from_disk: false,
            late_mono_ms: None,
            alone,
            is_fetching: false,
            awaits_merge: false,
            own,
        }
    }

    /// Returns the request, so that the read can start again.
    pub(super) fn into_job(self) -> Job {
        self.job
    }

    pub(super) fn begun(&self) -> Hlc {
        self.job.admitted.begun
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.late().any(|(late, _)| late == node)
    }

    pub(super) fn admitted(&self) -> &AdmittedRequest {
        &self.job.admitted
    }

    pub(super) fn has_asked(&self, node: NodeId) -> bool {
        self.holders.iter().any(|holder| holder.node == node)
    }

    pub(super) fn add_fallback(&mut self, node: NodeId) {
        debug_assert!(!self.has_asked(node), "an answer would count twice");
        self.holders.push(Holder {
            node,
            is_fallback: true,
            reply: HolderReply::Unasked,
            complete: Hlc::ZERO,
        });
    }

    /// Stops expecting an answer from silent owners, and from fallbacks that were asked up to this
    /// time.
    pub(super) fn are_late(&mut self, asked_mono_ms: u64) {
        self.late_mono_ms = Some(asked_mono_ms);
    }

    pub(super) fn set(&mut self, node: NodeId, reply: HolderReply) {
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.node == node) {
            holder.reply = reply;
        }
    }

    /// The reply for a result that shares its bytes with this node's cache, which has decoded them already. The header of a
    /// string is cheaper to read than to look up.
    pub(super) fn cached_reply(
        &self,
        result: &ReadResult,
        state: &NodeState,
    ) -> Option<HolderReply> {
        let ReadResult::Object(Some(encoded)) = result else { return None };
        if moim_core::object::Header::front(encoded).is_some() {
            return None;
        }
        let stored = state.store.decoded(&self.admitted().target.data_key, encoded)?;
        Some(HolderReply::Object(Some(Box::new(DigestedObject::new(stored)))))
    }

    /// Records how far a holder is complete.
    pub(super) fn note_complete(&mut self, node: NodeId, complete: Hlc) {
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.node == node) {
            holder.complete = complete;
        }
    }

    /// The time up to which the joined copies include every write of the key.
    pub(super) fn complete(&self) -> Hlc {
        let joined =
            self.holders.iter().filter(|holder| holder.reply.state() != CopyState::Unknown);
        joined.map(|holder| holder.complete).max().unwrap_or(Hlc::ZERO)
    }

    /// Records that a replica is being asked, and returns the request to send.
    pub(super) fn ask(&mut self, node: NodeId, want: ReadPart, mono_ms: u64) -> ReadQuestion {
        debug_assert!(self.has_asked(node), "the node is not a holder of this read");
        self.set(node, HolderReply::Asked(want, mono_ms));
        let AdmittedRequest { target, deadline_mono_ms, .. } = self.admitted();
        ReadQuestion {
            is_use: self.job.admitted.is_use,
            pass: self.job.admitted.pass.clone(),
            namespace: target.namespace,
            key: target.shared_key(),
            want,
            deadline_mono_ms: *deadline_mono_ms,
        }
    }

    /// The holders that have not answered yet, each with the time at which it was asked.
    pub(super) fn late(&self) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        self.holders.iter().filter_map(|holder| match holder.reply {
            HolderReply::Asked(_, at_mono_ms) => Some((holder.node, at_mono_ms)),
            _ => None,
        })
    }

    /// Whether the additional replica answered while another is still pending.
    pub(super) fn hedge_won(&self) -> bool {
        self.hedge.is_some_and(|node| !self.waits_for(node)) && self.late().next().is_some()
    }

    pub(super) fn count(&self, wanted: impl Fn(&HolderReply) -> bool) -> usize {
        self.holders.iter().filter(|holder| wanted(&holder.reply)).count()
    }

    /// The number of answers that the read needs. While the key moves, any that many must reach R among the current
    /// owners and among the next ones. Fewer suffice if the owners that leave and arrive have failed, as on one host.
    #[inline]
    pub(super) fn needed(&self) -> u8 {
        let admitted = self.admitted();
        if !admitted.sets.is_moving() {
            return admitted.needs_r();
        }
        let failed = self.failed_owners();
        let groups = admitted.sets.voters_for(admitted.r, &admitted.centres).into_iter();
        groups.map(|it| it.threshold_without(failed, |copies| admitted.r.resolve(copies))).sum()
    }

    /// A bit for each owner that has failed.
    fn failed_owners(&self) -> u32 {
        let failed = self.holders.iter().filter(|it| matches!(it.reply, HolderReply::Failed(_)));
        let owners = &self.admitted().owners;
        failed
            .filter_map(|it| owners.iter().position(|&owner| owner == it.node))
            .map(|at| 1 << at)
            .sum()
    }

    /// The number of answers that count towards R.
    pub(super) fn answered(&self) -> u8 {
        u8::try_from(self.heard().answered())
            .expect("owners and fallbacks are at most twice COPIES_MAX")
    }

    /// Counts the holders in each state.
    fn heard(&self) -> ReplyCounts {
        let mut heard = ReplyCounts::default();
        for holder in &self.holders {
            match &holder.reply {
                HolderReply::Unasked => heard.unasked += 1,
                HolderReply::Asked(..) => {
                    heard.asked += 1;
                    heard.awaited += usize::from(self.is_awaited(holder));
                }
                HolderReply::Failed(_) => {}
                HolderReply::Digest(_) | HolderReply::Object(_) if holder.knows() => {
                    heard.known += 1;
                }
                HolderReply::Digest(_) | HolderReply::Object(_) => heard.empty_handed += 1,
            }
        }
        if self.job.admitted.sets.is_moving() && self.is_quorum_empty_handed(heard) {
            heard.empty_handed += std::mem::take(&mut heard.known);
        }
        heard
    }

    /// Whether R holders have answered, but none of them has the key or is a current owner. A next
    /// owner that has not received the partition yet knows as little as a fallback.
    fn is_quorum_empty_handed(&self, heard: ReplyCounts) -> bool {
        let AdmittedRequest { owners, sets, .. } = self.admitted();
        let is_in_force = |node| owners.iter().take(sets.in_force.into()).any(|&it| it == node);
        let would_know = |holder: &Holder| match holder.reply.state() {
            CopyState::Known(held) => held.is_some() || is_in_force(holder.node),
            CopyState::Unknown => false,
        };
        heard.answered() >= usize::from(self.needed()) && !self.holders.iter().any(would_know)
    }

    /// Whether the read needs fallbacks to reach its level.
    pub(super) fn is_sloppy(&self) -> bool {
        let owners = self.holders.iter().filter(|holder| !holder.is_fallback && holder.knows());
        owners.count() < usize::from(self.needed())
    }

    /// Whether the holder was asked and is still expected to answer soon.
    fn is_awaited(&self, holder: &Holder) -> bool {
        let HolderReply::Asked(_, asked_ms) = holder.reply else { return false };
        self.late_mono_ms.is_none_or(|late_ms| holder.is_fallback && asked_ms > late_ms)
    }

    /// The owners that failed or are late.
    pub(super) fn away(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_away = |holder: &&Holder| match holder.reply {
            HolderReply::Failed(_) => true,
            HolderReply::Asked(..) => self.late_mono_ms.is_some(),
            _ => false,
        };
        let owners = self.holders.iter().filter(|holder| !holder.is_fallback);
        owners.filter(is_away).map(|holder| holder.node)
    }

    /// The next step if each data centre needs its own quorum. Returns `None` if all of them have
    /// one.
    fn missing_of_groups(&self) -> Option<ReadStep> {
        let admitted = &self.job.admitted;
        let owner_at = |node| admitted.owners.iter().position(|&owner| owner == node);
        let mut missing = None;
        for voters in admitted.sets.voters_for(admitted.r, &admitted.centres) {
            let is_of = |holder: &&Holder| owner_at(holder.node).is_some_and(|at| voters.has(at));
            let (mut answered, mut asked, mut unasked) = (0, 0, 0);
            for holder in self.holders.iter().filter(is_of) {
                match holder.reply {
                    HolderReply::Digest(_) | HolderReply::Object(_) => answered += 1,
                    HolderReply::Asked(..) => asked += 1,
                    HolderReply::Unasked => unasked += 1,
                    HolderReply::Failed(_) => {}
                }
            }
            let resolve = |copies| admitted.r.resolve(copies);
            let needed = usize::from(voters.threshold_without(self.failed_owners(), resolve));
            if answered + asked + unasked < needed {
                let is_heard = self.holders.iter().any(|holder| self.is_awaited(holder));
                return Some(if is_heard { ReadStep::Wait } else { ReadStep::Impossible });
            }
            if answered + asked < needed {
                missing = Some(ReadStep::AskMore(self.wanted()));
            } else if answered < needed && missing.is_none() {
                missing = Some(ReadStep::Wait);
            }
        }
        missing
    }

    pub(super) fn step(&self) -> ReadStep {
        if self.job.admitted.r == Level::EachQuorum
            && let Some(missing) = self.missing_of_groups()
        {
            return missing;
        }
        let needed = usize::from(self.needed());
        let heard = self.heard();
        let (answered, ReplyCounts { asked, unasked, awaited, .. }) = (heard.answered(), heard);
        // Too few owners will answer soon, so a fallback is needed.
        if !self.alone && answered + awaited + unasked < needed {
            return ReadStep::Fallback;
        }
        if answered + asked + unasked < needed {
            // Wait for the pending replies, so that the error can say how many replicas answered.
            return if asked > 0 { ReadStep::Wait } else { ReadStep::Impossible };
        }
        if answered + asked < needed {
            return ReadStep::AskMore(self.wanted());
        }
        if answered < needed || self.own.is_some_and(|own| self.waits_for(own)) {
            return ReadStep::Wait;
        }
        self.reconcile()
    }

    /// What to ask the next holder for. One holder must send the object, and digests suffice from
    /// the others.
    pub(super) fn wanted(&self) -> ReadPart {
        let object = |reply: &HolderReply| {
            matches!(reply, HolderReply::Object(_) | HolderReply::Asked(ReadPart::Object, _))
        };
        if self.count(object) == 0 { ReadPart::Object } else { ReadPart::Digest }
    }

    /// Once R holders have answered, decides whether any of their objects still have to be fetched.
    fn reconcile(&self) -> ReadStep {
        debug_assert!(self.answered() >= self.needed(), "fewer than R have answered");
        let at_hand = |holder: &&Holder| {
            matches!(holder.reply, HolderReply::Object(_)) && !holder.is_empty_handed()
        };
        let is_at_hand = |state| {
            let mut objects = self.holders.iter().filter(at_hand);
            objects.any(|holder| holder.reply.state() == state)
        };
        let unknown = self.holders.iter().filter(|holder| match &holder.reply {
            HolderReply::Digest(_) => !is_at_hand(holder.reply.state()),
            _ => false,
        });
        // This is usually empty and then does not allocate.
        let mut fetch: Vec<NodeId> = unknown.map(|holder| holder.node).collect();
        if fetch.is_empty() {
            return ReadStep::Done;
        }
        let is_asked =
            |holder: &Holder| matches!(holder.reply, HolderReply::Asked(ReadPart::Object, _));
        let awaits_object =
            || self.holders.iter().any(|holder| is_asked(holder) && self.is_awaited(holder));
        let nothing_at_hand = !self.holders.iter().any(|holder| at_hand(&holder));
        match () {
            // One holder is already sending the object. Wait for it before asking the others.
            () if nothing_at_hand && awaits_object() => ReadStep::Wait,
            () if nothing_at_hand => {
                fetch.truncate(1);
                ReadStep::Fetch(fetch)
            }
            () => ReadStep::Fetch(fetch),
        }
    }

    /// If the copies differ, ignores those whose timestamps are too far in the future. The other
    /// replicas reject such a version until its time comes, so the read could not write it back.
    /// Returns whether any copy was ignored.
    pub(super) fn leave_out_early(&mut self, state: &NodeState) -> bool {
        let mut states = self.holders.iter().map(|holder| holder.reply.state());
        let first = states.find(|&copy| copy != CopyState::Unknown);
        if states.all(|copy| copy == CopyState::Unknown || Some(copy) == first) {
            return false;
        }
        let mut left_out = false;
        for holder in &mut self.holders {
            if let HolderReply::Object(Some(held)) = &holder.reply
                && state.is_early(held.stored.header.written())
            {
                let ahead_ms = held.stored.header.written().millis() - state.now.wall_ms;
                holder.reply = HolderReply::Failed(ReplicaError::ClockSkew(ahead_ms));
                left_out = true;
            }
        }
        left_out
    }

    /// The join of all objects received.
    pub(super) fn joined(&self, state: &mut NodeState) -> Option<Cow<'_, DigestedObject>> {
        let held = self.holders.iter().filter_map(|holder| match &holder.reply {
            HolderReply::Object(Some(held)) => Some(Cow::Borrowed(&**held)),
            _ => None,
        });
        held.reduce(|a, b| match a.stored.header.join(&b.stored.header) {
            Ok(JoinResult::Incoming) => b,
            Ok(JoinResult::Merged(object)) => {
                let stored =
                    state.store.large.encode_merged(&self.admitted().target.data_key, &object);
                Cow::Owned(DigestedObject::new(stored.unwrap_or_else(|| StoredObject::new(object))))
            }
            Ok(JoinResult::Unchanged) | Err(_) => a,
        })
    }
}

/// Converts a replica's result into a reply, or into the reason for its failure.
pub(super) fn reply_of(result: ReadResult) -> Result<HolderReply, ReplicaError> {
    match result {
        ReadResult::Object(None) => Ok(HolderReply::Object(None)),
        ReadResult::Object(Some(encoded)) => StoredObject::decode(encoded)
            .map(|stored| HolderReply::Object(Some(Box::new(DigestedObject::new(stored)))))
            .map_err(|_damaged| ReplicaError::Unsupported),
        ReadResult::Digest(digest) => Ok(HolderReply::Digest(digest)),
        ReadResult::Idle { .. } | ReadResult::Regional(_) => Err(ReplicaError::Unsupported),
        ReadResult::Refused(why) => Err(why),
    }
}

/// The object of any replica, given that all replicas that answered agree.
pub(super) fn agreed_object(holders: &[Holder]) -> Option<&StoredObject> {
    holders.iter().find_map(|holder| match &holder.reply {
        HolderReply::Object(held) => held.as_ref().map(|held| &held.stored),
        _ => None,
    })
}
