//! Turns an outcome of the node into a reply. A [`Shape`] says what the command asked for.

use moim_commands::program::{ProgramResult, Unfinished, is_cross_slot, reply_too_large};
use moim_commands::{Keys, OwnedArguments, Refusal, Reply, Value, wrong_type};
use moim_core::NamespaceId;
use moim_core::object::Version;
use moim_core::object::paged::Allowance;
use moim_protocol::Outcome;
use moim_protocol::api::{Failure, Found};
use moim_protocol::outcome::outcome_of;

use crate::{LocalNode, Plan, Router, failure};

/// The form of reply that a command needs.
#[derive(Debug)]
pub enum Shape {
    /// The string, or null. A collection is an error.
    Value,
    /// Like [`Self::Value`], for one key of `MGET`. A collection is null too.
    StringOrNull,
    /// `OK` for a write.
    Ok,
    /// The result of running this command on the key that was read.
    Read(OwnedArguments),
    /// The reply of a program.
    Program,
    /// The reply of a program for `MGET`. Its hits and misses are counted.
    Values,
    /// The reply of a program that may have to be sent again.
    Plan(Box<Plan>),
    /// The client's protocol builds the reply.
    Custom(Box<dyn CustomShape>),
}

/// A reply in a format that the router does not know, such as Memcached's.
pub trait CustomShape: std::fmt::Debug {
    /// The reply to the request's outcome.
    fn reply(&self, outcome: Outcome, namespace: NamespaceId, node: &LocalNode) -> Reply;

    /// Whether the shape implements [`Self::reply_to_string`]. Its plain reads can then share a request.
    fn needs_only_string(&self) -> bool {
        false
    }

    /// The reply to a plain read that has found this string, or none.
    fn reply_to_string(&self, _value: Option<Value>) -> Reply {
        mismatch()
    }

    /// The command that does the same as a plain read or write. With it, the request can travel in a batch.
    fn command(&self, _key: &[u8], _value: &[u8]) -> Option<OwnedArguments> {
        None
    }
}

impl Shape {
    /// Whether the reply to a plain read depends only on the key's string.
    #[inline]
    pub(crate) fn needs_only_string(&self) -> bool {
        matches!(self, Self::Value | Self::StringOrNull)
            || matches!(self, Self::Custom(shape) if shape.needs_only_string())
    }

    /// Whether the reply is that of `MGET`.
    pub(crate) fn has_values(&self) -> bool {
        matches!(self, Self::Values) || matches!(self, Self::Plan(plan) if plan.is_command("mget"))
    }

    /// The reply to an outcome of a request in `namespace`.
    pub(crate) fn reply(
        &self,
        outcome: Outcome,
        namespace: NamespaceId,
        node: &LocalNode,
    ) -> Reply {
        let failed = |failure| failure::reply(&failure, namespace, node);
        match (self, outcome) {
            (Self::Custom(shape), Outcome::Found(mut found)) if found.is_bitmap() => {
                found.join_blocks();
                if found.is_bitmap() {
                    return Reply::error(
                        "TOOLARGE a command may read 16 MiB of a bitmap as a string. Read it in parts with GETRANGE",
                    );
                }
                shape.reply(Outcome::Found(found), namespace, node)
            }
            (Self::Custom(shape), outcome) => shape.reply(outcome, namespace, node),
            (Self::Value, Outcome::Found(found)) if found.collection.is_some() => wrong_type(),
            (Self::StringOrNull, Outcome::Found(found)) if found.collection.is_some() => {
                Reply::Null
            }
            (Self::StringOrNull, Outcome::Ran(ProgramResult::Done { reply, .. }))
                if reply.has_code("WRONGTYPE") =>
            {
                Reply::Null
            }
            (Self::Value | Self::StringOrNull, Outcome::Found(found)) => single(found)
                .map_or_else(failed, |it| {
                    Reply::value(it.as_ref().and_then(Version::value).cloned())
                }),
            (Self::Ok, Outcome::Written { .. }) => Reply::OK,
            (_, Outcome::Failed(failure)) => failed(failure),
            (_, Outcome::Ran(ProgramResult::Needs(_))) => mismatch(),
            (_, Outcome::Ran(ProgramResult::WatchedKeyChanged)) => Reply::NullArray,
            (_, Outcome::Ran(ProgramResult::Done { reply, .. })) => {
                match reply.error_text().filter(|error| is_cross_slot(error)) {
                    Some(error) => failure::with_script_remedy(error, namespace, node),
                    None => Reply::Encoded(reply),
                }
            }
            (_, other) => {
                debug_assert!(false, "the node answered {other:?} to a request for {self:?}");
                mismatch()
            }
        }
    }
}

/// A read that loads more bytes of pages runs in a step, which shares its limit with other steps.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// Runs a command that reads one key on the result of a quorum read. Returns `None` if the command needs elements that this node
/// cannot read at once. The group's leader must then run it.
pub(crate) fn read(
    command: &OwnedArguments,
    found: &Found,
    router: &Router,
) -> Option<Result<Reply, Outcome>> {
    let arguments = command.borrow();
    let Some(row) = moim_commands::table::find(arguments) else { return Some(Ok(mismatch())) };
    let bytes_max = router.settings.output_bytes_max;
    let limited =
        |reply: Reply| if reply.weight() > bytes_max { reply_too_large(bytes_max) } else { reply };
    if let Some(reply) = found.collection.as_ref().and_then(|it| row.read_encoded(it, arguments)) {
        return Some(Ok(limited(reply)));
    }
    let (mut keys, name) = (Keys::default(), row.looked_up(arguments));
    // A step may have extended a field since the read began.
    let mut wall_ms = if found.begun_ms > 0 { found.begun_ms } else { router.node.now().wall_ms };
    let run = || {
        for at in row.key_places(arguments) {
            let held = found.held_for(name);
            // The key was live when the read began, and a step may have extended it since.
            wall_ms = wall_ms.min(held.expires_ms().wrapping_sub(1));
            keys.load(arguments.bytes(at), held);
        }
        keys.begin(wall_ms);
        keys.seed(router.draw());
        row.call(&mut keys, arguments)
    };
    let reply = Allowance::deferring(PAGE_BYTES_MAX).attempt(run).ok()?;
    Some(match keys.end() {
        Err(Unfinished::Refused(Refusal::Omitted)) => return None,
        Ok(()) => Ok(limited(reply)),
        Err(Unfinished::Refused(refusal)) => Err(outcome_of(refusal)),
        Err(Unfinished::Unread(_)) => Ok(mismatch()),
    })
}

/// The error for an outcome that does not match its request.
pub fn mismatch() -> Reply {
    Reply::error("ERR the node's answer does not match the request; please report this")
}

/// Returns the live version, if there is one. Several live versions are a conflict.
pub fn single(mut found: Found) -> Result<Option<Version>, Failure> {
    match found.versions.len() {
        0 | 1 => Ok(found.versions.pop()),
        several => Err(Failure::Conflict { siblings: u32::try_from(several).unwrap_or(u32::MAX) }),
    }
}
