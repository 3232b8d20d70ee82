//! Commands: how one is found, checked, run and answered.
//!
//! There is one table of commands (`table`); dispatch, arity errors and every `COMMAND …` answer come from it. A handler
//! looks at the arguments and says in a [`Step`] what is to be done; it never waits. Most steps are one request and the
//! [`Shape`] of its reply. What takes several requests in turn is a [`Task`], which runs while nothing else of its
//! connection does.

#![expect(clippy::unnecessary_wraps, reason = "all handlers have one signature")]

mod acl;
mod client;
mod cluster;
mod config;
mod conversation;
mod counts;
mod dump;
mod expiry;
mod flag;
mod info;
mod introspect;
mod keyspace;
mod many;
mod memory;
mod moim;
mod program;
mod refused;
mod script;
mod server;
mod strings;
mod table;
mod tip;
mod transaction;
mod walk;
mod well_known;

use std::pin::Pin;
use std::rc::Rc;

use moim_node::Request;
use moim_node::api::Action;

use super::answer::Shape;
use super::arguments::Arguments;
use super::connection::Connection;
use super::encode::Reply;
use super::flow::CommandNumber;
use super::number;
use super::redirect;
use super::redis_server::RedisServer;
use super::settings::Port;
use crate::buffer_pool;

pub(crate) use config::Configuration;
pub(crate) use conversation::REDIS_VERSION;
pub(crate) use flag::Flag;
pub(crate) use many::{in_windows, reply_too_large};
pub(crate) use program::{check_for_script, keys_of, knows};
pub(crate) use script::{ScriptCall, Scripts, no_script};
pub(crate) use table::{Command, UNKNOWN, all, at};

/// What a handler has decided.
pub(crate) type Decided = Result<Step, Reply>;

/// A command that needs several requests in turn.
pub(crate) type Task = Pin<Box<dyn Future<Output = Reply>>>;

/// What a command has its connection do.
pub(crate) enum Step {
    /// Nothing: this is the reply.
    Done(Reply),
    /// A request.
    One(Request, Shape),
    /// Requests that may run at once.
    Many(Vec<Request>, Shape, Together),
    /// More than that.
    Task(Task),
}

/// How the replies to several requests become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Together {
    /// As a list.
    List,
    /// `OK` if all are.
    Ok,
    /// As the sum of numbers.
    Sum,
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
        return refuse(index, wrong_arity(command));
    }
    let session = connection.session.borrow();
    if !session.admitted && !command.has(Flag::NO_AUTH) {
        return refuse(index, Reply::error("NOAUTH Authentication required."));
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

fn wrong_arity(command: &Command) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{}' command", command.name))
}

/// Does with a command what [`find`] has decided.
pub(crate) fn execute(
    connection: &Rc<Connection>,
    number: CommandNumber,
    found: Found,
    arguments: Arguments<'_>,
) -> Step {
    connection.session.borrow_mut().begin_command();
    let verdict = match found.verdict {
        Verdict::Refuse(reply) => Verdict::Refuse(reply),
        allowed => {
            redirect::check(connection, found.command, arguments).map_or(allowed, Verdict::Refuse)
        }
    };
    let step = match verdict {
        Verdict::Run => {
            let call = Call { command: found.command, arguments, connection };
            (found.command.run)(&call).unwrap_or_else(Step::Done)
        }
        Verdict::Queue => Step::Done(transaction::queue(connection, arguments)),
        Verdict::Refuse(reply) => {
            if let Some(transaction) = &mut connection.session.borrow_mut().transaction {
                transaction.broken = true;
            }
            Step::Done(reply)
        }
    };
    let muted = connection.session.borrow_mut().end_command();
    if muted {
        connection.flow.borrow_mut().mute(number);
    }
    step
}

/// Answers a command of which nothing was kept.
pub(crate) fn refuse_unseen(
    connection: &Rc<Connection>,
    number: CommandNumber,
    reply: Reply,
) -> Step {
    execute(connection, number, refuse(UNKNOWN, reply), Arguments::new(&[], &[]))
}

/// Runs a command that was checked when it was queued, or that a script has made, and waits for its end.
pub(crate) async fn run_at_once(connection: &Rc<Connection>, arguments: Arguments<'_>) -> Reply {
    let step = match table::find(arguments) {
        Ok((_, command)) => {
            (command.run)(&Call { command, arguments, connection }).unwrap_or_else(Step::Done)
        }
        Err(reply) => Step::Done(reply),
    };
    let server = &connection.server;
    match step {
        Step::Done(reply) => reply,
        Step::One(request, shape) => {
            let namespace = request.namespace;
            shape.reply(server.store.request(request).await, namespace, &server.store)
        }
        Step::Many(requests, shape, together) => {
            in_windows(server, requests.into_iter(), shape, together).await
        }
        Step::Task(task) => task.await,
    }
}

/// A syntax error, in Redis's words.
fn syntax_error() -> Reply {
    Reply::error("ERR syntax error")
}

/// What is no 64-bit integer, in Redis's words.
fn not_an_integer() -> Reply {
    Reply::error("ERR value is not an integer or out of range")
}

impl<'a> Call<'a> {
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
        self.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// An argument as an integer.
    fn integer(&self, index: usize) -> Result<i64, Reply> {
        number::integer(self.get(index)).ok_or_else(not_an_integer)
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

    /// A request for the key at this place among the arguments.
    fn one(&self, index: usize, action: Action, shape: Shape) -> Step {
        Step::One(self.connection.request(self.get(index), action), shape)
    }

    /// The same request for all keys from this place on.
    fn each(&self, from: usize, action: &Action, shape: Shape, together: Together) -> Step {
        if self.len() == from + 1 && together == Together::Sum {
            return self.one(from, action.clone(), shape);
        }
        let pattern = self.connection.request(&[], action.clone());
        let make = move |arguments: Arguments<'_>, at| Request {
            key: buffer_pool::key(arguments.get(at)),
            ..pattern.clone()
        };
        many::step(self, (from, 1), make, (shape, together))
    }
}
