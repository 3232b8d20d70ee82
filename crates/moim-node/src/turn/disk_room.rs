//! Decides which requests a node rejects while its disk is nearly or completely full
//! ([`DiskRoom`]). It rejects as few as possible:
//!
//! | | enough | low | exhausted |
//! |---|---|---|---|
//! | reads | served | served | served |
//! | values for this replica | stored | [`Why::DiskFull`] | [`Why::DiskFull`] |
//! | deletions for this replica | stored | stored | [`Why::DiskFull`] |
//! | coordinating in `lww` | here | here, without its own copy | another owner |
//! | coordinating in `siblings` | here | another owner | another owner |
//!
//! A write is rejected before any of it is done, so the sender may try another node. Writes that
//! were accepted before the disk filled up are kept in order, and are acknowledged once they are
//! durable (INV-2).

use moim_core::object::Header;

use crate::api::{Action, DiskRoom, Failure, Why};
use crate::namespace::Conflict;

use super::Turn;

impl Turn {
    /// Checks that this replica has room for an object from a coordinator.
    pub(crate) fn check_room(&mut self, incoming: &Header) -> Result<(), Why> {
        let holds_values = || incoming.version_headers().any(|version| version.value().is_some());
        let fits = match self.disk_room {
            DiskRoom::Enough => true,
            // Deletions free more space than they take, and users must be able to free space by
            // deleting.
            DiskRoom::Low => !holds_values(),
            DiskRoom::Exhausted => false,
        };
        if fits {
            return Ok(());
        }
        self.stats.disk_full_refused += 1;
        Err(Why::DiskFull)
    }

    /// Whether this node has enough disk room to coordinate the action.
    pub(crate) fn has_room_for(&self, conflict: Conflict, action: &Action) -> bool {
        match self.disk_room {
            _ if action.is_read() => true,
            DiskRoom::Enough => true,
            // In `siblings` the coordinator's own copy is written first, because a dot needs it (INV-3).
            DiskRoom::Low => conflict == Conflict::Lww || matches!(action, Action::Delete { .. }),
            DiskRoom::Exhausted => false,
        }
    }

    /// The failure for a write that this node has no room to coordinate.
    pub(crate) fn disk_full(&mut self) -> Failure {
        debug_assert_ne!(self.disk_room, DiskRoom::Enough, "the disk has enough room");
        self.stats.disk_full_refused += 1;
        let limit_percent = match self.disk_room {
            DiskRoom::Exhausted => 100,
            DiskRoom::Enough | DiskRoom::Low => self.options.disk_used_percent_max,
        };
        Failure::DiskFull { node: self.own(), limit_percent }
    }
}
