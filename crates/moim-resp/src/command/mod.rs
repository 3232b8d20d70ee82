//! Looks up, checks and runs commands.
//!
//! Dispatch, arity errors and the replies to `COMMAND` all come from one table (`table`). The commands on keys,
//! transactions and `EVAL` have their handlers in [`moim_router`]. The others have theirs here.

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one signature")]

pub(super) mod access;
mod acl;
mod always_off;
mod client;
mod client_filter;
pub(super) mod cluster;
mod command_log;
mod config;
mod conversation;
mod events;
mod everywhere;
mod extensions;
pub(super) mod flush;
mod frequency;
pub(super) mod function;
mod info;
mod introspect;
pub(crate) mod maxmemory;
mod memory;
mod moim;
mod monitor;
mod object;
mod pause;
mod pubsub;
mod random_key;
mod reference;
mod refused;
pub(super) mod replacement;
mod rule_names;
pub(super) mod script_needs;
mod scripting;
mod sentinel;
mod server;
mod siblings;
pub(super) mod table;
mod tracking;
mod wait;

use std::rc::Rc;

pub(crate) use access::{check_for_memcached, run_for_memcached};
pub(crate) use config::Configuration;
pub(crate) use everywhere::run_for_peer;
pub(crate) use frequency::HotKeys;
pub(crate) use function::CachedCatalog;
pub(crate) use moim_commands::Flag;
use moim_commands::acl::Denial;
pub(crate) use moim_commands::program::reply_too_large;
use moim_commands::{not_an_integer, syntax_error, wrong_arity};
use moim_protocol::namespace::Namespace;
use moim_router::table::Handler;
use moim_router::transaction;
pub(crate) use moim_router::{Decided, Route};
pub(crate) use monitor::{CommandFeed, Monitor};
pub(crate) use pause::ClientPause;
pub(crate) use random_key::OccupiedPartitions;
pub use reference::CommandReference;
pub use rule_names::command_kind;
pub use scripting::script_runner;
pub(crate) use sentinel::Sentinel;
pub use table::named as command_named;
pub(crate) use table::{Command, UNKNOWN, all, at};
pub(crate) use wait::WrittenKeys;

use super::arguments::Arguments;
use super::connection::Connection;
use super::encode::Reply;
use super::flow::CommandNumber;
use super::redirect;
use super::redis_server::RedisServer;
use super::settings::Port;

/// The result of looking up a command, including whether it may run.
pub(crate) struct Found {
    pub(crate) command: &'static Command,
    pub(crate) index: usize,
    verdict: Verdict,
}

enum Verdict {
    Run,
    Queue,
    Refuse(Reply),
    /// `EXEC` has arguments, so its transaction is discarded.
    Abort,
    /// The user's rules forbid it.
    Deny(Denial),
}

impl Found {
    /// Whether the command waits for all earlier replies, because it changes the reply format or
    /// inspects all state.
    pub(crate) fn runs_alone(&self) -> bool {
        matches!(self.verdict, Verdict::Run) && self.command.has(Flag::ALONE)
    }
}

/// A handler's input.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) command: &'static Command,
    /// The name first; for a subcommand both names.
    pub(crate) arguments: Arguments<'a>,
    pub(crate) connection: &'a Rc<Connection>,
}

/// Finds and checks a command. It may be called again for the same command.
pub(crate) fn find(connection: &Connection, arguments: Arguments<'_>) -> Found {
    connection.routing.follow_generations();
    let (index, command) = match table::find(arguments) {
        Ok(found) => found,
        Err(reply) => return refuse(UNKNOWN, reply),
    };
    if !command.takes(arguments.len()) {
        if command.name == "exec" {
            return Found { command, index, verdict: Verdict::Abort };
        }
        return refuse(index, wrong_arity(command.name));
    }
    let session = connection.session.borrow();
    if !session.admitted && !command.has(Flag::NO_AUTH) {
        return refuse(index, Reply::error("NOAUTH Authentication required."));
    }
    if session.user.is_restricted
        && let Err(denial) = access::check(connection, command, arguments)
    {
        return Found { command, index, verdict: Verdict::Deny(denial) };
    }
    if connection.port == Port::Sentinel
        && let Err(reply) = sentinel::check_command(command)
    {
        return refuse(index, reply);
    }
    if let Err(reply) = connection.routing.check_levels(command) {
        return refuse(index, reply);
    }
    if let Err(reply) = pubsub::check_mode(connection, command) {
        return refuse(index, reply);
    }
    match connection.routing.must_queue(command) {
        Ok(true) => Found { command, index, verdict: Verdict::Queue },
        Ok(false) => Found { command, index, verdict: Verdict::Run },
        Err(reply) => refuse(index, reply),
    }
}

fn refuse(index: usize, reply: Reply) -> Found {
    Found { command: at(index), index, verdict: Verdict::Refuse(reply) }
}

/// Executes a command according to the result of [`find`].
pub(crate) fn execute(
    connection: &Rc<Connection>,
    number: CommandNumber,
    found: Found,
    arguments: Arguments<'_>,
) -> Route {
    connection.session.borrow_mut().begin_command();
    connection.begin_tracked_command(found.command);
    let verdict = match found.verdict {
        refused @ (Verdict::Refuse(_) | Verdict::Abort | Verdict::Deny(_)) => refused,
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
    let route = match verdict {
        Verdict::Run => Call { command: found.command, arguments, connection }.run(),
        Verdict::Deny(denial) => Route::Done(access::deny(connection, found.command, &denial)),
        Verdict::Queue => Route::Done(transaction::queue(&connection.routing, arguments)),
        Verdict::Abort => {
            connection.routing.forget_kept();
            Route::Done(Reply::error(
                "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
            ))
        }
        Verdict::Refuse(reply) => {
            connection.routing.session.borrow_mut().break_transaction();
            Route::Done(reply)
        }
    };
    let muted = connection.session.borrow_mut().end_command();
    // As in Redis, `CLIENT REPLY` does not suppress the confirmations of subscriptions.
    let is_confirmation = || {
        pubsub::changes_subscriptions(found.command)
            && matches!(route, Route::Done(Reply::Encoded(_)))
    };
    if muted && !is_confirmation() {
        connection.flow.borrow_mut().mute(number);
    }
    route
}

/// Records a command that is about to run or to be queued: for `MONITOR`, for `WAIT`, and for the reply to `EXEC`.
fn note_accepted(call: &Call<'_>, number: CommandNumber) {
    let Call { command, arguments, connection } = *call;
    connection.server.command_feed.record(connection, command, arguments);
    let session = connection.routing.session.borrow();
    connection.session.borrow_mut().written.note(session.known_namespace(), command, arguments);
    if let Some(transaction) = &session.transaction
        && command.name == "exec"
        && connection.port == Port::Plain
    {
        connection.flow.borrow_mut().set_queued(number, transaction.queued());
    }
}

/// Rejects a command whose arguments the parser has discarded.
pub(crate) fn refuse_unseen(
    connection: &Rc<Connection>,
    number: CommandNumber,
    reply: Reply,
) -> Route {
    execute(connection, number, refuse(UNKNOWN, reply), Arguments::new(&[], &[]))
}

impl<'a> Call<'a> {
    /// Runs the command's handler.
    pub(super) fn run(&self) -> Route {
        let Self { command, arguments, connection } = *self;
        let Handler::Client(number) = command.run else {
            return moim_router::Call { command, arguments, connection: &connection.routed() }
                .run();
        };
        let decided = cluster::check_enabled(self).and_then(|()| table::handler(number)(self));
        // Commands with keys are not administrative, and must not pay for the lookup.
        if self.command.keys.0 == 0 && decided.is_ok() {
            access::note_action(self);
        }
        decided.unwrap_or_else(Route::Done)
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

    /// Returns an argument as text, with invalid UTF-8 replaced.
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
        let namespace = self.connection.namespace();
        self.server().node.namespaces(|all| all.get(namespace).map(look))
    }
}
