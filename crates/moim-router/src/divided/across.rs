//! Programs on keys of several slots, which no single owner can run.
//!
//! This node reads the keys and runs the program itself. It writes the changes of one slot, the *home* slot, in one step
//! that checks that the keys read from that slot are unchanged; if they are not, it starts again. Changes of other slots
//! follow as plain writes. So the program is atomic for its home slot only.

use std::collections::BTreeMap;

use bytes::Bytes;
use moim_commands::program::{ProgramResult, Unfinished, cross_slot};
use moim_commands::{
    Content, Edit, EncodedReply, Flag, Keys, MoreKeys, NewValue, OwnedArguments, Protocol, Refusal,
    Reply, payload,
};
use moim_core::object::{Contents, Draft};
use moim_protocol::api::{Action, Expiry};
use moim_protocol::found::COPIED_BYTES_MAX;
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_protocol::{Outcome, Request};

use crate::order::LaneId;
use crate::program::{rules_of, run_here};
use crate::{Call, Connection, LocalFuture, Plan, Route, code_of, failure};

/// The limit on attempts. A program starts again if another client writes its home slot's keys.
const ATTEMPTS_MAX: usize = 64;

/// The most rounds in which one attempt reads further keys.
const READS_MAX: usize = 100;

/// The writes that a program across slots may make.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Writes {
    /// It may write any key. This is its home slot.
    Home(LaneId),
    /// It may only delete keys, each by itself.
    Deletions,
}

/// One command whose first key is the one that it writes, if it writes any.
pub(crate) fn command(call: &Call<'_>) -> Route {
    let connection = call.connection.clone();
    let mut places = call.command.key_places(call.arguments);
    let place = match call.command.more_keys {
        // Two commands on the same keys must meet in one slot, in whatever order they name the keys.
        MoreKeys::CountedPairs(_) => places.min_by_key(|at| call.get(*at)),
        more if more.is_destination() => places.last(),
        _ => places.next(),
    };
    let first = place.map_or(&[][..], |at| call.get(at));
    let template = connection.request(first, Action::Get);
    let writes = if call.command.has(Flag::WRITE) {
        Writes::Home(connection.lane_of(template.namespace, first))
    } else {
        Writes::Deletions
    };
    let mut plan = Plan::command(&connection, &template, OwnedArguments::copy(call.arguments));
    Route::Task(Box::pin(async move { plan.run_across(&connection, writes).await }))
}

/// The reads, the reply and the edits of one run.
struct Run {
    seen: BTreeMap<Bytes, Watched>,
    result: ProgramResult,
    edits: Vec<Edit>,
}

pub(crate) fn run<'a>(
    connection: &'a Connection,
    template: &'a Request,
    program: &'a Program,
    writes: Writes,
) -> LocalFuture<'a, Outcome> {
    Box::pin(async move {
        let node = &connection.router.node;
        let watched =
            || program.watched.iter().map(|it| (program.keys[it.key].clone(), it.clone()));
        for _ in 0..ATTEMPTS_MAX {
            let Run { mut seen, result, edits } =
                match run_once(connection, template, program).await {
                    Ok(run) => run,
                    Err(outcome) => return outcome,
                };
            let is_home = |key: &[u8]| matches!(writes, Writes::Home(home) if connection.lane_of(template.namespace, key) == home);
            let (home, others): (Vec<Edit>, Vec<Edit>) =
                edits.into_iter().partition(|edit| is_home(&edit.key));
            if matches!(writes, Writes::Deletions)
                && let Some(edit) = others.iter().find(|it| it.value != NewValue::Deleted)
            {
                return outcome_of(Refusal::Other(cross_slot(&edit.key)));
            }
            seen.retain(|key, _| is_home(key));
            seen.extend(watched());
            match write_step(connection, template, &home, seen).await {
                Outcome::Ran(ProgramResult::Done { reply, .. })
                    if let Some(replies) = reply.elements() =>
                {
                    if let Some(error) = replies.into_iter().find(EncodedReply::is_error) {
                        return Outcome::Ran(ProgramResult::of(error));
                    }
                }
                Outcome::Ran(ProgramResult::WatchedKeyChanged) => {
                    match write_step(connection, template, &[], watched().collect()).await {
                        Outcome::Ran(ProgramResult::Done { .. }) => continue,
                        changed => return changed,
                    }
                }
                failed => return failed,
            }
            let requests = others.into_iter().map(|edit| plain_write(template, edit)).collect();
            let is_failure = |outcome: &Outcome| match outcome {
                Outcome::Ran(ProgramResult::Done { reply, .. }) => reply.is_error(),
                outcome => matches!(outcome, Outcome::Failed(_)),
            };
            let failed = node.all_silently(requests).await.into_iter().find(is_failure);
            return match failed {
                Some(Outcome::Failed(why)) => {
                    let error = failure::reply(&why, template.namespace, node);
                    outcome_of(Refusal::Other(failure::after_other_parts(error)))
                }
                Some(error) => error,
                None => Outcome::Ran(connection.router.node.publish_attached(result)),
            };
        }
        outcome_of(Refusal::Other(Reply::error(format!(
            "ERR other clients changed the keys during each of {ATTEMPTS_MAX} attempts; nothing was changed. Give all keys \
         one part in braces, as in {{day}}:a and {{day}}:b, so that the command runs in one step"
        ))))
    })
}

async fn run_once(
    connection: &Connection,
    template: &Request,
    program: &Program,
) -> Result<Run, Outcome> {
    let node = &connection.router.node;
    let mut keys = Keys::new(rules_of(node, template.namespace));
    keys.set_notifier(node.notifier(template.namespace));
    let (mut seen, mut kept_bytes, mut has_too_large) = (BTreeMap::new(), 0, false);
    let mut unread = program.keys.clone();
    for _ in 0..READS_MAX {
        let since_ms = node.now().wall_ms;
        let read = |key: &Bytes| Request { key: key.clone(), action: Action::Fetch, ..*template };
        let (reads, mut names) = (unread.iter().map(read).collect(), unread.into_iter());
        let load = |outcome| {
            let (Outcome::Found(found), Some(key)) = (&outcome, names.next()) else {
                return Err(outcome);
            };
            let held = if found.is_too_large_to_copy() {
                has_too_large = true;
                found.omitted()
            } else if found.collection.as_ref().is_some_and(|it| it.is_large() && it.is_indexed()) {
                // The cache counts its memory already.
                found.held()
            } else {
                found.held_within(&mut kept_bytes, connection.router.settings.loaded_bytes_max)
            };
            seen.insert(key.clone(), Watched::new(0, found, since_ms));
            keys.load(key, held);
            Ok(())
        };
        node.for_each(reads, load).await?;
        match run_here(&connection.router, &program.code, &mut keys).await {
            Ok(result) => {
                return Ok(Run { seen, result, edits: keys.into_edits().collect() });
            }
            Err(Unfinished::Unread(more)) => unread = more,
            Err(Unfinished::Refused(Refusal::Omitted)) if has_too_large => {
                return Err(outcome_of(Refusal::Other(too_large_to_copy())));
            }
            Err(Unfinished::Refused(refusal)) => return Err(outcome_of(refusal)),
        }
    }
    Err(outcome_of(Refusal::Other(Reply::error(format!(
        "ERR the script found further keys in more than {READS_MAX} rounds of reading; nothing was changed"
    )))))
}

/// Whether the contents are a bitmap that is too long to be copied as a string.
pub(super) fn is_too_long(contents: &Contents) -> bool {
    moim_core::object::Bitmap::of(contents.clone())
        .is_some_and(|it| it.len() as u64 > COPIED_BYTES_MAX)
}

/// The error for a command that would have to bring too large a collection to this node.
pub(crate) fn too_large_to_copy() -> Reply {
    Reply::error(format!(
        "TOOLARGE a command on keys of several slots copies their collections, and one has more than \
         {COPIED_BYTES_MAX} bytes; nothing was changed. Give all keys one part in braces, as in {{day}}:a and {{day}}:b, \
         or copy the elements in batches"
    ))
}

/// Writes edits of one slot in one step, if the watched keys are unchanged.
async fn write_step(
    connection: &Connection,
    template: &Request,
    edits: &[Edit],
    watched: BTreeMap<Bytes, Watched>,
) -> Outcome {
    let commands = edits.iter().flat_map(commands_of).collect();
    let program = Program::of(code_of(connection, template.namespace, commands, true), watched);
    let Some(key) = program.keys.first().cloned() else {
        let no_replies = EncodedReply::of(&Reply::Array(Vec::new()), Protocol::Resp2);
        return Outcome::Ran(ProgramResult::of(no_replies));
    };
    connection
        .router
        .node
        .request_silently(Request { key, action: Action::Run(Box::new(program)), ..*template })
        .await
}

/// The commands that give a key its new value.
fn commands_of(Edit { key, value, .. }: &Edit) -> Vec<OwnedArguments> {
    match value {
        // A `siblings` namespace stores no collections, so this one is empty.
        NewValue::Collection(_) | NewValue::Deleted => vec![OwnedArguments::of(&[b"del", &**key])],
        NewValue::String(value) if value.item.flags() != 0 => {
            let expiry = Expiry::of_deadline(value.expires_ms);
            vec![moim_commands::memcached::set_command(
                key,
                &value.bytes,
                value.item,
                expiry,
                false,
            )]
        }
        NewValue::String(value) => vec![
            OwnedArguments::of(&[b"set", &**key, &value.bytes]),
            match value.expires_ms {
                0 => OwnedArguments::of(&[b"persist", &**key]),
                at_ms => OwnedArguments::of(&[b"pexpireat", &**key, at_ms.to_string().as_bytes()]),
            },
        ],
    }
}

/// The command that stores a copy of a collection, with its deadline.
pub(crate) fn restore(key: &[u8], contents: &Contents, replaces: bool) -> OwnedArguments {
    let (deadline, dump) =
        (contents.expires_ms().to_string(), payload::encode(&Content::of(contents)));
    let words = [b"restore", key, deadline.as_bytes(), &dump, b"absttl", b"replace"];
    OwnedArguments::of(&words[..words.len() - usize::from(!replaces)])
}

fn plain_write(template: &Request, edit: Edit) -> Request {
    let action = match &edit.value {
        NewValue::Collection(_) | NewValue::Deleted => Action::Delete { context: None },
        NewValue::String(value) => {
            let expiry = Expiry::of_deadline(value.expires_ms);
            Action::Put {
                value: Draft::with_item(&value.bytes, value.item.only_flags()),
                expiry,
                context: None,
            }
        }
    };
    Request { key: edit.key, action, ..*template }
}
