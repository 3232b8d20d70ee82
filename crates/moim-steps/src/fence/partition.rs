//! An owner's state for one partition, and the partition's majorities.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::quorum::Level;
use moim_protocol::api::{BatchId, Failure, Intent, ReplicaError};
use moim_protocol::consensus::Ballot;
use moim_protocol::message::Message;
use moim_protocol::message::fence::{FenceMessage, GroupMessage, RoundId};
use moim_state::owners::{OwnerSets, Owners, majority};
use moim_state::turn::{NOTHING, Turn};

use super::Shared;
use super::acceptor::{Candidate, Vote};
use super::held_reads::HeldRead;
use super::leader::Lead;
use super::ownership::Ownership;
use super::recall::Memory;
use super::stragglers::Stragglers;

/// An owner's state for one partition.
#[derive(Debug)]
pub(super) struct FencedPartition {
    pub(super) place: Place,
    pub(super) voters: Voters,
    pub(super) promised: Ballot,
    /// The last round in which this owner has voted, or which it knows to be finished.
    pub(super) voted: RoundId,
    /// The vote in that round, unless its entry was empty or is finished.
    pub(super) vote: Option<Box<Vote>>,
    /// The batch with the latest promise or vote.
    pub(super) batch: BatchId,
    /// An entry that the replica is checking.
    pub(super) candidate: Option<Candidate>,
    pub(super) held_reads: Vec<HeldRead>,
    pub(super) memory: Memory,
    /// The highest round of a ballot that this owner has seen.
    pub(super) highest_round: u64,
    pub(super) lead: Option<Box<Lead>>,
    /// The last round that this node has finished as the leader.
    pub(super) finished: RoundId,
    /// When the other owners must be told of that round.
    pub(super) notice_mono_ms: Option<u64>,
    pub(super) stragglers: Vec<Stragglers>,
    pub(super) is_watched: bool,
}

impl FencedPartition {
    pub(super) fn new(place: Place, ownership: &Ownership, turn: &Turn) -> Self {
        Self {
            place,
            voters: Voters::of(place, turn),
            promised: Ballot::default(),
            voted: RoundId::default(),
            vote: None,
            batch: NOTHING,
            candidate: None,
            held_reads: Vec::new(),
            memory: Memory::new(ownership.dropped_mono_ms, turn),
            highest_round: ownership.dropped_round,
            lead: None,
            finished: RoundId::default(),
            notice_mono_ms: None,
            stragglers: Vec::new(),
            is_watched: false,
        }
    }

    /// Checks the state between two events. Only debug builds do so, because a step has about twenty events.
    pub(super) fn check_invariants(&self, shared: &Shared) {
        let is_open = || shared.open.contains(&self.place);
        debug_assert!(
            self.voted.ballot <= self.promised,
            "a vote is also a promise for its ballot"
        );
        debug_assert!(
            !is_open() || self.vote.as_ref().is_some_and(|vote| !vote.is_stored()),
            "a vote is open only until its entry is stored or replaced"
        );
        debug_assert!(self.held_reads.is_empty() || is_open(), "reads wait only for an open vote");
    }

    pub(super) fn is_idle(&self) -> bool {
        self.vote.is_none()
            && self.notice_mono_ms.is_none()
            && self.stragglers.is_empty()
            && self.lead.as_ref().is_none_or(|lead| lead.is_idle())
    }

    /// When the oldest step began whose objects this owner may still send or store.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        let voted = self.vote.iter().map(|vote| vote.entry.begun);
        let led = self.lead.as_ref().and_then(|lead| lead.oldest());
        voted.chain(led).chain(self.stragglers.iter().map(|it| it.begun)).min()
    }

    /// Answers the leader of a round once a batch is durable.
    pub(super) fn reply(&self, round: RoundId, after: BatchId, it: GroupMessage, turn: &mut Turn) {
        turn.send_about(self.place, round.ballot.node, after, envelope(self.place, round, it));
    }
}

pub(super) fn envelope(place: Place, round: RoundId, message: GroupMessage) -> Message {
    Message::Fence(Box::new(FenceMessage::Group(place, round, message)))
}

/// The owners of a partition under the adopted record. A member that was removed still counts, because it may have voted.
#[derive(Debug)]
pub(super) struct Voters {
    pub(super) owners: Owners,
    pub(super) sets: OwnerSets,
}

impl Voters {
    pub(super) fn of(place: Place, turn: &Turn) -> Self {
        let policy = turn.placement.policy(place.namespace);
        let found = policy.map(|policy| turn.placement.owners_for(place.partition, policy));
        let (owners, sets) = found.unwrap_or_else(|| (Owners::new(), OwnerSets::at_rest(0)));
        Self { owners, sets }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = NodeId> {
        self.owners.iter().copied()
    }

    /// Whether the owners for which `counts` holds are a majority of the current owners, and of the next ones.
    pub(super) fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.sets.voters().is_reached(Level::Quorum, &self.owners, counts)
    }

    /// Whether this node can exchange messages with a majority.
    pub(super) fn is_majority_linked(&self, turn: &Turn) -> bool {
        self.is_majority(|owner| turn.is_linked(owner))
    }

    /// Whether another owner reaches an owner that this node does not reach.
    pub(super) fn is_partly_cut_off(&self, turn: &Turn) -> bool {
        let linked = || self.all().filter(|&it| it != turn.own() && turn.is_linked(it));
        self.all()
            .any(|far| !turn.is_linked(far) && linked().any(|near| turn.are_linked(near, far)))
    }

    /// The failure of a request that has no majority. `why_not` returns the reason that an owner is missing.
    pub(super) fn failure(
        &self,
        intent: Intent,
        why_not: impl Fn(NodeId) -> Option<ReplicaError>,
    ) -> Failure {
        let missing: Vec<_> = self.all().filter_map(|it| Some((it, why_not(it)?))).collect();
        let needed = self.sets.voters().threshold(majority);
        let got = u8::try_from(self.owners.len() - missing.len()).unwrap_or(u8::MAX);
        Failure::Unavailable { intent, level: Level::Quorum, needed, got, missing }
    }
}
