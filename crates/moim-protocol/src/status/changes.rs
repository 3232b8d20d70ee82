//! The assessment of a ring change before it starts, and the reasons that a change waits.

use std::collections::BTreeMap;
use std::fmt;

use moim_core::{NamespaceId, NodeId};

use super::{MovePlan, STALLED_MS};
use crate::membership::MemberInfo;
use crate::status::heat::HeatAnswer;

/// The most nodes that one message lists.
const LISTED_MAX: usize = 5;

/// The state of the members at the time of a request.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// Each member's report, or the reason that it did not answer.
    pub reports: BTreeMap<NodeId, HeatAnswer>,
    /// The mean size of an object in the namespaces that were sampled.
    pub object_bytes: BTreeMap<NamespaceId, u64>,
}

/// The effects and risks of a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assessment {
    /// The copies that would move.
    pub plan: MovePlan,
    /// Their estimated size.
    pub bytes: u64,
    /// The reasons that the change would destroy data or could not finish.
    pub refusals: Vec<String>,
    /// The ways in which the change lowers safety or falls short of the request.
    pub warnings: Vec<String>,
    /// Whether one of the refusals is the lack of a majority.
    pub lacks_majority: bool,
    /// The number of partitions that have no live copy in at least one namespace, apart from the
    /// removed members'.
    pub partitions_without_copy: u64,
    /// Whether it was verified that every write acknowledged by the removed members has a live copy
    /// elsewhere.
    pub is_data_elsewhere: bool,
    /// Whether a member would receive enough data that the age of its disk figures matters.
    pub depends_on_disk_space: bool,
    /// For a change of weight, the server's fraction of all copies before and after.
    pub share: Option<(f64, f64)>,
    /// For a join, the figures of the new server's disk if its share does not fit.
    pub joiner_lacks_room: Option<String>,
}

/// The reasons that a change is not progressing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// The obstacles, most important first. Empty if no change is blocked.
    pub obstacles: Vec<Obstacle>,
    /// Whether the change has been blocked for long enough to raise the alarm.
    pub is_stalled: bool,
}

/// One reason that a change waits. It displays as a sentence that includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Too few voters answer to decide the next record.
    NoMajority {
        /// The number of members with a vote.
        voters: usize,
        /// The voters that are down or cannot vote.
        missing: Vec<MemberInfo>,
    },
    /// The change needs this member, which is down.
    Down(MemberInfo),
    /// This member cannot store the data that moves to it.
    DiskFull(MemberInfo),
    /// This member must finish its refill first.
    Refilling(MemberInfo),
    /// This node does not ask to join, because its share does not fit on its disk. The text has the
    /// figures.
    NoRoomToJoin(String),
    /// A majority answers, but has not decided on a change. These members did not vote in this
    /// node's last attempt that timed out. The list is empty if there was none, as on a joiner.
    Undecided(Vec<MemberInfo>),
    /// These members are unfinished, and no member has reported progress for [`STALLED_MS`].
    NoProgress(Vec<MemberInfo>),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMajority { voters, missing } => write!(
                f,
                "there is no majority: {} of {voters} members can vote, and {} are needed (missing: {}). Start the missing \
                 members, or if they are lost for good, run `moim cluster recover`",
                voters - missing.len(),
                voters / 2 + 1,
                list(missing)
            ),
            Self::Down(info) => write!(
                f,
                "{} is down: start it, or if it is gone for good, run `moim node remove {}`",
                name(info),
                info.member.node
            ),
            Self::DiskFull(info) => write!(
                f,
                "the disk of {} is full: free space on it, add a server (`moim node add`), or run `moim node cancel`",
                name(info)
            ),
            Self::Refilling(info) => write!(
                f,
                "{} is refilling after data loss: the change continues when the refill is done (see `moim status`)",
                name(info)
            ),
            Self::NoRoomToJoin(figures) => write!(
                f,
                "this server does not join, because it {figures}. Free space, or restart it with a lower --weight, or insist \
                 with --set node.force_join=true"
            ),
            Self::Undecided(missing) if missing.is_empty() => f.write_str(
                "the members have not agreed on the change: if this lasts, run `moim doctor`, or withdraw the change with \
                 `moim node cancel`",
            ),
            Self::Undecided(missing) => write!(
                f,
                "the members have not agreed on the change (no vote in time from {}): check the disks and the load there \
                 with `moim doctor`, or withdraw the change with `moim node cancel`",
                list(missing)
            ),
            Self::NoProgress(unfinished) if unfinished.is_empty() => f.write_str(
                "all data has moved, but the members have not agreed to end the change: if this lasts, run `moim doctor`",
            ),
            Self::NoProgress(unfinished) => write!(
                f,
                "no data has moved for over {} s (unfinished: {}): run `moim doctor` to check disks, clocks and links, or \
                 run `moim node cancel`",
                STALLED_MS / 1_000,
                list(unfinished)
            ),
        }
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<_> =
            self.obstacles.iter().take(LISTED_MAX).map(ToString::to_string).collect();
        f.write_str(&shown.join("; "))?;
        match self.obstacles.len() - shown.len() {
            0 => Ok(()),
            more => write!(f, "; and {more} more"),
        }
    }
}

/// Names a member for an operator.
pub fn name(info: &MemberInfo) -> String {
    format!("node {} at {}", info.member.node, info.peer_address)
}

/// Names the first few of these members.
pub fn list(members: &[MemberInfo]) -> String {
    let names: Vec<_> = members.iter().take(LISTED_MAX).map(name).collect();
    match members.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// The error for a namespace that is not empty, with the remedies.
pub fn holds_keys(name: &str) -> String {
    format!(
        "namespace '{name}' holds keys, and this change needs an empty one. Stop its clients, delete the keys (SELECT \
         {name}, then FLUSHDB) and try again; or use another database (0 to 15) or a new namespace (`moim namespace \
         create`) and point the application at it. If the keys are deleted already, a replica has missed that: run `moim \
         repair --namespace {name}` and try again"
    )
}
