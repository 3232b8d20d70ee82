//! The router's half of a connection.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;

use moim_commands::program::ProgramResult;
use moim_commands::{Flag, Reply};
use moim_core::NamespaceId;
use moim_core::ring::Slot;
use moim_protocol::api::Action;
use moim_protocol::{Outcome, Request};

use crate::blocking::Blocked;
use crate::dispatch::Queued;
use crate::joint_reads::JointReads;
use crate::order::{LaneId, Order};
use crate::table::Command;
use crate::{Client, Router, Session, consistent, failure};

/// A shared reference to a connection. It has the fields and methods of the connection's [`Routing`].
#[derive(Clone)]
pub struct Connection {
    pub(crate) client: Rc<dyn Client>,
}

impl Connection {
    /// The connection of a client.
    #[inline]
    pub fn of(client: Rc<dyn Client>) -> Self {
        Self { client }
    }

    /// Removes the report about scripts from an outcome, and logs it.
    pub(crate) fn take_script_report(&self, namespace: NamespaceId, outcome: &mut Outcome) {
        if let Outcome::Ran(ProgramResult::Done { report, .. }) = outcome
            && let Some(report) = report.take()
        {
            self.client.note_script_report(namespace, &report);
        }
    }
}

impl Deref for Connection {
    type Target = Routing;

    #[inline]
    fn deref(&self) -> &Routing {
        self.client.routing()
    }
}

/// The state that the router keeps for a connection. The [`Client`] owns it.
#[derive(Debug)]
pub struct Routing {
    /// The router of the connection's node.
    pub router: Rc<Router>,
    /// The client's options and its transaction.
    pub session: RefCell<Session>,
    /// Whether its command waits for keys.
    pub blocked: Cell<Blocked>,
    /// Whether the requests of the current command get the long timeout.
    pub has_long_timeout: Cell<bool>,
    pub(crate) order: RefCell<Order<Queued>>,
    /// The programs that have their lanes but are not sent yet. It is `None` unless [`Connection::gather`] was called.
    pub(crate) gathered: RefCell<Option<Vec<(LaneId, Queued)>>>,
    pub(crate) joint_reads: RefCell<JointReads>,
    /// The most jobs in the next batch of a run.
    pub(crate) batch_jobs_max: Cell<usize>,
    /// See [`Connection::jobs_per_run`].
    pub(crate) jobs_per_run: Cell<usize>,
    /// The approximate bytes of the commands and replies that a running task keeps.
    pub(crate) executing_bytes: Cell<usize>,
}

impl Routing {
    /// The state of a new connection.
    pub fn new(router: &Rc<Router>) -> Self {
        Self {
            router: Rc::clone(router),
            session: RefCell::default(),
            blocked: Cell::default(),
            has_long_timeout: Cell::default(),
            order: RefCell::default(),
            gathered: RefCell::default(),
            joint_reads: RefCell::default(),
            batch_jobs_max: Cell::new(usize::MAX),
            jobs_per_run: Cell::default(),
            executing_bytes: Cell::default(),
        }
    }

    /// Rejects a command that cannot use the session's consistency levels, and pub/sub on a node that has no cluster yet.
    pub fn check_levels(&self, command: &Command) -> Result<(), Reply> {
        let (node, session) = (&self.router.node, self.session.borrow());
        if command.has(Flag::PUBSUB) && node.borrow_record().is_none() {
            node.admission().map_err(|why| failure::reply(&why, session.namespace, node))?;
        }
        consistent::check_session(node, &session, command)
    }

    /// Whether a command joins the open transaction instead of running. Fails if a transaction may not contain it.
    pub fn must_queue(&self, command: &Command) -> Result<bool, Reply> {
        let queues = self.session.borrow().transaction.is_some() && !command.has(Flag::IN_MULTI);
        if queues && command.has(Flag::NO_MULTI) {
            return Err(Reply::error("ERR Command not allowed inside a transaction"));
        }
        Ok(queues)
    }

    /// Whether its command has found nothing, and waits.
    pub fn is_blocked(&self) -> bool {
        self.blocked.get() != Blocked::No
    }

    /// Whether `EXEC` is running the queued commands one by one.
    pub fn is_executing_transaction(&self) -> bool {
        self.executing_bytes.get() > 0
    }

    /// The approximate memory of the queued commands and watched keys. It counts until `EXEC` has ended.
    pub fn kept_bytes(&self) -> usize {
        self.session.borrow().kept_bytes() + self.executing_bytes.get()
    }

    /// Discards the transaction and the watched keys.
    pub fn forget_kept(&self) {
        let mut session = self.session.borrow_mut();
        (session.transaction, session.watched) = (None, Vec::new());
        self.executing_bytes.set(0);
    }

    /// A request for a key of the session's namespace, at its levels.
    pub fn request(&self, key: &[u8], action: Action) -> Request {
        let Session { namespace, read, write, .. } = *self.session.borrow();
        let key = self.router.node.copy_key(key);
        let timeout_ms =
            self.has_long_timeout.get().then_some(self.router.settings.long_timeout_ms);
        Request { namespace, key, action, r: read, w: write, timeout_ms }
    }

    /// The lane of a key.
    pub(crate) fn lane_of(&self, namespace: NamespaceId, key: &[u8]) -> LaneId {
        let slot = self.router.node.namespaces(|all| Some(all.get(namespace)?.slot_of(key)));
        LaneId(namespace, slot.or_else(|| Some(Slot::of_key(key))))
    }
}
