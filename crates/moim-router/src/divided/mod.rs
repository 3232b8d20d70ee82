//! The routes across slots that take several requests. Only each request is atomic.
//!
//! They serve where a wide step cannot: in `siblings` namespaces, between namespaces, and beyond the
//! limits of one program. The simulator runs them only without faults.
//!
//! | module | commands |
//! |---|---|
//! | `moves` | `RENAME`, `COPY`, `MOVE` and `MSETNX` |
//! | `elements` | pops, `LMOVE` and `SMOVE` |
//! | `across` | any other program: reads from this node, and a checked write |
//! | `by_slot` | `MGET`, `MSET`, `DEL` and `EXISTS` in a consistent namespace |
//! | `split`, `atomic` | dividing a transaction's commands; rejecting that in a consistent namespace |

pub(crate) mod across;
pub(crate) mod atomic;
pub(crate) mod by_slot;
pub(crate) mod elements;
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
    let has_keys = call.command.key_places(call.arguments).len() > 0;
    match call.command.name {
        "rename" | "renamenx" => moves::rename(call),
        "copy" => moves::copy_across(call),
        "msetnx" => moves::msetnx(call),
        "lmove" | "rpoplpush" | "blmove" | "brpoplpush" => elements::move_item(call),
        "smove" => Ok(elements::move_member(call)),
        "lmpop" | "zmpop" | "blmpop" | "bzmpop" | "blpop" | "brpop" | "bzpopmin" | "bzpopmax"
            if has_keys =>
        {
            Ok(elements::pop_first(call))
        }
        _ => Ok(across::command(call)),
    }
}
