//! Who may hold the key that is read, what they have said, and what to do next: the part of the read path that only
//! decides.

use std::borrow::Cow;

use bytes::Bytes;
use moim_core::clock::Hlc;
use moim_core::object::Joined;
use moim_core::quorum::Level;
use moim_core::{NamespaceId, NodeId};
use smallvec::SmallVec;

use super::Job;
use crate::admitted::Admitted;
use crate::api::Why;
use crate::message::{ReadResult, Want};
use crate::stored::Stored;
use crate::turn::Turn;

/// Somebody who may hold the key.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) node: NodeId,
    /// It is no owner, but may keep the key for one.
    pub(super) is_fallback: bool,
    pub(super) reply: HolderReply,
}

impl Holder {
    /// Whether it knows of the key: as an owner, or because it keeps it for one.
    fn knows(&self) -> bool {
        match self.reply {
            HolderReply::Digest(Some(_)) | HolderReply::Object(Some(_)) => true,
            HolderReply::Digest(None) | HolderReply::Object(None) => !self.is_fallback,
            HolderReply::Unasked | HolderReply::Asked(..) | HolderReply::Failed(_) => false,
        }
    }

    /// Whether it stands in and keeps nothing.
    pub(super) fn is_empty_handed(&self) -> bool {
        self.is_fallback
            && matches!(self.reply, HolderReply::Digest(None) | HolderReply::Object(None))
    }
}

/// What a holder has said so far.
#[derive(Clone, Debug)]
pub(super) enum HolderReply {
    Unasked,
    /// For this much, and when on the monotonic clock.
    Asked(Want, u64),
    Digest(Option<u128>),
    /// Boxed: one of the holders gives it, and all take the room.
    Object(Option<Box<DigestedObject>>),
    Failed(Why),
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

/// An object at hand, and its digest, which is looked at several times.
#[derive(Clone, Debug)]
pub(super) struct DigestedObject {
    pub(super) stored: Stored,
    digest: u128,
}

impl DigestedObject {
    pub(super) fn new(stored: Stored) -> Self {
        let digest = stored.header.digest();
        Self { stored, digest }
    }
}

/// What is known of an owner's version: it may be known that there is none.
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

/// A read under way.
#[derive(Debug)]
pub(crate) struct ReadOp {
    pub(super) job: Job,
    /// Reads that came later, and wait for the next quorum read.
    pub(super) next: Option<Box<Job>>,
    /// In the order in which they are asked.
    pub(super) holders: SmallVec<[Holder; 3]>,
    /// Who was asked because another was late.
    pub(super) hedge: Option<NodeId>,
    /// When it began, in Unix milliseconds, if it is one of those that are looked at again.
    pub(super) sampled_wall_ms: Option<u64>,
    pub(super) mismatch: bool,
    /// Somebody who has answered had to wait for its disk.
    pub(super) from_disk: bool,
    /// Owners that have not answered until now are not counted upon, nor fallbacks that were asked by this time.
    late_mono_ms: Option<u64>,
    /// Nobody else may stand in.
    pub(super) alone: bool,
    /// Whose copy must be among those that are read, if it can be.
    own: Option<NodeId>,
}

/// What a replica is asked.
pub(super) struct ReadQuestion {
    pub(super) namespace: NamespaceId,
    pub(super) key: Bytes,
    pub(super) want: Want,
    pub(super) is_use: bool,
    pub(super) deadline_mono_ms: u64,
}

/// How many holders have said what.
#[derive(Clone, Copy, Default)]
struct ReplyCounts {
    unasked: usize,
    asked: usize,
    /// Of those that were asked, who is counted upon to answer soon.
    awaited: usize,
    /// Who knows of the key.
    known: usize,
    /// Fallbacks without it.
    empty_handed: usize,
}

impl ReplyCounts {
    /// Answers that count: those of all who know of the key, and beside such a one, those of fallbacks without it.
    fn answered(&self) -> usize {
        if self.known == 0 { 0 } else { self.known + self.empty_handed }
    }
}

/// What to do next.
pub(super) enum ReadStep {
    Wait,
    /// Ask one more owner for this much.
    AskMore(Want),
    /// Ask somebody who may keep the key for an owner.
    Fallback,
    /// Ask owners that gave a digest for their objects.
    Fetch(Vec<NodeId>),
    /// All that answered agree, or everything they hold is at hand.
    Done,
    Impossible,
}

impl ReadOp {
    /// Reads what an answer will need: what is known so far, and who shares the object, which the client is about to share.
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
        let holder = |node| Holder { node, is_fallback: false, reply: HolderReply::Unasked };
        let holders = owners.map(holder).collect();
        let alone = !job.admitted.sloppy;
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
            own,
        }
    }

    /// What it is for, to begin anew.
    pub(super) fn into_job(self) -> Job {
        self.job
    }

    pub(super) fn begun(&self) -> Hlc {
        self.job.admitted.begun
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.late().any(|(late, _)| late == node)
    }

    pub(super) fn admitted(&self) -> &Admitted {
        &self.job.admitted
    }

    pub(super) fn has_asked(&self, node: NodeId) -> bool {
        self.holders.iter().any(|holder| holder.node == node)
    }

    pub(super) fn add_fallback(&mut self, node: NodeId) {
        debug_assert!(!self.has_asked(node), "an answer would count twice");
        self.holders.push(Holder { node, is_fallback: true, reply: HolderReply::Unasked });
    }

    /// Owners that have not answered until now are not counted upon, nor fallbacks that were asked by this time.
    pub(super) fn are_late(&mut self, asked_mono_ms: u64) {
        self.late_mono_ms = Some(asked_mono_ms);
    }

    pub(super) fn set(&mut self, node: NodeId, reply: HolderReply) {
        if let Some(holder) = self.holders.iter_mut().find(|holder| holder.node == node) {
            holder.reply = reply;
        }
    }

    /// Notes that a replica is asked, and returns the question.
    pub(super) fn ask(&mut self, node: NodeId, want: Want, mono_ms: u64) -> ReadQuestion {
        debug_assert!(self.has_asked(node), "nobody waits for the answer of who is no holder");
        self.set(node, HolderReply::Asked(want, mono_ms));
        let Admitted { target, deadline_mono_ms, .. } = self.admitted();
        ReadQuestion {
            is_use: self.job.admitted.is_use,
            namespace: target.namespace,
            key: target.shared_key(),
            want,
            deadline_mono_ms: *deadline_mono_ms,
        }
    }

    /// Who was asked and has not answered, and when.
    pub(super) fn late(&self) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        self.holders.iter().filter_map(|holder| match holder.reply {
            HolderReply::Asked(_, at_mono_ms) => Some((holder.node, at_mono_ms)),
            _ => None,
        })
    }

    /// Whether the replica that was asked in addition answered while another is still awaited.
    pub(super) fn hedge_won(&self) -> bool {
        self.hedge.is_some_and(|node| !self.waits_for(node)) && self.late().next().is_some()
    }

    pub(super) fn count(&self, wanted: impl Fn(&HolderReply) -> bool) -> usize {
        self.holders.iter().filter(|holder| wanted(&holder.reply)).count()
    }

    /// Answers that count.
    pub(super) fn answered(&self) -> u8 {
        u8::try_from(self.heard().answered())
            .expect("owners and fallbacks are at most twice COPIES_MAX")
    }

    /// How many holders have said what.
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

    /// Whether enough have answered, but none of them has the key or is an owner in force. An owner whose partition is still on its
    /// way knows as little as a fallback.
    fn is_quorum_empty_handed(&self, heard: ReplyCounts) -> bool {
        let Admitted { owners, sets, .. } = self.admitted();
        let is_in_force = |node| owners.iter().take(sets.in_force.into()).any(|&it| it == node);
        let would_know = |holder: &Holder| match holder.reply.state() {
            CopyState::Known(held) => held.is_some() || is_in_force(holder.node),
            CopyState::Unknown => false,
        };
        heard.answered() >= usize::from(self.admitted().needs_r())
            && !self.holders.iter().any(would_know)
    }

    /// Whether owners alone do not make up the level.
    pub(super) fn is_sloppy(&self) -> bool {
        let owners = self.holders.iter().filter(|holder| !holder.is_fallback && holder.knows());
        owners.count() < usize::from(self.job.admitted.needs_r())
    }

    /// Whether it was asked and is counted upon to answer soon.
    fn is_awaited(&self, holder: &Holder) -> bool {
        let HolderReply::Asked(_, asked_ms) = holder.reply else { return false };
        self.late_mono_ms.is_none_or(|late_ms| holder.is_fallback && asked_ms > late_ms)
    }

    /// Owners that are asked and do not answer.
    pub(super) fn away(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_away = |holder: &&Holder| match holder.reply {
            HolderReply::Failed(_) => true,
            HolderReply::Asked(..) => self.late_mono_ms.is_some(),
            _ => false,
        };
        let owners = self.holders.iter().filter(|holder| !holder.is_fallback);
        owners.filter(is_away).map(|holder| holder.node)
    }

    /// What is missing of groups of owners that have to answer each by itself; `None` if nothing is, or there is only one.
    fn missing_of_groups(&self) -> Option<ReadStep> {
        let admitted = &self.job.admitted;
        let owner_at = |node| admitted.owners.iter().position(|&owner| owner == node);
        let mut missing = None;
        for (voters, needed) in admitted.readers() {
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
            let needed = usize::from(needed);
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
        let needed = usize::from(self.job.admitted.needs_r());
        let heard = self.heard();
        let (answered, ReplyCounts { asked, unasked, awaited, .. }) = (heard.answered(), heard);
        // Others must be asked: too few owners answer soon.
        if !self.alone && answered + awaited + unasked < needed {
            return ReadStep::Fallback;
        }
        if answered + asked + unasked < needed {
            // Those that were asked are still heard, so that the error can say how many answered.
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

    /// Somebody must be asked for the object; digests do from the others.
    pub(super) fn wanted(&self) -> Want {
        let object = |reply: &HolderReply| {
            matches!(reply, HolderReply::Object(_) | HolderReply::Asked(Want::Object, _))
        };
        if self.count(object) == 0 { Want::Object } else { Want::Digest }
    }

    /// Enough have answered: is everything they hold at hand?
    fn reconcile(&self) -> ReadStep {
        debug_assert!(self.answered() >= self.admitted().needs_r(), "fewer than R would decide");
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
        // None, as a rule, and then no allocation.
        let mut fetch: Vec<NodeId> = unknown.map(|holder| holder.node).collect();
        if fetch.is_empty() {
            return ReadStep::Done;
        }
        let is_asked =
            |holder: &Holder| matches!(holder.reply, HolderReply::Asked(Want::Object, _));
        let awaits_object =
            || self.holders.iter().any(|holder| is_asked(holder) && self.is_awaited(holder));
        let nothing_at_hand = !self.holders.iter().any(|holder| at_hand(&holder));
        match () {
            // The value is on its way from the one that was asked for it: wait for that before asking all.
            () if nothing_at_hand && awaits_object() => ReadStep::Wait,
            () if nothing_at_hand => {
                fetch.truncate(1);
                ReadStep::Fetch(fetch)
            }
            () => ReadStep::Fetch(fetch),
        }
    }

    /// Leaves out copies that were stamped where a clock is far ahead, if others differ: those refuse them until their time has come,
    /// so they could not be returned for good. Answers whether there were any.
    pub(super) fn leave_out_early(&mut self, turn: &Turn) -> bool {
        let mut states = self.holders.iter().map(|holder| holder.reply.state());
        let first = states.find(|&state| state != CopyState::Unknown);
        if states.all(|state| state == CopyState::Unknown || Some(state) == first) {
            return false;
        }
        let mut left_out = false;
        for holder in &mut self.holders {
            if let HolderReply::Object(Some(held)) = &holder.reply
                && turn.is_early(held.stored.header.written())
            {
                let ahead_ms = held.stored.header.written().millis() - turn.now.wall_ms;
                holder.reply = HolderReply::Failed(Why::ClockSkew(ahead_ms));
                left_out = true;
            }
        }
        left_out
    }

    /// Everything at hand, joined.
    pub(super) fn joined(&self) -> Option<Cow<'_, DigestedObject>> {
        let held = self.holders.iter().filter_map(|holder| match &holder.reply {
            HolderReply::Object(Some(held)) => Some(Cow::Borrowed(&**held)),
            _ => None,
        });
        held.reduce(|a, b| match a.stored.header.join(&b.stored.header) {
            Ok(Joined::Incoming) => b,
            Ok(Joined::Merged(object)) => Cow::Owned(DigestedObject::new(Stored::new(object))),
            Ok(Joined::Unchanged) | Err(_) => a,
        })
    }
}

/// What a holder's answer says of its copy, or why it says nothing.
pub(super) fn reply_of(result: ReadResult) -> Result<HolderReply, Why> {
    match result {
        ReadResult::Object(None) => Ok(HolderReply::Object(None)),
        ReadResult::Object(Some(encoded)) => Stored::decode(encoded)
            .map(|stored| HolderReply::Object(Some(Box::new(DigestedObject::new(stored)))))
            .map_err(|_damaged| Why::Unsupported),
        ReadResult::Digest(digest) => Ok(HolderReply::Digest(digest)),
        ReadResult::Idle { .. } => Err(Why::Unsupported),
        ReadResult::Refused(why) => Err(why),
    }
}

/// The object of any replica, when all that answered hold the same.
pub(super) fn agreed_object(holders: &[Holder]) -> Option<&Stored> {
    holders.iter().find_map(|holder| match &holder.reply {
        HolderReply::Object(held) => held.as_ref().map(|held| &held.stored),
        _ => None,
    })
}
