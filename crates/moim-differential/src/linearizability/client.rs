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
    /// Sends requests in one write. Only the first may watch keys. Fails with a description if a reply has the wrong structure.
    pub(super) fn send(&mut self, pipeline: &[Request]) -> Result<(), String> {
        let watched = &pipeline[0].watched;
        if !watched.is_empty() {
            let keys = watched.iter().map(|key| self.key(*key));
            let watch = [words("WATCH"), keys.collect()].concat();
            self.record(&[vec![watch]], |_, reply| {
                (*reply == Reply::status("OK")).then(|| Action::Watch(watched.clone()))
            })?;
        }
        let operations: Vec<_> = pipeline.iter().map(|request| self.commands(request)).collect();
        self.record(&operations, |at, reply| {
            let Request { form, watched, calls } = &pipeline[at];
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

    fn commands(&self, Request { form, calls, .. }: &Request) -> Vec<Vec<Bytes>> {
        let commands = calls.iter().map(|call| call.arguments(self.prefix));
        match form {
            Form::Command => commands.collect(),
            Form::Transaction => {
                [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]).collect()
            }
            Form::Script => vec![self.script(calls)],
        }
    }

    /// Sends the commands of several operations. `interpret` receives the position and the last reply of each operation.
    fn record(
        &mut self,
        operations: &[Vec<Vec<Bytes>>],
        interpret: impl Fn(usize, &Reply) -> Option<Action>,
    ) -> Result<(), String> {
        let start = self.clock.fetch_add(1, Ordering::SeqCst);
        let mut replies = self.connection.pipeline(&operations.concat()).into_iter();
        let end = self.clock.fetch_add(1, Ordering::SeqCst);
        for (at, commands) in operations.iter().enumerate() {
            let reply = replies.nth(commands.len() - 1).expect("each command has a reply");
            let action = interpret(at, &reply).ok_or_else(|| {
                let commands: Vec<_> = commands.iter().map(|command| resp::show(command)).collect();
                format!("  {} -> {reply}", commands.join("; "))
            })?;
            self.operations.push(Operation { start, end, action });
        }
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
