//! Combines two observations into the state of the disk ([`DiskRoom`]), and tells the node when it changes. The space
//! watcher reports whether usage is above the limit, and the committer reports when a group of writes does not fit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use moim_protocol::Input;
use moim_protocol::api::DiskRoom;
use parking_lot::Mutex;

use crate::inbox::Mailbox;

/// The state of the disk, shared by the space watcher and the committer.
#[derive(Debug)]
pub struct Room {
    mailbox: Arc<Mailbox>,
    seen: Mutex<RoomSeen>,
    /// A copy of the field in [`RoomSeen`] that can be read without the lock.
    stuck: AtomicBool,
}

#[derive(Debug, Default)]
struct RoomSeen {
    /// Usage is above the limit.
    low: bool,
    /// Whether a group is waiting for disk space.
    stuck: bool,
    told: DiskRoom,
}

impl Room {
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Self {
        Self { mailbox, seen: Mutex::default(), stuck: AtomicBool::new(false) }
    }

    /// Records whether usage is above the limit.
    pub fn set_low(&self, low: bool) {
        self.change(|seen| seen.low = low);
    }

    /// Records whether the committer is waiting for room.
    pub(crate) fn set_stuck(&self, stuck: bool) {
        self.stuck.store(stuck, Ordering::Release);
        self.change(|seen| seen.stuck = stuck);
    }

    /// Whether the committer is waiting for disk space.
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Acquire)
    }

    fn change(&self, change: impl FnOnce(&mut RoomSeen)) {
        let mut seen = self.seen.lock();
        change(&mut seen);
        let room = match (seen.stuck, seen.low) {
            (true, _) => DiskRoom::Exhausted,
            (false, true) => DiskRoom::Low,
            (false, false) => DiskRoom::Enough,
        };
        if std::mem::replace(&mut seen.told, room) != room {
            // Sent under the lock, so that the node receives changes in order.
            self.mailbox.push(Input::DiskRoom(room));
        }
    }
}
