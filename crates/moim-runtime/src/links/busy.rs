//! Pings the peers while a slow command or script occupies the node's thread.
//!
//! The node cannot answer pings during such work, so its peers would take over its slots. Any message
//! prevents that. A ping also makes each peer answer, so the node hears its peers afterwards.
//!
//! The running command triggers the pings. A process that is stopped or hangs therefore sends none.
//!
//! Peers bypass a stalled leader much sooner than they skip a silent one. So the node also announces
//! that it is busy, after a few milliseconds.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use moim_protocol::message::Message;
use moim_protocol::message::fence::FenceMessage;
use moim_protocol::options::Options;

use super::Links;

/// Decides when a running command or script pings the peers.
#[derive(Debug)]
pub(crate) struct BusyPings {
    /// The links own the node's script runner, which owns this value.
    links: Weak<Links>,
    interval: Duration,
    /// A pass that is shorter than this sends no pings.
    delay: Duration,
    /// With many peers the interval is this time for each peer, as for the node's own pings.
    per_peer: Duration,
    due: Cell<Instant>,
    has_pinged: Cell<bool>,
    /// A pass that is shorter than this announces nothing.
    notice_delay: Duration,
    /// When the next announcement is due.
    notice_due: Cell<Instant>,
}

impl BusyPings {
    pub(crate) fn new(links: &Rc<Links>, options: &Options) -> Self {
        let interval = Duration::from_millis(options.ping_interval_ms.into());
        Self {
            links: Rc::downgrade(links),
            interval,
            // A peer's ping can wait for several passes before its answer leaves.
            delay: interval / 4,
            per_peer: Duration::from_secs(1) / options.pings_per_second_max.max(1),
            due: Cell::new(Instant::now()),
            has_pinged: Cell::new(false),
            notice_delay: Duration::from_millis((options.late_ms / 2).into()),
            notice_due: Cell::new(Instant::now()),
        }
    }

    /// Records that a pass of the node's loop begins.
    pub(crate) fn begin_pass(&self, now: Instant) {
        self.due.set(self.due.get().max(now + self.delay));
        self.notice_due.set(self.notice_due.get().max(now + self.notice_delay));
    }

    /// Pings the peers if that is due.
    pub(crate) fn on_progress(&self, now: Instant) {
        if self.notice_due.get() <= now
            && let Some(links) = self.links.upgrade()
        {
            let busy_ms = u32::try_from(2 * self.interval.as_millis()).unwrap_or(u32::MAX);
            links.send_to_all(&Message::Fence(Box::new(FenceMessage::Busy(busy_ms))));
            self.notice_due.set(now + self.interval);
        }
        if now < self.due.get() {
            return;
        }
        let peers = self.links.upgrade().map_or(0, |links| links.send_to_all(&Message::Ping));
        self.due.set(now + self.interval.max(self.per_peer * peers));
        self.has_pinged.set(true);
    }

    /// Whether pings were sent since the last call.
    pub(crate) fn take_pinged(&self) -> bool {
        self.has_pinged.take()
    }

    /// Like [`Self::take_pinged`], but changes nothing.
    pub(crate) fn has_pinged(&self) -> bool {
        self.has_pinged.get()
    }
}

impl Links {
    /// Sends each peer its waiting messages and this one. Returns the number of peers.
    ///
    /// This runs during a turn, so it must not read the node. Closing a link can read the node.
    /// A failed link is therefore left to the next flush or to its own tasks.
    fn send_to_all(&self, message: &Message) -> u32 {
        let mut peers = 0;
        for link in self.peers.borrow().values().filter(|link| link.stands()) {
            let is_first =
                link.push(message.clone(), &mut self.last_write.borrow_mut()) == Ok(true);
            match link.flush_directly() {
                Ok(bytes) => self.count_sent(bytes),
                Err(_) if is_first => self.dirty.borrow_mut().push(Rc::clone(link)),
                Err(_) => {}
            }
            peers += 1;
        }
        if let Some(local) = self.local.get() {
            for other in local.shard.others().filter(|&other| local.shard.is_linked(other)) {
                local.push(other, message.clone());
                peers += 1;
            }
            local.flush();
        }
        peers
    }
}
