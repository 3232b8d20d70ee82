//! `MOIM.WATCH`: a long poll for the changes of a key or a prefix.
//!
//! One request waits at most [`WAIT_MS_MAX`], so a command with `BLOCK` asks again from the position that it has reached.

use bytes::Bytes;
use moim_commands::acl::Rights;
use moim_commands::{OwnedArguments, Reply, syntax_error};
use moim_core::clock::Hlc;
use moim_core::ring::hash_tag;
use moim_protocol::api::Action;
use moim_protocol::consistent::{Change, ChangeKind, Changes, Operation, WAIT_MS_MAX, Watch};
use moim_protocol::{Outcome, Request};

use crate::answer::mismatch;
use crate::blocking::Wait;
use crate::{Call, Connection, Decided, Route, failure};

/// The options after the key.
#[derive(Default)]
struct Options {
    after: Option<Hlc>,
    is_prefix: bool,
    /// How long to wait for a change. Zero means without a limit.
    block_ms: Option<u64>,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Self, Reply> {
        let (mut options, mut at) = (Self::default(), 2);
        while at < call.len() {
            let has_value = at + 1 < call.len();
            if call.is(at, "PREFIX") {
                options.is_prefix = true;
            } else if call.is(at, "AFTER") && has_value {
                at += 1;
                options.after = Some(stamp(&call.text(at))?);
            } else if call.is(at, "BLOCK") && has_value {
                at += 1;
                let block_ms = u64::try_from(call.integer(at)?);
                options.block_ms =
                    Some(block_ms.map_err(|_negative| Reply::error("ERR timeout is negative"))?);
            } else {
                return Err(syntax_error());
            }
            at += 1;
        }
        Ok(options)
    }
}

fn stamp(text: &str) -> Result<Hlc, Reply> {
    text.parse().map(Hlc::from_u64).map_err(|_invalid| {
        Reply::error(
            "ERR AFTER needs a stamp: pass the position that MOIM.WATCH returned, or the last number of a token",
        )
    })
}

/// A command in progress.
struct Watcher {
    connection: Connection,
    command: OwnedArguments,
    /// A template request with the namespace and the key.
    template: Request,
    is_prefix: bool,
}

pub(crate) fn watch(call: &Call<'_>) -> Decided {
    let Options { after, is_prefix, block_ms } = Options::parse(call)?;
    super::require(call)?;
    let (key, node) = (call.arguments.bytes(1), &call.router().node);
    let template = Request { key, ..call.connection.request(&[], Action::Get) };
    let has_tag = hash_tag(&template.key).len() < template.key.len();
    if is_prefix && !has_tag && node.only_slot(template.namespace).is_none() {
        let error = b"CROSSSLOT the keys with this prefix may be in several slots, whose changes have no common \
            order; the prefix must include both braces of a hash tag";
        return Err(failure::with_slot_remedy(error, template.namespace, node));
    }
    let (connection, command) = (call.connection.clone(), OwnedArguments::copy(call.arguments));
    let watcher = Watcher { connection, command, template, is_prefix };
    Ok(Route::Task(Box::pin(async move {
        watcher.run(after, block_ms).await.map_or_else(|error| error, reply)
    })))
}

impl Watcher {
    async fn run(&self, after: Option<Hlc>, block_ms: Option<u64>) -> Result<Changes, Reply> {
        let deadline = block_ms.and_then(|block_ms| self.connection.router.node.deadline(block_ms));
        let mut found = self.ask(after, 0).await?;
        if block_ms.is_none() || !found.changes.is_empty() {
            return Ok(found);
        }
        let wait = Wait::new(&self.connection, &[], 2 * self.command.weight(), deadline)?;
        while found.changes.is_empty() {
            let next = self.ask(Some(found.position), WAIT_MS_MAX);
            found = match wait.until(self.command.borrow(), next).await {
                Ok(answer) => answer?,
                Err(Reply::NullArray) => break,
                Err(interruption) => return Err(interruption),
            };
        }
        Ok(found)
    }

    /// Returns the changes after a position that the connection's user may read.
    async fn ask(&self, after: Option<Hlc>, wait_ms: u32) -> Result<Changes, Reply> {
        let watch = Watch { after, is_prefix: self.is_prefix, wait_ms };
        let action = Action::Consistent(Box::new(Operation::Changes(watch)));
        // The request may outlive the command, so it must not change the connection's tokens.
        let node = &self.connection.router.node;
        let mut found = match node.request(Request { action, ..self.template.clone() }).await {
            Outcome::Changes(found) => found,
            Outcome::Failed(why) => {
                return Err(failure::reply(&why, self.template.namespace, node));
            }
            _ => return Err(mismatch()),
        };
        if let Some(permissions) = self.connection.client.permissions() {
            let command = crate::table::named(b"moim.watch", None).ok_or_else(mismatch)?;
            found.changes.retain(|change| {
                permissions.rule_sets().any(|set| {
                    set.check_command(command, &self.template.key).is_ok()
                        && set.check_key(&change.key, Rights::READ).is_ok()
                })
            });
        }
        Ok(found)
    }
}

fn reply(Changes { changes, position }: Changes) -> Reply {
    let decimal = |stamp: Hlc| Reply::text(stamp.as_u64().to_string());
    let entry = |Change { stamp, key, kind }| {
        let (word, value): (_, Option<Bytes>) = match kind {
            ChangeKind::Set(value) => ("set", Some(value)),
            ChangeKind::Collection => ("change", None),
            ChangeKind::Deleted => ("del", None),
            ChangeKind::Expired => ("expired", None),
        };
        Reply::Array(vec![decimal(stamp), Reply::Bulk(key), Reply::word(word), Reply::value(value)])
    };
    Reply::Array(vec![decimal(position), Reply::Array(changes.into_iter().map(entry).collect())])
}
