//! `MGET`, `MSET`, `DEL` and their relatives over several slots. The keys of each slot are one program.

use std::collections::BTreeMap;

use moim_commands::behaviour::Together;
use moim_commands::program::reply_too_large;
use moim_commands::{Flag, OwnedArguments, Reply};
use moim_core::ring::Slot;
use moim_protocol::Request;

use crate::answer::mismatch;
use crate::many::{COPYING_WINDOW, Executing};
use crate::node::WINDOW;
use crate::table::Command;
use crate::{Call, Decided, Route, failure, route};

/// A command in progress.
struct Divided {
    executing: Executing,
    command: &'static Command,
    template: Request,
    together: Together,
    /// For each slot, the positions of its keys among the arguments.
    slots: Vec<Vec<usize>>,
}

pub(crate) fn run(call: &Call<'_>, template: Request) -> Decided {
    let together = route::together_of(call)?;
    let mut slots = BTreeMap::<Slot, Vec<usize>>::new();
    for at in call.command.key_places(call.arguments) {
        slots.entry(Slot::of_key(call.get(at))).or_default().push(at);
    }
    slots
        .values()
        .try_for_each(|places| call.connection.check_key_count(places.len(), || false))?;
    let divided = Divided {
        executing: Executing::new(call.connection, call.arguments),
        command: call.command,
        template,
        together,
        slots: slots.into_values().collect(),
    };
    Ok(Route::Task(Box::pin(async move {
        match together {
            Together::List => divided.list().await.unwrap_or_else(|error| error),
            Together::Ok | Together::Sum => divided.total().await,
        }
    })))
}

impl Divided {
    /// Runs the command on each of these slots, and returns their replies.
    async fn ask(&self, slots: &[Vec<usize>]) -> Vec<Reply> {
        let (connection, arguments) =
            (&self.executing.connection, self.executing.arguments.borrow());
        let stride = usize::from(self.command.keys.2.unsigned_abs());
        let job = |places: &Vec<usize>| {
            let places = places.iter().flat_map(|&at| at..at + stride);
            let words = std::iter::once(0).chain(places).map(|at| arguments.get(at));
            let part = OwnedArguments::gather(words);
            let job = route::program_job(connection, &self.template, self.command, part);
            (job.request, job.shape)
        };
        let (requests, shapes): (Vec<_>, Vec<_>) = slots.iter().map(job).unzip();
        let answered = connection.ask_all(requests).await.into_iter().zip(shapes);
        let namespace = self.template.namespace;
        answered.map(|(outcome, shape)| connection.answer(&shape, outcome, namespace)).collect()
    }

    /// The reply to `MGET`, with the values in the order of the keys.
    async fn list(&self) -> Result<Reply, Reply> {
        let bytes_max = self.executing.connection.router.settings.output_bytes_max;
        let mut values = vec![Reply::Null; self.executing.arguments.borrow().len() - 1];
        let mut bytes = 0;
        for window in self.slots.chunks(COPYING_WINDOW) {
            for (places, reply) in window.iter().zip(self.ask(window).await) {
                bytes += reply.weight();
                let found = match reply {
                    error if error.is_error() => return Err(error),
                    _ if bytes > bytes_max => return Err(reply_too_large(bytes_max)),
                    Reply::Encoded(array) => array.elements().ok_or_else(mismatch)?,
                    _ => return Err(mismatch()),
                };
                for (at, value) in places.iter().zip(found) {
                    values[at - 1] = Reply::Encoded(value);
                }
            }
        }
        Ok(Reply::Array(values))
    }

    /// The reply to any other command. A write is reported as not done only if no slot can have done it.
    async fn total(&self) -> Reply {
        let mut replies = Vec::new();
        for window in self.slots.chunks(WINDOW) {
            replies.extend(self.ask(window).await);
            let may_be_done = |reply: &Reply| !reply.is_error() || failure::is_in_doubt(reply);
            match replies.iter().find(|reply| reply.is_error()) {
                Some(error) if self.command.has(Flag::WRITE) && replies.iter().any(may_be_done) => {
                    return failure::done_in_part(error);
                }
                Some(error) => return error.clone(),
                None => {}
            }
        }
        self.together.combine(replies)
    }
}
