//! `SELECT` in scripts. A script may select any databases, but it may use the keys of only one.
//!
//! The client's node tells the script whether a name stands for the database in which the program runs. If the script
//! uses keys elsewhere, it asks that node to run it there instead. The node does so once.

use bytes::Bytes;

use super::Answers;
use crate::{Arguments, EncodedReply, Keys, OwnedArguments, Protocol, Reply};

/// A script's question about a database. It travels as a [`Need::Reply`](super::Need::Reply).
#[derive(Clone, Copy, Debug)]
pub enum DatabaseQuestion<'a> {
    /// Asks whether the program runs in this database. The answer is 1, 0, or the error of `SELECT`.
    RunsIn(&'a [u8]),
    /// Asks to run the program in this database.
    SwitchTo(&'a [u8]),
}

const SWITCH: &str = "switch";

impl<'a> DatabaseQuestion<'a> {
    /// The error for a script that uses keys of a second database.
    pub const REFUSAL: &'static str = "ERR This Redis command is not allowed from script: a script may use the keys of only one database. In a \
         transaction and on the cluster port, that is the connection's database; nothing was changed. Send one script \
         for each database";

    /// Returns the question that these words ask, if it is about a database.
    pub fn parse(words: Arguments<'a>) -> Option<Self> {
        if words.is(0, SWITCH) {
            return Some(Self::SwitchTo(words.get(1)));
        }
        words.is(0, "select").then(|| Self::RunsIn(words.get(1)))
    }
}

impl Answers {
    /// The first answers of a program that has left its connection's database.
    pub fn after_switch() -> Self {
        let mark = (OwnedArguments::of(&[SWITCH]), EncodedReply::of(&Reply::OK, Protocol::Resp3));
        Self { replies: vec![mark], ..Self::default() }
    }

    fn has_switched(&self) -> bool {
        self.replies.first().is_some_and(|(words, _)| words.borrow().is(0, SWITCH))
    }
}

/// The database that a running script has selected.
#[derive(Debug, Default)]
pub(crate) enum Selected {
    /// The database in which the program runs.
    #[default]
    Here,
    /// Another database, to which the program may switch.
    Other(Bytes),
    /// Another database, after the program has switched.
    Forbidden,
}

impl Keys {
    fn has_switched(&self) -> bool {
        self.answers().is_some_and(|it| it.has_switched())
    }

    /// Selects the connection's database, as at the start of every script.
    pub(super) fn reset_selection(&mut self) {
        self.selected = if self.has_switched() { Selected::Forbidden } else { Selected::Here };
    }

    /// Runs a script's `SELECT`.
    pub fn select(&mut self, arguments: Arguments<'_>) -> Reply {
        self.selected = match self.ask_client_node(arguments) {
            Reply::Integer(0) if self.has_switched() => Selected::Forbidden,
            Reply::Integer(0) => Selected::Other(arguments.bytes(1)),
            Reply::Integer(_) => Selected::Here,
            error => return error,
        };
        Reply::OK
    }

    /// Refuses the program unless it runs in the database that its script has selected.
    #[inline]
    pub fn require_selected_database(&mut self) -> Result<(), Reply> {
        match &self.selected {
            Selected::Here => Ok(()),
            Selected::Other(name) => {
                let question = OwnedArguments::of(&[SWITCH.as_bytes(), name]);
                Err(self.ask_client_node(question.borrow()))
            }
            Selected::Forbidden => Err(self.refuse_with(DatabaseQuestion::REFUSAL)),
        }
    }
}
