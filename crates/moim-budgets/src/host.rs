//! Lends a node, its clock, Lua and an executor to the router, as a server does.

use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Arguments, Keys, Reply};
use moim_node::Node;
use moim_protocol::api::{Found, NodeApi};
use moim_protocol::consistent::Token;
use moim_protocol::lease::LocalRead;
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::{Input, Now, Outcome, Request, RequestId};
use moim_router::{Callback, Host, LocalFuture};
use moim_script::{Environment, Limits, ScriptRunner};

use crate::machine::position;

/// The Unix time at which the monotonic clock is 0, in milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// The keys of requests share allocations of this size, as in a server.
const KEYS_BYTES: usize = 4 << 10;

/// The time of all nodes, and the tasks that sleep.
#[derive(Default)]
pub(crate) struct Clock {
    mono_ms: Cell<u64>,
    sleepers: RefCell<Vec<(u64, Waker)>>,
}

impl Clock {
    pub(crate) fn now(&self) -> Now {
        Now { mono_ms: self.mono_ms.get(), wall_ms: EPOCH_MS + self.mono_ms.get() }
    }

    pub(crate) fn wake_mono_ms(&self) -> Option<u64> {
        self.sleepers.borrow().iter().map(|(due_ms, _)| *due_ms).min()
    }

    pub(crate) fn advance_to(&self, mono_ms: u64) {
        self.mono_ms.set(mono_ms);
        let mut sleepers = self.sleepers.borrow_mut();
        for (_, task) in sleepers.extract_if(.., |(due_ms, _)| *due_ms <= mono_ms) {
            task.wake();
        }
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct Task {
    woken: Arc<Woken>,
    future: LocalFuture<'static, ()>,
}

pub(crate) struct NodeHost {
    pub(crate) node: RefCell<Node>,
    /// The inputs of the node's next turn.
    pub(crate) inputs: RefCell<Vec<Input>>,
    pub(crate) scripts: ScriptRunner,
    /// All nodes of the cluster, by position.
    pub(crate) hosts: RefCell<Vec<Weak<Self>>>,
    clock: Rc<Clock>,
    /// The callbacks of the requests from `first_request` on.
    callbacks: RefCell<VecDeque<Option<Callback>>>,
    first_request: Cell<u64>,
    reply_token: Cell<Option<Token>>,
    tasks: RefCell<Vec<Task>>,
    keys: RefCell<BytesMut>,
}

fn call_from_script(keys: &mut Keys, arguments: Arguments<'_>, _read_only: bool) -> Reply {
    match moim_commands::table::find(arguments) {
        Some(command) => command.call(keys, arguments),
        None => Reply::error("ERR the scripts of loads can only call commands with keys"),
    }
}

impl NodeHost {
    pub(crate) fn new(node: Node, clock: Rc<Clock>) -> Self {
        let environment = Environment {
            call: call_from_script,
            permits: |_, _| Some(true),
            wall_micros: || EPOCH_MS * 1_000,
            redis_version: "8.4.0",
        };
        Self {
            node: RefCell::new(node),
            inputs: RefCell::default(),
            scripts: ScriptRunner::new(environment, Limits::default()),
            hosts: RefCell::default(),
            clock,
            callbacks: RefCell::default(),
            first_request: Cell::default(),
            reply_token: Cell::default(),
            tasks: RefCell::default(),
            keys: RefCell::default(),
        }
    }

    /// Calls the callback of a request.
    pub(crate) fn conclude(&self, id: RequestId, mut outcome: Outcome, token: Option<Token>) {
        let mut callbacks = self.callbacks.borrow_mut();
        let at = usize::try_from(id.0 - self.first_request.get()).expect("few requests wait");
        let callback = callbacks[at].take().expect("a request ends once");
        while callbacks.pop_front_if(|callback| callback.is_none()).is_some() {
            self.first_request.update(|first| first + 1);
        }
        drop(callbacks);
        if let Outcome::Found(found) = &mut outcome {
            found.hide_unfinished();
        }
        self.reply_token.set(token);
        callback(outcome);
        self.reply_token.set(None);
    }

    /// Whether another shard has left a request or an outcome here.
    pub(crate) fn has_work(&self) -> bool {
        !self.inputs.borrow().is_empty()
            || self.tasks.borrow().iter().any(|task| task.woken.0.load(Relaxed))
    }

    /// Polls the woken tasks until all of them wait.
    pub(crate) fn poll_tasks(&self) {
        while self.tasks.borrow().iter().any(|task| task.woken.0.load(Relaxed)) {
            let mut tasks = self.tasks.take();
            tasks.retain_mut(|Task { woken, future }| {
                if !woken.0.swap(false, Relaxed) {
                    return true;
                }
                let waker = Waker::from(Arc::clone(woken));
                future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
            });
            tasks.extend(self.tasks.take());
            self.tasks.replace(tasks);
        }
    }

    /// Drops all tasks and callbacks. They refer to the router, which refers to this host.
    pub(crate) fn stop(&self) {
        drop(self.tasks.take());
        drop(self.callbacks.take());
    }

    fn register(&self, callback: Callback) -> RequestId {
        let mut callbacks = self.callbacks.borrow_mut();
        let id = RequestId(self.first_request.get() + callbacks.len() as u64);
        callbacks.push_back(Some(callback));
        id
    }
}

impl Host for NodeHost {
    fn submit(&self, request: Request, reply: Callback) {
        let shard = self.node.borrow().owning_shard(&request);
        let owner = shard.and_then(|it| self.hosts.borrow()[position(it)].upgrade());
        let host = owner.as_deref().unwrap_or(self);
        host.inputs.borrow_mut().push(Input::Request(host.register(reply), request));
    }

    fn submit_after(&self, request: Request, after: Token, reply: Callback) {
        let input = Input::RequestAfter(self.register(reply), Box::new(request), after);
        self.inputs.borrow_mut().push(input);
    }

    fn submit_silently(&self, request: Request, reply: Callback) {
        // No load enables keyspace notifications.
        self.submit(request, reply);
    }

    fn submit_to_channels(&self, request: ChannelRequest) {
        self.inputs.borrow_mut().push(Input::Channels(Box::new(request)));
    }

    fn reply_token(&self) -> Option<Token> {
        self.reply_token.get()
    }

    fn borrow_node(&self) -> Ref<'_, dyn NodeApi> {
        self.node.borrow()
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.clock.mono_ms.get())
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'static, ()> {
        let clock = Rc::clone(&self.clock);
        let due_us = self.uptime().saturating_add(duration).as_micros();
        let due_ms = u64::try_from(due_us.div_ceil(1_000)).unwrap_or(u64::MAX);
        let mut is_armed = false;
        Box::pin(poll_fn(move |context| {
            if clock.mono_ms.get() >= due_ms {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_armed, true) {
                clock.sleepers.borrow_mut().push((due_ms, context.waker().clone()));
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

    fn spawn(&self, future: LocalFuture<'static, ()>) {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        self.tasks.borrow_mut().push(Task { woken, future });
    }

    fn compile(&self, script: &[u8]) -> Result<(), Reply> {
        self.scripts.check(script)
    }

    fn run_code(&self, code: &Code, keys: &mut Keys) -> ProgramResult {
        code.run(keys, &mut &self.scripts)
    }

    fn read_locally(&self, read: LocalRead, key: &[u8]) -> Option<Found> {
        let mut found = self.node.borrow_mut().read_locally(read, key, || self.now())?;
        found.hide_unfinished();
        Some(found)
    }

    fn read_all_locally(
        &self,
        read: LocalRead,
        keys: &mut dyn Iterator<Item = &[u8]>,
    ) -> Option<Vec<Found>> {
        let mut all = self.node.borrow_mut().read_all_locally(read, keys, self.now())?;
        all.iter_mut().for_each(Found::hide_unfinished);
        Some(all)
    }

    fn copy_key(&self, key: &[u8]) -> Bytes {
        let mut keys = self.keys.borrow_mut();
        if keys.capacity() < key.len() {
            *keys = BytesMut::with_capacity(KEYS_BYTES);
        }
        keys.extend_from_slice(key);
        keys.split().freeze()
    }
}
