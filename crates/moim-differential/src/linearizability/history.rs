//! A record of what concurrent clients sent and received, and its projection onto one key.

use std::fmt;

use super::model::{Call, Key};
use crate::resp::{self, Reply};

/// The operations of each client, in the order in which the client sent them.
pub(super) type History = Vec<Vec<Operation>>;

#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// Ticks of a counter that all clients share, taken before the request and after the reply.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) action: Action,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Commands that take effect in one step. The reply is `None` if it cannot be checked.
    Run {
        form: Form,
        watched: Vec<Key>,
        calls: Vec<(Call, Option<Reply>)>,
    },
    Watch(Vec<Key>),
    /// An `EXEC` that returned nil while the client watched these keys.
    Aborted(Vec<Key>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Command,
    Transaction,
    Script,
}

impl Operation {
    /// The operations of one pipeline share their times, but do not overlap.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.start != other.start && self.start < other.end && other.start < self.end
    }

    /// Returns the part of the operation that concerns one key.
    fn project(&self, key: Key) -> Option<Self> {
        let only_key = |keys: &[Key]| Vec::from_iter(keys.contains(&key).then_some(key));
        let action = match &self.action {
            Action::Watch(keys) => keys.contains(&key).then(|| Action::Watch(vec![key]))?,
            Action::Aborted(keys) => {
                assert!(
                    keys.len() == 1,
                    "an abort can be checked per key only for one watched key"
                );
                keys.contains(&key).then(|| Action::Aborted(vec![key]))?
            }
            Action::Run { form, watched, calls } => {
                let watched = only_key(watched);
                let calls: Vec<_> = calls
                    .iter()
                    .filter_map(|(call, reply)| project(call, reply.as_ref(), key))
                    .collect();
                (!calls.is_empty() || !watched.is_empty()).then_some(Action::Run {
                    form: *form,
                    watched,
                    calls,
                })?
            }
        };
        Some(Self { action, ..*self })
    }
}

/// Returns the operations on one key.
pub(super) fn of_key(history: &History, key: Key) -> History {
    let project =
        |client: &Vec<Operation>| client.iter().filter_map(|it| it.project(key)).collect();
    history.iter().map(project).collect()
}

fn project(call: &Call, reply: Option<&Reply>, key: Key) -> Option<(Call, Option<Reply>)> {
    let whole = || (call.clone(), reply.cloned());
    match call {
        Call::MGet(keys) => {
            let index = keys.iter().position(|other| *other == key)?;
            let only_item = |all: &Reply| {
                let item = all.as_items().and_then(|items| items.get(index));
                item.map_or_else(|| all.clone(), |item| Reply::Aggregate(b'*', vec![item.clone()]))
            };
            Some((Call::MGet(vec![key]), reply.map(only_item)))
        }
        Call::MSet(keys, value) => {
            keys.contains(&key).then(|| (Call::MSet(vec![key], *value), reply.cloned()))
        }
        // The count of several keys says nothing certain about one of them.
        Call::Del(keys) if keys.len() > 1 => {
            let error = reply.filter(|reply| reply.as_integer().is_none());
            keys.contains(&key).then(|| (Call::Del(vec![key]), error.cloned()))
        }
        Call::Get(other) | Call::Strlen(other) | Call::Change(other, ..) => {
            (*other == key).then(whole)
        }
        Call::Exists(keys) if keys.len() == 1 => (keys[0] == key).then(whole),
        Call::Exists(_)
        | Call::MSetNx(..)
        | Call::Rename(..)
        | Call::RenameNx(..)
        | Call::Copy(..)
        | Call::LMove(..)
        | Call::BitOr(..) => {
            panic!("the effect of {call:?} on one key depends on the others")
        }
        _ => call.written_keys().contains(&key).then(whole),
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "[{:>3}, {:>3}] ", self.start, self.end)?;
        match &self.action {
            Action::Watch(keys) => write!(out, "WATCH of the keys {keys:?}"),
            Action::Aborted(_) => write!(out, "EXEC -> nil"),
            Action::Run { form, watched, calls } => {
                let show = |(call, reply): &(Call, Option<Reply>)| {
                    let reply = reply.as_ref().map_or_else(|| "(any)".to_owned(), Reply::to_string);
                    format!("{} -> {reply}", resp::show(&call.arguments("k")))
                };
                let label = match form {
                    Form::Command => "",
                    Form::Transaction if watched.is_empty() => "transaction: ",
                    Form::Transaction => "watched transaction: ",
                    Form::Script => "script: ",
                };
                write!(out, "{label}{}", calls.iter().map(show).collect::<Vec<_>>().join("; "))
            }
        }
    }
}
