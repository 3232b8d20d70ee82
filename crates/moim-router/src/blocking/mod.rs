//! Lets clients wait for keys. This file knows no command: `pop` and `stream_read` make the attempts.
//!
//! A command registers a `Wait` before its first attempt, and sends its attempts as programs that want a wake-up. The
//! key's owner sends one when the key receives something, and `queues` then decides which waiters try again.
//!
//! A wake-up is lost if the owner changes or the element arrives through repair. So each key is also *probed* once a
//! second, by a program that only reads. If it finds no majority, the clients try again and get that error. They
//! would otherwise time out with nil, although their key has an element.
//!
//! The clients of one node retry oldest first.

pub(crate) mod pop;
mod queues;
pub(crate) mod stream_read;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Arguments, OwnedArguments, Reply};
use moim_core::maps::SlabMap;
use moim_protocol::api::{Action, Failure};
use moim_protocol::program::Program;
use moim_protocol::pubsub::WaitedKeyHash;
use moim_protocol::{Outcome, Request};

use crate::{Client, Connection, Router};
pub(crate) use queues::{Finding, WaitedKey};
use queues::{Queues, WaiterId};

/// Waits may use the memory of the client buffers divided by this number.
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
pub enum Blocked {
    /// It has no command that waits.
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
pub struct Waits {
    queues: RefCell<Queues>,
    connections: RefCell<SlabMap<WaiterId, Weak<dyn Client>>>,
    last_id: Cell<WaiterId>,
    bytes: Cell<usize>,
    blocked: Cell<usize>,
    is_probing: Cell<bool>,
}

impl Waits {
    /// The memory of all waits.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// The number of blocked clients.
    pub fn blocked(&self) -> usize {
        self.blocked.get()
    }

    /// The number of keys that clients wait for.
    pub fn keys(&self) -> usize {
        self.queues.borrow().len()
    }

    /// Handles a wake-up from a key's owner.
    pub fn wake(&self, hash: WaitedKeyHash) {
        self.change(|queues| queues.wake(hash));
    }

    /// Makes all waiting connections check their waits, oldest first.
    pub(crate) fn wake_all(&self) {
        for connection in self.connections.borrow().values().filter_map(Weak::upgrade) {
            connection.wake();
        }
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
async fn keep_probing(router: Rc<Router>) {
    loop {
        router.node.sleep(PROBE_TICK).await;
        let waits = &router.waits;
        if waits.keys() == 0 {
            return waits.is_probing.set(false);
        }
        let due = waits.queues.borrow_mut().take_unchecked(
            PROBES_PER_TICK,
            router.node.uptime(),
            PROBE_AFTER,
        );
        for key in &due {
            probe(&router, key);
        }
    }
}

/// Asks a key's owner for a wake-up, and wakes this queue at once if the key has a value or must have one.
///
/// Each consumer group has its own probe. If a probe woke all groups, their cost would grow with the square of their number.
pub(crate) fn probe(router: &Rc<Router>, waited: &WaitedKey) {
    let waited = waited.clone();
    let (namespace, key) = (waited.namespace, waited.key.clone());
    let must_exist = waited.group.is_some();
    let code = Code::single(OwnedArguments::of(&[b"exists", &*key]));
    let mut program = Program::of(Code { wants_wake_up: true, ..code }, []);
    program.is_counted = true;
    let action = Action::Run(Box::new(program));
    let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    let asker = Rc::downgrade(router);
    let answer = move |outcome| {
        let is_due = match outcome {
            Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                must_exist || reply.integer() != Some(0)
            }
            // The clients' own attempts then return this error.
            Outcome::Failed(
                Failure::NoSuchNamespace | Failure::Unavailable { .. } | Failure::NoQuorum { .. },
            ) => true,
            _ => false,
        };
        if let Some(router) = asker.upgrade().filter(|_| is_due) {
            router.waits.change(|queues| queues.wake_queue(&waited));
        }
    };
    router.node.submit(request, Box::new(answer));
}

/// One command's place in the queues of its keys. Dropping it gives up the place.
pub(crate) struct Wait<'a> {
    connection: &'a Connection,
    id: WaiterId,
    keys: &'a [WaitedKey],
    bytes: usize,
    /// The uptime at which the client's timeout ends, if it has one.
    deadline: Option<Duration>,
}

impl<'a> Wait<'a> {
    /// Joins the queues of these distinct keys. The error is the reply for a client that would have to wait.
    pub(crate) fn new(
        connection: &'a Connection,
        keys: &'a [WaitedKey],
        command_bytes: usize,
        deadline: Option<Duration>,
    ) -> Result<Self, Reply> {
        let (router, waits) = (&connection.router, &connection.router.waits);
        let bytes = command_bytes + keys.iter().map(|it| it.key.len() + KEY_BYTES).sum::<usize>();
        let bytes_max = router.settings.buffers_bytes_max / MEMORY_DIVISOR;
        if waits.bytes() + bytes > bytes_max {
            return Err(Reply::error(format!(
                "OVERLOADED too many blocked clients: their commands and keys may take {bytes_max} bytes on this node; \
                 wait for fewer keys, spread the clients over more nodes, or raise node.memory_bytes"
            )));
        }
        waits.bytes.set(waits.bytes() + bytes);
        let id = waits.last_id.get() + 1;
        waits.last_id.set(id);
        waits.connections.borrow_mut().insert(id, Rc::downgrade(&connection.client));
        waits.queues.borrow_mut().join(id, keys, router.node.uptime());
        if !waits.is_probing.replace(true) {
            router.node.spawn(Box::pin(keep_probing(Rc::clone(router))));
        }
        Ok(Self { connection, id, keys, bytes, deadline })
    }

    /// Blocks until it is this client's turn, and returns the keys for which it is, in order. A turn lasts until
    /// [`Self::end_turn`]. The error is the reply if the wait ends otherwise, for example because new rules
    /// forbid the client's `command`. The list is empty if the database has got other keys, so that the client needs a new wait.
    pub(crate) async fn next_turns(
        &self,
        command: Arguments<'_>,
    ) -> Result<Vec<&'a WaitedKey>, Reply> {
        let turn = poll_fn(|_| {
            if self.connection.session.borrow().namespace != self.keys[0].namespace {
                return Poll::Ready(Vec::new());
            }
            let queues = self.connection.router.waits.queues.borrow();
            let Some(turns) = queues.turns_of(self.id) else { return Poll::Pending };
            Poll::Ready(self.keys.iter().filter(|key| turns.contains(key)).collect())
        });
        self.until(command, turn).await
    }

    /// Blocks until `event` is ready. The error is the reply if the wait ends otherwise, and a null array for a timeout.
    pub(crate) async fn until<T>(
        &self,
        command: Arguments<'_>,
        event: impl Future<Output = T>,
    ) -> Result<T, Reply> {
        let (mut event, node) = (pin!(event), &self.connection.router.node);
        let (connection, waits) = (self.connection, &self.connection.router.waits);
        if connection.blocked.get() == Blocked::No {
            connection.blocked.set(Blocked::Yes);
            waits.blocked.set(waits.blocked() + 1);
            connection.client.note_blocked();
            // From its next poll on, the connection's task first checks whether the client is still there.
            node.yield_now().await;
        }
        let mut timeout = pin!(async {
            match self.deadline {
                Some(deadline) => node.sleep(deadline.saturating_sub(node.uptime())).await,
                None => std::future::pending().await,
            }
        });
        let turn = poll_fn(|context| {
            connection.follow_generations();
            if let Some(reply) = connection.client.interruption(command, self.deadline.is_some()) {
                return Poll::Ready(Err(reply));
            }
            let is_late = self.deadline.is_some_and(|deadline| node.uptime() >= deadline);
            if is_late || timeout.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(Reply::NullArray));
            }
            event.as_mut().poll(context).map(Ok)
        })
        .await;
        connection.client.note_resumed();
        turn
    }

    /// Starts a wait that continues an earlier one. Its client gets a turn if a key has a value.
    pub(crate) fn probe_keys(&self) {
        for key in self.keys {
            probe(&self.connection.router, key);
        }
    }

    /// Reports an attempt that has returned nothing to the client.
    pub(crate) fn end_turn(&self, key: &WaitedKey, finding: Finding) {
        self.connection.router.waits.change(|queues| queues.end_turn(self.id, key, finding));
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let waits = &self.connection.router.waits;
        if self.connection.blocked.take() != Blocked::No {
            waits.blocked.set(waits.blocked() - 1);
        }
        waits.bytes.set(waits.bytes() - self.bytes);
        waits.connections.borrow_mut().remove(&self.id);
        waits.change(|queues| queues.leave(self.id, self.keys));
    }
}
