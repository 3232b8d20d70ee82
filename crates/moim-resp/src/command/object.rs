//! The subcommands of `OBJECT` that need more than the key's value.

use std::rc::Rc;

use moim_commands::{Arguments, Keys, encoding};
use moim_protocol::api::Action;
use moim_protocol::{Outcome, Request};
use moim_router::answer::{mismatch, single};
use moim_router::failure;

use super::super::encode::Reply;
use super::{Call, Decided, Route};

/// `OBJECT ENCODING`, by the thresholds that `CONFIG SET` has given this node. Scripts and transactions run on other
/// nodes, so they use the default thresholds.
pub(super) fn encoding(call: &Call<'_>) -> Decided {
    let request = call.connection.routing.request(call.get(2), Action::Peek);
    let (namespace, server) = (request.namespace, Rc::clone(call.server()));
    let thresholds = server.configuration.borrow().thresholds();
    Ok(Route::Task(Box::pin(async move {
        let failed = |why| failure::reply(&why, namespace, &server.node);
        let mut outcome = server.node.request(request.clone()).await;
        if matches!(&outcome, Outcome::Found(found) if found.lacks_elements()) {
            outcome = server.node.request(Request { action: Action::Fetch, ..request }).await;
        }
        let found = match outcome {
            Outcome::Found(found) => found,
            Outcome::Failed(why) => return failed(why),
            _ => return mismatch(),
        };
        if let Some(collection) = &found.collection {
            return Reply::word(match collection.kind() {
                Some(kind) if found.is_too_large_to_copy() => encoding::of_large(kind),
                _ => thresholds.encoding(&collection.contents()),
            });
        }
        single(found).map_or_else(failed, |version| {
            let string = version.as_ref().and_then(|version| version.value());
            string.map_or(Reply::Null, |string| Reply::word(encoding::of_string(string)))
        })
    })))
}

/// `OBJECT IDLETIME`: the seconds since a client last read or wrote a key.
pub(super) fn idletime(call: &Call<'_>) -> Decided {
    let requests = [Action::Peek, Action::Idle]
        .map(|action| call.connection.routing.request(call.get(2), action));
    let (namespace, server) = (requests[0].namespace, Rc::clone(call.server()));
    Ok(Route::Task(Box::pin(async move {
        match &server.node.all(requests.into()).await[..] {
            [Outcome::Found(found), Outcome::Idle { seconds: unread_s }] => {
                let written_ms =
                    found.versions.iter().map(|version| version.written.millis()).max();
                let unwritten_s =
                    written_ms.map(|at_ms| server.node.now().wall_ms.saturating_sub(at_ms) / 1_000);
                unwritten_s
                    .map_or(Reply::Null, |seconds| Reply::count(seconds.min((*unread_s).into())))
            }
            [Outcome::Failed(why), _] | [_, Outcome::Failed(why)] => {
                failure::reply(why, namespace, &server.node)
            }
            _ => mismatch(),
        }
    })))
}

/// `OBJECT IDLETIME` or `OBJECT FREQ` in a script. The client's node does not see the script's writes.
pub(super) fn usage_in_script(keys: &mut Keys, arguments: Arguments<'_>) -> Reply {
    let key = arguments.get(2);
    match () {
        () if !keys.has_written(key) => keys.ask_client_node(arguments),
        () if !keys.has_value(key) => Reply::Null,
        () if arguments.is(1, "IDLETIME") => Reply::Integer(0),
        () => match keys.ask_client_node(arguments) {
            Reply::Null => Reply::Integer(0),
            frequency => frequency,
        },
    }
}
