//! [`Buffers`]: divides the memory for clients' buffers among the connections.
//!
//! The connections that hold this memory pay for a shortage. While a connection waits for memory, the server disconnects
//! the largest holders whose clients have stalled. Small commands and replies never wait: each connection has an
//! *allowance*, which shrinks as the connections grow in number.
//!
//! | Memory | Limit | Beyond the limit |
//! |---|---|---|
//! | commands that have not started | half of the budget, and one further command | the connection waits in a line (`worker/intake`) |
//! | all buffers | the budget, and the largest reply | a read runs again later (`worker/repeat`), and a write does not run yet (`moim_router`) |

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_core::sort::CompactSort as _;

use crate::connection::Connection;
use crate::redis_server::RedisServer;
use crate::stats::StalledClient;

/// The size of a pooled buffer.
pub(crate) const BUFFER_BYTES: usize = 64 << 10;

/// The bytes of a connection that are not counted. They are also its smallest allowance.
pub(crate) const FREE_BYTES: usize = 4 << 10;

/// The allowances of all connections add up to the budget divided by this.
const ALLOWANCE_DIVISOR: usize = 8;

/// The maximum number of pooled buffers. Active connections borrow them, and idle connections hold none.
const POOL_BUFFERS_MAX: usize = 64;

/// The shortest interval between two searches for stalled clients. There may be thousands of clients.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// The log names one stalled client of an application in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The memory that a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Commands,
    Replies,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    /// The bytes that connections hold for commands. The receiver's command is not included.
    pub(crate) command_bytes: Cell<usize>,
    /// The id of the one connection that may receive a command beyond the limit.
    pub(crate) receiver: Cell<Option<u64>>,
    /// The id of the one connection whose transaction is too large for the buffers, and does not count towards them.
    pub(crate) large_transaction: Cell<Option<u64>>,
    /// The connections that wait for memory for commands, by their tickets.
    line: RefCell<BTreeMap<u64, Rc<Connection>>>,
    last_ticket: Cell<u64>,
    /// For each shortage, the time of the last search and whether it found a stalled client.
    searches: [Cell<Option<(Instant, bool)>>; 2],
    pool: RefCell<Vec<Vec<u8>>>,
}

impl Buffers {
    /// An empty buffer.
    pub(crate) fn lend(&self) -> Vec<u8> {
        let kept = self.pool.borrow_mut().pop();
        kept.unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES))
    }

    /// Returns a buffer to the pool. The buffer is dropped if it has another size or the pool is full.
    pub(crate) fn give_back(&self, mut buffer: Vec<u8>) {
        let mut pool = self.pool.borrow_mut();
        if buffer.capacity() == BUFFER_BYTES && pool.len() < POOL_BUFFERS_MAX {
            buffer.clear();
            pool.push(buffer);
        }
    }

    /// Puts a connection into the line, and returns its ticket.
    pub(crate) fn join_line(&self, connection: &Rc<Connection>) -> u64 {
        self.last_ticket.update(|last| last + 1);
        self.line.borrow_mut().insert(self.last_ticket.get(), Rc::clone(connection));
        self.last_ticket.get()
    }

    pub(crate) fn leave_line(&self, ticket: u64, now: Instant) {
        self.line.borrow_mut().remove(&ticket);
        self.wake_next(now);
    }

    /// The connection whose turn it is. That is the oldest, unless stalled clients have just been found. The clients that
    /// have waited longest have then probably stalled too, and each of them would hold up the line again.
    pub(crate) fn next_in_line(&self, now: Instant) -> Option<Rc<Connection>> {
        let line = self.line.borrow();
        let has_found = self.recent_search(Shortage::Commands, now) == Some(true);
        let next = if has_found { line.values().next_back() } else { line.values().next() };
        next.cloned()
    }

    pub(crate) fn wake_next(&self, now: Instant) {
        if let Some(next) = self.next_in_line(now) {
            next.wake();
        }
    }

    fn recent_search(&self, shortage: Shortage, now: Instant) -> Option<bool> {
        let (at, has_found) = self.searches[shortage as usize].get()?;
        (now < at + SEARCH_INTERVAL).then_some(has_found)
    }
}

impl RedisServer {
    /// The memory that counts against the budget for clients: buffers, pub/sub, waits and tracking.
    pub(crate) fn buffers_bytes(&self) -> usize {
        let buffers = usize::try_from(self.counted().buffers_bytes).unwrap_or(usize::MAX);
        buffers + self.pubsub.bytes() + self.router.waits.bytes() + self.tracking.bytes()
    }

    /// Whether the buffers of all connections hold more than their budget.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.buffers_bytes() > self.settings.buffers_bytes_max
    }

    /// The bytes of a command or a reply that never wait for memory.
    pub(crate) fn allowance_bytes(&self) -> usize {
        let bytes = self.settings.buffers_bytes_max / ALLOWANCE_DIVISOR / self.connections().max(1);
        bytes.clamp(FREE_BYTES, BUFFER_BYTES)
    }

    /// The bytes by which the buffers may still grow, including the excess for the largest reply.
    pub(crate) fn spare_bytes(&self) -> usize {
        let limit = self.settings.buffers_bytes_max.saturating_add(self.settings.output_bytes_max);
        limit.saturating_sub(self.buffers_bytes())
    }

    /// The bytes that a reply may take now, if this many commands share the room. Beyond the budget, a reply leaves half of
    /// the spare bytes to smaller ones.
    pub(crate) fn reply_room_bytes(&self, commands: usize) -> usize {
        let room = if self.is_over_budget() {
            self.spare_bytes() / 2
        } else {
            self.settings.output_bytes_max
        };
        (room / commands).max(self.allowance_bytes())
    }

    pub(crate) fn has_room_for_reply(&self, bytes: usize) -> bool {
        !self.is_over_budget() || bytes <= self.reply_room_bytes(1)
    }

    /// Asks the largest stalled holders of memory to close, until half of that memory would be free. Each of them first checks
    /// its socket once more. Returns whether it has found any, now or a moment ago.
    pub(crate) fn reclaim(&self, shortage: Shortage, now: Instant) -> bool {
        let buffers = &self.buffers;
        if let Some(has_found) = buffers.recent_search(shortage, now) {
            return has_found;
        }
        let budget = self.settings.buffers_bytes_max;
        let mut excess = match shortage {
            Shortage::Commands => buffers.command_bytes.get().saturating_sub(budget / 4),
            Shortage::Replies => self.buffers_bytes().saturating_sub(budget / 2),
        };
        let mut holders = Vec::new();
        self.each(|connection| {
            let bytes = match shortage {
                Shortage::Commands => connection.command_bytes.get(),
                Shortage::Replies => connection.charged_bytes(),
            };
            if connection.is_stalled_holder(now) {
                holders.push((bytes, Rc::clone(connection)));
            }
        });
        holders.compact_sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut has_found = false;
        for (bytes, holder) in holders {
            let blocks_line =
                shortage == Shortage::Commands && buffers.receiver.get() == Some(holder.id);
            if blocks_line || bytes.min(excess) > 0 {
                excess = excess.saturating_sub(bytes);
                has_found = true;
                holder.is_reclaimed.set(true);
                holder.wake();
            }
        }
        buffers.searches[shortage as usize].set(Some((now, has_found)));
        has_found
    }

    /// Counts and logs a connection that is closed because of the memory that it holds.
    pub fn note_reclaimed(&self, name: String, address: SocketAddr, held_bytes: u64) {
        let now = Instant::now();
        self.count(|stats| {
            stats.connections_overfull += 1;
            if stats.last_stalled.as_ref().is_some_and(|last| {
                (&last.name, last.address.ip()) == (&name, address.ip())
                    && now < last.closed + LOG_INTERVAL
            }) {
                return;
            }
            tracing::warn!(
                name,
                %address,
                held_bytes,
                "disconnected a client that held memory which other clients need. It had stopped reading its replies or \
                 sending its commands, or its transaction did not fit"
            );
            stats.last_stalled = Some(StalledClient { name, address, held_bytes, closed: now });
        });
    }
}
