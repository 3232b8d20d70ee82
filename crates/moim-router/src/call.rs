//! The arguments and the result of a command's handler.
//!
//! A handler examines the arguments and returns a [`Route`]; it never waits. Most routes consist of one request and the
//! shape of its reply. A command that needs several requests in sequence is a [`Task`]. No other command of the
//! connection runs beside a task.

use std::rc::Rc;

use moim_commands::behaviour::Together;
use moim_commands::{Arguments, Reply};
use moim_protocol::namespace::Namespace;
use moim_protocol::pubsub::Publication;

use crate::many::in_windows;
use crate::sync::oneshot;
use crate::table::{Command, Handler};
use crate::{Connection, Job, LocalFuture, Router};

/// The result of a handler: a route, or an error reply.
pub type Decided = Result<Route, Reply>;

/// A command that needs several requests in turn.
pub type Task = LocalFuture<'static, Reply>;

/// A handler's decision on how to run a command.
pub enum Route {
    /// The reply, which needs no request.
    Done(Reply),
    /// A request.
    One(Job),
    /// Requests that may run at once.
    Many(Vec<Job>, Together),
    /// Requests that depend on each other.
    Task(Task),
    /// A message for all nodes.
    Publish(Publication),
}

/// A command that a connection has received and checked.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The command's row in the command table.
    pub command: &'static Command,
    /// The arguments, including the command's name.
    pub arguments: Arguments<'a>,
    /// The connection.
    pub connection: &'a Connection,
}

impl<'a> Call<'a> {
    /// Runs the command's handler.
    #[inline]
    pub fn run(&self) -> Route {
        match self.command.run {
            Handler::Router(handler) => handler(self).unwrap_or_else(Route::Done),
            Handler::Client(_) => {
                Rc::clone(&self.connection.client).run(self.command, self.arguments)
            }
        }
    }

    /// Returns an argument. The command's name has index 0.
    pub(crate) fn get(&self, index: usize) -> &'a [u8] {
        self.arguments.get(index)
    }

    /// The number of arguments, including the name.
    pub(crate) fn len(&self) -> usize {
        self.arguments.len()
    }

    /// Whether an argument equals this word, ignoring case.
    pub(crate) fn is(&self, index: usize, word: &str) -> bool {
        self.arguments.is(index, word)
    }

    /// An argument as an integer.
    pub(crate) fn integer(&self, index: usize) -> Result<i64, Reply> {
        self.arguments.integer(index)
    }

    /// Returns an argument as text. Invalid UTF-8 is replaced.
    pub(crate) fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(self.get(index)).into_owned()
    }

    pub(crate) fn router(&self) -> &'a Rc<Router> {
        &self.connection.router
    }

    /// Whether the connection's namespace is in consistent mode.
    pub(crate) fn is_consistent(&self) -> bool {
        self.policy(Namespace::is_consistent) == Some(true)
    }

    /// Reads the policy of the connection's namespace, if it still exists.
    pub(crate) fn policy<T>(&self, look: impl FnOnce(&Namespace) -> T) -> Option<T> {
        let namespace = self.connection.session.borrow().namespace;
        self.router().node.namespaces(|all| all.get(namespace).map(look))
    }
}

/// Runs a command that was checked when it was queued, and returns its reply.
pub(crate) async fn run_at_once(connection: &Connection, arguments: Arguments<'_>) -> Reply {
    let route = match connection.client.find(arguments) {
        Ok(command) => Call { command, arguments, connection }.run(),
        Err(reply) => Route::Done(reply),
    };
    finish(connection, route).await
}

/// Runs a route outside the lanes, for a command that has the connection to itself.
pub async fn finish(connection: &Connection, route: Route) -> Reply {
    match route {
        Route::Done(reply) => reply,
        Route::One(job) => job.run(connection).await,
        Route::Many(jobs, together) => in_windows(connection, jobs.into_iter(), together).await,
        Route::Task(task) => task.await,
        Route::Publish(publication) => {
            let (send, reply) = oneshot();
            connection.client.publish(publication, Box::new(send));
            reply.await
        }
    }
}
