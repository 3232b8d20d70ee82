//! Keyspace notifications: the messages that tell subscribers what happened to a key.
//!
//! While notifications are on, [`Keys`] records which keys a command writes and which it finds missing. When the command
//! ends, `commands` turns that record into Redis's events. They join the program's published messages, so they leave
//! only after the write is acknowledged, and a program that is undone sends none.
//!
//! The setting that switches notifications on is part of the cluster record.
//!
//! | file | contents |
//! |---|---|
//! | `classes` | the value of `notify-keyspace-events` |
//! | `commands` | the events of each command |

mod classes;
mod commands;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;

pub use classes::{Class, Classes};
pub use commands::events_of_set;
pub(crate) use commands::{
    bitfield_only_reads, of_getex, of_move, of_msetex, of_pop, of_set, set_reads,
};

use crate::program::StepLimit;
use crate::publish::{CHANNEL_BYTES_MAX, Publication};
use crate::{Keys, database_number};

/// The most memory that the notifications of one program may take, in bytes.
const PROGRAM_BYTES_MAX: usize = 32 << 20;

/// Makes the messages for the events of one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notifier {
    /// The events that are switched on.
    pub classes: Classes,
    /// The name of the namespace, which stands in the channels' names.
    pub database: String,
}

impl Notifier {
    /// The messages for an event: one on the key's channel and one on the event's, as far as they are switched on. A key
    /// that is too long for a channel's name gets only the second.
    pub fn messages(
        &self,
        class: Class,
        event: &'static str,
        key: &[u8],
    ) -> impl Iterator<Item = Publication> + use<> {
        let message = |kind: &str, subject: &[u8], payload: Bytes| {
            let parts = [kind.as_bytes(), self.database.as_bytes(), b"__:", subject];
            let fits = parts.iter().map(|part| part.len()).sum::<usize>() <= CHANNEL_BYTES_MAX;
            fits.then(|| Publication { is_sharded: false, channel: parts.concat().into(), payload })
        };
        let is_on = |channel| {
            self.classes.has(class)
                && self.classes.has(channel)
                && !moim_core::hidden::is_unlisted(key)
        };
        let of_key = is_on(Class::Keyspace).then(|| message("__keyspace@", key, event.into()));
        let of_event = is_on(Class::Keyevent)
            .then(|| message("__keyevent@", event.as_bytes(), Bytes::copy_from_slice(key)));
        [of_key, of_event].into_iter().flatten().flatten()
    }
}

/// If a message is an event of a named namespace, returns that name, and the same event on the
/// channel with the namespace's number. Nodes send each other only the form with the name.
pub fn by_number(message: &Publication) -> Option<(&str, Publication)> {
    let (kind, rest) = message.channel.split_at_checked("__keyspace@".len())?;
    if message.is_sharded || !matches!(kind, b"__keyspace@" | b"__keyevent@") {
        return None;
    }
    let (database, subject) = rest.split_at(rest.iter().position(|byte| *byte == b':')?);
    let name = str::from_utf8(database.strip_suffix(b"__")?).ok()?;
    let database = format!("{}__", database_number::of(name)?);
    let channel = [kind, database.as_bytes(), subject].concat().into();
    Some((name, Publication { is_sharded: false, channel, payload: message.payload.clone() }))
}

/// The changes of the running command. The record stays empty while notifications are off.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The key of each write, and whether it had a value before.
    writes: Vec<(Bytes, bool)>,
    /// The keys that were looked up and had no value.
    misses: BTreeSet<Bytes>,
    /// The events that the command has named itself.
    events: Vec<(Class, &'static str, Bytes)>,
    /// The memory of the notifications that the program has caused so far, in bytes.
    program_bytes: usize,
}

impl Keys {
    /// Switches notifications on or off for the programs that follow.
    pub fn set_notifier(&mut self, notifier: Option<Notifier>) {
        self.notifier = notifier;
    }

    pub(crate) fn announces(&self, class: Class) -> bool {
        self.notifier.as_ref().is_some_and(|notifier| notifier.classes.has(class))
    }

    /// Whether a key must be read before it is overwritten, because the events depend on what it held.
    pub fn events_need_reads(&self) -> bool {
        self.notifier.as_ref().is_some_and(|notifier| notifier.classes.need_reads())
    }

    pub(crate) fn note_write(&mut self, key: &[u8]) {
        if self.notifier.is_some() {
            let existed = self.has_value(key);
            self.journal.writes.push((Bytes::copy_from_slice(key), existed));
        }
    }

    /// Drops the events of a write that has changed nothing for clients.
    pub(crate) fn silence_write(&mut self, key: &[u8]) {
        self.journal.writes.retain(|(written, _)| written != key);
    }

    pub(crate) fn note_miss(&mut self, key: &[u8]) {
        if self.announces(Class::Miss) {
            self.journal.misses.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Records an event that the command's name and writes do not imply. It counts only if the command succeeds.
    pub(crate) fn note_event(&mut self, class: Class, event: &'static str, key: &[u8]) {
        if self.announces(class) {
            self.journal.events.push((class, event, Bytes::copy_from_slice(key)));
        }
    }

    /// Adds the messages for an event to those of the program.
    pub(crate) fn announce(&mut self, class: Class, event: &'static str, key: &[u8]) {
        let Some(notifier) = self.notifier.as_ref().filter(|_| !self.is_refused()) else { return };
        for message in notifier.messages(class, event, key) {
            self.journal.program_bytes += message.weight();
            self.outbox.publications.push(message);
        }
        if self.journal.program_bytes > PROGRAM_BYTES_MAX {
            self.refuse_with(format!(
                "{} of one command, script or transaction may take {PROGRAM_BYTES_MAX} \
                 bytes; nothing was changed. Change fewer keys at once, or choose fewer classes in notify-keyspace-events",
                StepLimit::Notifications
            ));
        }
    }

    /// Returns the messages of a run that was not a program.
    pub fn take_publications(&mut self) -> Vec<Publication> {
        std::mem::take(&mut self.outbox.publications)
    }
}
