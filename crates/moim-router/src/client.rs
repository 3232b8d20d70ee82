//! [`Client`]: the hooks through which the router reaches the other half of a connection.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use moim_commands::acl::{Denial, Permissions};
use moim_commands::program::{
    Answers, Channel, Need, ScriptOptions, ScriptReport, SubscriberCounts,
};
use moim_commands::{Arguments, OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::ring::Partition;
use moim_protocol::pubsub::Publication;
use moim_protocol::tracking::Caller;

use crate::keyspace::Walk;
use crate::table::Command;
use crate::{LocalFuture, Route, Routing, table};

/// The sequence number of a command on its connection, starting at 0.
pub type CommandNumber = u64;

/// Runs a transaction in the generation with this id, and returns the reply to `EXEC`.
pub type Fill<'a> = Box<dyn FnOnce(NamespaceId) -> LocalFuture<'a, Reply> + 'a>;

/// The half of a connection that has the socket, the user, the subscriptions and the statistics.
///
/// The default methods describe a client that may use all keys, caches nothing, and has only the router's commands.
pub trait Client {
    /// The router's half of the connection.
    fn routing(&self) -> &Routing;

    /// Takes the reply to a command. Replies can arrive in any order.
    fn fill(&self, number: CommandNumber, reply: Reply);

    /// Makes the connection retry the route that could not start, and poll its task.
    fn wake(&self);

    /// Whether the connection is ending. A blocking command then starts no further attempt.
    fn is_closing(&self) -> bool;

    /// Whether the client has closed its side of the connection.
    fn has_left(&self) -> bool {
        self.is_closing()
    }

    /// The bytes that a reply may take now, if this many commands share the room.
    fn reply_room_bytes(&self, _commands: usize) -> usize {
        usize::MAX
    }

    /// Called while a command waits for more of that room.
    fn reclaim_reply_room(&self) {}

    /// Looks up a queued command.
    fn find(&self, arguments: Arguments<'_>) -> Result<&'static Command, Reply> {
        table::find(arguments).ok_or_else(unsupported)
    }

    /// Runs a command whose row has a [`Handler::Client`](crate::table::Handler::Client).
    fn run(self: Rc<Self>, _command: &'static Command, _arguments: Arguments<'_>) -> Route {
        Route::Done(unsupported())
    }

    /// Publishes a message, and calls `reply` with the reply to `PUBLISH`.
    fn publish(&self, _publication: Publication, reply: Box<dyn FnOnce(Reply)>) {
        reply(unsupported());
    }

    /// Counts the subscribers of these channels and of all patterns, on all nodes.
    fn count_subscribers(
        &self,
        _channels: Vec<Channel>,
    ) -> LocalFuture<'_, Option<SubscriberCounts>> {
        Box::pin(async { None })
    }

    /// Called after a transaction's step may have run `FLUSHDB`.
    fn note_flushed(&self, _namespace: NamespaceId) {}

    /// Lets `fill` write to an empty generation, which then replaces the keys of the walk's namespace. Returns `None` without
    /// calling `fill` if that is impossible, or if the namespace has at most `few_keys`.
    fn replace_keys<'a>(
        &'a self,
        _walk: Walk,
        _few_keys: u64,
        _fill: Fill<'a>,
    ) -> LocalFuture<'a, Option<Reply>> {
        Box::pin(async { None })
    }

    /// Fails if the cluster cannot run this `SWAPDB` now, so that its transaction does not begin.
    fn check_swap(&self, _arguments: Arguments<'_>) -> Result<(), Reply> {
        Ok(())
    }

    /// Turns `FCALL` into a call of a script. Also returns that script's SHA-1 and text.
    fn function_as_script(
        &self,
        _arguments: Arguments<'_>,
    ) -> Result<(OwnedArguments, (String, Bytes)), Reply> {
        Err(unsupported())
    }

    /// Adds the answer to a script's [`Need::Reply`] or [`Need::Subscribers`].
    fn answer_script(
        self: Rc<Self>,
        _namespace: NamespaceId,
        _need: Need,
        _answers: &mut Answers,
    ) -> LocalFuture<'_, Result<(), Reply>> {
        Box::pin(async { Err(unsupported()) })
    }

    /// Whether the client came in on the port for Redis Cluster clients.
    fn is_on_cluster_port(&self) -> bool {
        false
    }

    /// The partitions that this node leads on that port. Returns an error while that is uncertain.
    fn led_partitions(&self) -> Result<Vec<Partition>, Reply> {
        Ok(Vec::new())
    }

    /// The rules of the connection's user, unless they allow everything.
    fn permissions(&self) -> Option<Arc<Permissions>> {
        None
    }

    /// Checks a queued command again, because the user's rules may have changed.
    fn recheck(&self, _arguments: Arguments<'_>) -> Result<(), Denial> {
        Ok(())
    }

    /// Logs the denial of a queued command, and returns its reply.
    fn deny_queued(&self, _command: &Command, denial: &Denial) -> Reply {
        Reply::error(denial.error())
    }

    /// The options for the connection's scripts, unless they are the defaults.
    fn script_options(&self) -> Option<Box<ScriptOptions>> {
        None
    }

    /// Logs the denial and the commands of scripts that have run in this namespace.
    fn note_script_report(&self, _namespace: NamespaceId, _report: &ScriptReport) {}

    /// Tracks the keys of a queued command that is about to run, if the client caches them.
    fn track_queued(&self, _arguments: Arguments<'_>) {}

    /// The caller for a program, if client-side caching needs a report of its reads or writes.
    fn caller(&self, _commands: &[OwnedArguments], _wants_writes: bool) -> Option<Caller> {
        None
    }

    /// Whether the client caches values with `NOLOOP`.
    fn skips_own_writes(&self) -> bool {
        false
    }

    /// Tells a client with `NOLOOP` that a request has failed. Its write may take effect anyway.
    fn note_failed_request(&self) {}

    /// The reply to a blocked command, if it must stop waiting for another reason than its timeout.
    fn interruption(&self, _command: Arguments<'_>, _has_timeout: bool) -> Option<Reply> {
        self.is_closing().then_some(Reply::Silence)
    }

    /// Called when a command blocks for the first time.
    fn note_blocked(&self) {}

    /// Called each time that a blocked command resumes.
    fn note_resumed(&self) {}

    /// Called after `SELECT`.
    fn note_selected(&self) {}

    /// Called when a script may write keys of another database than the connection's.
    fn note_unnamed_writes(&self) {}

    /// Counts the hit or miss of a read.
    fn count_read(&self, _is_hit: bool) {}

    /// Counts a transaction whose watched keys are not compared in the step that writes them.
    fn note_unprotected_watch(&self, _namespace: NamespaceId) {}
}

fn unsupported() -> Reply {
    Reply::error("ERR this connection does not support the command")
}
