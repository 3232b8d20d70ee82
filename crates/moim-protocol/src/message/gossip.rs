//! A gossip entry: the latest state that a member has published about itself, which other members relay unchanged.
//!
//! Only the member changes its own state, so a later state always supersedes an earlier one. Lists of states can
//! therefore be joined member by member, in any order and any number of times (INV-4).
//!
//! The member's highest durable batch is joined separately and outlives the generation that reached it. This lets peers
//! tell a node that has lost its disk how much data it once had.

use moim_core::NodeId;
use moim_core::clock::Hlc;

use crate::ids::BatchId;
use crate::membership::{MemberInfo, RunMark};

/// A member's heartbeat: a generation, and a counter within that generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Heartbeat {
    /// Increases each time the member starts, and is persisted. It is 0 if the member has never been heard from.
    pub generation: u64,
    /// Increases every `gossip_period_ms`.
    pub counter: u64,
}

/// A report that a member has been silent since a given heartbeat. The member's next heartbeat cancels it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspicion {
    /// The suspected member.
    pub member: NodeId,
    /// The last heartbeat received from it.
    pub heartbeat: Heartbeat,
}

/// The state that a member publishes with one heartbeat. A member's states are ordered by heartbeat. The other fields
/// take part in the comparison only to make the order total for any input.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedState {
    /// The heartbeat that this state belongs to.
    pub heartbeat: Heartbeat,
    /// Part of the run's random number, which distinguishes two live processes with the same id.
    pub run: u32,
    /// How much the member has raised its generation since it started, to exceed that of another process with its id.
    pub raised: u64,
    /// Whether the member is shutting down and accepts no new requests.
    pub stopping: bool,
    /// Whether the member has lost its data and is refilling. Releases 1 and 2 neither set nor
    /// relay this.
    pub refilling: bool,
    /// The number of requests that it is coordinating.
    pub load: u32,
    /// The member will send nothing with a timestamp earlier than this.
    pub low_watermark: Hlc,
    /// The members that it suspects, at most `gossip_suspects_max`.
    pub suspects: Vec<Suspicion>,
}

/// One entry in the list that members gossip to each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipEntry {
    /// The member that the entry describes.
    pub member: NodeId,
    /// Its latest state.
    pub published: PublishedState,
    /// The highest batch that it has ever reported as durable.
    pub durable: BatchId,
    /// The member's addresses and attributes in this generation. They change only on restart, so they are usually
    /// omitted.
    pub profile: Option<Box<MemberInfo>>,
}

/// The size of an entry without its strings and suspicions, rounded up.
const ENTRY_BYTES: usize = 56;

/// The size of one suspicion, rounded up.
const SUSPICION_BYTES: usize = 24;

/// The size of a profile without its strings, rounded up.
const PROFILE_BYTES: usize = 40;

impl GossipEntry {
    /// Returns the state of the member's disk that the entry reports.
    pub fn mark(&self) -> RunMark {
        let generation = self.published.heartbeat.generation.saturating_sub(self.published.raised);
        RunMark { generation, run: self.published.run, batch: self.durable.0 }
    }

    /// Returns an upper bound on the entry's size in a message.
    pub fn bytes(&self) -> usize {
        let profile = self.profile.as_ref().map_or(0, |info| {
            let texts = [
                &info.member.zone,
                &info.member.dc,
                &info.peer_address,
                &info.redis_address,
                &info.cluster_address,
                &info.http_address,
            ];
            PROFILE_BYTES + texts.iter().map(|text| text.len()).sum::<usize>()
        });
        ENTRY_BYTES + SUSPICION_BYTES * self.published.suspects.len() + profile
    }
}
