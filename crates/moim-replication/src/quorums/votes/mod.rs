//! Counts the votes on a write. In a sloppy namespace, a fallback may vote in place of an owner. The
//! two count once, even if both store the write.
//!
//! While a partition moves, a write must reach its level among the current owners and also among
//! the next owners. A node that is in both sets counts in both.

#[cfg(test)]
mod tests;

use moim_core::NodeId;
use moim_core::quorum::Verdict;
use moim_protocol::api::ReplicaError;
use moim_state::owners::{OwnerSets, Voters};
use smallvec::SmallVec;

/// A node's answer to a write so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    Waiting,
    Stored,
    Superseded,
    Failed(ReplicaError),
    /// The owner is not asked, because the queue of its data centre delivers the write.
    Queued,
}

impl Vote {
    /// Whether the node was unreachable or timed out.
    pub(crate) fn is_away(&self) -> bool {
        matches!(self, Self::Failed(ReplicaError::Unreachable | ReplicaError::NoAnswer(_)))
    }
}

/// The votes of one owner and its fallback.
#[derive(Debug)]
struct OwnerVote {
    owner: NodeId,
    vote: Vote,
    /// The current fallback. One that fails is removed, so that the next can take its place.
    fallback: Option<(NodeId, Vote)>,
}

impl OwnerVote {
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
pub(crate) struct Votes {
    by_owner: SmallVec<OwnerVote, 3>,
    /// The quotas, all of which must be met. There is only one unless the level counts each data
    /// centre.
    quotas: SmallVec<Quota, 1>,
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

impl Votes {
    /// Starts a round without votes. If `needed` exceeds the number of owners, the verdict is
    /// `Impossible` from the start.
    pub(crate) fn new(owners: &[NodeId], needed: u8, shown: u8) -> Self {
        let voters = OwnerSets::at_rest(owners.len()).voters();
        let quota = Quota { voters, needed, needed_next: needed, shown };
        Self::among(owners, SmallVec::from_iter([quota]))
    }

    /// Starts a round without votes, with quotas for subsets of the owners.
    pub(crate) fn among(owners: &[NodeId], quotas: SmallVec<Quota, 1>) -> Self {
        assert!(!quotas.is_empty(), "a write needs at least one quota");
        let is_new = |(at, owner): (usize, &NodeId)| !owners[..at].contains(owner);
        debug_assert!(owners.iter().enumerate().all(is_new), "one owner's copy would count twice");
        let entry = |&owner: &NodeId| OwnerVote { owner, vote: Vote::Waiting, fallback: None };
        let by_owner = owners.iter().map(entry).collect();
        let (shown_globally, refused, late, doubtful) = (None, Vec::new(), false, false);
        Self { by_owner, quotas, shown_globally, refused, late, doubtful }
    }

    /// Makes quotas of data centres also consider reads that ask the `owners` of all data centres.
    pub(crate) fn shown_globally_at(self, owners: Voters, shown: u8) -> Self {
        Self { shown_globally: Some((owners.in_force, shown)), ..self }
    }

    /// Starts the next round. It has no votes, but remembers whether the write may have
    /// been stored.
    pub(crate) fn again(&self, owners: &[NodeId]) -> Self {
        let Self { doubtful, shown_globally, .. } = *self;
        Self { shown_globally, doubtful, ..Self::among(owners, self.quotas.clone()) }
    }

    /// Like [`Self::again`], but with the `votes` of different owners.
    pub(crate) fn again_among(&self, votes: Self) -> Self {
        Self { doubtful: self.doubtful, ..votes }
    }

    /// Loads the data that counting a vote needs into the CPU cache.
    pub(super) fn prefetch(&self) -> usize {
        let last = self.by_owner.last().is_some_and(|entry| matches!(entry.vote, Vote::Waiting));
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

    fn count(&self, wanted: impl Fn(&OwnerVote) -> bool) -> u8 {
        let count = self.by_owner.iter().filter(|entry| wanted(entry)).count();
        u8::try_from(count).expect("owners are at most COPIES_MAX")
    }

    /// The number of owners that have a copy, themselves or on a fallback.
    pub(crate) fn got(&self) -> u8 {
        self.count(OwnerVote::has_copy)
    }

    /// Whether the level was reached only with fallbacks, among either the current or the next
    /// owners.
    pub(crate) fn is_sloppy(&self) -> bool {
        let is_short = |set: u32, needed: u8| {
            let votes = self.by_owner.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
            let own =
                votes.filter(|(_, entry)| matches!(entry.vote, Vote::Stored | Vote::Superseded));
            own.count() < usize::from(needed)
        };
        self.quotas.iter().any(|&Quota { voters, needed, needed_next, .. }| {
            is_short(voters.in_force, needed)
                || (voters.next != 0 && is_short(voters.next, needed_next))
        })
    }

    /// Whether any node holds a later version.
    pub(crate) fn is_contested(&self) -> bool {
        self.by_owner.iter().any(|entry| entry.has(|vote| matches!(vote, Vote::Superseded)))
    }

    fn is_complete(&self) -> bool {
        !self.by_owner.iter().any(OwnerVote::is_waiting)
    }

    /// Counts the votes of a set of owners. A fallback cannot know of later versions, so its copy
    /// does not count once any node has reported one.
    fn votes_of(&self, set: u32, contested: bool) -> SetVotes {
        let mut votes = SetVotes::default();
        for (_, entry) in self.by_owner.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1) {
            votes.owners += 1;
            match &entry.vote {
                Vote::Stored => {
                    votes.stored += 1;
                    votes.counted += 1;
                }
                _ if !contested && entry.has_copy() => {
                    votes.stored += 1;
                    votes.counted += 1;
                }
                _ if entry.is_waiting() => {
                    votes.waiting += 1;
                    votes.counted += u8::from(entry.is_hopeful(self.late));
                }
                _ => votes.later += u8::from(entry.has(|vote| matches!(vote, Vote::Superseded))),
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
        for entry in &self.by_owner {
            match (&entry.vote, &entry.fallback) {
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
        self.by_owner.iter().any(|entry| match &entry.fallback {
            Some((fallback, Vote::Waiting)) if *fallback == node => true,
            _ => entry.owner == node && matches!(entry.vote, Vote::Waiting),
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
            Vote::Waiting | Vote::Stored | Vote::Superseded | Vote::Queued => false,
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

    /// Expects no votes from the owners in a bit mask.
    pub(crate) fn leave_to_queues(&mut self, owners: u32) {
        for (at, entry) in self.by_owner.iter_mut().enumerate() {
            if owners >> at & 1 == 1 {
                entry.vote = Vote::Queued;
            }
        }
    }

    fn fill(&mut self, node: NodeId, vote: Vote) -> bool {
        for entry in &mut self.by_owner {
            if entry.owner == node && matches!(entry.vote, Vote::Waiting) {
                entry.vote = vote;
                return true;
            }
            match &mut entry.fallback {
                Some((fallback, known)) if *fallback == node && matches!(known, Vote::Waiting) => {
                    if let Vote::Failed(why) = vote {
                        self.refused.push((node, why));
                        entry.fallback = None;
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
        self.by_owner.iter().any(|entry| entry.vote.is_away() && can_ask(entry.owner))
    }

    /// Whether an owner has answered with an error.
    pub(crate) fn has_rejection(&self) -> bool {
        self.by_owner.iter().any(|it| matches!(it.vote, Vote::Failed(_)) && !it.vote.is_away())
    }

    /// Waits again for the owners that were away and can be asked now, and returns them.
    pub(crate) fn await_returned(&mut self, can_ask: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut returned = Vec::new();
        for entry in self.by_owner.iter_mut().filter(|it| it.vote.is_away() && can_ask(it.owner)) {
            entry.vote = Vote::Waiting;
            returned.push(entry.owner);
        }
        returned
    }

    /// The vote of an owner itself, without that of its fallback.
    pub(crate) fn of_owner(&self, owner: NodeId) -> Option<&Vote> {
        self.by_owner.iter().find(|entry| entry.owner == owner).map(|entry| &entry.vote)
    }

    /// The number of owners, or their fallbacks, that have the write or have not answered yet.
    pub(crate) fn may_hold(&self) -> u8 {
        self.count(|entry| entry.has_copy() || entry.is_waiting())
    }

    /// The owners that have not answered yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        let owners = self.by_owner.iter().filter(|entry| matches!(entry.vote, Vote::Waiting));
        owners.map(|entry| entry.owner)
    }

    /// The owners that have not answered yet, or were unreachable.
    pub(crate) fn silent(&self) -> impl Iterator<Item = NodeId> {
        let owners =
            self.by_owner.iter().filter(|it| it.vote == Vote::Waiting || it.vote.is_away());
        owners.map(|entry| entry.owner)
    }

    /// Fallbacks that have not answered yet, each with the owner that it stands in for.
    pub(crate) fn awaited_fallbacks(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.by_owner.iter().filter_map(|entry| match entry.fallback {
            Some((node, Vote::Waiting)) => Some((node, entry.owner)),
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
        let away = |entry: &OwnerVote| match entry.vote {
            // An owner with a full disk still answers reads, which would miss a write that a fallback holds for it.
            Vote::Stored
            | Vote::Superseded
            | Vote::Queued
            | Vote::Failed(ReplicaError::DiskFull) => false,
            Vote::Failed(_) => true,
            Vote::Waiting => self.late,
        };
        let short = self.by_owner.iter().enumerate().filter(move |(at, _)| short >> at & 1 == 1);
        let vacant = short.filter(move |(_, entry)| entry.fallback.is_none() && away(entry));
        vacant.map(|(_, entry)| entry.owner)
    }

    /// Whether `node` has already been asked as a fallback in this round.
    pub(crate) fn has_asked(&self, node: NodeId) -> bool {
        let stands =
            |entry: &OwnerVote| entry.fallback.as_ref().is_some_and(|(known, _)| *known == node);
        self.by_owner.iter().any(stands) || self.refused.iter().any(|(known, _)| *known == node)
    }

    /// Records that `node` was asked to stand in for `owner`.
    pub(crate) fn appoint(&mut self, node: NodeId, owner: NodeId) {
        assert!(!self.has_asked(node), "the fallback was already asked in this round");
        let is_other = |entry: &OwnerVote| entry.owner != node;
        debug_assert!(self.by_owner.iter().all(is_other), "an owner cannot be a fallback");
        if let Some(entry) = self.by_owner.iter_mut().find(|entry| entry.owner == owner) {
            debug_assert!(entry.fallback.is_none(), "the vote of one fallback would be lost");
            entry.fallback = Some((node, Vote::Waiting));
        }
    }

    /// Records that `node` created the version and has stored it. If `node` is not an owner, it
    /// becomes the fallback for the owner `away`.
    pub(crate) fn is_kept_by(&mut self, node: NodeId, away: Option<NodeId>) {
        self.doubtful = true;
        if let Some(owner) = away
            && self.by_owner.iter().all(|entry| entry.owner != node)
        {
            self.appoint(node, owner);
        }
    }

    /// Returns an owner that holds a later version, if another owner has no room for any version.
    pub(crate) fn later_than_full(&self) -> Option<NodeId> {
        let later = self.by_owner.iter().find(|entry| matches!(entry.vote, Vote::Superseded))?;
        self.missing().any(|(_, why)| why == ReplicaError::DiskFull).then_some(later.owner)
    }

    /// The nodes that failed, with the reasons. Owners come first.
    pub(crate) fn missing(&self) -> impl Iterator<Item = (NodeId, ReplicaError)> {
        let owners = self.by_owner.iter().filter_map(|entry| match &entry.vote {
            Vote::Failed(why) => Some((entry.owner, why.clone())),
            Vote::Waiting | Vote::Stored | Vote::Superseded | Vote::Queued => None,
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

    /// The owners that lack the write and have no fallback that stored it. A fallback does not
    /// count for a remote owner, because the replication lag relies on the queue.
    pub(crate) fn lacking(&self, is_remote: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let lacks = |entry: &&OwnerVote| match entry.vote {
            // An owner that rejects the version as forgotten knows that it was replaced.
            Vote::Stored
            | Vote::Superseded
            | Vote::Queued
            | Vote::Failed(ReplicaError::Forgotten) => false,
            Vote::Failed(_) | Vote::Waiting => true,
        };
        let kept = |entry: &&OwnerVote| matches!(entry.fallback, Some((_, Vote::Stored)));
        let lacking = self
            .by_owner
            .iter()
            .filter(lacks)
            .filter(|entry| !kept(entry) || is_remote(entry.owner));
        lacking.map(|entry| entry.owner).collect()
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
