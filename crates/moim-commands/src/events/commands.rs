//! Derives the events of a command from its row, its arguments and its writes. Names and order are those of Redis 7.2.

use bytes::Bytes;

use super::{Class, Journal};
use crate::behaviour::Events;
use crate::strings::Options;
use crate::table::{Command, Function, Group};
use crate::{Arguments, Expiry, Flag, Keys, Reply};

/// The events of `SET`.
pub(crate) fn of_set(arguments: Arguments<'_>) -> Events {
    Events::Sets { expires: names_expiry(Options::of_set(arguments), arguments) }
}

/// The events of `MSETEX`.
pub(crate) fn of_msetex(arguments: Arguments<'_>) -> Events {
    let expires = names_expiry(Options::of_msetex(arguments), arguments);
    if expires { Events::ExpiresAndSets } else { Events::Sets { expires } }
}

/// The events of `GETEX`.
pub(crate) fn of_getex(arguments: Arguments<'_>) -> Events {
    Events::Stores(Class::Generic, if arguments.is(2, "PERSIST") { "persist" } else { "expire" })
}

/// The events of `LMPOP` and `ZMPOP`. The word that names the end follows the number of keys and the keys.
pub(crate) fn of_pop(arguments: Arguments<'_>) -> Events {
    let keys = arguments.integer(1).ok().and_then(|it| usize::try_from(it).ok());
    let end_at = keys.unwrap_or(0).saturating_add(2);
    let ends = [("LEFT", "lpop"), ("RIGHT", "rpop"), ("MIN", "zpopmin"), ("MAX", "zpopmax")];
    let end = ends.into_iter().find(|(word, _)| arguments.is(end_at, word));
    end.map_or(Events::Silent, |(_, event)| Events::Changes(event))
}

/// The events of `LMOVE` and `BLMOVE`.
pub(crate) fn of_move(arguments: Arguments<'_>) -> Events {
    Events::MovesItem {
        pop: if arguments.is(3, "LEFT") { "lpop" } else { "rpop" },
        push: if arguments.is(4, "LEFT") { "lpush" } else { "rpush" },
    }
}

/// Whether a `SET` returns the old value.
pub(crate) fn set_reads(arguments: Arguments<'_>) -> bool {
    Options::of_set(arguments).is_ok_and(|options| options.get)
}

/// Whether a `BITFIELD` has no operation that writes.
pub(crate) fn bitfield_only_reads(arguments: Arguments<'_>) -> bool {
    !(2..arguments.len()).any(|at| arguments.is(at, "SET") || arguments.is(at, "INCRBY"))
}

fn names_expiry(options: Result<Options, Reply>, arguments: Arguments<'_>) -> bool {
    let expiry = options.and_then(|options| options.expiry(arguments, 0));
    matches!(expiry, Ok(Some(Expiry::At(_))))
}

fn class_of(group: Group) -> Class {
    match group {
        Group::Hash => Class::Hash,
        Group::List => Class::List,
        Group::Set => Class::Set,
        Group::SortedSet => Class::SortedSet,
        Group::Stream => Class::Stream,
        _ => Class::String,
    }
}

impl Keys {
    /// Announces the events of a command that has ended, and clears the journal for the next one.
    pub(crate) fn end_command(
        &mut self,
        command: &Command<Function>,
        arguments: Arguments<'_>,
        result: &Result<Reply, Reply>,
    ) {
        if self.notifier.is_none() {
            return;
        }
        let next = Journal { program_bytes: self.journal.program_bytes, ..Journal::default() };
        let Journal { writes, misses, events, .. } = std::mem::replace(&mut self.journal, next);
        // A command that waits runs again every second.
        if !misses.is_empty() && !self.wants_wake_up() {
            for at in command.key_places(arguments) {
                if misses.contains(arguments.get(at)) && command.reports_miss(arguments, at) {
                    self.announce(Class::Miss, "keymiss", arguments.get(at));
                }
            }
        }
        if result.is_err() || !command.has(Flag::WRITE) {
            return;
        }
        let pattern = command.events(arguments);
        let mut emptied = Vec::new();
        match pattern {
            Events::Renames if !writes.is_empty() => {
                self.announce(Class::New, "new", arguments.get(2));
                self.announce(Class::Generic, "rename_from", arguments.get(1));
                self.announce(Class::Generic, "rename_to", arguments.get(2));
            }
            Events::MovesItem { pop, push } if let [.., (target, existed)] = &writes[..] => {
                self.announce_change(target, *existed, Class::List, push);
                self.announce_change(&writes[0].0, true, Class::List, pop);
            }
            Events::MovesMember => {
                for ((key, existed), event) in writes.iter().zip(["srem", "sadd"]) {
                    self.announce_change(key, *existed, Class::Set, event);
                }
            }
            _ => {
                for (key, existed) in &writes {
                    self.announce_write(key, *existed, pattern, class_of(command.group));
                    if matches!(pattern, Events::Own) && *existed && !self.has_value(key) {
                        emptied.push((Class::Generic, "del", key.clone()));
                    }
                }
            }
        }
        for (class, event, key) in events.into_iter().chain(emptied) {
            self.announce(class, event, &key);
        }
    }

    fn announce_write(&mut self, key: &Bytes, existed: bool, pattern: Events, class: Class) {
        let exists = self.has_value(key);
        match pattern {
            Events::Changes(event) => self.announce_change(key, existed, class, event),
            Events::Stores(class, event) if exists => {
                self.announce_change(key, existed, class, event);
            }
            Events::Recreates(event) if exists => {
                self.announce_change(key, false, Class::Generic, event);
            }
            Events::Stores(..) | Events::Recreates(_) | Events::Deletes if existed => {
                self.announce(Class::Generic, "del", key);
            }
            Events::Sets { expires } => {
                for (class, event) in events_of_set(existed, expires, exists) {
                    self.announce(class, event, key);
                }
            }
            Events::ExpiresAndSets => {
                for (class, event) in events_of_set(existed, false, exists) {
                    if event == "set" {
                        self.announce(Class::Generic, "expire", key);
                    }
                    self.announce(class, event, key);
                }
            }
            Events::Own if exists && !existed => self.announce(Class::New, "new", key),
            _ => {}
        }
    }

    fn announce_change(&mut self, key: &Bytes, existed: bool, class: Class, event: &'static str) {
        if !existed {
            self.announce(Class::New, "new", key);
        }
        self.announce(class, event, key);
        if !self.has_value(key) {
            self.announce(Class::Generic, "del", key);
        }
    }
}

/// The events of a write that sets a string. A value whose deadline has already passed expires at once.
pub fn events_of_set(
    existed: bool,
    names_expiry: bool,
    is_live: bool,
) -> impl Iterator<Item = (Class, &'static str)> {
    let events = [
        (!existed).then_some((Class::New, "new")),
        Some((Class::String, "set")),
        names_expiry.then_some((Class::Generic, "expire")),
        (!is_live).then_some((Class::Expired, "expired")),
    ];
    events.into_iter().flatten()
}
