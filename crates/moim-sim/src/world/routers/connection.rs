//! A simulated connection. Its task passes commands to the router as the server's task does, without sockets or pacing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use moim_commands::{Arguments, EncodedReply, Flag, OwnedArguments, Protocol, Reply, wrong_arity};
use moim_core::quorum::Level;
use moim_router::{
    Call, Client, CommandNumber, Decided, Route, Routing, Started, failure, route, transaction,
};

/// The next thing that a client reads from its connection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Received {
    /// A reply, as a client of RESP2 parses it. Both kinds of null are [`Reply::Null`].
    Reply(Reply),
    /// The connection has ended, and no further reply will arrive.
    Closed {
        /// Whether the node crashed with requests in progress. Otherwise a blocked command has had no effect.
        is_in_doubt: bool,
    },
}

/// A connection to the plain port of one node.
#[derive(Debug)]
pub(crate) struct RedisConnection {
    /// The machine of that node.
    pub(crate) node: usize,
    routing: Routing,
    commands: RefCell<VecDeque<OwnedArguments>>,
    replies: RefCell<BTreeMap<CommandNumber, Reply>>,
    /// The number of queued commands, for each `EXEC` in progress.
    transactions: RefCell<BTreeMap<CommandNumber, u32>>,
    /// The numbers of replies that the router has made, and that the client has read.
    answered: Cell<u64>,
    read: Cell<u64>,
    has_hung_up: Cell<bool>,
    end: RefCell<Option<Received>>,
    waker: RefCell<Waker>,
}

impl RedisConnection {
    pub(super) fn new(node: usize, routing: Routing) -> Self {
        Self {
            node,
            routing,
            commands: RefCell::default(),
            replies: RefCell::default(),
            transactions: RefCell::default(),
            answered: Cell::default(),
            read: Cell::default(),
            has_hung_up: Cell::default(),
            end: RefCell::default(),
            waker: RefCell::new(Waker::noop().clone()),
        }
    }

    /// Sets the consistency level of reads and writes, as `MOIM.LEVEL` does.
    pub(crate) fn set_level(&self, level: Level) {
        let mut session = self.routing.session.borrow_mut();
        (session.read, session.write) = (Some(level), Some(level));
    }

    /// Sets the level of writes. `None` stands for the namespace's level.
    pub(crate) fn set_write_level(&self, level: Option<Level>) {
        self.routing.session.borrow_mut().write = level;
    }

    /// Takes the next reply, in the order of the commands. After the last one, an ended connection keeps returning
    /// [`Received::Closed`].
    pub(crate) fn receive(&self) -> Option<Received> {
        let Some(reply) = self.replies.borrow_mut().remove(&self.read.get()) else {
            return self.end.borrow().clone();
        };
        self.read.update(|count| count + 1);
        Some(Received::Reply(reply))
    }

    /// Whether [`Self::receive`] would return something.
    pub(crate) fn is_readable(&self) -> bool {
        self.replies.borrow().contains_key(&self.read.get()) || self.has_ended()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    pub(super) fn push(&self, commands: impl Iterator<Item = OwnedArguments>) {
        self.commands.borrow_mut().extend(commands);
        self.wake();
    }

    pub(super) fn hang_up(&self) {
        self.has_hung_up.set(true);
        self.wake();
    }

    pub(super) fn close(&self, is_in_doubt: bool) {
        self.end.borrow_mut().get_or_insert(Received::Closed { is_in_doubt });
    }

    /// The connection's task.
    pub(super) async fn serve(self: Rc<Self>) {
        let routed = moim_router::Connection::of(Rc::<Self>::clone(&self));
        let mut commands = pin!(self.run_commands(&routed));
        poll_fn(|context| {
            routed.gather();
            let poll = commands.as_mut().poll(context);
            routed.send_gathered();
            poll
        })
        .await;
    }

    async fn run_commands(&self, routed: &moim_router::Connection) {
        let mut number = 0;
        loop {
            self.until(|| !self.commands.borrow().is_empty() || self.is_closing()).await;
            let Some(command) = self.commands.borrow_mut().pop_front() else { break };
            let decided = self.decide(routed, number, command.borrow()).await;
            let (mut route, mut task) = (Some(decided.unwrap_or_else(Route::Done)), None);
            self.until(|| {
                match route.take().map(|route| routed.start(number, route, || self.deletes_next()))
                {
                    Some(Started::NotYet(waiting)) => route = Some(waiting),
                    Some(Started::Task(started)) => task = Some(started),
                    Some(Started::Yes) | None => {}
                }
                route.is_none()
            })
            .await;
            if let Some(task) = task {
                self.fill(number, task.await);
            }
            number += 1;
        }
        self.until(|| self.answered.get() == number).await;
        self.close(false);
    }

    async fn decide(
        &self,
        connection: &moim_router::Connection,
        number: CommandNumber,
        arguments: Arguments<'_>,
    ) -> Decided {
        let checked = self.find(arguments).and_then(|command| {
            if !command.takes(arguments.len()) {
                return Err(wrong_arity(command.name));
            }
            self.routing.check_levels(command)?;
            Ok((command, self.routing.must_queue(command)?))
        });
        let session = &self.routing.session;
        let (command, queues) =
            checked.inspect_err(|_| session.borrow_mut().break_transaction())?;
        if queues {
            return Ok(Route::Done(transaction::queue(&self.routing, arguments)));
        }
        self.until(|| !command.has(Flag::ALONE) || self.answered.get() == number).await;
        if let ("exec", Some(open)) = (command.name, &session.borrow().transaction) {
            self.transactions
                .borrow_mut()
                .insert(number, open.queued().try_into().unwrap_or(u32::MAX));
        }
        Ok(Call { command, arguments, connection }.run())
    }

    fn deletes_next(&self) -> bool {
        self.commands.borrow().front().is_some_and(|next| route::is_deletion(next.borrow().get(0)))
    }

    /// Waits for a condition, and checks it each time that the connection is woken.
    async fn until(&self, mut condition: impl FnMut() -> bool) {
        poll_fn(|context| {
            self.waker.borrow_mut().clone_from(context.waker());
            if condition() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Client for RedisConnection {
    fn routing(&self) -> &Routing {
        &self.routing
    }

    fn fill(&self, number: CommandNumber, mut reply: Reply) {
        if let Some(queued) = self.transactions.borrow_mut().remove(&number) {
            reply = failure::shaped_for_exec(reply, queued);
        }
        if reply != Reply::Silence {
            let parsed = EncodedReply::of(&reply, Protocol::Resp2).decode();
            self.replies.borrow_mut().insert(number, parsed.expect("a reply is valid RESP"));
        }
        self.answered.update(|count| count + 1);
        self.wake();
    }

    fn wake(&self) {
        self.waker.borrow().wake_by_ref();
    }

    fn is_closing(&self) -> bool {
        self.has_hung_up.get()
    }
}
