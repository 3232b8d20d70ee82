//! Decides when the next command of a connection may start. A client that sends faster than the cluster can work is slowed
//! down here; it is not refused or disconnected.
//!
//! A command waits for the connection's window (`window`), for the node's budget (`throttle`), for the node's disk if it may
//! write, and for buffer memory if it is a read with a large reply (`repeat`). A pipeline also waits briefly for peers that have just fallen
//! silent, if there is no majority without them. The socket is not read meanwhile, so TCP slows the client down.
//!
//! A window cannot protect the commands that are already in progress when a disk stalls. So commands in a pipeline, and all
//! commands on a busy node, get a longer timeout. The node still gives up early on a peer that does not answer pings.

use std::time::{Duration, Instant};

use moim_router::{BATCH_BYTES, DISK_PAUSE_PERCENT, Transaction, many};

use super::Worker;
use crate::buffers::{BUFFER_BYTES, FREE_BYTES, Shortage};
use crate::command::{Flag, Found, Route};
use crate::flow::{CommandNumber, Load};
use crate::node::{DISK_BUSY_PERCENT, DISK_FULL_PERCENT};

/// Reads that a connection may have in progress however large the node's values are.
const READS_MIN: usize = 32;

/// A connection's first guess of a reply is at most this many bytes. It is scaled up if the node has larger values.
const GUESSED_BYTES_MAX: usize = 1 << 20;

/// A command that runs as a task submits its requests in batches, so it costs at most its full cost divided by this.
const TASK_DIVISOR: usize = 4;

/// What a connection waits for, apart from its own commands and its client.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    place: Place,
    /// Whether more input had arrived behind the previous command when that started.
    pub(super) had_more_input: bool,
    /// Whether it waits for the disk, for memory or for peers. Nothing signals the end of that wait, so a timer polls for it.
    pub(super) is_paused: bool,
    /// When such a wait began, if its cause has been there at every check since.
    blocked_since: Option<Instant>,
    /// Since when every poll has ended with a pause, or in the throttle's queue.
    pub(super) waiting_since: Option<Instant>,
    /// The end of the `CLIENT PAUSE` that holds its next command.
    pub(super) held_until: Option<Instant>,
}

/// A connection's place in the queue of the throttle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Outside,
    Queued,
    /// It has left the front of the queue, and may use the budget during this poll.
    Served,
}

/// The properties of a command that decide when it may start.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub(super) struct Demand {
    /// Its place in the table of commands of the connection's protocol.
    pub(super) index: usize,
    /// About how many keys it has.
    pub(super) keys: usize,
    /// Whether its reply may have a whole value for each of several keys.
    pub(super) reads_many: bool,
    pub(super) is_read: bool,
    pub(super) is_write: bool,
    pub(super) is_exec: bool,
    /// Whether it is a read that changes nothing at all.
    pub(super) is_pure: bool,
    /// Whether it may wait for other clients.
    pub(super) may_block: bool,
}

impl Demand {
    /// The demand of a Redis command with this many arguments.
    pub(super) fn of(found: &Found, arguments: usize) -> Self {
        // An estimate that needs no knowledge of the command: exact for MSET, half of the keys for MGET and DEL.
        let keys = (arguments / 2).max(1);
        let is_read = found.command.has(Flag::READONLY);
        Self {
            index: found.index,
            keys,
            reads_many: is_read && keys > 1 && found.command.keys.1 < 0,
            is_read,
            is_write: may_write(found),
            is_exec: found.command.name == "exec",
            is_pure: is_read,
            may_block: found.command.has(Flag::BLOCKING),
        }
    }
}

impl Pacing {
    /// Whether the node, and not the client, is the reason that nothing happens.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_paused || self.held_until.is_some() || self.is_queued()
    }

    pub(super) fn is_queued(&self) -> bool {
        self.place == Place::Queued
    }
}

impl Worker {
    /// Called when a poll begins.
    pub(super) fn begin_pacing(&mut self) {
        self.pacing.is_paused = false;
        self.pacing.held_until = None;
        let throttle = &self.connection.server.throttle;
        if self.pacing.place == Place::Queued && throttle.take_turn(&self.connection) {
            self.pacing.place = Place::Served;
        }
    }

    /// Called when a poll ends.
    pub(super) fn end_pacing(&mut self) {
        let since = self.pacing.waiting_since.unwrap_or(self.now);
        self.pacing.waiting_since =
            (self.pacing.is_paused || self.pacing.is_queued()).then_some(since);
        if self.pacing.place == Place::Served {
            self.pacing.place = Place::Outside;
            self.connection.server.throttle.wake_next();
        }
    }

    /// Called when the connection ends.
    pub(super) fn leave_queue(&mut self) {
        if self.pacing.place == Place::Queued {
            self.connection.server.throttle.leave_queue(&self.connection);
        }
    }

    /// Returns the load of the parsed command if it may start now, and chooses its timeout.
    pub(super) fn admit(&mut self, demand: Demand) -> Option<Load> {
        let Demand { index, keys, reads_many, is_read, is_write, is_exec, is_pure, may_block } =
            demand;
        let input = &self.input[self.begin..];
        let (bytes, is_last) = (self.parser.command_bytes(), self.parser.is_last(input));
        let server = &self.connection.server;
        let (throttle, flow) = (&server.throttle, self.connection.flow.borrow());
        let in_progress = flow.unanswered();
        let (likely, guess) = flow.predict_reply(index, keys);
        drop(flow);

        // After many small replies, the next reads may all find the largest value. Their replies must fit even then.
        throttle.note_value(server.node.take_largest_object_bytes());
        let largest = if is_read { throttle.largest_value() } else { 0 };
        if in_progress >= READS_MIN && in_progress * largest > server.settings.output_bytes_max {
            return None;
        }
        let guess = guess.saturating_mul((largest / GUESSED_BYTES_MAX).max(1));
        let mut guessed_bytes = guess.min(largest);
        if reads_many {
            guessed_bytes = throttle.reply_sizes.scale(guessed_bytes, index, keys);
        }
        let reply_bytes = likely.max(guessed_bytes);
        server.router.largest_value_bytes.set(throttle.largest_value());
        let cost = throttle.cost(bytes, keys, reply_bytes);
        // A client that waits for each `+QUEUED` fills the buffers slowly, so only its `EXEC` has to wait.
        let queued_bytes = || if is_exec || !is_last { self.queued_bytes() } else { 0 };
        let is_small_and_alone = in_progress == 0 && throttle.may_skip_queue(cost + queued_bytes());
        let is_pipelined = in_progress > 0 || !is_last || self.pacing.had_more_input;

        let disk_percent = if is_write { server.disk_backlog_percent() } else { 0 };
        let disk_limit = if is_small_and_alone { DISK_FULL_PERCENT } else { DISK_PAUSE_PERCENT };
        let known_bytes = self.repeat.reply_bytes();
        let may_be_large = is_read
            && (known_bytes.is_some()
                || reply_bytes > FREE_BYTES && reply_bytes > server.allowance_bytes());
        // A second run would not be tracked after `CLIENT CACHING`, and would not see the same stream entries as new.
        let may_repeat =
            may_be_large && is_pure && !may_block && self.connection.tracker.borrow().is_none();
        // The reply of a pure read can be dropped, so a mere guess is no reason to wait.
        let needed_bytes = if is_pure { likely } else { reply_bytes };
        let lacks_memory = match known_bytes {
            Some(bytes) => !server.has_room_for_reply(bytes),
            None => may_be_large && !may_repeat && server.reply_room_bytes(1) < needed_bytes,
        } && server.is_over_budget();
        if lacks_memory {
            server.reclaim(Shortage::Replies, self.now);
        }
        let is_blocked = disk_percent >= disk_limit
            || lacks_memory
            || is_pipelined && (is_read || is_write) && server.node.is_majority_briefly_silent();
        let is_busy =
            is_pipelined || disk_percent >= DISK_BUSY_PERCENT || throttle.is_busy(self.now);
        if self.pauses(is_blocked) || !is_small_and_alone && !self.has_budget() {
            return None;
        }
        self.pacing.had_more_input = !is_last;
        self.connection.routing.has_long_timeout.set(is_busy || bytes > BUFFER_BYTES);
        if bytes > BUFFER_BYTES {
            // This node may not be a replica of the value.
            self.connection.server.throttle.note_value(bytes / keys);
        }
        self.keep_for_repeat(may_repeat);
        self.owes_write_reply |= is_write || is_read && !is_pure;
        Some(Load { cost, keys, reply_bytes: likely.max(guess), is_pure })
    }

    /// The size of the connection's queued transaction. The commands of a large one must not skip the throttle's queue.
    fn queued_bytes(&self) -> usize {
        self.connection.routing.session.borrow().transaction.as_ref().map_or(0, Transaction::bytes)
    }

    /// Counts a command that was admitted as in progress. A large command of many keys is turned into a task, which submits
    /// its requests in batches.
    pub(super) fn count_in(
        &mut self,
        number: CommandNumber,
        mut load: Load,
        route: Route,
    ) -> Route {
        let route = match route {
            Route::Done(_) => return route,
            Route::Many(jobs, together)
                if self.parser.command_bytes() > BATCH_BYTES
                    || many::may_read_much(&self.routed, &jobs) =>
            {
                Route::Task(many::in_windows(&self.routed, jobs.into_iter(), together))
            }
            route => route,
        };
        // `EXEC` is a few bytes long, but it carries all queued commands.
        if let Route::One(job) = &route {
            load.cost =
                self.connection.server.throttle.cost(load.cost + job.transaction_bytes(), 0, 0);
        }
        if matches!(route, Route::Task(_)) && load.keys > 1 {
            load.cost /= TASK_DIVISOR;
        }
        self.connection.count_in(number, load, self.now);
        self.window.note_in_progress(self.connection.flow.borrow().unanswered());
        route
    }

    /// Whether to wait for the disk, for memory or for peers. After the long timeout, commands go on to succeed or fail.
    fn pauses(&mut self, is_blocked: bool) -> bool {
        if !is_blocked {
            self.pacing.blocked_since = None;
            return false;
        }
        let server = &self.connection.server;
        if self.pacing.blocked_since.is_none() {
            server.count(|stats| stats.throttled += 1);
        }
        let since = *self.pacing.blocked_since.get_or_insert(self.now);
        let limit = Duration::from_millis(server.settings.long_timeout_ms.into());
        self.pacing.is_paused = self.now.duration_since(since) < limit;
        self.connection.seen.active.set(self.now);
        self.pacing.is_paused
    }

    /// Whether the node's budget allows this connection another command. If not, the connection joins the queue.
    fn has_budget(&mut self) -> bool {
        let server = &self.connection.server;
        let is_next = match self.pacing.place {
            Place::Queued => return false,
            Place::Served => true,
            Place::Outside => !server.throttle.has_queue(),
        };
        if is_next && server.throttle.has_room() {
            return true;
        }
        server.throttle.enqueue(&self.connection);
        server.count(|stats| stats.throttled += 1);
        self.pacing.place = Place::Queued;
        false
    }
}

/// Whether a command may write. Scripts and transactions do not carry the write flag.
fn may_write(found: &Found) -> bool {
    let command = found.command;
    command.has(Flag::WRITE)
        || !command.has(Flag::READONLY)
            && (command.has(Flag::NO_MANDATORY_KEYS) || command.name == "exec")
}
