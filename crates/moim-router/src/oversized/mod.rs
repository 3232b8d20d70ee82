//! Commands and transactions that a step has rejected because of a [`StepLimit`].
//!
//! The step has changed nothing, and has run no later program of its pipeline. The job keeps its place in the order of its
//! connection while the router does the same work in several steps.
//!
//! | program | second attempt |
//! |---|---|
//! | a transaction across slots | divided between its slots, unless the namespace is consistent |
//! | `RENAME`, `RENAMENX` or `COPY` | in parts, and still atomic (`copy`) |
//! | another command across slots | on its route without wide steps |

mod copy;
mod detached;

use moim_commands::Reply;
use moim_commands::program::StepLimit;
use moim_protocol::Request;
use moim_protocol::program::Program;

use self::detached::detach;
use crate::call::run_at_once;
use crate::session::Watched;
use crate::transaction::steps::{self, Division};
use crate::{Connection, LocalFuture};

/// The limit that a command or a whole transaction has reached.
pub(crate) fn limit_of(reply: &Reply) -> Option<StepLimit> {
    reply.error_text().and_then(StepLimit::of)
}

/// Whether a command has failed because of its size.
pub(crate) fn is_rejection(reply: &Reply) -> bool {
    limit_of(reply).is_some()
        || reply.error_text().is_some_and(|it| it.starts_with(copy::SOURCE_CHANGED.as_bytes()))
}

/// Whether a program may succeed in several steps after it has reached a limit.
#[inline]
pub(crate) fn is_divisible(program: &Program) -> bool {
    copy::is_copy(&program.code)
        || (program.spans_slots() && (program.code.is_transaction || !program.has_script()))
}

/// Runs a program in several steps. Returns `rejection` if that is not possible.
pub(crate) fn run<'a>(
    connection: &'a Connection,
    template: &'a Request,
    program: Program,
    rejection: Reply,
) -> LocalFuture<'a, Reply> {
    Box::pin(async move {
        let (Program { keys, code, watched, .. }, namespace) = (program, template.namespace);
        if code.is_transaction {
            if connection.router.node.is_consistent(namespace) {
                return rejection;
            }
            let watched = watched.into_iter().map(|seen| Watched {
                namespace,
                key: keys[seen.key].clone(),
                seen,
            });
            let detached = detach(connection, template, &code, true);
            return steps::run(&detached, code.commands, watched.collect(), Division::BySlot).await;
        }
        if copy::is_copy(&code) {
            return copy::run(connection, template, code).await;
        }
        // These limits hold on every route. A move without a wide step could lose its element.
        let arguments = code.commands[0].borrow();
        let moves = ["lmove", "blmove", "rpoplpush", "brpoplpush", "smove"];
        if matches!(limit_of(&rejection), Some(StepLimit::WrittenElements | StepLimit::Work))
            || moves.iter().any(|name| arguments.is(0, name))
        {
            return rejection;
        }
        let reply = run_at_once(&detach(connection, template, &code, false), arguments).await;
        if reply.has_code(&["TOOLARGE", "CROSSSLOT"]) { rejection } else { reply }
    })
}
