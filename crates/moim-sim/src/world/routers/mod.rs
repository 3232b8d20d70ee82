//! Runs the real [`moim_router`] on the simulated machines, so that clients can send Redis commands and read Redis replies.
//!
//! A client calls [`World::connect`] and [`World::send_commands`], lets the world run, and takes its replies with
//! [`RedisConnection::receive`]. [`World::call`] sends a pipeline and waits for its replies. A script is a list of commands
//! (see [`CommandLists`](crate::step::CommandLists)), and must be sent with `EVAL`.
//!
//! A machine gets its router with its first connection. The router stands still while its node does, and a crash ends all
//! of its connections.

mod connection;
mod host;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use moim_commands::{OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_protocol::consistent::Token;
use moim_protocol::pubsub::WaitedKeyHash;
use moim_protocol::{Outcome, RequestId};
use moim_router::{Host as _, LocalNode, PipelineOrder, Router, Routing, Settings};

pub(crate) use self::connection::{Received, RedisConnection};
use self::host::{FIRST_REQUEST, SimulatedHost};
use super::server::LongTurn;
use super::{Event, World};

/// The time between two passes of a router that has more to do, in microseconds.
const PASS_US: u64 = 10;

/// How often a router checks whether its paused or busy node has resumed, in microseconds.
const STALL_US: u64 = 5_000;

/// The longest time that [`World::call`] waits for one reply, in microseconds.
pub(crate) const REPLY_US_MAX: u64 = 60_000_000;

/// The error codes of requests that the cluster could not serve.
const FAILURE_CODES: [&str; 8] =
    ["TIMEOUT", "UNAVAILABLE", "NOQUORUM", "OVERLOADED", "NOTREADY", "TRYAGAIN", "LOADING", "OOM"];

/// Whether a reply is an error that a fault can cause.
pub(crate) fn is_failure(reply: &Reply) -> bool {
    let Some(error) = reply.error_text() else { return false };
    let cause = error.strip_prefix(b"EXECABORT Transaction discarded because of: ");
    FAILURE_CODES.iter().any(|code| cause.unwrap_or(error).starts_with(code.as_bytes()))
}

/// The routers of all machines.
#[derive(Debug)]
pub(crate) struct Routers {
    by_node: BTreeMap<usize, RunningRouter>,
    /// The settings of the routers that start from now on.
    pub(crate) settings: Settings,
    /// Whether their timers fire. Without timers, blocked clients rely on wake-ups alone.
    pub(crate) has_timers: bool,
    /// The number of their requests that have failed.
    pub(crate) failures: u64,
    /// When a request of a router last ended, in microseconds.
    answered_us: u64,
}

impl Default for Routers {
    fn default() -> Self {
        let settings = Settings {
            pipeline_order: PipelineOrder::Full,
            query_bytes_max: 64 << 20,
            output_bytes_max: 64 << 20,
            buffers_bytes_max: 1 << 30,
            dbsize_keys_max: 1_000_000,
            transaction_bytes_max: 64 << 20,
            loaded_bytes_max: 128 << 20,
            long_timeout_ms: 10_000,
        };
        Self { by_node: BTreeMap::new(), settings, has_timers: true, failures: 0, answered_us: 0 }
    }
}

impl Routers {
    /// Whether a router has sent the request with this id.
    pub(super) fn has_sent(id: RequestId) -> bool {
        id.0 >= FIRST_REQUEST
    }

    /// Since when no router has had a request in progress, in microseconds.
    pub(crate) fn idle_since_us(&self) -> Option<u64> {
        self.by_node.values().all(|it| !it.host.has_requests()).then_some(self.answered_us)
    }

    /// Whether a node has answered a request, and its router has not run since.
    #[cfg(test)]
    pub(crate) fn has_outcomes(&self, node: usize) -> bool {
        self.by_node.get(&node).is_some_and(|it| !it.outcomes.is_empty())
    }

    /// Ends the router of a machine that has crashed.
    pub(super) fn crash(&mut self, node: usize) {
        self.by_node.remove(&node);
    }
}

#[derive(Debug)]
struct RunningRouter {
    host: Rc<SimulatedHost>,
    router: Rc<Router>,
    connections: Vec<Rc<RedisConnection>>,
    /// The outcomes that the next pass delivers.
    outcomes: Vec<(RequestId, Outcome, Option<Token>)>,
    /// The times of the planned passes, in microseconds.
    passes_us: BTreeSet<u64>,
}

impl RunningRouter {
    fn new(settings: &Settings, seed: u64) -> Self {
        let host = Rc::<SimulatedHost>::default();
        let router =
            Router::new(LocalNode::new(Rc::<SimulatedHost>::clone(&host)), settings.clone(), seed);
        Self {
            host,
            router,
            connections: Vec::new(),
            outcomes: Vec::new(),
            passes_us: BTreeSet::new(),
        }
    }
}

impl Drop for RunningRouter {
    fn drop(&mut self) {
        for connection in &self.connections {
            connection.close(self.host.has_requests());
        }
        self.host.stop();
    }
}

impl World {
    /// Opens a connection that has selected this namespace. Returns `None` if the node is down.
    pub(crate) fn connect(
        &mut self,
        node: usize,
        namespace: NamespaceId,
    ) -> Option<Rc<RedisConnection>> {
        let server = Some(&self.servers[node]).filter(|server| server.is_up())?;
        let start = || RunningRouter::new(&self.routers.settings, server.id().0 ^ self.now_us);
        let running = self.routers.by_node.entry(node).or_insert_with(start);
        let routing = Routing::new(&running.router);
        routing.session.borrow_mut().namespace = namespace;
        let connection = Rc::new(RedisConnection::new(node, routing));
        running.connections.retain(|it| !it.has_ended());
        running.connections.push(Rc::clone(&connection));
        running.host.spawn(Box::pin(Rc::clone(&connection).serve()));
        Some(connection)
    }

    /// Sends commands in one write. Spaces separate their words, except between single quotes.
    pub(crate) fn send_commands(
        &mut self,
        connection: &RedisConnection,
        lines: &[impl AsRef<str>],
    ) {
        for line in lines {
            self.trace
                .line(self.now_us, format_args!("n{} << {:.4096}", connection.node, line.as_ref()));
        }
        connection.push(lines.iter().map(|line| parse(line.as_ref())));
        self.plan_pass(connection.node, self.now_us);
    }

    /// Closes the client's side of a connection. A blocked command stops waiting, and other commands are still answered.
    pub(crate) fn hang_up(&mut self, connection: &RedisConnection) {
        connection.hang_up();
        self.plan_pass(connection.node, self.now_us);
    }

    /// Sends commands and waits for their replies. Returns fewer replies if the connection ends or stays silent.
    pub(crate) fn call(
        &mut self,
        connection: &RedisConnection,
        lines: &[impl AsRef<str>],
    ) -> Vec<Reply> {
        self.send_commands(connection, lines);
        let next = |_| {
            self.run_until(REPLY_US_MAX, |_| connection.is_readable());
            match connection.receive()? {
                Received::Reply(reply) => Some(reply),
                Received::Closed { .. } => None,
            }
        };
        lines.iter().map_while(next).collect()
    }

    pub(super) fn reply_to_router(&mut self, node: usize, id: RequestId, mut outcome: Outcome) {
        if let Outcome::Strings(values) = &outcome {
            self.count(if values.is_empty() { "joint reads declined" } else { "joint reads" });
        }
        let Some(running) = self.routers.by_node.get_mut(&node) else { return };
        match &mut outcome {
            Outcome::Found(found) => found.hide_unfinished(),
            Outcome::Failed(_) => self.routers.failures += 1,
            _ => {}
        }
        running.outcomes.push((id, outcome, self.tokens.remove(&id.0)));
        self.routers.answered_us = self.now_us;
        self.plan_pass(node, self.now_us);
    }

    pub(super) fn wake_blocked_clients(&mut self, node: usize, keys: Vec<WaitedKeyHash>) {
        let Some(running) = self.routers.by_node.get(&node) else { return };
        for key in keys {
            running.router.waits.wake(key);
        }
        self.count("wake-ups");
        self.plan_pass(node, self.now_us);
    }

    fn plan_pass(&mut self, node: usize, at_us: u64) {
        if self.routers.by_node.get_mut(&node).is_some_and(|it| it.passes_us.insert(at_us)) {
            self.queue.plan(at_us, Event::RouterPass { node });
        }
    }

    /// Delivers the outcomes of a router's requests, polls its tasks, and passes their new requests to the node.
    pub(super) fn run_router(&mut self, node: usize) {
        let (server, now_us) = (&mut self.servers[node], self.now_us);
        let Some(running) = self.routers.by_node.get_mut(&node) else { return };
        running.passes_us.remove(&now_us);
        if server.paused || server.long_turn == LongTurn::Running {
            return self.plan_pass(node, (now_us + 1).next_multiple_of(STALL_US));
        }
        let (host, has_timers) = (Rc::clone(&running.host), self.routers.has_timers);
        host.lend(server.node.take().expect("a crash ends the router"), server.now(now_us), now_us);
        for (id, outcome, token) in running.outcomes.drain(..) {
            host.conclude(id, outcome, token);
        }
        if has_timers {
            host.fire_timers();
        }
        let has_more = host.poll_tasks();
        server.node = host.take_back();
        for input in host.inputs.take() {
            self.hand(node, input);
        }
        let timer_us = host.next_timer_us().filter(|_| has_timers);
        if let Some(at_us) = has_more.then_some(now_us + PASS_US).or(timer_us) {
            self.plan_pass(node, at_us);
        }
    }
}

fn parse(line: &str) -> OwnedArguments {
    let mut words = Vec::new();
    for (part, is_quoted) in line.split('\'').zip([false, true].into_iter().cycle()) {
        if is_quoted {
            words.push(part);
        } else {
            words.extend(part.split_whitespace());
        }
    }
    OwnedArguments::of(&words)
}
