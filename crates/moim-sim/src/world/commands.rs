//! Translates simulated requests into programs of Redis commands, and the programs' replies back
//! into answers for the history.
//!
//! Most updates of one key are sent as commands. Some are sent as [`Action::Update`], as nodes of
//! older releases do.

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{OwnedArguments, split_array};
use moim_node::Outcome;
use moim_node::api::{Action, Expiry, Failure};
use moim_node::program::Program;
use moim_node::update::{Condition, Reply, Update, UpdateError};

use crate::step::text_of;

/// The action for an update. The request's number decides its form, so that no random number is drawn for it.
pub(super) fn action_of(update: Update, key: &str, operation: u64) -> Action {
    let program = |words: &[&[u8]]| Program::of(Code::single(OwnedArguments::of(words)), []);
    let (name, rest) = command_of(&update);
    let words = [name.as_bytes(), key.as_bytes()].into_iter().chain(rest.iter().map(|it| &**it));
    let edit = program(&words.collect::<Vec<_>>());
    match operation % 5 {
        0 => Action::Update(update),
        1 => Action::Pipeline(vec![edit, program(&[b"strlen", key.as_bytes()])]),
        _ => Action::Run(Box::new(edit)),
    }
}

/// The name of the command that does the same as an update, and its arguments after the key.
fn command_of(update: &Update) -> (&'static str, Vec<Bytes>) {
    let number = |number: &dyn ToString| Bytes::from(number.to_string());
    match update {
        Update::Set { value, expiry: expiry @ (None | Some(Expiry::Default)), condition } => {
            let condition = match condition {
                Condition::Always => None,
                Condition::IfMissing => Some("nx"),
                Condition::IfPresent => Some("xx"),
            };
            let options = [Some("get"), condition, expiry.is_none().then_some("keepttl")];
            let options = options.into_iter().flatten().map(Bytes::from);
            ("set", std::iter::once(value.clone()).chain(options).collect())
        }
        Update::Delete => ("del", vec![]),
        Update::Take => ("getdel", vec![]),
        Update::Append(tail) => ("append", vec![tail.clone()]),
        Update::SetRange { offset, patch } => ("setrange", vec![number(offset), patch.clone()]),
        Update::Add(amount) => ("incrby", vec![number(amount)]),
        Update::Expire { expiry: Expiry::Never, .. } => ("persist", vec![]),
        Update::Expire { expiry: Expiry::At(at_ms), .. } => ("pexpireat", vec![number(at_ms)]),
        Update::GetAndExpire(Expiry::At(at_ms)) => ("getex", vec!["pxat".into(), number(at_ms)]),
        other => unreachable!("no client asks for {other:?}"),
    }
}

/// The outcome of an update, in whichever form it was sent.
pub(super) fn outcome_of(update: &Update, outcome: Outcome) -> Outcome {
    let reply = match outcome {
        Outcome::Pipeline(mut outcomes) => return outcome_of(update, outcomes.swap_remove(0)),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => reply.as_bytes().clone(),
        other => return other,
    };
    let text = text_of(&reply);
    Outcome::Updated(match (update, reply[0]) {
        (_, b'-') => return Outcome::Failed(Failure::Update(error_of(&reply))),
        // `DEL` does not return the value.
        (Update::Delete, _) => Reply::Value(None),
        (_, b':') => {
            let number = text.and_then(|text| moim_commands::number::integer(&text));
            Reply::Integer(number.expect("an integer reply has a number"))
        }
        (Update::Set { condition, .. }, _) => {
            let applied = match condition {
                Condition::Always => true,
                Condition::IfMissing => text.is_none(),
                Condition::IfPresent => text.is_some(),
            };
            Reply::Set { applied, previous: text }
        }
        _ => Reply::Value(text),
    })
}

fn error_of(reply: &[u8]) -> UpdateError {
    let is_it = |error: &UpdateError| reply == format!("-ERR {error}\r\n").as_bytes();
    let error = [UpdateError::NotAnInteger, UpdateError::Overflow].into_iter().find(is_it);
    error.unwrap_or_else(|| panic!("no update fails with {}", reply.escape_ascii()))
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
