//! `XREAD` and `XREADGROUP` that wait, or whose keys are in several slots.
//!
//! Their function in [`moim_commands`] never waits, so this module calls it until it returns entries. The first attempt
//! reads all keys: in one step if they share a scope, and otherwise one after the other. It also replaces each `$` by an
//! id. Later attempts read all keys if they share a scope, and otherwise only a key that may have changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::streams::Read;
use moim_commands::{EncodedReply, OwnedArguments, Reply};
use moim_protocol::Request;
use moim_protocol::api::Action;

use crate::blocking::pop::check_key_count;
use crate::blocking::{Finding, Wait, WaitedKey};
use crate::failure::{is_brief, is_in_doubt};
use crate::{Call, Connection, Decided, Plan, Route, consistent, route};

/// Once a reply has this many bytes, streams of further slots are left for the client's next call.
const GATHERED_BYTES_MAX: usize = 16 << 20;

/// A read in progress.
struct Reading {
    connection: Connection,
    command: OwnedArguments,
    /// A template request with the namespace and the levels.
    template: Request,
    /// The positions of the keys among the arguments.
    places: Range<usize>,
    /// The id for each key.
    ids: Vec<Bytes>,
    /// The group of `XREADGROUP`.
    group: Option<Bytes>,
    claim_idle_ms: Option<u64>,
    is_one_program: bool,
    may_wait: bool,
}

pub(crate) fn read(call: &Call<'_>) -> Decided {
    let Call { arguments, connection, .. } = *call;
    let read = Read::parse(arguments)?;
    let timeout_ms = read.timeout_ms.filter(|_| !connection.is_executing_transaction());
    let template = connection.request(&[], Action::Get);
    let lane = |at| connection.scope_of(template.namespace, call.get(at));
    let is_one_program = read.keys.clone().all(|at| lane(at) == lane(read.keys.start));
    consistent::check_one_slot(call, is_one_program)?;
    if timeout_ms.is_none() && (is_one_program || read.member.is_none()) {
        return route::run(call);
    }
    check_key_count(read.keys.len())?;
    let mut reading = Reading {
        connection: connection.clone(),
        command: OwnedArguments::copy(arguments),
        template,
        ids: arguments.skip(read.keys.end).map(Bytes::copy_from_slice).collect(),
        places: read.keys,
        claim_idle_ms: read.claim_idle_ms,
        group: read.member.map(|(group, _)| Bytes::copy_from_slice(group)),
        is_one_program,
        may_wait: timeout_ms.is_some(),
    };
    let deadline = timeout_ms.and_then(|timeout_ms| call.router().node.deadline(timeout_ms));
    Ok(Route::Task(Box::pin(async move { reading.run(deadline).await.unwrap_or_else(|end| end) })))
}

impl Reading {
    async fn run(&mut self, deadline: Option<Duration>) -> Result<Reply, Reply> {
        if !self.may_wait {
            return Ok(self.attempt_on_all().await.unwrap_or(Reply::NullArray));
        }
        let mut is_first = true;
        loop {
            if let Some(reply) = self.wait(deadline, std::mem::take(&mut is_first)).await? {
                return Ok(reply);
            }
            self.template.namespace = self.connection.session.borrow().namespace;
        }
    }

    /// Returns `None` if the database has got other keys.
    async fn wait(
        &mut self,
        deadline: Option<Duration>,
        is_first: bool,
    ) -> Result<Option<Reply>, Reply> {
        // A key may be named twice, with different ids.
        let mut indexes = BTreeMap::<WaitedKey, Vec<usize>>::new();
        for index in 0..self.ids.len() {
            let mut key = WaitedKey::new(self.template.namespace, self.key(index));
            key.group.clone_from(&self.group);
            key.claim_idle_ms = self.claim_idle_ms;
            indexes.entry(key).or_default().push(index);
        }
        let (connection, keys) =
            (self.connection.clone(), indexes.keys().cloned().collect::<Vec<_>>());
        // The wake-up can arrive before the reply to the attempt that asked for it.
        let wait = Wait::new(&connection, &keys, 2 * self.command.weight(), deadline);
        if is_first && let Some(reply) = self.attempt_on_all().await {
            return Ok(Some(reply));
        }
        let wait = wait?;
        if !is_first {
            wait.probe_keys();
        }
        // A group has no entry for its other consumers either. The other readers of a key may have other ids.
        let finding = if self.group.is_some() { Finding::Empty } else { Finding::MaybeMore };
        loop {
            let woken = wait.next_turns(self.command.borrow()).await?;
            if woken.is_empty() {
                return Ok(None);
            }
            if self.is_one_program && keys.len() > 1 {
                match self.attempt_on_all().await {
                    Some(reply) if self.ends_wait(&reply) => return Ok(Some(reply)),
                    // One key that has another type or is unavailable must not block the others.
                    Some(_) => {}
                    None => {
                        for key in woken {
                            wait.end_turn(key, finding);
                        }
                        continue;
                    }
                }
            }
            match self.attempt(&indexes[woken[0]]).await {
                Some(reply) if self.ends_wait(&reply) => return Ok(Some(reply)),
                // After a failure, the next probe brings a turn.
                _ => wait.end_turn(woken[0], finding),
            }
        }
    }

    /// Whether the reply to a later attempt goes to the client.
    fn ends_wait(&self, reply: &Reply) -> bool {
        if self.group.is_some() {
            return !is_brief(reply);
        }
        // An `XREAD` changes nothing, so it can be repeated after a failure. As in Redis, it also goes on waiting if its
        // key gets a value of another type.
        !is_brief(reply) && !is_in_doubt(reply) && !reply.has_code(&["WRONGTYPE"])
    }

    async fn attempt_on_all(&mut self) -> Option<Reply> {
        let all: Vec<_> = (0..self.ids.len()).collect();
        if self.is_one_program {
            return self.attempt(&all).await;
        }
        // A command that is rejected must deliver nothing, so all keys are checked first.
        for &index in &all {
            if self.would_fail(index).await
                && let Some(reply) = self.attempt(&[index]).await
            {
                return Some(reply);
            }
        }
        let (mut sections, mut bytes) = (Vec::new(), 0);
        for index in all {
            match self.attempt(&[index]).await {
                None => {}
                Some(Reply::Encoded(section)) if !section.is_error() => {
                    bytes += section.as_bytes().len();
                    sections.push(section);
                }
                // Entries that were delivered must reach the consumer. Its next call meets the error.
                Some(_) if self.group.is_some() && !sections.is_empty() => break,
                Some(error) => return Some(error),
            }
            if bytes >= GATHERED_BYTES_MAX {
                break;
            }
        }
        EncodedReply::concat(&sections).map(Reply::Encoded)
    }

    /// Whether one key, its group or its id is invalid.
    async fn would_fail(&self, index: usize) -> bool {
        let read = Read::parse(self.command.borrow());
        if !read.is_ok_and(|read| read.accepts_id(&self.ids[index])) {
            return true;
        }
        let check = match &self.group {
            Some(group) => {
                OwnedArguments::of(&[b"xpending", self.key(index), group, b"-", b"+", b"0"])
            }
            None => OwnedArguments::of(&[b"xlen", self.key(index)]),
        };
        let reply =
            Plan::command(&self.connection, &self.template, check).run(&self.connection).await;
        reply.has_code(&["NOGROUP", "WRONGTYPE"])
    }

    /// Reads the keys with these indexes, which share a scope. Returns `None` if they have nothing.
    async fn attempt(&mut self, indexes: &[usize]) -> Option<Reply> {
        let options = self.command.borrow().skip(0).take(self.places.start);
        let keys = indexes.iter().map(|&index| self.key(index));
        let words = options.chain(keys).chain(indexes.iter().map(|&index| &*self.ids[index]));
        let plan = Plan::command(&self.connection, &self.template, OwnedArguments::gather(words));
        let plan = if self.may_wait { plan.wanting_wake_up() } else { plan };
        match plan.run(&self.connection).await {
            Reply::Encoded(ref reply) if let Some(status) = reply.status() => {
                let ids = status.trim_ascii_end().split(|&byte| byte == b' ');
                for (&index, id) in indexes.iter().zip(ids) {
                    self.ids[index] = Bytes::copy_from_slice(id);
                }
                None
            }
            reply if reply.is_null() => None,
            reply => Some(reply),
        }
    }

    fn key(&self, index: usize) -> &[u8] {
        self.command.borrow().get(self.places.start + index)
    }
}
