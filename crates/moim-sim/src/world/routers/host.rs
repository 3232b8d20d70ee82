//! The executor, the timers and the requests of one simulated router.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Keys, Reply};
use moim_node::Node;
use moim_protocol::api::Found;
use moim_protocol::consistent::Token;
use moim_protocol::lease::LocalRead;
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::{Input, NodeApi, Now, Outcome, Request, RequestId};
use moim_router::{Callback, Host, LocalFuture};

use crate::step::CommandLists;

/// The ids of the routers' requests start here, above those of all other requests.
pub(super) const FIRST_REQUEST: u64 = 1 << 50;

/// A task is polled only after it was woken, so a missing wake-up stalls it as it would in the server.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Timers {
    now_us: Cell<u64>,
    sleepers: RefCell<Vec<(u64, Waker)>>,
}

/// The host of a simulated router.
#[derive(Default)]
pub(super) struct SimulatedHost {
    /// The node and its clocks. The machine lends them while the router runs.
    lent: RefCell<Option<(Node, Now)>>,
    /// The inputs that the node has yet to get.
    pub(super) inputs: RefCell<Vec<Input>>,
    callbacks: RefCell<BTreeMap<u64, Callback>>,
    requests: Cell<u64>,
    reply_token: Cell<Option<Token>>,
    tasks: RefCell<Vec<(Arc<Woken>, LocalFuture<'static, ()>)>>,
    timers: Rc<Timers>,
}

impl std::fmt::Debug for SimulatedHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimulatedHost")
    }
}

impl SimulatedHost {
    pub(super) fn lend(&self, node: Node, now: Now, now_us: u64) {
        self.lent.replace(Some((node, now)));
        self.timers.now_us.set(now_us);
    }

    pub(super) fn take_back(&self) -> Option<Node> {
        self.lent.take().map(|(node, _)| node)
    }

    /// Calls the callback of a request.
    pub(super) fn conclude(&self, id: RequestId, outcome: Outcome, token: Option<Token>) {
        let reply = self.callbacks.borrow_mut().remove(&id.0).expect("a request ends once");
        self.reply_token.set(token);
        reply(outcome);
        self.reply_token.set(None);
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.callbacks.borrow().is_empty()
    }

    /// Wakes the tasks whose sleep is over.
    pub(super) fn fire_timers(&self) {
        let (now_us, mut sleepers) = (self.timers.now_us.get(), self.timers.sleepers.borrow_mut());
        sleepers.extract_if(.., |(due_us, _)| *due_us <= now_us).for_each(|(_, task)| task.wake());
    }

    pub(super) fn next_timer_us(&self) -> Option<u64> {
        self.timers.sleepers.borrow().iter().map(|(due_us, _)| *due_us).min()
    }

    /// Polls each woken task once. Returns whether any task is woken afterwards.
    pub(super) fn poll_tasks(&self) -> bool {
        let mut tasks = self.tasks.take();
        tasks.retain_mut(|(woken, task)| {
            let waker = Waker::from(Arc::clone(woken));
            !woken.0.swap(false, Ordering::Relaxed)
                || task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        });
        tasks.extend(self.tasks.take());
        let has_more = tasks.iter().any(|(woken, _)| woken.0.load(Ordering::Relaxed));
        self.tasks.replace(tasks);
        has_more
    }

    /// Drops all tasks and callbacks. They refer to the router, which refers to this host.
    pub(super) fn stop(&self) {
        drop(self.tasks.take());
        drop(self.callbacks.take());
    }

    fn send(&self, reply: Callback, input: impl FnOnce(RequestId) -> Input) {
        let id = FIRST_REQUEST + self.requests.replace(self.requests.get() + 1);
        self.callbacks.borrow_mut().insert(id, reply);
        self.inputs.borrow_mut().push(input(RequestId(id)));
    }

    fn borrow_lent(&self) -> Ref<'_, (Node, Now)> {
        Ref::map(self.lent.borrow(), |lent| lent.as_ref().expect("a running router has its node"))
    }
}

impl Host for SimulatedHost {
    fn submit(&self, request: Request, reply: Callback) {
        self.send(reply, |id| Input::Request(id, request));
    }

    fn submit_after(&self, request: Request, after: Token, reply: Callback) {
        self.send(reply, |id| Input::RequestAfter(id, Box::new(request), after));
    }

    fn submit_silently(&self, request: Request, reply: Callback) {
        self.send(reply, |id| Input::SilentRequest(id, Box::new(request)));
    }

    fn submit_to_channels(&self, request: ChannelRequest) {
        self.inputs.borrow_mut().push(Input::Channels(Box::new(request)));
    }

    fn read_locally(&self, read: LocalRead, key: &[u8]) -> Option<Found> {
        let mut lent = self.lent.borrow_mut();
        let (node, now) = lent.as_mut()?;
        node.namespaces().get(read.namespace).filter(|policy| policy.read_leases)?;
        node.read_locally(read, key, || *now)
    }

    fn reply_token(&self) -> Option<Token> {
        self.reply_token.get()
    }

    fn borrow_node(&self) -> Ref<'_, dyn NodeApi> {
        Ref::map(self.borrow_lent(), |(node, _)| node)
    }

    fn now(&self) -> Now {
        let (node, machine) = &*self.borrow_lent();
        node.correction().apply(*machine)
    }

    fn uptime(&self) -> Duration {
        Duration::from_micros(self.timers.now_us.get())
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'static, ()> {
        let (timers, mut is_armed) = (Rc::clone(&self.timers), false);
        let due_us =
            u64::try_from(self.uptime().saturating_add(duration).as_micros()).unwrap_or(u64::MAX);
        Box::pin(poll_fn(move |context| {
            if timers.now_us.get() >= due_us {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_armed, true) {
                timers.sleepers.borrow_mut().push((due_us, context.waker().clone()));
            }
            Poll::Pending
        }))
    }

    fn yield_now(&self) -> LocalFuture<'static, ()> {
        let mut has_yielded = false;
        Box::pin(poll_fn(move |context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        }))
    }

    fn spawn(&self, task: LocalFuture<'static, ()>) {
        self.tasks.borrow_mut().push((Arc::new(Woken(AtomicBool::new(true))), task));
    }

    fn compile(&self, _script: &[u8]) -> Result<(), Reply> {
        Ok(())
    }

    fn run_code(&self, code: &Code, keys: &mut Keys) -> ProgramResult {
        code.run(keys, &mut CommandLists)
    }
}
