//! The options that a client has chosen for its connection, and its open transaction. `RESET` clears all of them.

use std::rc::Rc;

use bytes::Bytes;
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_node::program;

use super::arguments::{Arguments, OwnedArguments};
use super::command::{Monitor, WrittenKeys};
use super::encode::Protocol;
use super::tokens::Tokens;
use crate::identity::User;

/// Keys that one connection may watch.
pub(crate) const WATCHED_MAX: usize = 10_000;

/// The state of a connection's conversation.
#[derive(Debug)]
pub(crate) struct Session {
    /// Whether it has logged in, or need not.
    pub(crate) admitted: bool,
    /// Its user, which is `default` until it logs in as another. It is replaced when the user's rules change.
    pub(crate) user: Rc<User>,
    /// Which protocol it speaks.
    pub(crate) protocol: Protocol,
    /// Where its keys live.
    pub(crate) namespace: NamespaceId,
    /// Its read level, if not the namespace's.
    pub(crate) read: Option<Level>,
    /// Its write level, if not the namespace's.
    pub(crate) write: Option<Level>,
    /// Its tokens of consistent namespaces.
    pub(crate) tokens: Tokens,
    /// Its name (`CLIENT SETNAME`).
    pub(crate) name: String,
    /// Name and version of its library (`CLIENT SETINFO`).
    pub(crate) library: (String, String),
    /// Whether it wants replies.
    pub(crate) replies: Replies,
    /// Commands since `MULTI`.
    pub(crate) transaction: Option<Transaction>,
    /// Keys whose change makes `EXEC` do nothing.
    pub(crate) watched: Vec<Watched>,
    /// What it set by `CLIENT NO-EVICT` and `NO-TOUCH`: remembered and shown, as Moim never evicts anyway.
    pub(crate) marks: Marks,
    /// The keys whose copies `WAIT` counts.
    pub(crate) written: WrittenKeys,
    /// Set after `MONITOR`.
    pub(crate) monitor: Option<Rc<Monitor>>,
}

/// Settings without effect that `CLIENT LIST` shows or filters by.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Marks {
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    pub(crate) accepts_redirects: bool,
}

/// Whether a connection wants replies (`CLIENT REPLY`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Replies {
    /// To every command.
    #[default]
    On,
    /// To none.
    Off,
    /// To all but the next command.
    SkipNext,
    /// To all but the one that is being executed.
    SkipThis,
}

/// Commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    commands: Vec<OwnedArguments>,
    bytes: usize,
    /// One of them was refused, so `EXEC` must be too.
    pub(crate) broken: bool,
    /// Whether one of them is `SELECT`.
    pub(crate) selects: bool,
}

impl Transaction {
    /// Queues a command, unless the queue would take more than `bytes_max`.
    pub(crate) fn queue(&mut self, arguments: Arguments<'_>, bytes_max: usize) -> bool {
        let command = OwnedArguments::copy(arguments);
        let bytes = self.bytes + command.weight() + size_of::<OwnedArguments>();
        let fits = bytes <= bytes_max;
        if fits {
            self.commands.push(command);
            self.selects |= arguments.is(0, "select");
            self.bytes = bytes;
        }
        fits
    }

    /// How many are queued.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// Bytes they take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The commands, in order.
    pub(crate) fn into_commands(self) -> Vec<OwnedArguments> {
        self.commands
    }
}

/// A key as it was when it was watched.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Bytes,
    /// What the read found.
    pub(crate) seen: program::Watched,
}

impl Session {
    /// At the start of a connection, and after `RESET`.
    pub(crate) fn new(default_user: Rc<User>) -> Self {
        Self {
            admitted: default_user.is_open(),
            user: default_user,
            protocol: Protocol::default(),
            namespace: NamespaceId(0),
            read: None,
            write: None,
            tokens: Tokens::default(),
            name: String::new(),
            library: (String::new(), String::new()),
            replies: Replies::default(),
            transaction: None,
            watched: Vec::new(),
            marks: Marks::default(),
            written: WrittenKeys::default(),
            monitor: None,
        }
    }

    /// A command is about to be executed: it is the one whose reply was to be skipped, if any was.
    pub(crate) fn begin_command(&mut self) {
        if self.replies == Replies::SkipNext {
            self.replies = Replies::SkipThis;
        }
    }

    /// The command has been executed, and may have changed its mind about replies. Says whether its own is to be
    /// swallowed.
    pub(crate) fn end_command(&mut self) -> bool {
        let skips = self.replies == Replies::SkipThis;
        if skips {
            self.replies = Replies::On;
        }
        skips || self.replies == Replies::Off
    }

    /// About how many bytes it keeps for `MULTI` and `WATCH`.
    pub(crate) fn kept_bytes(&self) -> usize {
        let watched = |watched: &Watched| watched.key.len() + size_of::<Watched>();
        let queued = self.transaction.as_ref().map_or(0, Transaction::bytes);
        queued + self.watched.iter().map(watched).sum::<usize>()
    }
}
