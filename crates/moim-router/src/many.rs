//! Commands with many keys. Their requests are created and sent in batches, so that a command with a million keys needs
//! little more memory than its own bytes.

use moim_commands::behaviour::Together;
use moim_commands::program::reply_too_large;
use moim_commands::{Arguments, Flag, OwnedArguments};
use moim_core::ring::Slot;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::read_window::ReadWindow;

use crate::failure::combined;
use crate::node::WINDOW;
use crate::{Call, Connection, Job, Route, Task};

/// The window for programs that return values. Each reply is a copy, even if all of them name the same key.
pub(crate) const COPYING_WINDOW: usize = 64;

/// The values of one window may take this part of the memory for clients' buffers.
const ROOM_PART: usize = 2;

/// The arguments of a command that is being executed, counted with the buffers of its connection.
pub(crate) struct Executing {
    pub(crate) connection: Connection,
    pub(crate) arguments: OwnedArguments,
}

impl Executing {
    pub(crate) fn new(connection: &Connection, arguments: Arguments<'_>) -> Self {
        let executing =
            Self { connection: connection.clone(), arguments: OwnedArguments::copy(arguments) };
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

/// Runs a job for each key of a command. `make` builds the job from the arguments and the key's position.
pub(crate) fn route(
    call: &Call<'_>,
    make: impl Fn(Arguments<'_>, usize) -> Job + 'static,
    together: Together,
) -> Route {
    let mut places = call.command.key_places(call.arguments);
    if places.len() == 1
        && together != Together::List
        && let Some(at) = places.next()
    {
        return Route::One(make(call.arguments, at));
    }
    if places.len() > WINDOW && together == Together::Sum && call.command.has(Flag::WRITE) {
        // Deletions in one slot share a step, but only if they are in the same window.
        let mut places: Vec<usize> = places.collect();
        places.sort_by_cached_key(|&at| Slot::of_key(call.get(at)));
        return job_for_each(call.connection, call.arguments, places.into_iter(), make, together);
    }
    job_for_each(call.connection, call.arguments, places, make, together)
}

/// A job for each key at these positions of the arguments.
pub fn job_for_each(
    connection: &Connection,
    arguments: Arguments<'_>,
    places: impl ExactSizeIterator<Item = usize> + 'static,
    make: impl Fn(Arguments<'_>, usize) -> Job + 'static,
    together: Together,
) -> Route {
    if places.len() <= WINDOW {
        return Route::Many(places.map(|at| make(arguments, at)).collect(), together);
    }
    let executing = Executing::new(connection, arguments);
    let jobs = places.map(move |at| make(executing.arguments.borrow(), at));
    Route::Task(in_windows(connection, jobs, together))
}

/// Whether these jobs may read too many bytes to run at once.
pub fn may_read_much(connection: &Connection, jobs: &[Job]) -> bool {
    let router = &connection.router;
    jobs.len() > 1
        && is_read(&jobs[0])
        && jobs.len() * router.largest_value_bytes.get() > router.settings.buffers_bytes_max
}

fn is_read(job: &Job) -> bool {
    matches!(job.request.action, Action::Get | Action::Peek)
}

fn found_bytes(outcome: &Outcome) -> usize {
    let Outcome::Found(found) = outcome else { return 0 };
    found.versions.iter().filter_map(|it| Some(it.value()?.len())).sum()
}

/// Runs many jobs, a window at a time, and stops when the reply gets too large to be sent.
pub fn in_windows(
    connection: &Connection,
    jobs: impl ExactSizeIterator<Item = Job> + 'static,
    together: Together,
) -> Task {
    let (connection, mut jobs) = (connection.clone(), jobs.peekable());
    let is_program = |job: &Job| matches!(job.request.action, Action::Run(_));
    let copies_values = together == Together::List && jobs.peek().is_some_and(is_program);
    let is_write =
        together != Together::List && jobs.peek().is_some_and(|it| !it.request.action.is_read());
    let window_jobs = if copies_values { COPYING_WINDOW } else { WINDOW };
    Box::pin(async move {
        let (router, mut replies, mut bytes) = (&connection.router, Vec::new(), 0);
        let room_bytes = router.settings.buffers_bytes_max / ROOM_PART;
        let mut sizes = ReadWindow::default();
        let mut permit = None;
        while let Some(next) = jobs.peek() {
            let mut count = window_jobs;
            if copies_values || is_read(next) {
                count = count.min(sizes.keys(room_bytes as u64, router.largest_value_bytes.get()));
            }
            if bytes > room_bytes / 2 && permit.is_none() {
                permit = Some(router.large_reply.lock().await);
            }
            let (requests, window): (Vec<_>, Vec<_>) =
                jobs.by_ref().take(count).map(Job::split).unzip();
            for (outcome, job) in connection.ask_all(requests).await.into_iter().zip(window) {
                let found_bytes = found_bytes(&outcome);
                let reply = job.reply(&connection, outcome).await;
                sizes.note(found_bytes.max(reply.weight()));
                bytes += if together == Together::List { reply.weight() } else { 0 };
                replies.push(reply);
            }
            if bytes > router.settings.output_bytes_max {
                return reply_too_large(router.settings.output_bytes_max);
            }
            if together != Together::List {
                replies = vec![combined(together, replies, is_write)];
            }
        }
        combined(together, replies, is_write)
    })
}
