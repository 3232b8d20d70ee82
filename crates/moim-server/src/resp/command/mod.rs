//! Looks up, checks and runs commands.
//!
//! Dispatch, arity errors and the replies to `COMMAND` all come from one table (`table`). A handler examines the
//! arguments and returns a [`Step`]; it never waits. Most steps consist of one request and the shape of its reply. A
//! command that needs several requests in sequence is a [`Task`]. No other command of the connection runs beside a
//! task.

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one signature")]

mod access;
mod acl;
mod across;
mod always_off;
mod blocking;
mod client;
mod client_filter;
mod cluster;
mod command_log;
mod config;
mod consistent;
mod conversation;
pub(super) mod counts;
mod data;
mod elements;
mod events;
mod everywhere;
mod extensions;
mod first_release;
mod flush;
mod frequency;
mod function;
mod info;
mod introspect;
mod many;
mod memory;
mod moim;
mod monitor;
mod moves;
mod object;
mod program;
mod pubsub;
mod random_key;
mod reference;
mod refused;
mod rule_names;
mod script;
mod script_needs;
mod sentinel;
mod server;
mod stream_read;
mod table;
mod tracking;
mod transaction;
mod version;
mod wait;
mod walk;
mod well_known;

use std::pin::Pin;
use std::rc::Rc;

pub(crate) use moim_commands::Flag;
use moim_commands::acl::Denial;
pub(crate) use moim_commands::program::reply_too_large;
use moim_commands::{not_an_integer, syntax_error, wrong_arity};
use moim_node::namespace::Namespace;
use moim_node::pubsub::Publication;

use super::arguments::Arguments;
use super::connection::Connection;
use super::dispatch::Job;
use super::encode::Reply;
use super::failure;
use super::flow::CommandNumber;
use super::redirect;
use super::redis_server::RedisServer;
use super::settings::Port;

pub(crate) use access::{check_for_memcached, run_for_memcached};
pub(crate) use config::Configuration;
pub(crate) use data::{is_deletion, reports_misses};
pub(crate) use everywhere::run_for_peer;
pub(crate) use frequency::HotKeys;
pub(crate) use function::CachedCatalog;
pub(crate) use many::{in_windows, job_for_each};
pub(crate) use moim_commands::behaviour::Together;
pub(crate) use monitor::{CommandFeed, Monitor};
pub(crate) use program::{Plan, code_of};
pub(crate) use random_key::OccupiedPartitions;
pub use reference::CommandReference;
pub(crate) use rule_names::command_kind;
pub(crate) use script::{Scripts, script_runner};
pub(crate) use sentinel::Sentinel;
pub(crate) use table::{Command, UNKNOWN, all, at, named as command_named};
pub(crate) use wait::WrittenKeys;

/// What a handler has decided.
pub(crate) type Decided = Result<Step, Reply>;

/// A command that needs several requests in turn.
pub(crate) type Task = Pin<Box<dyn Future<Output = Reply>>>;

/// What a command has its connection do.
pub(crate) enum Step {
    /// Nothing: this is the reply.
    Done(Reply),
    /// A request.
    One(Job),
    /// Requests that may run at once.
    Many(Vec<Job>, Together),
    /// More than that.
    Task(Task),
    /// A message for all nodes.
    Publish(Publication),
}

/// A command that was found, and whether it is let through.
pub(crate) struct Found {
    pub(crate) command: &'static Command,
    pub(crate) index: usize,
    verdict: Verdict,
}

enum Verdict {
    Run,
    Queue,
    Refuse(Reply),
    /// The user's rules forbid it.
    Deny(Denial),
}

impl Found {
    /// Whether it changes what replies look like, or looks at everything: it waits until all before it are answered.
    pub(crate) fn runs_alone(&self) -> bool {
        matches!(self.verdict, Verdict::Run) && self.command.has(Flag::ALONE)
    }
}

/// What a handler sees.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) command: &'static Command,
    /// The name first; for a subcommand both names.
    pub(crate) arguments: Arguments<'a>,
    pub(crate) connection: &'a Rc<Connection>,
}

/// Finds and checks a command, and changes nothing.
pub(crate) fn find(connection: &Connection, arguments: Arguments<'_>) -> Found {
    let (index, command) = match table::find(arguments) {
        Ok(found) => found,
        Err(reply) => return refuse(UNKNOWN, reply),
    };
    if !command.takes(arguments.len()) {
        return refuse(index, wrong_arity(command.name));
    }
    let session = connection.session.borrow();
    if !session.admitted && !command.has(Flag::NO_AUTH) {
        return refuse(index, Reply::error("NOAUTH Authentication required."));
    }
    if session.user.is_restricted
        && let Err(denial) = access::check(&connection.server, &session, command, arguments)
    {
        return Found { command, index, verdict: Verdict::Deny(denial) };
    }
    if let Err(reply) =
        version::check_level(&connection.server.store, session.namespace, command, arguments)
    {
        return refuse(index, reply);
    }
    if let Err(reply) = consistent::check_session(&connection.server.store, &session, command) {
        return refuse(index, reply);
    }
    if let Err(reply) = pubsub::check_mode(connection, command) {
        return refuse(index, reply);
    }
    if session.transaction.is_some() && !command.has(Flag::IN_MULTI) {
        if command.has(Flag::NO_MULTI) {
            return refuse(index, Reply::error("ERR Command not allowed inside a transaction"));
        }
        return Found { command, index, verdict: Verdict::Queue };
    }
    Found { command, index, verdict: Verdict::Run }
}

fn refuse(index: usize, reply: Reply) -> Found {
    Found { command: at(index), index, verdict: Verdict::Refuse(reply) }
}

/// Does with a command what [`find`] has decided.
pub(crate) fn execute(
    connection: &Rc<Connection>,
    number: CommandNumber,
    found: Found,
    arguments: Arguments<'_>,
) -> Step {
    connection.session.borrow_mut().begin_command();
    connection.begin_tracked_command(found.command);
    let verdict = match found.verdict {
        refused @ (Verdict::Refuse(_) | Verdict::Deny(_)) => refused,
        allowed => {
            redirect::check(connection, found.command, arguments).map_or(allowed, Verdict::Refuse)
        }
    };
    if matches!(verdict, Verdict::Run | Verdict::Queue) {
        note_accepted(&Call { command: found.command, arguments, connection }, number);
    }
    if matches!(verdict, Verdict::Run) {
        connection.track_reads(found.command, arguments);
    }
    let step = match verdict {
        Verdict::Run => Call { command: found.command, arguments, connection }.run(),
        Verdict::Deny(denial) => Step::Done(access::deny(connection, found.command, &denial)),
        Verdict::Queue => Step::Done(transaction::queue(connection, arguments)),
        Verdict::Refuse(reply) => {
            if let Some(transaction) = &mut connection.session.borrow_mut().transaction {
                transaction.broken = true;
            }
            Step::Done(reply)
        }
    };
    let muted = connection.session.borrow_mut().end_command();
    // As in Redis, `CLIENT REPLY` does not suppress the confirmations of subscriptions.
    let is_confirmation = || {
        pubsub::changes_subscriptions(found.command)
            && matches!(step, Step::Done(Reply::Encoded(_)))
    };
    if muted && !is_confirmation() {
        connection.flow.borrow_mut().mute(number);
    }
    step
}

/// Records a command that is about to run or to be queued: for `MONITOR`, for `WAIT`, and for the reply to `EXEC`.
fn note_accepted(call: &Call<'_>, number: CommandNumber) {
    let Call { command, arguments, connection } = *call;
    connection.server.command_feed.record(connection, command, arguments);
    let mut session = connection.session.borrow_mut();
    // After a queued `SELECT`, only `EXEC` knows the namespace.
    let is_known = session.transaction.as_ref().is_none_or(|it| !it.selects);
    let namespace = is_known.then_some(session.namespace);
    session.written.note(namespace, command, arguments);
    if let Some(transaction) = &session.transaction
        && command.name == "exec"
        && connection.port == Port::Plain
    {
        connection.flow.borrow_mut().set_queued(number, transaction.len());
    }
}

/// Answers a command of which nothing was kept.
pub(crate) fn refuse_unseen(
    connection: &Rc<Connection>,
    number: CommandNumber,
    reply: Reply,
) -> Step {
    execute(connection, number, refuse(UNKNOWN, reply), Arguments::new(&[], &[]))
}

/// Runs a command that was checked when it was queued, and waits for its end.
async fn run_at_once(connection: &Rc<Connection>, arguments: Arguments<'_>) -> Reply {
    let step = match table::find(arguments) {
        Ok((_, command)) => Call { command, arguments, connection }.run(),
        Err(reply) => Step::Done(reply),
    };
    finish(connection, step).await
}

/// Runs a step outside the lanes, for a command that has the connection to itself.
async fn finish(connection: &Rc<Connection>, step: Step) -> Reply {
    match step {
        Step::Done(reply) => reply,
        Step::One(job) => job.run(connection).await,
        Step::Many(jobs, together) => in_windows(connection, jobs.into_iter(), together).await,
        Step::Task(task) => task.await,
        Step::Publish(publication) => {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            connection.server.publish(publication, |reply| drop(sender.send(reply)));
            receiver
                .await
                .unwrap_or_else(|_| Reply::error(failure::leaving(&connection.server.store)))
        }
    }
}

impl<'a> Call<'a> {
    /// Runs the command's handler.
    fn run(&self) -> Step {
        let decided = (self.command.run)(self);
        // Commands with keys are not administrative, and must not pay for the lookup.
        if self.command.keys.0 == 0 && decided.is_ok() {
            access::note_action(self);
        }
        decided.unwrap_or_else(Step::Done)
    }

    /// An argument; the command's name is the first.
    fn get(&self, index: usize) -> &'a [u8] {
        self.arguments.get(index)
    }

    /// How many arguments, the name included.
    fn len(&self) -> usize {
        self.arguments.len()
    }

    /// Whether an argument is this word, in any case.
    fn is(&self, index: usize, word: &str) -> bool {
        self.arguments.is(index, word)
    }

    /// An argument as an integer.
    fn integer(&self, index: usize) -> Result<i64, Reply> {
        self.arguments.integer(index)
    }

    /// An argument as a count that is not negative.
    fn count(&self, index: usize) -> Result<usize, Reply> {
        usize::try_from(self.integer(index)?).or(Err(not_an_integer()))
    }

    /// An argument as a text; what is no UTF-8 is replaced.
    fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(self.get(index)).into_owned()
    }

    fn server(&self) -> &'a Rc<RedisServer> {
        &self.connection.server
    }

    /// Whether the connection came in on the port of Redis Cluster clients.
    fn on_cluster_port(&self) -> bool {
        self.connection.port == Port::Cluster
    }

    /// Whether the connection's namespace is in consistent mode.
    fn is_consistent(&self) -> bool {
        self.policy(Namespace::is_consistent) == Some(true)
    }

    /// Looks at the policy of the connection's namespace, if it still exists.
    fn policy<T>(&self, look: impl FnOnce(&Namespace) -> T) -> Option<T> {
        let namespace = self.connection.session.borrow().namespace;
        self.server().store.namespaces(|all| all.get(namespace).map(look))
    }
}
