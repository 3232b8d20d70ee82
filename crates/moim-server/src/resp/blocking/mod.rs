//! Lets clients wait for keys. This module knows no command: `command::blocking` and `command::stream_read` make
//! the attempts.
//!
//! A command registers a [`Wait`] before its first attempt, and sends its attempts as programs that want a wake-up. The
//! key's owner sends one when the key receives something, and `queues` then decides which waiters try again.
//!
//! A wake-up is lost if the owner changes or the element arrives through repair. So each key is also *probed* once a
//! second, by a program that only reads. A probe that fails changes nothing, so no client hears of it.

mod queues;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Arguments, OwnedArguments};
use moim_node::api::{Action, Failure};
use moim_node::program::Program;
use moim_node::pubsub::WaitedKeyHash;
use moim_node::{Outcome, Request};

pub(crate) use queues::{Finding, WaitedKey};
use queues::{Queues, WaiterId};

use super::connection::{Closing, Connection};
use super::encode::Reply;
use super::redis_server::RedisServer;

/// All waits may take the memory for clients' buffers divided by this.
const MEMORY_DIVISOR: usize = 4;

/// The memory of waiting for one key, apart from the key itself, in bytes.
const KEY_BYTES: usize = 400;

/// The time between two rounds of probes, and the most keys in a round.
const PROBE_TICK: Duration = Duration::from_millis(200);
const PROBES_PER_TICK: usize = 500;

/// A key is probed in the first round after this time, and so about once a second.
const PROBE_AFTER: Duration = Duration::from_millis(850);

/// Whether a connection is blocked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Blocked {
    #[default]
    No,
    /// Its command has found nothing, and waits.
    Yes,
    /// `CLIENT UNBLOCK` has told it to behave as if its time were up.
    UnblockedByTimeout,
    /// `CLIENT UNBLOCK` has told it to return an error.
    UnblockedByError,
}

/// The waits of all connections of a node.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    queues: RefCell<Queues>,
    connections: RefCell<BTreeMap<WaiterId, Weak<Connection>>>,
    last_id: Cell<WaiterId>,
    bytes: Cell<usize>,
    blocked: Cell<usize>,
    is_probing: Cell<bool>,
}

impl Waits {
    /// The memory that they take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// The number of blocked clients.
    pub(crate) fn blocked(&self) -> usize {
        self.blocked.get()
    }

    /// The number of keys that clients wait for.
    pub(crate) fn keys(&self) -> usize {
        self.queues.borrow().len()
    }

    /// Handles a wake-up from a key's owner.
    pub(crate) fn wake(&self, hash: WaitedKeyHash) {
        self.change(|queues| queues.wake(hash));
    }

    /// Changes the queues, and wakes the connections that get a turn.
    fn change(&self, change: impl FnOnce(&mut Queues)) {
        let mut queues = self.queues.borrow_mut();
        change(&mut queues);
        let connections = self.connections.borrow();
        for id in queues.take_called() {
            if let Some(connection) = connections.get(&id).and_then(Weak::upgrade) {
                connection.wake();
            }
        }
    }
}

/// Probes the keys that are due, until no client waits any more.
async fn keep_probing(server: Weak<RedisServer>) {
    loop {
        tokio::time::sleep(PROBE_TICK).await;
        let Some(server) = server.upgrade() else { return };
        let waits = &server.waits;
        if waits.keys() == 0 {
            return waits.is_probing.set(false);
        }
        let due =
            waits.queues.borrow_mut().take_unchecked(PROBES_PER_TICK, Instant::now(), PROBE_AFTER);
        for key in &due {
            probe(&server, key);
        }
    }
}

/// Asks a key's owner for a wake-up, and wakes this queue at once if the key has a value or must have one.
///
/// Each consumer group has its own probe. If a probe woke all groups, their cost would grow with the square of their number.
pub(crate) fn probe(server: &Rc<RedisServer>, waited: &WaitedKey) {
    let waited = waited.clone();
    let (namespace, key) = (waited.namespace, waited.key.clone());
    let must_exist = waited.group.is_some();
    let code = Code::single(OwnedArguments::of(&[b"exists", &*key]));
    let action = Action::Run(Box::new(Program::of(Code { wants_wake_up: true, ..code }, [])));
    let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    let asker = Rc::downgrade(server);
    let answer = move |outcome| {
        let is_due = match outcome {
            Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                must_exist || reply.integer() != Some(0)
            }
            // The clients' own attempts then return this error.
            Outcome::Failed(Failure::NoSuchNamespace) => true,
            _ => false,
        };
        if let Some(server) = asker.upgrade().filter(|_| is_due) {
            server.waits.change(|queues| queues.wake_queue(&waited));
        }
    };
    server.store.submit(request, Box::new(answer));
}

/// One command's place in the queues of its keys. Dropping it gives up the place.
#[derive(Debug)]
pub(crate) struct Wait<'a> {
    connection: &'a Rc<Connection>,
    id: WaiterId,
    keys: &'a [WaitedKey],
    bytes: usize,
    /// When the client's timeout ends, if it has one.
    deadline: Option<Instant>,
}

impl<'a> Wait<'a> {
    /// Joins the queues of these distinct keys. The error is the reply for a client that would have to wait.
    pub(crate) fn new(
        connection: &'a Rc<Connection>,
        keys: &'a [WaitedKey],
        command_bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<Self, Reply> {
        let (server, waits) = (&connection.server, &connection.server.waits);
        let bytes = command_bytes + keys.iter().map(|it| it.key.len() + KEY_BYTES).sum::<usize>();
        let bytes_max = server.settings.buffers_bytes_max / MEMORY_DIVISOR;
        if waits.bytes() + bytes > bytes_max {
            return Err(Reply::error(format!(
                "OVERLOADED too many blocked clients: their commands and keys may take {bytes_max} bytes on this node; \
                 wait for fewer keys, spread the clients over more nodes, or raise node.memory_bytes"
            )));
        }
        waits.bytes.set(waits.bytes() + bytes);
        let id = waits.last_id.get() + 1;
        waits.last_id.set(id);
        waits.connections.borrow_mut().insert(id, Rc::downgrade(connection));
        waits.queues.borrow_mut().join(id, keys, Instant::now());
        if !waits.is_probing.replace(true) {
            tokio::task::spawn_local(keep_probing(Rc::downgrade(server)));
        }
        Ok(Self { connection, id, keys, bytes, deadline })
    }

    /// Blocks until it is this client's turn, and returns the first of its keys for which it is. Call [`Self::end_turn`]
    /// before waiting again. The error is the reply if the wait ends otherwise, for example because new rules
    /// forbid the client's `command`.
    pub(crate) async fn next_turn(&self, command: Arguments<'_>) -> Result<&'a WaitedKey, Reply> {
        let turn = poll_fn(|_| {
            let queues = self.connection.server.waits.queues.borrow();
            let turns = queues.turns_of(self.id);
            let first = turns.and_then(|turns| self.keys.iter().find(|key| turns.contains(key)));
            first.map_or(Poll::Pending, Poll::Ready)
        });
        self.until(command, turn).await
    }

    /// Blocks until `event` is ready. The error is the reply if the wait ends otherwise, and a null array for a timeout.
    pub(crate) async fn until<T>(
        &self,
        command: Arguments<'_>,
        event: impl Future<Output = T>,
    ) -> Result<T, Reply> {
        let mut event = pin!(event);
        let (connection, waits) = (self.connection, &self.connection.server.waits);
        if connection.blocked.get() == Blocked::No {
            connection.blocked.set(Blocked::Yes);
            waits.blocked.set(waits.blocked() + 1);
            connection.release_load();
            // From its next poll on, the connection's task first checks whether the client is still there.
            tokio::task::yield_now().await;
        }
        let mut timeout = pin!(async {
            match self.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
                None => std::future::pending().await,
            }
        });
        let turn = poll_fn(|context| {
            if let Some(reply) = self.interruption().or_else(|| connection.recheck_blocked(command))
            {
                return Poll::Ready(Err(reply));
            }
            let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if is_late || timeout.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(Reply::NullArray));
            }
            event.as_mut().poll(context).map(Ok)
        })
        .await;
        // The time spent waiting is not the command's latency.
        connection.flow.borrow_mut().restart_clock(Instant::now());
        turn
    }

    /// The reply if something other than the timeout has ended the wait.
    fn interruption(&self) -> Option<Reply> {
        let connection = self.connection;
        let is_stopping = connection.server.ends_after_replies() || connection.server.is_draining();
        match connection.blocked.get() {
            _ if connection.closing() != Closing::Open => Some(Reply::Silence),
            Blocked::UnblockedByTimeout => Some(Reply::NullArray),
            Blocked::UnblockedByError => {
                Some(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
            }
            // The client calls again and reaches another node, and no command has failed.
            _ if is_stopping && self.deadline.is_some() => Some(Reply::NullArray),
            // A client without a timeout may not expect a null.
            _ if is_stopping => {
                connection.close(Closing::AfterReplies);
                Some(Reply::Silence)
            }
            Blocked::No | Blocked::Yes => None,
        }
    }

    /// Reports an attempt that has returned nothing to the client.
    pub(crate) fn end_turn(&self, key: &WaitedKey, finding: Finding) {
        self.connection.server.waits.change(|queues| queues.end_turn(self.id, key, finding));
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let waits = &self.connection.server.waits;
        if self.connection.blocked.take() != Blocked::No {
            waits.blocked.set(waits.blocked() - 1);
        }
        waits.bytes.set(waits.bytes() - self.bytes);
        waits.connections.borrow_mut().remove(&self.id);
        waits.change(|queues| queues.leave(self.id, self.keys));
    }
}
