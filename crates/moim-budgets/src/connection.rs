//! A client's connection. It passes commands to the router as a server's connection does, without a parser or pacing.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use moim_commands::{Arguments, Flag, OwnedArguments, Protocol, Reply};
use moim_router::{
    Call, Client, CommandNumber, Decided, Route, Router, Routing, Started, Task, transaction,
};

pub(crate) struct Connection {
    routing: Routing,
    /// All commands of the client. It has sent the first `sent` of them.
    commands: Vec<OwnedArguments>,
    sent: Cell<usize>,
    answered: Cell<usize>,
    /// The encoded replies, in the order of their arrival.
    output: RefCell<Vec<u8>>,
    /// The position of each command's reply in the output.
    places: RefCell<Vec<Range<usize>>>,
    waker: RefCell<Waker>,
}

/// The state of the command that the connection is starting.
enum Current {
    None,
    Waiting(Route),
    Running(Task),
}

impl Connection {
    /// `output_bytes` is the expected size of all replies. Reserving it keeps the output out of the allocation count.
    pub(crate) fn new(
        router: &Rc<Router>,
        commands: Vec<OwnedArguments>,
        output_bytes: usize,
    ) -> Rc<Self> {
        Rc::new(Self {
            routing: Routing::new(router),
            sent: Cell::default(),
            answered: Cell::default(),
            output: RefCell::new(Vec::with_capacity(output_bytes)),
            places: RefCell::new(vec![0..0; commands.len()]),
            waker: RefCell::new(Waker::noop().clone()),
            commands,
        })
    }

    /// Sends the next commands in one write.
    pub(crate) fn send(&self, commands: usize) {
        self.sent.update(|sent| sent + commands);
        self.routing.has_long_timeout.set(commands > 1);
        self.wake();
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.answered.get() < self.sent.get()
    }

    /// The replies in RESP2, in the order of the commands.
    pub(crate) fn replies(&self) -> Vec<String> {
        let output = self.output.borrow();
        let text = |place: &Range<usize>| String::from_utf8_lossy(&output[place.clone()]).into();
        self.places.borrow().iter().map(text).collect()
    }

    /// The connection's task. It ends after the last reply.
    pub(crate) async fn serve(self: Rc<Self>) {
        let routed = moim_router::Connection::of(Rc::<Self>::clone(&self));
        let mut next = 0;
        let mut current = Current::None;
        poll_fn(|context| {
            self.waker.borrow_mut().clone_from(context.waker());
            routed.gather();
            while self.advance(&routed, next, &mut current, context).is_ready() {
                next += 1;
            }
            routed.send_gathered();
            if self.answered.get() == self.commands.len() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Starts the command at this position. The result is ready when the following command may start.
    fn advance(
        &self,
        routed: &moim_router::Connection,
        at: usize,
        current: &mut Current,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let number = at as CommandNumber;
        let route = match std::mem::replace(current, Current::None) {
            Current::None if at == self.sent.get() => return Poll::Pending,
            Current::None => {
                self.decide(routed, self.commands[at].borrow()).unwrap_or_else(Route::Done)
            }
            Current::Waiting(route) => route,
            Current::Running(mut task) => {
                let polled = task.as_mut().poll(context);
                if polled.is_pending() {
                    *current = Current::Running(task);
                }
                return polled.map(|reply| self.fill(number, reply));
            }
        };
        match routed.start(number, route, || false) {
            Started::Yes => Poll::Ready(()),
            Started::NotYet(route) => {
                *current = Current::Waiting(route);
                Poll::Pending
            }
            Started::Task(task) => {
                *current = Current::Running(task);
                self.advance(routed, at, current, context)
            }
        }
    }

    fn decide(&self, connection: &moim_router::Connection, arguments: Arguments<'_>) -> Decided {
        let command = self.find(arguments)?;
        self.routing.check_levels(command)?;
        if self.routing.must_queue(command)? {
            return Ok(Route::Done(transaction::queue(&self.routing, arguments)));
        }
        let is_first = || self.sent.get() - self.answered.get() == 1;
        assert!(!command.has(Flag::ALONE) || is_first(), "a load must not pipeline this command");
        Ok(Call { command, arguments, connection }.run())
    }
}

impl Client for Connection {
    fn routing(&self) -> &Routing {
        &self.routing
    }

    fn fill(&self, number: CommandNumber, reply: Reply) {
        let mut output = self.output.borrow_mut();
        let start = output.len();
        reply.encode(Protocol::Resp2, &mut output);
        let at = usize::try_from(number).expect("the number is a position");
        self.places.borrow_mut()[at] = start..output.len();
        self.answered.update(|count| count + 1);
        self.wake();
    }

    fn wake(&self) {
        self.waker.borrow().wake_by_ref();
    }

    fn is_closing(&self) -> bool {
        false
    }
}
