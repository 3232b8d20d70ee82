//! The optional fields of a command's row. Their defaults suit a simple command.

use crate::events::Class;
use crate::strings::{Condition, Options};
use crate::table::Command;
use crate::{Arguments, Flag, Reply};

/// The properties of a command that `COMMAND` does not show.
#[derive(Clone, Copy, Debug)]
pub struct Behaviour {
    /// The keyspace notifications of its writes.
    pub events: Events,
    /// The keys for which it reports `keymiss`.
    pub misses: Misses,
    /// How applications use it for locks. That decides its order in a pipeline.
    pub lock: Lock,
    /// Whether it only asks about its key. As in Redis, that does not count as using the key.
    pub peeks: bool,
    /// How its replies are combined if it has [`Flag::PER_KEY`] and is split.
    pub together: Together,
}

impl Behaviour {
    /// The values of the fields that a row leaves out.
    pub const DEFAULT: Self = Self {
        events: Events::OwnName,
        misses: Misses::UnlessWrite,
        lock: Lock::Unrelated,
        peeks: false,
        together: Together::Sum,
    };
}

/// How the writes of a command turn into events. Each pattern begins with `new` if a write creates its key.
#[derive(Clone, Copy, Debug)]
pub enum Events {
    /// [`Self::Changes`] with the command's name.
    OwnName,
    /// The pattern depends on the arguments.
    Of(fn(Arguments<'_>) -> Self),
    /// This event for each write, followed by `del` if the key has lost its last element.
    Changes(&'static str),
    /// This event if the key has a value afterwards, and otherwise `del` if it had one.
    Stores(Class, &'static str),
    /// The same for a command that reports an overwritten key as new.
    Recreates(&'static str),
    /// `set`, and `expire` if the command names an expiry.
    Sets {
        /// Whether the command names an expiry.
        expires: bool,
    },
    /// `expire`, and then `set`.
    ExpiresAndSets,
    /// `del` for each key that had a value.
    Deletes,
    /// `rename_from` and `rename_to`.
    Renames,
    /// A push to the second key, and then a pop from the first.
    MovesItem {
        /// The event of the first key.
        pop: &'static str,
        /// The event of the second key.
        push: &'static str,
    },
    /// `srem` for the first key, and `sadd` for the second.
    MovesMember,
    /// The events that the command has named itself, followed by `del` as for [`Self::Changes`].
    Own,
    /// No events.
    Silent,
}

/// The keys of a command for which Redis reports a miss.
#[derive(Clone, Copy, Debug)]
pub enum Misses {
    /// All keys, unless the command has [`Flag::WRITE`].
    UnlessWrite,
    /// No key.
    Never,
    /// All keys.
    Always,
    /// The key that follows the command's name.
    FirstKey,
    /// The keys after this position.
    After(usize),
    /// All keys, if the arguments meet this condition.
    If(fn(Arguments<'_>) -> bool),
}

/// How applications use a command for locks.
#[derive(Clone, Copy, Debug)]
pub enum Lock {
    /// They do not.
    Unrelated,
    /// It may take a lock.
    Acquires,
    /// It may release a lock.
    Releases,
    /// It may release a lock, or be a part of a bulk delete.
    Deletes,
    /// It may take a lock or release one.
    Either,
    /// The use depends on the arguments.
    Of(fn(Arguments<'_>) -> Self),
}

impl Lock {
    pub(crate) fn of_set(arguments: Arguments<'_>) -> Self {
        match Options::of_set(arguments) {
            Ok(options) if options.condition == Condition::IfMissing => Self::Acquires,
            Ok(options) if options.compares() => Self::Either,
            _ => Self::Unrelated,
        }
    }

    pub(crate) fn of_msetex(arguments: Arguments<'_>) -> Self {
        match Options::of_msetex(arguments) {
            Ok(options) if options.condition == Condition::IfMissing => Self::Acquires,
            _ => Self::Unrelated,
        }
    }
}

/// How the replies to several requests are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Together {
    /// An array of the replies.
    List,
    /// `OK` if all requests succeeded.
    Ok,
    /// The sum of the integer replies.
    Sum,
}

impl Together {
    /// Combines the replies into the command's reply. Returns the first error if there is one.
    pub fn combine(self, replies: Vec<Reply>) -> Reply {
        if let Some(error) = replies.iter().find(|reply| reply.is_error()) {
            return error.clone();
        }
        match self {
            Self::List => Reply::Array(replies),
            Self::Ok => Reply::OK,
            Self::Sum => Reply::Integer(replies.iter().filter_map(Reply::integer).sum()),
        }
    }
}

impl<F> Command<F> {
    /// The pattern of the events of one call.
    pub(crate) fn events(&self, arguments: Arguments<'_>) -> Events {
        match self.behaviour.events {
            Events::OwnName => Events::Changes(self.name),
            Events::Of(choose) => choose(arguments),
            events => events,
        }
    }

    /// Whether Redis reports a miss if the key at position `at` has no value.
    pub(crate) fn reports_miss(&self, arguments: Arguments<'_>, at: usize) -> bool {
        match self.behaviour.misses {
            Misses::UnlessWrite => !self.has(Flag::WRITE),
            Misses::Never => false,
            Misses::Always => true,
            Misses::FirstKey => at == 1,
            Misses::After(position) => at > position,
            Misses::If(condition) => condition(arguments),
        }
    }
}
