//! Translates simulated requests into programs of Redis commands, and the programs' replies back
//! into answers for the history.
//!
//! An edit of one key is sent as a command. Some `SET`s are sent as [`Action::Update`], as version 0.7.0 can send them.

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{OwnedArguments, split_array};
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry, Failure};
use moim_protocol::program::Program;
use moim_protocol::update::{self, Condition, Update};

use crate::edit::{Edit, EditError, Reply};
use crate::step::text_of;

/// The action for an edit. The request's number decides its form, so that no random number is drawn for it.
pub(super) fn action_of(edit: Edit, key: &str, operation: u64) -> Action {
    let program = |words: &[&[u8]]| Program::of(Code::single(OwnedArguments::of(words)), []);
    let (name, rest) = command_of(&edit);
    let words = [name.as_bytes(), key.as_bytes()].into_iter().chain(rest.iter().map(|it| &**it));
    let command = program(&words.collect::<Vec<_>>());
    match (operation % 5, edit) {
        (0, Edit::Set { value, expiry, condition }) => {
            Action::Update(Update::Set { value, expiry, condition })
        }
        (1, _) => Action::Pipeline(vec![command, program(&[b"strlen", key.as_bytes()])]),
        _ => Action::Run(Box::new(command)),
    }
}

/// A pipeline that reads a key and then deletes it. In a transaction, the deletion would depend on the read.
pub(super) fn get_and_delete(key: &str) -> Action {
    let program = |name| Program::of(Code::single(OwnedArguments::of(&[name, key])), []);
    Action::Pipeline(vec![program("get"), program("del")])
}

/// The name of an edit's command, and its arguments after the key.
fn command_of(edit: &Edit) -> (&'static str, Vec<Bytes>) {
    let number = |number: &dyn ToString| Bytes::from(number.to_string());
    match edit {
        Edit::Set { value, expiry: expiry @ (None | Some(Expiry::Default)), condition } => {
            let condition = match condition {
                Condition::Always => None,
                Condition::IfMissing => Some("nx"),
                Condition::IfPresent => Some("xx"),
            };
            let options = [Some("get"), condition, expiry.is_none().then_some("keepttl")];
            let options = options.into_iter().flatten().map(Bytes::from);
            ("set", std::iter::once(value.clone()).chain(options).collect())
        }
        Edit::Delete => ("del", vec![]),
        Edit::Take => ("getdel", vec![]),
        Edit::Append(tail) => ("append", vec![tail.clone()]),
        Edit::SetRange { offset, patch } => ("setrange", vec![number(offset), patch.clone()]),
        Edit::Add(amount) => ("incrby", vec![number(amount)]),
        Edit::Expire(Expiry::Never) => ("persist", vec![]),
        Edit::Expire(Expiry::At(at_ms)) => ("pexpireat", vec![number(at_ms)]),
        Edit::GetAndExpire(Expiry::At(at_ms)) => ("getex", vec!["pxat".into(), number(at_ms)]),
        other => unreachable!("no client asks for {other:?}"),
    }
}

/// The reply to an edit, in whichever form it was sent. Returns `None` if the request has failed.
pub(super) fn reply_of(edit: &Edit, outcome: &Outcome) -> Option<Result<Reply, EditError>> {
    let reply = match outcome {
        Outcome::Pipeline(outcomes) => return reply_of(edit, outcomes.first()?),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => reply.as_bytes(),
        Outcome::Updated(update::Reply::Set { applied, previous }) => {
            return Some(Ok(Reply::Set { applied: *applied, previous: previous.clone() }));
        }
        _ => return None,
    };
    let text = text_of(reply);
    Some(Ok(match (edit, reply[0]) {
        (_, b'-') => return Some(Err(error_of(reply))),
        (_, b':') => {
            let number = text.and_then(|text| moim_commands::number::integer(&text));
            Reply::Integer(number.expect("an integer reply has a number"))
        }
        (Edit::Set { condition, .. }, _) => {
            let applied = match condition {
                Condition::Always => true,
                Condition::IfMissing => text.is_none(),
                Condition::IfPresent => text.is_some(),
            };
            Reply::Set { applied, previous: text }
        }
        _ => Reply::Value(text),
    }))
}

fn error_of(reply: &[u8]) -> EditError {
    match reply {
        b"-ERR value is not an integer or out of range\r\n" => EditError::NotAnInteger,
        b"-ERR increment or decrement would overflow\r\n" => EditError::Overflow,
        _ => panic!("no edit fails with {}", reply.escape_ascii()),
    }
}

/// The replies of a program or pipeline, as in [`crate::history::Answer::Ran`]; `None` if the request failed as a whole.
pub(super) fn replies_of(outcome: &Outcome) -> Option<Vec<Option<Vec<String>>>> {
    let show =
        |reply: &Bytes| String::from_utf8_lossy(&text_of(reply).unwrap_or_default()).into_owned();
    match outcome {
        Outcome::Pipeline(outcomes) => {
            let replies = outcomes.iter().map(|outcome| replies_of(outcome)?.pop());
            replies.collect()
        }
        Outcome::Failed(Failure::TooLarge { .. }) => Some(vec![None]),
        Outcome::Ran(ProgramResult::Done { reply, .. }) if reply.is_error() => Some(vec![None]),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => {
            let reply = reply.as_bytes();
            let elements = split_array(reply).unwrap_or_else(|| vec![reply.clone()]);
            Some(vec![Some(elements.iter().map(show).collect())])
        }
        _ => None,
    }
}
