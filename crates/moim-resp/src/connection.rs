//! [`Connection`]: the state of a connection that is shared with code outside its task.
//!
//! Commands in progress deliver their replies to it, and `CLIENT LIST` and `CLIENT KILL` use it. The socket and its
//! buffers belong to the connection's task alone (see `worker`).

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Waker;
use std::time::Instant;

use moim_core::NamespaceId;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_router::Routing;
use moim_runtime::net::interruptions::postpone;

use super::buffers::{FREE_BYTES, Shortage};
use super::encode::{Protocol, Reply};
use super::flow::{CommandNumber, Flow, Load};
use super::pubsub::Mailbox;
use super::redirect::Redirects;
use super::redis_server::RedisServer;
use super::session::Session;
use super::settings::Port;
use super::tracking::Tracker;

/// Whether and how a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// The connection stays open.
    Open,
    /// The connection closes after the replies to the commands received so far.
    AfterReplies,
    /// At once.
    Now,
}

/// When a connection closes so that its client asks a Sentinel again. An open transaction ends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// It closes together with a reply, if no other command has arrived.
    AfterReply,
    /// It runs the commands that have arrived, and accepts no more.
    Now,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) server: Rc<RedisServer>,
    pub(crate) id: u64,
    pub(crate) port: Port,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    pub(crate) created: Instant,
    /// When the login timeout started, if the client must log in.
    pub(crate) stranger_since: Cell<Instant>,
    /// The router's half of the connection.
    pub(crate) routing: Routing,
    pub(crate) session: RefCell<Session>,
    pub(crate) redirects: RefCell<Redirects>,
    /// The newest version of the slot table that it has been told of (`outdated_tables`).
    pub(crate) told_table: Cell<u64>,
    pub(crate) flow: RefCell<Flow>,
    pub(crate) seen: Seen,
    /// The numbers of its subscriptions to channels, patterns and shard channels.
    pub(crate) subscriptions: Cell<[usize; 3]>,
    pub(crate) mailbox: Mailbox,
    /// Its state of client-side caching, if that is enabled.
    pub(crate) tracker: RefCell<Option<Box<Tracker>>>,
    /// Whether its user's rules have changed since a blocked command was last checked.
    pub(crate) has_new_rules: Cell<bool>,
    /// Whether a Sentinel has sent the client to this server.
    pub(crate) is_referred: Cell<bool>,
    pub(crate) leaving: Cell<Option<Leaving>>,
    closing: Cell<Closing>,
    waker: RefCell<Option<Waker>>,
    /// Whether the task was woken since its last poll. A turn answers many commands, and one
    /// wake-up is enough.
    awake: Cell<bool>,
    charged: Cell<usize>,
    /// The part of those bytes that counts towards the memory for commands.
    pub(crate) command_bytes: Cell<usize>,
    /// The time from which its client counts as stalled, while the server waits for that client.
    pub(crate) stalls_at: Cell<Option<Instant>>,
    /// Whether other connections need its memory.
    pub(crate) is_reclaimed: Cell<bool>,
    /// Whether its input has ended.
    pub(crate) has_input_ended: Cell<bool>,
}

/// A connection's details for `CLIENT LIST`.
#[derive(Debug)]
pub(crate) struct Seen {
    /// The time of the last activity: input arrived, a command finished, or the client read replies.
    pub(crate) active: Cell<Instant>,
    /// Its last command.
    pub(crate) command: Cell<&'static str>,
    /// Bytes in its query buffer, and room left there.
    pub(crate) input: Cell<(usize, usize)>,
    /// Unsent bytes of replies.
    pub(crate) output: Cell<usize>,
    /// When the client last read replies, or when unread replies began to wait.
    pub(crate) unread_since: Cell<Instant>,
    /// The bytes that were read into the query buffer or the backlog.
    pub(crate) received_bytes: Cell<u64>,
    /// The bytes that were written to the client.
    pub(crate) sent_bytes: Cell<u64>,
}

impl Connection {
    pub(crate) fn new(
        server: &Rc<RedisServer>,
        id: u64,
        port: Port,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> Rc<Self> {
        let now = Instant::now();
        let session = Session::new(server.default_user());
        let connection = Rc::new(Self {
            server: Rc::clone(server),
            id,
            port,
            peer,
            local,
            created: now,
            stranger_since: Cell::new(now),
            routing: Routing::new(&server.router),
            session: RefCell::new(session),
            redirects: RefCell::new(Redirects::new(server.table_version())),
            told_table: Cell::new(server.table_version()),
            flow: RefCell::new(Flow::new(server.throttle.reply_sizes.clone())),
            seen: Seen {
                active: Cell::new(now),
                command: Cell::new("NULL"),
                input: Cell::default(),
                output: Cell::default(),
                unread_since: Cell::new(now),
                received_bytes: Cell::default(),
                sent_bytes: Cell::default(),
            },
            subscriptions: Cell::default(),
            mailbox: Mailbox::default(),
            tracker: RefCell::default(),
            has_new_rules: Cell::default(),
            is_referred: Cell::default(),
            leaving: Cell::default(),
            closing: Cell::new(Closing::Open),
            waker: RefCell::default(),
            awake: Cell::new(false),
            charged: Cell::default(),
            command_bytes: Cell::default(),
            stalls_at: Cell::default(),
            is_reclaimed: Cell::default(),
            has_input_ended: Cell::default(),
        });
        connection.expect_replies();
        connection
    }

    /// The reference with which the router uses this connection.
    pub(crate) fn routed(self: &Rc<Self>) -> moim_router::Connection {
        moim_router::Connection::of(Rc::<Self>::clone(self))
    }

    /// The selected namespace.
    pub(crate) fn namespace(&self) -> NamespaceId {
        self.routing.session.borrow().namespace
    }

    /// The version of RESP that the client has chosen.
    pub(crate) fn protocol(&self) -> Protocol {
        self.routing.session.borrow().protocol
    }

    /// Replies may be as large as the usual values of the session's namespace.
    pub(crate) fn expect_replies(&self) {
        let namespace = self.namespace();
        let limit = |namespaces: &Namespaces| {
            namespaces.get(namespace).map_or(0, Namespace::usual_value_bytes_max)
        };
        let bytes = self.server.node.namespaces(limit);
        self.flow.borrow_mut().expect(usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    /// Whether and how it ends.
    pub(crate) fn closing(&self) -> Closing {
        self.closing.get()
    }

    /// Whether no command is in progress, and no continuation of earlier commands is expected.
    pub(crate) fn is_between_commands(&self) -> bool {
        self.flow.borrow().len() == 0 && !self.has_open_transaction()
    }

    pub(crate) fn has_open_transaction(&self) -> bool {
        let session = self.routing.session.borrow();
        session.transaction.is_some() || session.is_watching()
    }

    /// Moves the client to another server.
    pub(crate) fn leave(&self, when: Leaving) {
        self.leaving.set(Some(when));
        self.wake();
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.get().is_some()
    }

    /// Whether the connection closes after a reply, because the server stops or the client must move.
    pub(crate) fn ends_after_replies(&self) -> bool {
        self.server.ends_after_replies() || self.is_leaving()
    }

    /// Closes the connection. An earlier decision stands unless this one is more urgent.
    pub(crate) fn close(&self, how: Closing) {
        if self.closing.get() != Closing::Now {
            self.closing.set(how);
        }
        if how == Closing::Now {
            self.abandon();
        }
        self.wake();
    }

    /// Forgets all commands in progress, and returns their cost to the node's budget.
    pub(crate) fn abandon(&self) {
        let cost = self.flow.borrow().cost();
        self.flow.borrow_mut().abandon();
        self.server.throttle.release(cost);
    }

    /// Counts the load of a command against the node's budget until the command ends.
    pub(crate) fn count_in(&self, number: CommandNumber, load: Load, now: Instant) {
        let mut flow = self.flow.borrow_mut();
        let before = flow.cost();
        flow.count_in(number, load);
        self.server.throttle.acquire(flow.cost() - before, now);
    }

    /// Returns the load of its last command to the node's budget, because the command only waits from now on.
    pub(crate) fn release_load(&self) {
        let cost = self.flow.borrow_mut().release_last();
        self.server.throttle.release(cost);
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&self) {
        if self.awake.replace(true) {
            return;
        }
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }

    /// Registers the task's waker, and lets the next call to `wake` use it.
    pub(crate) fn look(&self, waker: &Waker) {
        self.awake.set(false);
        let mut kept = self.waker.borrow_mut();
        if !kept.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
            *kept = Some(waker.clone());
        }
    }

    /// Stores the reply of a finished command, and wakes the task if that reply is next.
    pub(crate) fn fill(&self, number: CommandNumber, reply: Reply) {
        let weight = reply.weight();
        let reply =
            if weight <= FREE_BYTES { reply } else { self.keep_large(number, reply, weight) };
        let mut flow = self.flow.borrow_mut();
        let before = flow.cost();
        let is_next = flow.fill(number, reply);
        let released = before - flow.cost();
        drop(flow);
        self.server.throttle.release(released);
        if is_next {
            self.wake();
        }
    }

    /// Counts a large reply with the buffers at once. If it has no room and its command has changed nothing, an error takes its place.
    fn keep_large(&self, number: CommandNumber, reply: Reply, weight: usize) -> Reply {
        self.server.throttle.note_value(if let Reply::Bulk(value) = &reply {
            value.len()
        } else {
            0
        });
        if self.closing.get() == Closing::Now {
            return reply;
        }
        if !self.server.has_room_for_reply(weight)
            && self.flow.borrow_mut().drop_read(number, weight)
        {
            self.server.reclaim(Shortage::Replies, Instant::now());
            return moim_router::no_room();
        }
        self.charge(self.charged.get() + weight);
        // The task counts its buffers exactly when it is polled.
        self.wake();
        reply
    }

    /// Whether its client has stalled, and it holds memory that other connections may need.
    pub(crate) fn is_stalled_holder(&self, now: Instant) -> bool {
        self.stalls_at.get().is_some_and(|at| at <= now && postpone(at, now) <= now)
            && (self.charged.get() > self.server.allowance_bytes() - FREE_BYTES
                || self.server.buffers.receiver.get() == Some(self.id))
    }

    /// Returns the bytes that this connection may use for commands and replies that wait for its
    /// client to read. All connections share half of the total buffer limit for this, and each also
    /// has its own limit. The other half is for work that has already begun, and for commands that
    /// must arrive whole.
    pub(crate) fn room_bytes(&self) -> usize {
        let held = self.server.buffers_bytes() - self.charged.get();
        let settings = &self.server.settings;
        let room = (settings.buffers_bytes_max / 2).saturating_sub(held) / 2;
        room.min(settings.output_bytes_max)
    }

    /// The counted size of this connection's buffers.
    pub(crate) fn charged_bytes(&self) -> usize {
        self.charged.get()
    }

    /// Records the counted size of this connection's buffers.
    pub(crate) fn charge(&self, bytes: usize) {
        let before = self.charged.replace(bytes);
        if before != bytes {
            self.server.count(|stats| {
                stats.buffers_bytes = stats.buffers_bytes + bytes as u64 - before as u64;
            });
        }
    }
}
