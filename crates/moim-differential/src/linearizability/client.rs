//! One client of a round: it sends requests and records the operations.

use std::sync::atomic::{AtomicU64, Ordering};

use super::history::{Action, Form, Operation};
use super::model::{Call, KEYS};
use super::workload::Request;
use crate::resp::{self, Bytes, Connection, Reply, words};

pub(super) struct Client<'a> {
    pub(super) connection: Connection,
    /// The start of every key name.
    pub(super) prefix: &'a str,
    pub(super) clock: &'a AtomicU64,
    pub(super) operations: Vec<Operation>,
}

impl Client<'_> {
    /// Sends a request. Fails with a description if the reply has the wrong structure.
    pub(super) fn send(&mut self, request: &Request) -> Result<(), String> {
        let Request { form, watched, calls } = request;
        if !watched.is_empty() {
            let keys = watched.iter().map(|key| self.key(*key));
            let watch = [words("WATCH"), keys.collect()].concat();
            self.record(&[watch], |reply| {
                (*reply == Reply::status("OK")).then(|| Action::Watch(watched.clone()))
            })?;
        }
        let commands = calls.iter().map(|call| call.arguments(self.prefix));
        let commands: Vec<_> = match form {
            Form::Command => commands.collect(),
            Form::Transaction => {
                [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]).collect()
            }
            Form::Script => vec![self.script(calls)],
        };
        self.record(&commands, |reply| {
            if !watched.is_empty() && *reply == Reply::Line(b'*', "-1".into()) {
                return Some(Action::Aborted(watched.clone()));
            }
            let replies = if *form == Form::Command {
                std::slice::from_ref(reply)
            } else {
                reply.as_items()?
            };
            (replies.len() == calls.len()).then(|| {
                let calls = calls.iter().cloned().zip(replies.iter().cloned().map(Some)).collect();
                Action::Run { form: *form, watched: watched.clone(), calls }
            })
        })
    }

    /// Sends a pipeline as one operation. `interpret` receives the reply to the last command.
    fn record(
        &mut self,
        commands: &[Vec<Bytes>],
        interpret: impl FnOnce(&Reply) -> Option<Action>,
    ) -> Result<(), String> {
        let start = self.clock.fetch_add(1, Ordering::SeqCst);
        let reply = self.connection.pipeline(commands).pop().expect("a request has a command");
        let end = self.clock.fetch_add(1, Ordering::SeqCst);
        let action = interpret(&reply).ok_or_else(|| {
            let commands: Vec<_> = commands.iter().map(|command| resp::show(command)).collect();
            format!("  {} -> {reply}", commands.join("; "))
        })?;
        self.operations.push(Operation { start, end, action });
        Ok(())
    }

    fn key(&self, key: usize) -> Bytes {
        format!("{}{key}", self.prefix).into()
    }

    /// Builds a script that makes the calls. Integers that Lua's numbers cannot hold exactly are
    /// far longer than the values of a round.
    fn script(&self, calls: &[Call]) -> Vec<Bytes> {
        let expression = |call: &Call| {
            let arguments = call.arguments(self.prefix).into_iter();
            let quoted: Vec<_> =
                arguments.map(|word| format!("'{}'", word.escape_ascii())).collect();
            format!("redis.pcall({})", quoted.join(", "))
        };
        let text =
            format!("return {{{}}}", calls.iter().map(expression).collect::<Vec<_>>().join(", "));
        let head = vec!["EVAL".into(), text.into(), KEYS.len().to_string().into()];
        [head, KEYS.map(|key| self.key(key)).collect()].concat()
    }
}
