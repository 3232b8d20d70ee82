//! Pops and moves of single elements whose keys are in several slots.
//!
//! Each part is an ordinary command on one key, so concurrent pushes and pops of other clients are never overwritten. A
//! move first takes the element from its source, so no two clients get the same one. If the target rejects the element,
//! it goes back to the source. If this node crashes between the two commands, the element is lost.

use bytes::Bytes;
use moim_commands::{EncodedReply, OwnedArguments, Reply, syntax_error, wrong_type};
use moim_protocol::Request;
use moim_protocol::api::Action;

use crate::answer::mismatch;
use crate::blocking::pop::{lacks_end, with_one_key};
use crate::divided::uninterrupted;
use crate::{Call, Connection, Decided, Job, Plan, Role, Route};

/// Runs commands on single keys, with the namespace and levels that the connection had when the command arrived.
struct Runner {
    connection: Connection,
    template: Request,
}

impl Runner {
    fn new(call: &Call<'_>) -> Self {
        let template = call.connection.request(b"", Action::Get);
        Self { connection: call.connection.clone(), template }
    }

    /// Returns the encoded reply, or the error. A full namespace must not reject an element that has left its source.
    async fn run(&self, command: OwnedArguments) -> Result<EncodedReply, Reply> {
        encoded(
            Plan::command(&self.connection, &self.template, command)
                .ignoring_limit()
                .run(&self.connection)
                .await,
        )
    }

    /// Like [`Self::call`], for a read that the client has not asked for and that therefore causes no `keymiss`.
    async fn look(&self, words: &[&[u8]]) -> Result<EncodedReply, Reply> {
        let plan = Plan::command(&self.connection, &self.template, OwnedArguments::of(words));
        let Job { request, shape, .. } = plan.into_job(Role::Plain);
        let outcome = self.connection.router.node.request_silently(request).await;
        encoded(self.connection.answer(&shape, outcome, self.template.namespace))
    }

    async fn call(&self, words: &[&[u8]]) -> Result<EncodedReply, Reply> {
        self.run(OwnedArguments::of(words)).await
    }
}

fn encoded(reply: Reply) -> Result<EncodedReply, Reply> {
    match reply {
        error if error.is_error() => Err(error),
        Reply::Encoded(reply) => Ok(reply),
        _ => Err(mismatch()),
    }
}

/// `LMPOP`, `BLPOP` and their relatives, without waiting: tries one key after the other.
pub(crate) fn pop_first(call: &Call<'_>) -> Route {
    if lacks_end(call) {
        return Route::Done(syntax_error());
    }
    let (runner, row, command) =
        (Runner::new(call), call.command, OwnedArguments::copy(call.arguments));
    Route::Task(Box::pin(async move {
        let (arguments, mut reply) = (command.borrow(), Reply::NullArray);
        for at in row.key_places(arguments) {
            match runner.run(with_one_key(row, arguments, arguments.get(at))).await {
                Ok(nothing) if nothing.is_null() => reply = Reply::Encoded(nothing),
                Ok(popped) => return Reply::Encoded(popped),
                Err(error) => return error,
            }
        }
        reply
    }))
}

/// The commands that move one element from `source` to `target`.
struct Move {
    source: Bytes,
    target: Bytes,
    /// The member of a set. It is `None` for a list, whose pop returns the item.
    member: Option<Bytes>,
    take: &'static [u8],
    give: &'static [u8],
    give_back: &'static [u8],
}

/// `LMOVE`, `RPOPLPUSH` and their blocking forms, without waiting.
pub(crate) fn move_item(call: &Call<'_>) -> Decided {
    let is_left = |at| match () {
        () if call.is(at, "LEFT") => Ok(true),
        () if call.is(at, "RIGHT") => Ok(false),
        () => Err(syntax_error()),
    };
    let has_ends = call.command.name.ends_with("lmove");
    let (from_left, to_left) = if has_ends { (is_left(3)?, is_left(4)?) } else { (false, true) };
    if call.command.name.starts_with('b') {
        call.arguments.timeout_ms(call.len() - 1)?;
    }
    let push = |is_left| if is_left { b"lpush" } else { b"rpush" };
    let take = if from_left { b"lpop" } else { b"rpop" };
    let (source, target) = (call.arguments.bytes(1), call.arguments.bytes(2));
    let (give, give_back) = (push(to_left), push(from_left));
    Ok(Move { source, target, member: None, take, give, give_back }.start(call))
}

/// `SMOVE`.
pub(crate) fn move_member(call: &Call<'_>) -> Route {
    let [source, target, member] = [1, 2, 3].map(|at| call.arguments.bytes(at));
    let (take, give) = (b"srem", b"sadd");
    Move { source, target, member: Some(member), take, give, give_back: give }.start(call)
}

impl Move {
    fn start(self, call: &Call<'_>) -> Route {
        let runner = Runner::new(call);
        uninterrupted(call, async move { self.run(&runner).await.unwrap_or_else(|error| error) })
    }

    async fn run(&self, runner: &Runner) -> Result<Reply, Reply> {
        let (count, type_name, nothing): (&[u8], &[u8], _) = match self.member {
            Some(_) => (b"scard", b"set", Reply::Integer(0)),
            None => (b"llen", b"list", Reply::Null),
        };
        // As in Redis, the target's type matters only if the source exists.
        let target_type = runner.look(&[b"type", &self.target]).await?;
        if target_type.status().is_none_or(|name| name != type_name && name != b"none") {
            let is_missing = runner.look(&[count, &self.source]).await?.integer() == Some(0);
            return if is_missing { Ok(nothing) } else { Err(wrong_type()) };
        }
        let take = [self.take, &self.source].into_iter().chain(self.member.as_deref());
        let taken = runner.call(&take.collect::<Vec<_>>()).await?;
        if taken.is_null() || taken.integer() == Some(0) {
            return Ok(nothing);
        }
        let element = self.member.as_deref().or_else(|| taken.bulk()).ok_or_else(mismatch)?;
        if let Err(error) = runner.call(&[self.give, &self.target, element]).await {
            // If the outcome of the push is unknown, the element may now be in both keys.
            let returned = runner.call(&[self.give_back, &self.source, element]).await;
            return Err(if returned.is_ok() { error } else { lost(&error) });
        }
        Ok(Reply::Encoded(taken))
    }
}

fn lost(cause: &Reply) -> Reply {
    let cause = cause.error_text().unwrap_or_default().trim_ascii_end();
    Reply::error(format!(
        "TIMEOUT the element was taken from the source, and may be in neither key now; keep both keys in one slot to \
         make the move atomic. The target answered: {}",
        String::from_utf8_lossy(cause)
    ))
}
