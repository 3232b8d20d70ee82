//! Commands with many keys. Their requests are created and sent in batches, so that a command with a million keys needs
//! little more memory than its own bytes.

use std::rc::Rc;

use moim_commands::behaviour::Together;
use moim_node::api::Action;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::Connection;
use super::super::dispatch::Job;
use super::super::encode::Reply;
use super::super::store::WINDOW;
use super::{Call, Step, Task, reply_too_large};

/// The window for programs that return values. Each reply is a copy, even if all of them name the same key.
pub(super) const COPYING_WINDOW: usize = 64;

/// The arguments of a command that is being executed, counted with the buffers of its connection.
pub(super) struct Executing {
    pub(super) connection: Rc<Connection>,
    pub(super) arguments: OwnedArguments,
}

impl Executing {
    pub(super) fn new(connection: &Rc<Connection>, arguments: Arguments<'_>) -> Self {
        let executing =
            Self { connection: Rc::clone(connection), arguments: OwnedArguments::copy(arguments) };
        let bytes = &executing.connection.executing_bytes;
        bytes.set(bytes.get() + executing.arguments.weight());
        executing
    }
}

impl Drop for Executing {
    fn drop(&mut self) {
        let bytes = &self.connection.executing_bytes;
        bytes.set(bytes.get().saturating_sub(self.arguments.weight()));
    }
}

/// A job for each key of a command, which `make` makes of the arguments and the key's position.
pub(super) fn step(
    call: &Call<'_>,
    make: impl Fn(Arguments<'_>, usize) -> Job + 'static,
    together: Together,
) -> Step {
    let mut places = call.command.key_places(call.arguments);
    if places.len() == 1
        && together != Together::List
        && let Some(at) = places.next()
    {
        return Step::One(make(call.arguments, at));
    }
    job_for_each(call.connection, call.arguments, places, make, together)
}

/// Like [`step`], for the keys at these positions of any arguments.
pub(crate) fn job_for_each(
    connection: &Rc<Connection>,
    arguments: Arguments<'_>,
    places: impl ExactSizeIterator<Item = usize> + 'static,
    make: impl Fn(Arguments<'_>, usize) -> Job + 'static,
    together: Together,
) -> Step {
    if places.len() <= WINDOW {
        return Step::Many(places.map(|at| make(arguments, at)).collect(), together);
    }
    let executing = Executing::new(connection, arguments);
    let jobs = places.map(move |at| make(executing.arguments.borrow(), at));
    Step::Task(in_windows(connection, jobs, together))
}

/// Runs many jobs, a window at a time, and stops when the reply gets too large to be sent.
pub(crate) fn in_windows(
    connection: &Rc<Connection>,
    jobs: impl ExactSizeIterator<Item = Job> + 'static,
    together: Together,
) -> Task {
    let (connection, mut jobs) = (Rc::clone(connection), jobs.peekable());
    let is_program = |job: &Job| matches!(job.request.action, Action::Run(_));
    let copies_values = together == Together::List && jobs.peek().is_some_and(is_program);
    let window_jobs = if copies_values { COPYING_WINDOW } else { WINDOW };
    Box::pin(async move {
        let (server, mut replies, mut bytes) = (&connection.server, Vec::new(), 0);
        while jobs.len() > 0 {
            let (requests, window): (Vec<_>, Vec<_>) =
                jobs.by_ref().take(window_jobs).map(Job::split).unzip();
            for (outcome, job) in connection.ask_all(requests).await.into_iter().zip(window) {
                let reply = job.reply(&connection, outcome).await;
                bytes += if together == Together::List { reply.weight() } else { 0 };
                replies.push(reply);
            }
            if bytes > server.settings.output_bytes_max {
                return reply_too_large(server.settings.output_bytes_max);
            }
            if together != Together::List {
                replies = vec![together.combine(replies)];
            }
        }
        together.combine(replies)
    })
}
