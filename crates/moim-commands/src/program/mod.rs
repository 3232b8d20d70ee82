//! Programs: commands that take effect together or not at all. A program is a single command, a script or a transaction.
//!
//! A run is a pure function of the [`Code`], the [`Keys`] and the time, so it can be repeated when it has met keys that
//! were not read yet. As in Redis, an error of one command does not undo the commands before it. A [`Refusal`] undoes
//! the whole program.

mod answers;
mod databases;
mod encoding;
mod output;
mod result;
mod script_names;
mod script_report;
mod step_limit;
mod ticket;

use std::sync::Arc;

use bytes::Bytes;

pub use self::answers::{Answers, Channel, SubscriberCounts};
pub use self::databases::DatabaseQuestion;
pub(crate) use self::databases::Selected;
use self::output::Output;
pub use self::result::ProgramResult;
pub use self::script_names::{no_script, sha1_hex};
pub use self::script_report::{RecordedCalls, ScriptOptions, ScriptReport};
pub use self::step_limit::StepLimit;
pub use self::ticket::MessageTicket;
use crate::acl::{Guard, Permissions};
use crate::transfer::copy::{self, StagedCopy};
use crate::{
    Arguments, Flag, KeyQuery, Keys, Listings, OwnedArguments, Protocol, Refusal, Reply, TtlPolicy,
    not_an_integer, number,
};
use crate::{memcached, table, transfer};

/// The commands of a program, and how to answer them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Code {
    /// The commands, in order.
    pub commands: Vec<OwnedArguments>,
    /// Whether the reply is an array with one element for each command, as for `EXEC`.
    pub is_transaction: bool,
    /// The protocol of the client.
    pub protocol: Protocol,
    /// The most bytes of the reply.
    pub reply_bytes_max: usize,
    /// The namespace's policy. It is only part of the encoding: an owner uses its own.
    pub ttl: TtlPolicy,
    /// Seeds the random numbers of scripts.
    pub seed: u64,
    /// Answers to earlier [`Need`]s; `None` if the client's node cannot supply any.
    pub listings: Option<Listings>,
    /// Whether the client's node waits for the program's keys, and wants to be told when they receive something.
    pub wants_wake_up: bool,
    /// Whether the program may use several slots. A key outside the slot of its named keys is then a [`Need::Key`].
    pub may_span: bool,
    /// The caching client whose node needs a report of the reads or writes.
    pub caller: Option<crate::trace::Caller>,
    /// The permissions of the program's scripts; `None` allows everything. The client's node checks other commands.
    pub permissions: Option<Arc<Permissions>>,
    /// The options of its scripts, unless they are the defaults.
    pub script_options: Option<Box<ScriptOptions>>,
    /// Whether the program may add data to a full namespace, because it finishes a move.
    pub ignores_limit: bool,
    /// Set by the client's node if the program may publish messages.
    pub ticket: Option<Box<MessageTicket>>,
}

/// How a program uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It only reads.
    Read,
    /// It only overwrites, so its keys need not be read.
    Overwrite,
    /// It reads and writes.
    Update,
}

/// Why a run was undone.
#[derive(Clone, Debug, PartialEq)]
pub enum Unfinished {
    /// It used these keys, in this order. They must be loaded before it runs again.
    Unread(Vec<Bytes>),
    /// It cannot run.
    Refused(Refusal),
}

/// Something that only the client's node can supply. That node then sends the program again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// A key that the program uses but does not name.
    Key(Bytes),
    /// The keys of the namespace that match this query.
    Listing(KeyQuery),
    /// Keys for a script's `SCAN`, or more of them if the program has some.
    Scan {
        /// The query that the keys match.
        query: KeyQuery,
        /// The cursor of the first key.
        cursor: u64,
        /// The least number of keys, if so many match.
        count: u64,
    },
    /// The number of keys in the namespace.
    Count,
    /// The text of a script that was sent by its SHA-1.
    ScriptText,
    /// The reply to a command about the server.
    Reply(OwnedArguments),
    /// The number of a channel's subscribers.
    Subscribers(Channel),
}

/// Runs scripts for programs. Lua lives in the server, which lends this to the node for each turn.
pub trait ScriptEngine {
    /// Runs one script and returns its reply. A script that meets a limit is refused through `keys`.
    fn run(&mut self, call: &ScriptCall<'_>, keys: &mut Keys, seed: u64) -> Reply;
}

/// The engine for callers that have no scripts.
#[derive(Clone, Copy, Debug)]
pub struct NoScripts;

impl ScriptEngine for NoScripts {
    fn run(&mut self, _call: &ScriptCall<'_>, keys: &mut Keys, _seed: u64) -> Reply {
        keys.refuse_with("ERR this node does not run scripts")
    }
}

/// The default for [`Code::reply_bytes_max`].
const REPLY_BYTES_MAX: usize = 64 << 20;

impl Code {
    /// One command, answered in RESP2.
    pub fn single(command: OwnedArguments) -> Self {
        Self { is_transaction: false, ..Self::transaction(vec![command]) }
    }

    /// A transaction, answered in RESP2.
    pub fn transaction(commands: Vec<OwnedArguments>) -> Self {
        Self {
            commands,
            is_transaction: true,
            protocol: Protocol::Resp2,
            reply_bytes_max: REPLY_BYTES_MAX,
            ttl: TtlPolicy::default(),
            seed: 0,
            listings: None,
            wants_wake_up: false,
            may_span: false,
            caller: None,
            permissions: None,
            script_options: None,
            ignores_limit: false,
            ticket: None,
        }
    }

    /// How the program uses its keys, judging by its commands' names and options.
    pub fn access(&self) -> Access {
        let mut accesses = self.commands.iter().map(|command| access_of(command.borrow()));
        let first = accesses.next().unwrap_or(Access::Read);
        if accesses.all(|access| access == first) { first } else { Access::Update }
    }

    /// Whether one of its commands may publish a message other than a keyspace notification.
    pub fn may_publish(&self) -> bool {
        let mut commands = self.commands.iter().map(OwnedArguments::borrow);
        commands.any(|it| ScriptCall::is_script(it) || it.is(0, "publish") || it.is(0, "spublish"))
    }

    /// The bytes of its commands.
    pub fn weight(&self) -> usize {
        self.commands.iter().map(OwnedArguments::weight).sum()
    }

    /// Whether the code is a `RENAME`, `RENAMENX` or `COPY` outside a transaction.
    #[inline]
    pub fn is_copy(&self) -> bool {
        let is = |name: &&str| self.commands.first().is_some_and(|it| it.borrow().is(0, name));
        !self.is_transaction && ["rename", "renamenx", "copy"].iter().any(is)
    }

    /// Runs the commands between [`Keys::begin`] and [`Keys::end`]. The result is always [`ProgramResult::Done`], and
    /// counts only if [`Keys::end`] succeeds.
    pub fn run(&self, keys: &mut Keys, scripts: &mut dyn ScriptEngine) -> ProgramResult {
        keys.supply(self.listings.clone(), self.seed);
        keys.limit_run(self);
        keys.set_wants_wake_up(self.wants_wake_up);
        keys.set_may_span(self.may_span);
        keys.trace.begin(self.caller);
        let options = self.script_options.as_deref();
        keys.guard = Guard::new(self.permissions.clone(), options.and_then(|it| it.user.clone()));
        keys.recorded = options.is_some_and(|it| it.is_monitored).then(RecordedCalls::default);
        keys.check_room_for_program(self);
        let (mut out, mut has_failed_script) = (Output::default(), false);
        if self.is_transaction {
            Reply::put_array_header(&mut out.encoded, self.commands.len());
        }
        for (command, index) in self.commands.iter().zip(0..) {
            let reply = run_command(command.borrow(), keys, scripts, self.seed.wrapping_add(index));
            has_failed_script |= reply.is_error() && ScriptCall::is_script(command.borrow());
            // A reply shares the values that it shows, so it is weighed before they are copied.
            let weight = reply.weight();
            if out.bytes() + weight > self.reply_bytes_max {
                keys.refuse(Refusal::Other(reply_too_large(self.reply_bytes_max)));
            }
            if keys.wants_stubs() {
                continue;
            }
            if keys.is_refused() {
                break;
            }
            out.push(reply, weight, self.protocol);
        }
        if has_failed_script
            || (keys.has_few_unread()
                && self.commands.iter().any(|it| ScriptCall::is_script(it.borrow())))
        {
            keys.look_ahead(|copy| drop(self.run(copy, scripts)));
        }
        keys.trace.omit_declared(&self.commands);
        let published = keys.outbox.take();
        let report = ScriptReport::of(keys.guard.take_denial(), keys.recorded.take());
        let reply = if keys.is_refused() { out.encoded } else { out.finish(self.protocol) };
        let ticket = if published.is_empty() { None } else { self.ticket.clone() };
        ProgramResult::Done { reply: reply.into(), published, ticket, report }
    }
}

fn run_command(
    arguments: Arguments<'_>,
    keys: &mut Keys,
    scripts: &mut dyn ScriptEngine,
    seed: u64,
) -> Reply {
    if ScriptCall::is_script(arguments) {
        keys.reset_selection();
        return match ScriptCall::parse(arguments) {
            Ok(call) => scripts.run(&call, keys, seed),
            Err(error) => error,
        };
    }
    match table::find(arguments) {
        Some(command) => command.call(keys, arguments),
        None if memcached::is_operation(arguments) => memcached::run(keys, arguments),
        None if transfer::is_operation(arguments) => transfer::run(keys, arguments),
        None if copy::is_read(arguments) => copy::read(keys, arguments).unwrap_or_else(|error| error),
        None if let Some(copy) = StagedCopy::of(arguments) => copy.run(keys, arguments),
        None => keys.refuse_with(format!(
            "ERR the node that serves these keys does not know the command '{}'; nothing was changed",
            shown(arguments.get(0))
        )),
    }
}

/// How a command uses its keys, judging by its name and options.
pub fn access_of(arguments: Arguments<'_>) -> Access {
    match table::find(arguments) {
        Some(command) if !command.has(Flag::WRITE) => Access::Read,
        Some(command) if command.has(Flag::OVERWRITES) => Access::Overwrite,
        Some(command) if command.name == "set" && crate::strings::is_plain_set(arguments) => {
            Access::Overwrite
        }
        None if memcached::is_operation(arguments) => {
            memcached::Operation::of(arguments).map_or(Access::Update, |it| it.access())
        }
        None if copy::is_read(arguments) => Access::Read,
        None if ScriptCall::parse(arguments).is_ok_and(|call| call.read_only) => Access::Read,
        _ => Access::Update,
    }
}

/// The keys that a command or a script names, in order and with repetitions.
pub fn keys_of(arguments: Arguments<'_>) -> impl Iterator<Item = &[u8]> {
    let places = match table::find(arguments) {
        // A shard channel has a slot, but it is no key.
        Some(command) if command.has(Flag::PUBSUB) => (0..0).into(),
        Some(command) => command.key_places(arguments),
        None if ScriptCall::is_script(arguments) => {
            ScriptCall::parse(arguments).map_or(0..0, |call| call.key_places()).into()
        }
        None if memcached::is_operation(arguments) || transfer::is_operation(arguments) => {
            (1..2).into()
        }
        None => (0..0).into(),
    };
    places.map(move |at| arguments.get(at))
}

/// `EVAL script numkeys key… argument…`, or one of its three relatives.
#[derive(Clone, Copy, Debug)]
pub struct ScriptCall<'a> {
    /// The script's text, or its SHA-1.
    pub script: &'a [u8],
    /// Whether `script` is a SHA-1.
    pub by_sha: bool,
    /// Whether the script may only read.
    pub read_only: bool,
    arguments: Arguments<'a>,
    keys: usize,
}

/// The position of a script's first key.
const FIRST_KEY: usize = 3;

impl<'a> ScriptCall<'a> {
    /// Whether the command is `EVAL`, `EVALSHA`, `EVAL_RO` or `EVALSHA_RO`.
    pub fn is_script(arguments: Arguments<'_>) -> bool {
        ["evalsha", "eval", "evalsha_ro", "eval_ro"].iter().any(|name| arguments.is(0, name))
    }

    /// Parses the arguments of one of those commands.
    pub fn parse(arguments: Arguments<'a>) -> Result<Self, Reply> {
        let given = number::integer(arguments.get(2)).ok_or_else(not_an_integer)?;
        let keys =
            usize::try_from(given).or(Err(Reply::error("ERR Number of keys can't be negative")))?;
        if keys > arguments.len().saturating_sub(FIRST_KEY) {
            return Err(Reply::error("ERR Number of keys can't be greater than number of args"));
        }
        let by_sha = arguments.is(0, "evalsha") || arguments.is(0, "evalsha_ro");
        let read_only = arguments.is(0, "eval_ro") || arguments.is(0, "evalsha_ro");
        Ok(Self { script: arguments.get(1), by_sha, read_only, arguments, keys })
    }

    /// The positions of its keys among the command's arguments.
    pub fn key_places(&self) -> std::ops::Range<usize> {
        FIRST_KEY..FIRST_KEY + self.keys
    }

    /// `KEYS`.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.arguments.skip(FIRST_KEY).take(self.keys)
    }

    /// `ARGV`.
    pub fn arguments(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.arguments.skip(FIRST_KEY + self.keys)
    }
}

const REPLY_TOO_LARGE: &str = "ERR the reply would exceed the output limit of";

/// The error for a reply that exceeds the output limit.
pub fn reply_too_large(limit_bytes: usize) -> Reply {
    Reply::error(format!("{REPLY_TOO_LARGE} {limit_bytes} bytes"))
}

/// Whether an error text is that of [`reply_too_large`].
pub fn is_reply_too_large(error: &[u8]) -> bool {
    error.starts_with(REPLY_TOO_LARGE.as_bytes())
}

const CROSS_SLOT: &str = "ERR Script attempted to access keys that do not hash to the same slot";

/// The error for a script that uses a key of another slot.
pub fn cross_slot(key: &[u8]) -> Reply {
    Reply::error(format!("{CROSS_SLOT}: '{}' is in another slot; nothing was changed", shown(key)))
}

/// Whether an error text is that of [`cross_slot`]. The client's node adds the remedy.
pub fn is_cross_slot(error: &[u8]) -> bool {
    error.starts_with(CROSS_SLOT.as_bytes())
}

/// The beginning of a client's bytes, for an error message.
fn shown(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&bytes[..bytes.len().min(128)])
}

#[cfg(test)]
mod tests;
