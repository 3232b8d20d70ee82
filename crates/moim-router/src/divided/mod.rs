//! The routes across slots that take several requests. Only each request is atomic.
//!
//! They serve `siblings` namespaces, `key_by_key`, and a copy to another namespace. The simulator
//! runs them only without faults.
//!
//! | module | commands |
//! |---|---|
//! | `moves` | `RENAME`, `COPY` and `MSETNX` |
//! | `across` | any other program: reads from this node, and a checked write |
//! | `by_slot` | `MGET`, `MSET`, `DEL` and `EXISTS` in a consistent namespace |
//! | `split` | dividing a transaction's commands |

pub(crate) mod across;
pub(crate) mod by_slot;
pub(crate) mod moves;
pub(crate) mod split;

use moim_commands::Reply;

use crate::sync::oneshot;
use crate::{Call, Decided, Route};

/// Runs a command in a task of its own, so that it finishes even if its connection is closed.
fn uninterrupted(call: &Call<'_>, command: impl Future<Output = Reply> + 'static) -> Route {
    let (node, command) = (call.router().node.clone(), Box::pin(command));
    Route::Task(Box::pin(async move {
        let (send, reply) = oneshot();
        node.spawn(Box::pin(async move { send(command.await) }));
        reply.await
    }))
}

/// Routes a command of an available namespace that cannot run as one program.
pub(crate) fn route(call: &Call<'_>) -> Decided {
    match call.command.name {
        "rename" | "renamenx" => moves::rename(call),
        "copy" => moves::copy_across(call),
        "msetnx" => moves::msetnx(call),
        _ => Ok(across::command(call)),
    }
}
