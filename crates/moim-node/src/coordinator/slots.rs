//! Counts the votes on a write. Each owner has one *slot*, which is unrelated to the hash slots of
//! Redis. The slot is filled by the owner or, in a sloppy namespace, by a fallback for that owner.
//! A slot counts once, even if both store the write.
//!
//! While a partition moves, a write must reach its level among the current owners and also among
//! the next owners. A node that is in both sets counts in both.

use moim_core::NodeId;
use moim_core::quorum::Verdict;
use smallvec::SmallVec;

use crate::api::ReplicaError;
use crate::owners::{OwnerSets, Voters};

/// A node's answer to a write so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    Waiting,
    Stored,
    Superseded,
    Failed(ReplicaError),
}

/// The votes of one owner and its fallback.
#[derive(Debug)]
struct Slot {
    owner: NodeId,
    vote: Vote,
    /// The current fallback. One that fails is removed, so that the next can take its place.
    fallback: Option<(NodeId, Vote)>,
}

impl Slot {
    /// Whether the vote of the owner or of its fallback matches `wanted`.
    fn has(&self, wanted: impl Fn(&Vote) -> bool) -> bool {
        wanted(&self.vote) || matches!(&self.fallback, Some((_, vote)) if wanted(vote))
    }

    fn has_copy(&self) -> bool {
        self.has(|vote| matches!(vote, Vote::Stored))
    }

    fn is_waiting(&self) -> bool {
        self.has(|vote| matches!(vote, Vote::Waiting))
    }

    /// Whether an acknowledgement is expected soon. If owners are `late`, their answers still count
    /// but are no longer expected.
    fn is_hopeful(&self, late: bool) -> bool {
        let fallback = matches!(self.fallback, Some((_, Vote::Waiting)));
        fallback || (matches!(self.vote, Vote::Waiting) && !late)
    }
}

/// A summary of the votes in a round. It is needed after every vote, so it is computed in one pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoteSummary {
    pub(crate) verdict: Verdict,
    /// Whether all nodes have voted.
    pub(crate) complete: bool,
    /// Whether so many owners hold later versions, and never had this one, that no read can have
    /// returned it.
    pub(crate) outranked: bool,
    /// Whether any node holds a later version.
    pub(crate) contested: bool,
    /// The number of fallbacks needed, even if all expected answers are acknowledgements.
    pub(crate) shortage: u8,
    /// A bit for each owner in a group that is short of acknowledgements.
    pub(crate) short: u32,
}

/// A group of owners, and how many of them must store a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) voters: Voters,
    pub(crate) needed: u8,
    /// The number needed among the next owners.
    pub(crate) needed_next: u8,
    /// Once this many current owners have the write, a read may have returned it. It is then not
    /// restamped, and owners with a later version count as if they had stored it first.
    pub(crate) shown: u8,
}

/// The votes on one round of a write.
#[derive(Debug)]
pub(crate) struct Slots {
    by_owner: SmallVec<[Slot; 3]>,
    /// The quotas, all of which must be met. There is only one unless the level counts each data
    /// centre.
    quotas: SmallVec<[Quota; 1]>,
    /// If the quotas count data centres: all current owners, and how many of them must have the
    /// write before a read at a global level may have returned it.
    shown_globally: Option<(u32, u8)>,
    /// The fallbacks that failed, with the reasons.
    refused: Vec<(NodeId, ReplicaError)>,
    /// Whether owners that have not answered yet are no longer expected to.
    late: bool,
    /// Whether any node has or may have stored the write.
    doubtful: bool,
}

/// The votes of one set of owners.
#[derive(Clone, Copy, Debug, Default)]
struct SetVotes {
    owners: u8,
    stored: u8,
    waiting: u8,
    /// Owners that hold a later version and have no pending fallback.
    later: u8,
    /// Owners that have stored the write or are expected to.
    counted: u8,
}

impl SetVotes {
    /// The verdict of this set. Owners with a later version count as acknowledgements if enough
    /// owners have the write for a read to have returned it (`is_shown`). They count as undecided
    /// while that is still possible (`may_be_shown`), and otherwise as rejections.
    fn verdict(self, needed: u8, is_shown: bool, may_be_shown: bool) -> Verdict {
        let Self { owners, stored, waiting, later, .. } = self;
        let yes = stored + if is_shown { later } else { 0 };
        let no = owners - stored - waiting - if may_be_shown { later } else { 0 };
        Verdict::of(owners, needed, yes, no)
    }
}

impl Slots {
    /// Creates slots without votes. If `needed` exceeds the number of owners, the verdict is
    /// `Impossible` from the start.
    pub(crate) fn new(owners: &[NodeId], needed: u8, shown: u8) -> Self {
        let voters = OwnerSets::at_rest(owners.len()).voters();
        let quota = Quota { voters, needed, needed_next: needed, shown };
        Self::among(owners, SmallVec::from_iter([quota]))
    }

    /// Creates slots without votes, with quotas for subsets of the owners.
    pub(crate) fn among(owners: &[NodeId], quotas: SmallVec<[Quota; 1]>) -> Self {
        assert!(!quotas.is_empty(), "a write needs at least one quota");
        let is_new = |(at, owner): (usize, &NodeId)| !owners[..at].contains(owner);
        debug_assert!(owners.iter().enumerate().all(is_new), "one owner's copy would count twice");
        let slot = |&owner: &NodeId| Slot { owner, vote: Vote::Waiting, fallback: None };
        let by_owner = owners.iter().map(slot).collect();
        let (shown_globally, refused, late, doubtful) = (None, Vec::new(), false, false);
        Self { by_owner, quotas, shown_globally, refused, late, doubtful }
    }

    /// Makes quotas of data centres also consider reads that ask the `owners` of all data centres.
    pub(crate) fn shown_globally_at(self, owners: Voters, shown: u8) -> Self {
        Self { shown_globally: Some((owners.in_force, shown)), ..self }
    }

    /// The slots for the next round. They have no votes, but remember whether the write may have
    /// been stored.
    pub(crate) fn again(&self, owners: &[NodeId]) -> Self {
        let Self { doubtful, shown_globally, .. } = *self;
        Self { shown_globally, doubtful, ..Self::among(owners, self.quotas.clone()) }
    }

    /// Like [`Self::again`], but with the `slots` of different owners.
    pub(crate) fn again_among(&self, slots: Self) -> Self {
        Self { doubtful: self.doubtful, ..slots }
    }

    /// Loads the data that counting a vote needs into the CPU cache.
    pub(super) fn prefetch(&self) -> usize {
        let last = self.by_owner.last().is_some_and(|slot| matches!(slot.vote, Vote::Waiting));
        self.quotas.len() + usize::from(last)
    }

    /// Whether a quota needs more owners than exist.
    pub(crate) fn ask_too_much(&self) -> bool {
        self.quotas.iter().any(|quota| {
            let Quota { voters, needed, needed_next, .. } = *quota;
            needed > voters.count() || (voters.next != 0 && needed_next > voters.count_next())
        })
    }

    pub(crate) fn needed(&self) -> u8 {
        self.quotas.iter().map(|quota| quota.needed).sum()
    }

    fn count(&self, wanted: impl Fn(&Slot) -> bool) -> u8 {
        let count = self.by_owner.iter().filter(|slot| wanted(slot)).count();
        u8::try_from(count).expect("owners are at most COPIES_MAX")
    }

    /// How many slots have a copy.
    pub(crate) fn got(&self) -> u8 {
        self.count(Slot::has_copy)
    }

    /// Whether the level was reached only with fallbacks, among either the current or the next
    /// owners.
    pub(crate) fn is_sloppy(&self) -> bool {
        let is_short = |set: u32, needed: u8| {
            let slots = self.by_owner.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
            let own =
                slots.filter(|(_, slot)| matches!(slot.vote, Vote::Stored | Vote::Superseded));
            own.count() < usize::from(needed)
        };
        self.quotas.iter().any(|&Quota { voters, needed, needed_next, .. }| {
            is_short(voters.in_force, needed)
                || (voters.next != 0 && is_short(voters.next, needed_next))
        })
    }

    /// Whether any node holds a later version.
    pub(crate) fn is_contested(&self) -> bool {
        self.by_owner.iter().any(|slot| slot.has(|vote| matches!(vote, Vote::Superseded)))
    }

    fn is_complete(&self) -> bool {
        !self.by_owner.iter().any(Slot::is_waiting)
    }

    /// Counts the votes of a set of owners. A fallback cannot know of later versions, so its copy
    /// does not count once any node has reported one.
    fn votes_of(&self, set: u32, contested: bool) -> SetVotes {
        let mut votes = SetVotes::default();
        for (_, slot) in self.by_owner.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1) {
            votes.owners += 1;
            match &slot.vote {
                Vote::Stored => {
                    votes.stored += 1;
                    votes.counted += 1;
                }
                _ if !contested && slot.has_copy() => {
                    votes.stored += 1;
                    votes.counted += 1;
                }
                _ if slot.is_waiting() => {
                    votes.waiting += 1;
                    votes.counted += u8::from(slot.is_hopeful(self.late));
                }
                _ => votes.later += u8::from(slot.has(|vote| matches!(vote, Vote::Superseded))),
            }
        }
        votes
    }

    pub(crate) fn standing(&self) -> VoteSummary {
        let undisputed = self.undisputed();
        debug_assert!(
            undisputed.is_none_or(|it| it == self.judged()),
            "the fast path disagrees with the full count"
        );
        undisputed.unwrap_or_else(|| self.judged())
    }

    /// The fast path for the common case: no ring change, no fallbacks, and no failed or superseded
    /// votes.
    fn undisputed(&self) -> Option<VoteSummary> {
        let &[Quota { voters, needed, .. }] = &self.quotas[..] else { return None };
        let owners = voters.count();
        if voters.next != 0 || usize::from(owners) != self.by_owner.len() || needed > owners {
            return None;
        }
        let mut stored = 0;
        for slot in &self.by_owner {
            match (&slot.vote, &slot.fallback) {
                (Vote::Stored, None) => stored += 1,
                (Vote::Waiting, None) if !self.late => {}
                _ => return None,
            }
        }
        Some(VoteSummary {
            verdict: Verdict::of(owners, needed, stored, 0),
            complete: stored == owners,
            outranked: false,
            contested: false,
            shortage: 0,
            short: 0,
        })
    }

    fn judged(&self) -> VoteSummary {
        let contested = self.is_contested();
        let mut standing = VoteSummary {
            verdict: Verdict::Reached,
            complete: self.is_complete(),
            outranked: false,
            contested,
            shortage: 0,
            short: 0,
        };
        let everywhere =
            self.shown_globally.map(|(owners, shown)| (self.votes_of(owners, contested), shown));
        for quota in &self.quotas {
            let in_force = self.votes_of(quota.voters.in_force, contested);
            // Whether a read may return the write depends only on the current owners.
            let is_shown_by = |count: fn(SetVotes) -> u8| {
                // A read at a global level fixes the timestamp only if the local copies meet every
                // local majority. Otherwise the write may be below one that was acknowledged earlier.
                count(in_force) >= quota.shown
                    || count(in_force) + quota.shown > in_force.owners
                        && everywhere.is_some_and(|(votes, shown)| count(votes) >= shown)
            };
            let is_shown = is_shown_by(|votes| votes.stored);
            let may_be_shown = is_shown_by(|votes| votes.stored + votes.waiting);
            let verdict = in_force.verdict(quota.needed, is_shown, may_be_shown);
            let mut shortage = quota.needed.saturating_sub(in_force.counted);
            standing.verdict = both(standing.verdict, verdict);
            if quota.voters.next != 0 {
                let next = self.votes_of(quota.voters.next, contested);
                let verdict = next.verdict(quota.needed_next, is_shown, may_be_shown);
                standing.verdict = both(standing.verdict, verdict);
                shortage = shortage.max(quota.needed_next.saturating_sub(next.counted));
            }
            standing.outranked |=
                in_force.later > 0 && !is_shown_by(|votes| votes.owners - votes.later);
            standing.shortage = standing.shortage.max(shortage);
            if shortage > 0 {
                standing.short |= quota.voters.in_force | quota.voters.next;
            }
        }
        standing
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.by_owner.iter().any(|slot| match &slot.fallback {
            Some((fallback, Vote::Waiting)) if *fallback == node => true,
            _ => slot.owner == node && matches!(slot.vote, Vote::Waiting),
        })
    }

    /// Records a node's vote. Returns `false` if no vote from that node was pending.
    pub(crate) fn vote(&mut self, node: NodeId, vote: Vote) -> bool {
        let refused = match &vote {
            // A replica that is not ready still stores the write, although its vote does not count.
            Vote::Failed(why) => !matches!(
                why,
                ReplicaError::NoAnswer(_) | ReplicaError::Unreachable | ReplicaError::NotReady
            ),
            Vote::Waiting | Vote::Stored | Vote::Superseded => false,
        };
        let counts = self.fill(node, vote);
        self.doubtful |= counts && !refused;
        counts
    }

    /// Marks an unreachable owner as failed without asking it.
    pub(crate) fn skip(&mut self, owner: NodeId, why: ReplicaError) {
        let was_awaited = self.fill(owner, Vote::Failed(why));
        debug_assert!(was_awaited, "an owner was skipped after it voted");
    }

    fn fill(&mut self, node: NodeId, vote: Vote) -> bool {
        for slot in &mut self.by_owner {
            if slot.owner == node && matches!(slot.vote, Vote::Waiting) {
                slot.vote = vote;
                return true;
            }
            match &mut slot.fallback {
                Some((fallback, known)) if *fallback == node && matches!(known, Vote::Waiting) => {
                    if let Vote::Failed(why) = vote {
                        self.refused.push((node, why));
                        slot.fallback = None;
                    } else {
                        *known = vote;
                    }
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    /// Whether an owner that was unreachable or timed out can be asked now.
    pub(crate) fn have_returned(&self, can_ask: impl Fn(NodeId) -> bool) -> bool {
        let was_away = |vote: &Vote| {
            matches!(vote, Vote::Failed(ReplicaError::Unreachable | ReplicaError::NoAnswer(_)))
        };
        self.by_owner.iter().any(|slot| was_away(&slot.vote) && can_ask(slot.owner))
    }

    /// The number of slots that have the write or have not answered yet.
    pub(crate) fn may_hold(&self) -> u8 {
        self.count(|slot| slot.has_copy() || slot.is_waiting())
    }

    /// The owners that have not answered yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        let owners = self.by_owner.iter().filter(|slot| matches!(slot.vote, Vote::Waiting));
        owners.map(|slot| slot.owner)
    }

    /// Fallbacks that have not answered yet, each with the owner that it stands in for.
    pub(crate) fn awaited_fallbacks(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.by_owner.iter().filter_map(|slot| match slot.fallback {
            Some((node, Vote::Waiting)) => Some((node, slot.owner)),
            _ => None,
        })
    }

    /// Marks all pending nodes as failed, and returns them.
    pub(crate) fn close(&mut self, why: &ReplicaError) -> Vec<NodeId> {
        let mut silent: Vec<_> = self.awaited().collect();
        silent.extend(self.awaited_fallbacks().map(|(node, _)| node));
        for &node in &silent {
            self.vote(node, Vote::Failed(why.clone()));
        }
        debug_assert!(self.is_complete(), "a vote is still pending after closing");
        silent
    }

    /// Stops expecting an answer from the owners that have not answered yet.
    pub(crate) fn owners_are_late(&mut self) {
        self.late = true;
    }

    /// The owners in `short` that need a fallback, because they failed or are late.
    pub(crate) fn vacant(&self, short: u32) -> impl Iterator<Item = NodeId> {
        let away = |slot: &Slot| match slot.vote {
            // An owner with a full disk still answers reads, which would miss a write that a fallback holds for it.
            Vote::Stored | Vote::Superseded | Vote::Failed(ReplicaError::DiskFull) => false,
            Vote::Failed(_) => true,
            Vote::Waiting => self.late,
        };
        let short = self.by_owner.iter().enumerate().filter(move |(at, _)| short >> at & 1 == 1);
        let vacant = short.filter(move |(_, slot)| slot.fallback.is_none() && away(slot));
        vacant.map(|(_, slot)| slot.owner)
    }

    /// Whether `node` has already been asked as a fallback in this round.
    pub(crate) fn has_asked(&self, node: NodeId) -> bool {
        let stands = |slot: &Slot| slot.fallback.as_ref().is_some_and(|(known, _)| *known == node);
        self.by_owner.iter().any(stands) || self.refused.iter().any(|(known, _)| *known == node)
    }

    /// Records that `node` was asked to stand in for `owner`.
    pub(crate) fn appoint(&mut self, node: NodeId, owner: NodeId) {
        assert!(!self.has_asked(node), "the fallback was already asked in this round");
        let is_other = |slot: &Slot| slot.owner != node;
        debug_assert!(self.by_owner.iter().all(is_other), "an owner cannot be a fallback");
        if let Some(slot) = self.by_owner.iter_mut().find(|slot| slot.owner == owner) {
            debug_assert!(slot.fallback.is_none(), "the vote of one fallback would be lost");
            slot.fallback = Some((node, Vote::Waiting));
        }
    }

    /// Records that `node` created the version and has stored it. If `node` is not an owner, it
    /// becomes the fallback for the owner `away`.
    pub(crate) fn is_kept_by(&mut self, node: NodeId, away: Option<NodeId>) {
        self.doubtful = true;
        if let Some(owner) = away
            && self.by_owner.iter().all(|slot| slot.owner != node)
        {
            self.appoint(node, owner);
        }
    }

    /// Returns an owner that holds a later version, if another owner has no room for any version.
    pub(crate) fn later_than_full(&self) -> Option<NodeId> {
        let later = self.by_owner.iter().find(|slot| matches!(slot.vote, Vote::Superseded))?;
        self.missing().any(|(_, why)| why == ReplicaError::DiskFull).then_some(later.owner)
    }

    /// The nodes that failed, with the reasons. Owners come first.
    pub(crate) fn missing(&self) -> impl Iterator<Item = (NodeId, ReplicaError)> {
        let owners = self.by_owner.iter().filter_map(|slot| match &slot.vote {
            Vote::Failed(why) => Some((slot.owner, why.clone())),
            Vote::Waiting | Vote::Stored | Vote::Superseded => None,
        });
        owners.chain(self.refused.iter().cloned())
    }

    /// The limit of a full hint store, if a fallback rejected the write for that reason and no node
    /// can have stored it.
    pub(crate) fn hints_full(&self) -> Option<u64> {
        if self.doubtful || !self.is_complete() {
            return None;
        }
        self.refused.iter().find_map(|(_, why)| match why {
            ReplicaError::HintsFull(limit_bytes) => Some(*limit_bytes),
            _ => None,
        })
    }

    /// The owners that lack the write and have no fallback that stored it.
    pub(crate) fn lacking(&self) -> Vec<NodeId> {
        let lacks = |slot: &&Slot| match slot.vote {
            // An owner that rejects the version as forgotten knows that it was replaced.
            Vote::Stored | Vote::Superseded | Vote::Failed(ReplicaError::Forgotten) => false,
            Vote::Failed(_) | Vote::Waiting => true,
        };
        let kept = |slot: &&Slot| matches!(slot.fallback, Some((_, Vote::Stored)));
        let lacking = self.by_owner.iter().filter(lacks).filter(|slot| !kept(slot));
        lacking.map(|slot| slot.owner).collect()
    }
}

/// The combined verdict of two quotas that must both be met.
fn both(one: Verdict, other: Verdict) -> Verdict {
    match (one, other) {
        (Verdict::Reached, verdict) | (verdict, Verdict::Reached) => verdict,
        (Verdict::Impossible, _) | (_, Verdict::Impossible) => Verdict::Impossible,
        (Verdict::Pending, Verdict::Pending) => Verdict::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(needed: u8) -> Slots {
        Slots::new(&[NodeId(1), NodeId(2), NodeId(3)], needed, 2)
    }

    #[test]
    fn a_slot_counts_once_for_its_owner_and_fallback() {
        let mut slots = slots(2);
        slots.owners_are_late();
        assert_eq!(slots.vacant(u32::MAX).count(), 3);
        slots.appoint(NodeId(4), NodeId(1));
        assert!(slots.vote(NodeId(4), Vote::Stored));
        assert!(slots.vote(NodeId(1), Vote::Stored), "a late vote still counts");
        assert_eq!((slots.got(), slots.standing().verdict), (1, Verdict::Pending));
        assert!(slots.vote(NodeId(2), Vote::Stored));
        assert_eq!((slots.got(), slots.standing().verdict), (2, Verdict::Reached));
        assert!(!slots.is_sloppy(), "owners alone suffice");
    }

    #[test]
    fn fallbacks_are_wanted_only_when_owners_do_not_suffice() {
        let mut slots = slots(2);
        slots.skip(NodeId(1), ReplicaError::Unreachable);
        assert_eq!(slots.standing().shortage, 0, "two owners are waited for");
        slots.skip(NodeId(2), ReplicaError::Unreachable);
        assert_eq!(slots.standing().shortage, 1);
        assert_eq!(slots.vacant(u32::MAX).collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        slots.appoint(NodeId(4), NodeId(1));
        assert_eq!(slots.standing().shortage, 0);
        assert!(slots.vote(NodeId(4), Vote::Failed(ReplicaError::HintsFull(9))));
        assert_eq!(slots.standing().shortage, 1);
        assert!(slots.has_asked(NodeId(4)), "a failed fallback is not asked again");
        slots.appoint(NodeId(5), NodeId(1));
        assert!(slots.vote(NodeId(5), Vote::Stored));
        assert!(slots.vote(NodeId(3), Vote::Stored));
        assert_eq!(slots.standing().verdict, Verdict::Reached);
        assert!(slots.is_sloppy());
        assert_eq!(slots.lacking(), [NodeId(2)], "a hint replaces the retry for node 1");
    }

    #[test]
    fn a_full_hint_store_is_reported_only_if_no_node_can_have_the_write() {
        let full = |votes: &[Vote]| {
            let mut slots = Slots::new(&[NodeId(1), NodeId(2)], 1, 2);
            slots.skip(NodeId(1), ReplicaError::Unreachable);
            slots.appoint(NodeId(4), NodeId(1));
            assert!(slots.vote(NodeId(4), Vote::Failed(ReplicaError::HintsFull(9))));
            for vote in votes {
                assert!(slots.vote(NodeId(2), vote.clone()));
            }
            slots.hints_full()
        };
        assert_eq!(full(&[]), None, "an owner may still take it");
        assert_eq!(full(&[Vote::Failed(ReplicaError::Overloaded)]), Some(9));
        assert_eq!(full(&[Vote::Failed(ReplicaError::NoAnswer(1))]), None);
        assert_eq!(
            full(&[Vote::Failed(ReplicaError::Unreachable)]),
            None,
            "the answer may have got lost"
        );
        assert_eq!(
            full(&[Vote::Failed(ReplicaError::NotReady)]),
            None,
            "a replica that is not ready still stores it"
        );
        assert_eq!(full(&[Vote::Superseded]), None);
    }

    /// A write is restamped only if no read can have returned it. Otherwise clients would see it,
    /// lose it and see it again.
    #[test]
    fn a_write_that_may_have_been_read_is_not_restamped() {
        use Vote::{Stored, Superseded, Waiting};
        let after = |needed, votes: [Vote; 3]| {
            let mut slots = slots(needed);
            for (node, vote) in (1..).map(NodeId).zip(votes) {
                assert!(vote == Waiting || slots.vote(node, vote));
            }
            let standing = slots.standing();
            (standing.verdict, standing.outranked)
        };
        let failed = || Vote::Failed(ReplicaError::Unreachable);
        assert_eq!(after(2, [Superseded, Waiting, Waiting]), (Verdict::Pending, false));
        assert_eq!(after(2, [Superseded, Stored, Waiting]), (Verdict::Pending, false));
        assert_eq!(after(2, [Superseded, Stored, Stored]), (Verdict::Reached, false));
        assert_eq!(after(2, [Superseded, Superseded, Waiting]), (Verdict::Impossible, true));
        assert_eq!(after(2, [Superseded, Stored, failed()]), (Verdict::Impossible, false));
        assert_eq!(after(3, [Superseded, Stored, Stored]), (Verdict::Reached, false));
        assert_eq!(after(3, [Stored, Stored, failed()]), (Verdict::Impossible, false));
    }

    /// Fallbacks that never saw the later version must not acknowledge a write while two owners are
    /// slow.
    #[test]
    fn fallbacks_do_not_count_once_an_owner_holds_a_later_version() {
        let mut slots = slots(2);
        assert!(slots.vote(NodeId(1), Vote::Superseded));
        slots.owners_are_late();
        for (fallback, owner) in [(4, 2), (5, 3)] {
            slots.appoint(NodeId(fallback), NodeId(owner));
            assert!(slots.vote(NodeId(fallback), Vote::Stored));
        }
        let VoteSummary { verdict, contested, .. } = slots.standing();
        assert_eq!((verdict, contested), (Verdict::Pending, true));
        assert!(slots.vote(NodeId(2), Vote::Stored) && slots.vote(NodeId(3), Vote::Stored));
        assert_eq!(slots.standing().verdict, Verdict::Reached);
    }

    #[test]
    fn closing_a_round_fails_the_pending_votes() {
        let mut slots = slots(3);
        slots.owners_are_late();
        slots.appoint(NodeId(4), NodeId(2));
        assert_eq!(
            slots.close(&ReplicaError::NoAnswer(5)),
            [NodeId(1), NodeId(2), NodeId(3), NodeId(4)]
        );
        assert_eq!(slots.standing().verdict, Verdict::Impossible);
        assert_eq!(slots.missing().count(), 4);
    }

    /// Nodes 1, 2 and 3 are the current owners, and node 4 replaces node 3.
    #[test]
    fn while_a_partition_moves_both_sets_have_to_be_reached() {
        let sets = OwnerSets { in_force: 3, next: 0b1011 };
        let after = |stored: &[u64], failed: &[u64]| {
            let quota = Quota { voters: sets.voters(), needed: 2, needed_next: 2, shown: 2 };
            let mut slots = Slots::among(&[1, 2, 3, 4].map(NodeId), SmallVec::from_iter([quota]));
            for &node in stored {
                assert!(slots.vote(NodeId(node), Vote::Stored));
            }
            for &node in failed {
                assert!(slots.vote(NodeId(node), Vote::Failed(ReplicaError::Unreachable)));
            }
            slots.standing().verdict
        };
        assert_eq!(after(&[1, 2], &[]), Verdict::Reached, "both nodes are in both sets");
        assert_eq!(after(&[1, 3], &[]), Verdict::Pending, "only one next owner has it");
        assert_eq!(after(&[1, 4], &[]), Verdict::Pending, "only one current owner has it");
        assert_eq!(after(&[1, 3, 4], &[]), Verdict::Reached);
        assert_eq!(after(&[1, 3], &[2, 4]), Verdict::Impossible);
        assert_eq!(after(&[], &[1]), Verdict::Pending);
    }

    /// The owners are the same as above, and node 5 is a fallback for one of them.
    #[test]
    fn a_fallback_makes_a_write_sloppy_where_one_of_the_sets_needs_it() {
        let sets = OwnerSets { in_force: 3, next: 0b1011 };
        let is_sloppy = |stored: &[u64], away: u64| {
            let quota = Quota { voters: sets.voters(), needed: 2, needed_next: 2, shown: 2 };
            let mut slots = Slots::among(&[1, 2, 3, 4].map(NodeId), SmallVec::from_iter([quota]));
            slots.skip(NodeId(away), ReplicaError::Unreachable);
            slots.appoint(NodeId(5), NodeId(away));
            for &node in stored.iter().chain(&[5]) {
                assert!(slots.vote(NodeId(node), Vote::Stored));
            }
            assert_eq!(slots.standing().verdict, Verdict::Reached);
            slots.is_sloppy()
        };
        assert!(is_sloppy(&[1, 4], 2), "only one current owner has it");
        assert!(is_sloppy(&[1, 3], 2), "only one next owner has it");
        assert!(!is_sloppy(&[1, 3, 4], 2) && !is_sloppy(&[1, 2], 3));
    }

    #[test]
    fn superseded_votes_do_not_make_a_write_sloppy() {
        let mut slots = Slots::new(&[1, 2, 3].map(NodeId), 3, 2);
        for (node, vote) in [(1, Vote::Stored), (2, Vote::Stored), (3, Vote::Superseded)] {
            assert!(slots.vote(NodeId(node), vote));
        }
        assert_eq!((slots.standing().verdict, slots.is_sloppy()), (Verdict::Reached, false));
    }

    /// Nodes 1, 2 and 3 are in this data centre, and nodes 4 and 5 are in another.
    #[test]
    fn each_data_centre_has_its_quota() {
        let quota = |in_force, needed| Quota {
            voters: Voters { in_force, next: 0 },
            needed,
            needed_next: needed,
            shown: 2,
        };
        let after = |quotas: &[Quota], stored: &[u64], later: &[u64]| {
            let mut slots =
                Slots::among(&[1, 2, 3, 4, 5].map(NodeId), quotas.iter().copied().collect());
            for &node in stored {
                assert!(slots.vote(NodeId(node), Vote::Stored));
            }
            for &node in later {
                assert!(slots.vote(NodeId(node), Vote::Superseded));
            }
            let standing = slots.standing();
            (standing.verdict, standing.outranked)
        };
        let (here, there) = (quota(0b00111, 2), quota(0b11000, 2));
        assert_eq!(after(&[here], &[1, 3], &[]), (Verdict::Reached, false));
        assert_eq!(after(&[here], &[1, 4, 5], &[]), (Verdict::Pending, false));
        assert_eq!(after(&[here, there], &[1, 2, 3, 4], &[]), (Verdict::Pending, false));
        assert_eq!(after(&[here, there], &[1, 2, 4, 5], &[]), (Verdict::Reached, false));
        let beside = after(&[here], &[3, 4, 5], &[1, 2]);
        assert_eq!(beside, (Verdict::Impossible, true), "remote copies do not count here");
    }

    /// Nodes 1 and 2 are in this data centre, and node 3 is in another. A read at `QUORUM` may ask 1 and 3.
    #[test]
    fn a_local_write_keeps_its_timestamp_if_a_global_read_may_have_returned_it() {
        let after = |remote: Option<Vote>| {
            let voters = Voters { in_force: 0b011, next: 0 };
            let here = Quota { voters, needed: 2, needed_next: 2, shown: 2 };
            let owners = [1, 2, 3].map(NodeId);
            let mut slots = Slots::among(&owners, SmallVec::from_iter([here]))
                .shown_globally_at(Voters { in_force: 0b111, next: 0 }, 2)
                .again(&owners);
            assert!(slots.vote(NodeId(1), Vote::Stored) && slots.vote(NodeId(2), Vote::Superseded));
            assert!(remote.is_none_or(|vote| slots.vote(NodeId(3), vote)));
            let standing = slots.standing();
            (standing.verdict, standing.outranked)
        };
        assert_eq!(after(None), (Verdict::Pending, false));
        assert_eq!(after(Some(Vote::Stored)), (Verdict::Reached, false));
        assert_eq!(after(Some(Vote::Superseded)), (Verdict::Impossible, true));
        let unreachable = Vote::Failed(ReplicaError::Unreachable);
        assert_eq!(after(Some(unreachable)), (Verdict::Impossible, false));
    }
}
