//! Decides what a node accepts while its disk is short of space ([`DiskRoom`]), and tracks which peers are short of it.
//!
//! | | enough | low | exhausted |
//! |---|---|---|---|
//! | reads | served | served | served |
//! | new values for this replica | accepted | [`ReplicaError::DiskFull`] | [`ReplicaError::DiskFull`] |
//! | deletions for this replica | accepted | accepted | [`ReplicaError::DiskFull`] |
//! | values that this replica already has | confirmed | confirmed | confirmed |
//! | values that a read or a rescue needs ([`Purpose`]) | accepted | accepted within the margin | [`ReplicaError::DiskFull`] |
//! | coordinating in `lww` | here | here, without its own copy | another owner |
//! | coordinating in `siblings` | here | another owner; deletions here | another owner |
//!
//! The *margin* is the space above `disk_used_percent_max`. It is kept for the work that gets a cluster out of trouble.
//!
//! A node whose disk is low or exhausted is *full*. It tells its peers, so that they do not start writes that cannot
//! reach their quorum (`quorums/full_disks`) and so that a ring change does not wait for it (`completeness/full_disks`).
//!
//! Invariants:
//!
//! - A replica rejects a write before it has applied any part of it, so the sender may try another node.
//! - Writes accepted before the disk filled up are kept in order, and acknowledged once they are durable (INV-2).

use moim_core::NodeId;
use moim_core::maps::VecMap;
use moim_core::object::Header;
use moim_protocol::api::{Action, DiskRoom, Failure, ReplicaError};
use moim_protocol::message::Message;
use moim_protocol::namespace::Conflict;
use moim_protocol::status::heat::Usage;

use super::NodeState;
use crate::admitted::AdmittedRequest;

/// The interval at which a full node repeats its announcement, in milliseconds.
const ANNOUNCE_MS: u64 = 500;

/// How long an announcement stays valid, in milliseconds. The message that withdraws it may be lost.
const VALID_MS: u64 = 3 * ANNOUNCE_MS;

/// Write-backs leave this fraction of the disk free for deletions and the cluster record, but at most
/// [`LAST_BYTES_MAX`].
const LAST_PART: u64 = 40;
const LAST_BYTES_MAX: u64 = 16 << 20;

/// A value is written to the commit log and later to a table, so it counts twice against the margin.
const DISK_BYTES_PER_BYTE: u64 = 2;

/// Why a replica is asked to store an object. It decides whether the object may use the margin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A client's write, or a repair that can wait.
    Ordinary,
    /// A read cannot return until this replica has the object.
    WriteBack,
    /// The object moves here in a ring change that takes more data away from this node than it brings.
    Rescue,
}

/// The state that a node keeps about full disks.
#[derive(Debug, Default)]
pub(crate) struct FullDisks {
    /// The peers that are full, and the monotonic time at which each announcement expires.
    peers: VecMap<NodeId, u64>,
    /// When this node repeats its own announcement.
    announce_mono_ms: u64,
    /// The bytes of the margin that were used since the free space was last measured.
    spent_bytes: u64,
}

impl NodeState {
    /// Records the state of this node's disk, and tells the peers if the node has become full or has room again.
    pub fn set_disk_room(&mut self, room: DiskRoom) {
        let was_full = self.is_full(self.own());
        self.disk_room = room;
        if was_full != self.is_full(self.own()) {
            self.announce_room();
        }
    }

    /// Records a new measurement of this node's resources.
    pub fn set_usage(&mut self, usage: Usage) {
        self.heat.usage = usage;
        self.full_disks.spent_bytes = 0;
    }

    /// Repeats this node's announcement if it is due, and drops the expired announcements of peers.
    pub fn refresh_full_disks(&mut self) {
        let now_ms = self.now.mono_ms;
        self.full_disks.peers.retain(|_, until_ms| *until_ms > now_ms);
        if self.is_full(self.own()) && now_ms >= self.full_disks.announce_mono_ms {
            self.announce_room();
        }
    }

    fn announce_room(&mut self) {
        self.full_disks.announce_mono_ms = self.now.mono_ms + ANNOUNCE_MS;
        if self.adopted {
            let is_full = self.is_full(self.own());
            for peer in self.peers.connected() {
                self.send_plain(peer, Message::DiskFull(is_full));
            }
        }
    }

    /// Handles a peer's announcement.
    pub fn on_disk_full(&mut self, peer: NodeId, is_full: bool) {
        if is_full {
            self.full_disks.peers.insert(peer, self.now.mono_ms + VALID_MS);
        } else {
            self.full_disks.peers.remove(&peer);
        }
    }

    /// Whether a node is known to reject new values.
    pub fn is_full(&self, node: NodeId) -> bool {
        if node == self.own() {
            self.disk_room != DiskRoom::Enough
        } else {
            self.full_disks.peers.contains_key(&node)
        }
    }

    /// Whether any node, including this one, is known to reject new values.
    pub fn is_any_full(&self) -> bool {
        self.disk_room != DiskRoom::Enough || !self.full_disks.peers.is_empty()
    }

    /// Whether one of these nodes is known to reject new values.
    #[inline]
    pub fn has_full_disk(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        self.is_any_full() && nodes.any(|node| self.is_full(node))
    }

    /// Returns the peers that are known to reject new values.
    pub fn full_peers(&self) -> impl Iterator<Item = NodeId> {
        self.full_disks.peers.keys().copied()
    }

    /// Checks that this replica has room for an object of `bytes` with this header.
    pub fn check_room(
        &mut self,
        incoming: &Header,
        bytes: usize,
        purpose: Purpose,
    ) -> Result<(), ReplicaError> {
        let holds_values = || incoming.version_headers().any(|version| version.value().is_some());
        let fits = match self.disk_room {
            DiskRoom::Enough => true,
            // A deletion frees more than it takes, and an operator must be able to make room by deleting.
            DiskRoom::Low => !holds_values() || self.spend_margin(bytes as u64, purpose),
            DiskRoom::Exhausted => false,
        };
        if fits {
            return Ok(());
        }
        self.stats.disk_full_refused += 1;
        Err(ReplicaError::DiskFull)
    }

    /// Checks that this replica has room for staged pages of `bytes`.
    pub fn check_room_for_pages(&mut self, bytes: u64) -> Result<(), ReplicaError> {
        let fits = self.disk_room == DiskRoom::Enough
            || (self.disk_room == DiskRoom::Low && self.spend_margin(bytes, Purpose::WriteBack));
        self.stats.disk_full_refused += u64::from(!fits);
        fits.then_some(()).ok_or(ReplicaError::DiskFull)
    }

    /// Charges an object to the margin. Returns false if its purpose does not allow that, or too little is left.
    fn spend_margin(&mut self, bytes: u64, purpose: Purpose) -> bool {
        let Usage { disk_available_bytes, disk_size_bytes, .. } = self.heat.usage;
        let margin_percent = 100_u8.saturating_sub(self.options.disk_used_percent_max);
        let last_bytes = (disk_size_bytes / LAST_PART).min(LAST_BYTES_MAX);
        let kept_bytes = match purpose {
            Purpose::Ordinary => return false,
            Purpose::WriteBack => last_bytes,
            // The compactions that follow the ring change need the other half.
            Purpose::Rescue => last_bytes.max(disk_size_bytes / 200 * u64::from(margin_percent)),
        };
        let spent_bytes = self.full_disks.spent_bytes + DISK_BYTES_PER_BYTE * bytes;
        let is_measured = disk_size_bytes > 0;
        if is_measured && spent_bytes + kept_bytes > disk_available_bytes {
            return false;
        }
        self.full_disks.spent_bytes = spent_bytes;
        true
    }

    /// Whether this node's disk lets it coordinate a request.
    pub fn has_room_for(&self, admitted: &AdmittedRequest, action: &Action) -> bool {
        let is_out = |&owner: &NodeId| self.is_full(owner) || !self.can_ask(owner);
        match self.disk_room {
            _ if action.is_read() => true,
            DiskRoom::Enough => true,
            DiskRoom::Low if admitted.conflict == Conflict::Lww => true,
            // In `siblings` the coordinator writes its own copy first, because a dot needs it (INV-3). A program may
            // only delete, so it runs here if no owner has room. Its commit rejects any value.
            DiskRoom::Low if action.is_serialised() => admitted.owners.iter().all(is_out),
            DiskRoom::Low => matches!(action, Action::Delete { .. }),
            DiskRoom::Exhausted => false,
        }
    }

    /// Returns the failure for a write that this node's disk does not let it coordinate.
    pub fn disk_full(&mut self) -> Failure {
        debug_assert_ne!(self.disk_room, DiskRoom::Enough, "a write is rejected for no reason");
        self.stats.disk_full_refused += 1;
        let limit_percent = match self.disk_room {
            DiskRoom::Exhausted => 100,
            DiskRoom::Enough | DiskRoom::Low => self.options.disk_used_percent_max,
        };
        Failure::DiskFull { node: self.own(), limit_percent }
    }
}
