//! The options that a client has chosen for its requests, and its open transaction. `RESET` clears all of them.

use bytes::Bytes;
use moim_commands::{Arguments, OwnedArguments, Protocol, Reply, not_an_integer, number};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_protocol::program;

use crate::generations::Table;
use crate::tokens::Tokens;
use crate::{Call, Decided, Route, Routing};

/// The most keys that one connection may watch.
pub(crate) const WATCHED_MAX: usize = 10_000;

/// The options and the transaction of a connection.
#[derive(Debug)]
pub struct Session {
    /// The version of RESP.
    pub protocol: Protocol,
    /// The selected namespace.
    pub namespace: NamespaceId,
    /// The generations to which its ids belong.
    pub(crate) generations: Table,
    /// The read level, if it overrides the namespace's.
    pub read: Option<Level>,
    /// The write level, if it overrides the namespace's.
    pub write: Option<Level>,
    /// Its tokens of consistent namespaces.
    pub(crate) tokens: Tokens,
    /// The commands that were queued since `MULTI`.
    pub transaction: Option<Transaction>,
    /// The watched keys. `EXEC` aborts if one has changed.
    pub(crate) watched: Vec<Watched>,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            protocol: Protocol::default(),
            namespace: NamespaceId(0),
            generations: Table::default(),
            read: None,
            write: None,
            tokens: Tokens::default(),
            transaction: None,
            watched: Vec::new(),
        }
    }
}

impl Session {
    /// The approximate memory of the queued commands and watched keys.
    pub fn kept_bytes(&self) -> usize {
        let watched = |watched: &Watched| watched.key.len() + size_of::<Watched>();
        let queued = self.transaction.as_ref().map_or(0, Transaction::bytes);
        queued + self.watched.iter().map(watched).sum::<usize>()
    }

    /// Whether `WATCH` has named any keys.
    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// The namespace of the next command. After a queued `SELECT`, only `EXEC` knows it.
    pub fn known_namespace(&self) -> Option<NamespaceId> {
        self.transaction.as_ref().is_none_or(|it| !it.selects).then_some(self.namespace)
    }

    /// Makes `EXEC` reject the open transaction, if there is one.
    pub fn break_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.broken = true;
        }
    }
}

/// Commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub struct Transaction {
    commands: Vec<OwnedArguments>,
    bytes: usize,
    /// Whether a command was rejected. `EXEC` then fails too.
    pub broken: bool,
    /// Whether a queued command is `SELECT`.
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

    /// The number of queued commands.
    pub fn queued(&self) -> usize {
        self.commands.len()
    }

    /// The memory of the queued commands, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The queued commands.
    pub fn commands(&self) -> &[OwnedArguments] {
        &self.commands
    }

    /// The commands, in order.
    pub(crate) fn into_commands(self) -> Vec<OwnedArguments> {
        self.commands
    }
}

/// The state of a key at the time of `WATCH`.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    pub(crate) namespace: NamespaceId,
    pub(crate) key: Bytes,
    /// The state that the read returned.
    pub(crate) seen: program::Watched,
}

pub(crate) fn select(call: &Call<'_>) -> Decided {
    let namespace = call.connection.namespace_named(call.get(1))?;
    let mut session = call.connection.session.borrow_mut();
    (session.namespace, session.tokens.after) = (namespace, None);
    drop(session);
    call.connection.client.note_selected();
    Ok(Route::Done(Reply::OK))
}

impl Routing {
    /// The namespace that an argument names: a Redis database by number, or any by name.
    pub fn namespace_named(&self, argument: &[u8]) -> Result<NamespaceId, Reply> {
        let name = String::from_utf8_lossy(argument);
        let known = |namespaces: &moim_protocol::namespace::Namespaces| {
            Some(self.session.borrow().generations.of(namespaces.by_database(&name)?.origin()).id)
        };
        self.router.node.namespaces(known).ok_or_else(|| match number::integer(argument) {
            Some(index) if i32::try_from(index).is_err() => Reply::error(format!(
                "ERR value is out of range, value must between {} and {}",
                i32::MIN,
                i32::MAX
            )),
            Some(_) => Reply::error("ERR DB index is out of range"),
            // A malformed number gets the same error text as in Redis.
            None if name.starts_with(|first: char| first.is_ascii_digit() || first == '-') => {
                not_an_integer()
            }
            None => Reply::error(format!(
                "ERR no such namespace '{name}'; moim namespace list shows them"
            )),
        })
    }
}
