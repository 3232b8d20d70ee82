//! The options that a client has chosen for its requests, and its open transaction. `RESET` clears all of them.

use bytes::Bytes;
use moim_commands::{Arguments, OwnedArguments, Protocol, Reply, not_an_integer, number};
use moim_core::NamespaceId;
use moim_core::quorum::Level;
use moim_node::program;

use crate::tokens::Tokens;
use crate::{Call, Decided, Route, Routing};

/// Keys that one connection may watch.
pub(crate) const WATCHED_MAX: usize = 10_000;

/// The options and the transaction of a connection.
#[derive(Debug)]
pub struct Session {
    /// Which protocol it speaks.
    pub protocol: Protocol,
    /// Where its keys live.
    pub namespace: NamespaceId,
    /// Its read level, if not the namespace's.
    pub read: Option<Level>,
    /// Its write level, if not the namespace's.
    pub write: Option<Level>,
    /// Its tokens of consistent namespaces.
    pub(crate) tokens: Tokens,
    /// Commands since `MULTI`.
    pub transaction: Option<Transaction>,
    /// Keys whose change makes `EXEC` do nothing.
    pub(crate) watched: Vec<Watched>,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            protocol: Protocol::default(),
            namespace: NamespaceId(0),
            read: None,
            write: None,
            tokens: Tokens::default(),
            transaction: None,
            watched: Vec::new(),
        }
    }
}

impl Session {
    /// About how many bytes it keeps for `MULTI` and `WATCH`.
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
    /// One of them was refused, so `EXEC` must be too.
    pub broken: bool,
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
    pub fn queued(&self) -> usize {
        self.commands.len()
    }

    /// Bytes they take.
    pub fn bytes(&self) -> usize {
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
        let known = |namespaces: &moim_node::namespace::Namespaces| {
            namespaces.by_name(&name).map(moim_node::namespace::Namespace::id)
        };
        self.router.node.namespaces(known).ok_or_else(|| match number::integer(argument) {
            Some(index) if i32::try_from(index).is_err() => Reply::error(format!(
                "ERR value is out of range, value must between {} and {}",
                i32::MIN,
                i32::MAX
            )),
            Some(_) => Reply::error("ERR DB index is out of range"),
            // What looks like a number that Redis would not read gets Redis's words for it.
            None if name.starts_with(|first: char| first.is_ascii_digit() || first == '-') => {
                not_an_integer()
            }
            None => Reply::error(format!(
                "ERR no such namespace '{name}'; moim namespace list shows them"
            )),
        })
    }
}
