//! The task of a connection. It reads all available input, executes the commands, and writes the replies together.
//!
//! Each poll repeats these steps a few times at most: collect finished replies, execute new commands, write, read. The
//! node's turn runs after all ready connections were polled, so all replies of that turn are ready at the connection's
//! next poll. A pipeline therefore costs one read, one turn and one write, and needs no timer, channel or task of its
//! own.
//!
//! A command and all commands behind it stay in the input buffer while:
//!
//! - an earlier command of the connection must finish first;
//! - `CLIENT PAUSE` holds it;
//! - too many commands are in progress (`pacing`); or
//! - the connection has no room for more replies.
//!
//! During such a wait, the task reads from the socket only if the client is not taking its replies. That client may be
//! writing its whole pipeline first (`backlog`).

mod abandoned;
mod backlog;
mod ending;
mod failover;
mod holding;
mod intake;
mod memcached;
mod pacing;
mod patience;
mod quiet;
mod reading;
mod repeat;

use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Instant;

use backlog::Backlog;
use ending::LingeringClose;
use intake::Intake;
use moim_router::failure;
use moim_router::{Started, Task, route};
use moim_runtime::net::{Stream, liveness};
use moim_runtime::out::Out;
use pacing::{Demand, Pacing};
use repeat::Repeat;
use tokio::io::AsyncWrite;
use tokio::time::Sleep;

use crate::buffers::BUFFER_BYTES;
use crate::command::{self, Route};
use crate::connection::{Closing, Connection};
use crate::encode::{Reply, Syntax};
use crate::flow::{CommandNumber, Load};
use crate::parse::{ParseLimits, Parser, Progress, ProtocolError};
use crate::retry_codes::known_word;
use crate::settings::Port;
use crate::window::Window;

/// The maximum number of rounds in one poll, before the task yields to other connections.
const ROUNDS_MAX: usize = 4;

/// The longest inline command and header line, as in Redis.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Arguments of one command, as in Redis.
const ARGUMENTS_MAX: usize = i32::MAX as usize;

/// Serves a connection until it ends.
pub(crate) async fn run(connection: &Rc<Connection>, stream: Stream) {
    let mut worker = Worker::new(connection, stream);
    poll_fn(|context| {
        worker.begin_pacing();
        let poll = liveness::on_behalf_of(worker.stream.liveness(), || worker.poll(context));
        worker.end_pacing();
        worker.end_intake();
        poll
    })
    .await;
}

#[expect(
    clippy::struct_excessive_bools,
    reason = "each says another thing, and all may hold at once"
)]
struct Worker {
    connection: Rc<Connection>,
    /// The same connection, for the router.
    routed: moim_router::Connection,
    stream: Stream,
    input: Vec<u8>,
    /// Where in `input` the next command begins.
    begin: usize,
    parser: Parser,
    /// Whether a Memcached client speaks the binary protocol. Its first byte decides that.
    is_binary: Option<bool>,
    awaited_reply: quiet::AwaitedReply,
    /// A command whose requests must wait for earlier ones. Parsing pauses meanwhile.
    stalled: Option<(CommandNumber, Route)>,
    running: Option<(CommandNumber, Task)>,
    running_since: Instant,
    window: Window,
    pacing: Pacing,
    intake: Intake,
    repeat: Repeat,
    /// Whether a command that may have written has started since all replies were last sent.
    owes_write_reply: bool,
    /// When input last arrived.
    heard_at: Instant,
    /// Replies that are being written.
    output: Out,
    /// The replies that wait behind those, and the commands that arrived meanwhile.
    backlog: Backlog,
    /// Whether the input buffers are full while the client reads no replies.
    crammed: bool,
    /// Whether all complete commands in the input have been executed.
    starved: bool,
    ended: bool,
    /// Whether the client has left during an interruption, so that no further command may run.
    has_left: bool,
    /// Whether all commands since the connection was last idle can safely run twice.
    is_repeatable: bool,
    /// Whether the FIN is sent together with the last reply.
    corked: bool,
    /// Set after the last reply. Further input is discarded.
    lingering: Option<LingeringClose>,
    now: Instant,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.leave_queue();
        self.leave_intake();
        let server = &self.connection.server;
        server.buffers.give_back(std::mem::take(&mut self.input));
        server.buffers.give_back(std::mem::take(self.output.own()));
        self.backlog.clear(server);
    }
}

impl Worker {
    fn new(connection: &Rc<Connection>, stream: Stream) -> Self {
        let now = Instant::now();
        Self {
            connection: Rc::clone(connection),
            routed: connection.routed(),
            stream,
            input: Vec::new(),
            begin: 0,
            parser: Parser::default(),
            is_binary: None,
            awaited_reply: quiet::AwaitedReply::Latest,
            stalled: None,
            running: None,
            running_since: now,
            window: Window::default(),
            pacing: Pacing::default(),
            intake: Intake::default(),
            repeat: Repeat::default(),
            owes_write_reply: false,
            heard_at: now,
            output: Out::default(),
            backlog: Backlog::default(),
            crammed: false,
            starved: true,
            ended: false,
            has_left: false,
            is_repeatable: true,
            corked: false,
            lingering: None,
            now,
            timer: None,
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.connection.look(context.waker());
        self.now = Instant::now();
        for _ in 0..ROUNDS_MAX {
            self.advance(context);
            if self.may_end_here() || self.must_end_here() {
                // Answer the commands that have already arrived first.
                if self.read(context) || self.backlog.has_commands() {
                    continue;
                }
                self.cork();
            }
            let sent = self.write(context);
            if self.finished(context) {
                return Poll::Ready(());
            }
            let read = self.read(context);
            let more = sent && self.has_more();
            if !read && !more {
                return self.rest(context);
            }
        }
        context.waker().wake_by_ref();
        self.tidy();
        Poll::Pending
    }

    /// Whether commands or replies are waiting for space in the output buffer.
    fn has_more(&self) -> bool {
        self.begin < self.input.len()
            || self.backlog.has_commands()
            || self.connection.flow.borrow().is_ready()
    }

    /// Whether all commands have started, and no part of another one has arrived.
    fn needs_input(&self) -> bool {
        self.starved
            && self.begin == self.input.len()
            && self.running.is_none()
            && self.stalled.is_none()
            && !self.parser.is_within()
    }

    /// Polls the running task and executes commands, until neither makes progress.
    fn advance(&mut self, context: &mut Context<'_>) {
        self.collect();
        if !self.has_checked_client(context) || self.needs_input() {
            return;
        }
        self.routed.gather();
        while self.connection.closing() != Closing::Now && self.run_task(context) && self.retry() {
            // A task that begins is polled before anything else is executed.
            if self.running.is_none() && !self.execute_next() {
                break;
            }
        }
        if self.pacing.held_until.is_some() {
            self.watch_blocked_client(context);
        }
        self.doubt_held_client();
        self.routed.send_gathered();
        self.collect();
    }

    /// Moves replies that are ready into the output, or behind what waits there. Messages for a subscriber follow them.
    fn collect(&mut self) {
        let connection = Rc::clone(&self.connection);
        let soft = connection.server.settings.output_bytes_soft;
        let mut ended = None;
        loop {
            let Some(pending) = connection.flow.borrow_mut().pop() else { break };
            if self.repeats(&pending) {
                connection.flow.borrow_mut().names.pop(pending.names_bytes);
                connection.wake();
                break;
            }
            let ended = *ended.get_or_insert_with(Instant::now);
            connection.seen.active.set(ended);
            let mut reply = pending.reply.unwrap_or(Reply::Silence);
            let took = ended.saturating_duration_since(pending.started);
            self.window.note_ended(took, connection.flow.borrow().len());
            let mut flow = connection.flow.borrow_mut();
            let names = flow.names.oldest(pending.names_bytes);
            connection.server.ended(&connection, pending.command, names, took, &reply);
            flow.names.pop(pending.names_bytes);
            drop(flow);
            if matches!(&reply, Reply::Error(text) if self.fails_over(command::at(pending.command), text))
            {
                break;
            }
            if let Reply::Error(text) = &mut reply
                && let Some(word) = known_word(text, connection.port, &connection.server.node)
            {
                *text = [word.as_bytes(), b" ", text].concat().into();
            }
            if let Some(queued) = pending.queued {
                reply = failure::shaped_for_exec(reply, queued);
            }
            if pending.muted {
                continue;
            }
            let syntax = match connection.port {
                Port::Plain | Port::Cluster | Port::Sentinel => Syntax::Resp(connection.protocol()),
                Port::Memcached => self.memcached_syntax(pending.frame, &reply),
            };
            if self.output.bytes() >= soft || self.backlog.has_replies() {
                self.backlog.push_reply(&reply, syntax, &connection.server);
                continue;
            }
            if self.output.own().capacity() == 0 {
                *self.output.own() = connection.server.buffers.lend();
            }
            if self.output.is_empty() {
                connection.seen.unread_since.set(ended);
            }
            syntax.send(&reply, &mut self.output);
        }
        if let Some(ended) = ended {
            self.stream.note_reply(ended);
        }
        self.collect_monitor_lines();
        connection.release_invalidations();
        // A transaction may subscribe, and its confirmation must come before the first message.
        if !connection.routing.is_executing_transaction()
            && let Some(messages) = connection.mailbox.take()
        {
            if self.output.is_empty() && !self.backlog.has_replies() {
                connection.seen.unread_since.set(self.now);
            }
            self.backlog.push_messages(messages);
        }
        connection.seen.output.set(self.waiting_bytes());
    }

    fn collect_monitor_lines(&mut self) {
        let session = self.connection.session.borrow();
        if let Some(lines) = session.monitor.as_ref().and_then(|monitor| monitor.take_output()) {
            self.backlog.push_reply(
                &lines,
                Syntax::Resp(self.connection.protocol()),
                &self.connection.server,
            );
        }
    }

    /// Returns the approximate size of the unsent replies.
    fn waiting_bytes(&self) -> usize {
        self.output.bytes() + self.backlog.reply_bytes()
    }

    /// Polls the task that runs alone. Returns true if it has finished or there is none.
    fn run_task(&mut self, context: &mut Context<'_>) -> bool {
        if self.connection.routing.is_blocked() {
            self.watch_blocked_client(context);
            // The client has asked for this wait, so it is no sign of a slow server.
            self.running_since = self.now;
        }
        let Some((number, task)) = &mut self.running else { return true };
        let Poll::Ready(reply) = task.as_mut().poll(context) else { return false };
        let number = *number;
        self.running = None;
        self.connection.fill(number, reply);
        self.stream.note_held_command(self.running_since, self.now);
        self.has_checked_client(context)
    }

    /// Tries the route that waits. Says whether there is none (any more).
    fn retry(&mut self) -> bool {
        match self.stalled.take() {
            Some((number, route)) => self.start(number, route),
            None => true,
        }
    }

    /// Executes the next command, if it is complete and may run now. Returns whether to continue.
    fn execute_next(&mut self) -> bool {
        if !self.may_execute() || !self.has_command() {
            return false;
        }
        if self.has_left {
            return self.reject_abandoned();
        }
        if self.connection.port == Port::Memcached {
            return self.execute_memcached();
        }
        if self.parser.spoiled().is_some() {
            return self.refuse_command();
        }
        let arguments = self.parser.arguments(&self.input[self.begin..]);
        let found = command::find(&self.connection, arguments);
        let demand = Demand::of(&found, arguments.len());
        self.pacing.held_until =
            self.connection.server.pause.holds_command(&self.connection, &found, arguments);
        if self.pacing.held_until.is_some() {
            return false;
        }
        if found.runs_alone() {
            // The earlier commands may have finished, with their replies not yet moved to the output.
            self.collect();
            if self.connection.flow.borrow().len() > 0 || self.connection.closing() != Closing::Open
            {
                return false;
            }
        }
        if found.command.name == "ping" && self.may_leave_unanswered() {
            self.connection.close(Closing::Now);
            return false;
        }
        let was_idle = !self.pacing.had_more_input && self.connection.flow.borrow().len() == 0;
        let Some(load) = self.admit(demand) else { return false };
        let number = self.open_command(found.index, found.command.name);
        let large_requests = &self.connection.server.logs.large_requests;
        let arguments = self.parser.arguments(&self.input[self.begin..]);
        self.is_repeatable =
            (was_idle || self.is_repeatable) && failover::is_repeatable(&found, arguments);
        let mut flow = self.connection.flow.borrow_mut();
        let names = flow.keep_names(found.command, arguments);
        large_requests.note(&self.connection, found.index, names, self.parser.command_bytes());
        drop(flow);
        if self.connection.server.redirects_own_slots.get()
            && !self.parser.is_last(&self.input[self.begin..])
        {
            self.connection.redirects.borrow_mut().note_pipeline();
        }
        let route = command::execute(&self.connection, number, found, arguments);
        self.finish_command(number, load, route)
    }

    /// Reserves the place for the reply of the command at which the parser stands.
    fn open_command(&self, index: usize, name: &'static str) -> CommandNumber {
        let seen = &self.connection.seen;
        seen.command.set(name);
        seen.input.set((self.input.len() - self.begin, self.input.capacity() - self.input.len()));
        self.connection.flow.borrow_mut().open(index, self.now)
    }

    /// Moves the parser past its command, and starts that command's route. Returns whether to go on.
    fn finish_command(&mut self, number: CommandNumber, load: Load, route: Route) -> bool {
        let route = self.count_in(number, load, route);
        self.begin += self.parser.finish();
        self.end_large_command();
        self.start(number, route)
    }

    /// Parses the next command, and returns whether it is complete. Empty commands are skipped.
    fn has_command(&mut self) -> bool {
        self.starved = false;
        loop {
            let limits = self.limits();
            let input = &self.input[self.begin..];
            let progress = match self.connection.port {
                Port::Plain | Port::Cluster | Port::Sentinel => self.parser.advance(input, &limits),
                Port::Memcached => self.parse_memcached(&limits),
            };
            match progress {
                Ok(Progress::Command)
                    if self.parser.spoiled().is_none() && self.parser.arguments(&[]).is_empty() =>
                {
                    self.begin += self.parser.finish();
                }
                Ok(Progress::Command) => return true,
                Ok(Progress::More) => {
                    self.starved = true;
                    if self.begin == self.input.len() && !self.backlog.has_commands() {
                        self.connection.redirects.borrow_mut().end_batch();
                    }
                    self.begin += self.parser.pass_over(&self.input[self.begin..]);
                    return false;
                }
                Err(error) => {
                    self.refuse(error);
                    return false;
                }
            }
        }
    }

    fn may_execute(&self) -> bool {
        let settings = &self.connection.server.settings;
        let flow = self.connection.flow.borrow();
        let waiting = self.waiting_bytes() + flow.held_bytes();
        let room = self.reply_room();
        // The pending replies may all arrive at once, so they must fit too.
        let expected = waiting.saturating_add(flow.expected_bytes());
        self.running.is_none()
            && !self.repeat.holds_later_commands()
            && !self.connection.routing.must_drain()
            && self.connection.closing() == Closing::Open
            && !self.connection.server.is_draining()
            && flow.len() < settings.pipeline_max
            && self.window.has_room(flow.unanswered(), || self.routed.jobs_per_run())
            && waiting < room
            && (expected == waiting
                || expected < room && flow.expected_bytes() < settings.output_bytes_max / 4)
    }

    /// Bytes of replies that may wait for the client. They get half of the room, as commands may have to wait behind them.
    fn reply_room(&self) -> usize {
        let server = &self.connection.server;
        match self.connection.room_bytes() / 2 {
            room @ BUFFER_BYTES.. => room,
            _ if server.is_over_budget() => server.allowance_bytes(),
            _ => BUFFER_BYTES,
        }
    }

    fn limits(&self) -> ParseLimits {
        ParseLimits {
            bulk_bytes_max: self.connection.server.settings.bulk_bytes_max,
            line_bytes_max: LINE_BYTES_MAX,
            command_bytes_max: self.connection.server.settings.query_bytes_max,
            arguments_max: ARGUMENTS_MAX,
            stranger: !self.connection.session.borrow().admitted,
        }
    }

    /// Starts a route, or stores it until it may start. Returns whether to continue.
    fn start(&mut self, number: CommandNumber, route: Route) -> bool {
        let connection = &self.connection;
        let is_next_a_deletion = || match connection.port {
            Port::Plain | Port::Cluster | Port::Sentinel => {
                begins_with_deletion(&self.input[self.begin..])
            }
            Port::Memcached => memcached::begins_with_deletion(&self.input[self.begin..]),
        };
        match self.routed.start(number, route, is_next_a_deletion) {
            Started::Yes => {}
            Started::Task(task) => {
                (self.running, self.running_since) = (Some((number, task)), self.now);
            }
            Started::NotYet(route) => {
                self.stalled = Some((number, route));
                return false;
            }
        }
        true
    }

    /// Rejects a command that was too large to buffer. Later commands still run.
    fn refuse_command(&mut self) -> bool {
        let connection = &self.connection;
        let Some(spoiled) = self.parser.spoiled() else { return true };
        let reply = Reply::error(spoiled.to_string());
        let number = connection.flow.borrow_mut().open(command::UNKNOWN, self.now);
        let route = command::refuse_unseen(connection, number, reply);
        self.begin += self.parser.finish();
        self.start(number, route)
    }

    /// Sends a protocol error, and closes the connection. An HTTP client gets no error.
    fn refuse(&mut self, error: ProtocolError) {
        let connection = &self.connection;
        connection.server.count(|stats| stats.protocol_errors += 1);
        if error == ProtocolError::Http {
            connection.close(Closing::Now);
            return;
        }
        self.say_last(&format!("ERR {error}"));
    }

    /// Writes as much as the socket accepts. Returns whether it wrote anything.
    fn write(&mut self, context: &mut Context<'_>) -> bool {
        let mut count = 0;
        while !self.output.is_empty() || self.take_next_replies() {
            let (stream, is_suspect) = (&mut self.stream, self.connection.is_reclaimed.get());
            let written = self.output.write(|parts| {
                let written = match Pin::new(&mut *stream).poll_write_vectored(context, parts) {
                    Poll::Ready(written) => written,
                    Poll::Pending if is_suspect => stream.write_directly(parts),
                    Poll::Pending => Err(ErrorKind::WouldBlock.into()),
                };
                // The commands of a client that has closed still run, and their replies are dropped. The input ends by itself.
                match written.as_ref().map_err(std::io::Error::kind) {
                    Err(ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                        Ok(parts.iter().map(|it| it.len()).sum())
                    }
                    _ => written,
                }
            });
            match written {
                Ok((bytes, _)) if bytes > 0 => count += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Ok(_) | Err(_) => {
                    self.connection.close(Closing::Now);
                    return false;
                }
            }
        }
        if count > 0 {
            self.connection.seen.unread_since.set(self.now);
            self.connection.seen.active.set(self.now);
            self.connection.seen.sent_bytes.update(|sent| sent + count as u64);
            self.connection.server.count(|stats| stats.output_bytes += count as u64);
        }
        self.connection.seen.output.set(self.waiting_bytes());
        count > 0
    }

    /// Moves the next replies from the backlog to the output. Returns whether there were any.
    fn take_next_replies(&mut self) -> bool {
        let Some(next) = self.backlog.next_replies(&self.connection) else { return false };
        let mut written = std::mem::replace(&mut self.output, next);
        self.connection.server.buffers.give_back(std::mem::take(written.own()));
        true
    }
}

/// Whether these bytes begin with a command that deletes keys.
fn begins_with_deletion(input: &[u8]) -> bool {
    let beginning = &input[..input.len().min(32)];
    let mut lines = beginning.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    let name = match lines.next() {
        Some([b'*', ..]) => lines.nth(1),
        inline => inline.and_then(|line| line.split(|byte| *byte == b' ').next()),
    };
    name.is_some_and(route::is_deletion)
}
