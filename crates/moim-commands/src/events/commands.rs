//! Derives the events of a command from its name, its arguments and its writes. Names and order are those of Redis 7.2.

use bytes::Bytes;

use super::{Class, Journal};
use crate::strings::Options;
use crate::table::{Command, Function, Group};
use crate::{Arguments, Expiry, Flag, Keys, Reply};

/// How the writes of a command turn into events. Each pattern begins with `new` if a write creates its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// This event for each write, followed by `del` if the key has lost its last element.
    Changes(&'static str),
    /// This event if the key has a value afterwards, and otherwise `del` if it had one.
    Stores(Class, &'static str),
    /// The same for a command that reports an overwritten key as new.
    Recreates(&'static str),
    /// `set`, and `expire` if the command names an expiry.
    Sets { expires: bool },
    /// `expire`, and then `set`.
    ExpiresAndSets,
    /// `del` for each key that had a value.
    Deletes,
    /// `rename_from` and `rename_to`.
    Renames,
    /// A push to the second key, and then a pop from the first.
    MovesItem { pop: &'static str, push: &'static str },
    /// `srem` for the first key, and `sadd` for the second.
    MovesMember,
    /// The events that the command has named itself, followed by `del` as for [`Self::Changes`].
    Own,
    /// No events.
    Silent,
}

/// The pattern of a command that writes.
#[expect(clippy::match_same_arms, reason = "a table with related commands on each line")]
pub(super) fn pattern_of(name: &'static str, arguments: Arguments<'_>) -> Option<Pattern> {
    use Pattern::{Changes, Stores};
    let by_word = |at, word, then, otherwise| if arguments.is(at, word) { then } else { otherwise };
    // The word that names the end follows the number of keys and the keys.
    let end_at = || {
        let count_at = 1 + usize::from(name.starts_with('b'));
        let keys = arguments.integer(count_at).ok().and_then(|it| usize::try_from(it).ok());
        keys.unwrap_or(0).saturating_add(count_at + 1)
    };
    Some(match name {
        "set" => Pattern::Sets { expires: names_expiry(Options::of_set(arguments), arguments) },
        "msetex" if names_expiry(Options::of_msetex(arguments), arguments) => {
            Pattern::ExpiresAndSets
        }
        "setex" | "psetex" | "moim.lock" => Pattern::Sets { expires: true },
        "setnx" | "getset" | "mset" | "msetnx" | "msetex" => Pattern::Sets { expires: false },
        "del" | "unlink" | "getdel" | "delex" | "delifeq" | "moim.unlock" => Pattern::Deletes,
        "expire" | "pexpire" | "expireat" | "pexpireat" => Stores(Class::Generic, "expire"),
        "persist" => Stores(Class::Generic, name),
        "getex" => Stores(Class::Generic, by_word(2, "PERSIST", "persist", "expire")),
        "rename" | "renamenx" => Pattern::Renames,
        "copy" => Pattern::Recreates("copy_to"),
        "restore" => Pattern::Recreates(name),
        "append" | "setrange" | "incrbyfloat" | "setbit" | "pfadd" | "hincrby" | "hincrbyfloat"
        | "hdel" | "lpush" | "rpush" | "lpop" | "rpop" | "lset" | "linsert" | "lrem" | "ltrim"
        | "sadd" | "srem" | "spop" | "zrem" | "zremrangebyrank" | "zremrangebyscore"
        | "zremrangebylex" | "zpopmin" | "zpopmax" | "xadd" | "xdel" | "xtrim" | "xsetid" => {
            Changes(name)
        }
        "incr" | "decr" | "incrby" | "decrby" => Changes("incrby"),
        "pfmerge" => Changes("pfadd"),
        "bitop" => Stores(Class::String, "set"),
        "hset" | "hmset" | "hsetnx" => Changes("hset"),
        "lpushx" => Changes("lpush"),
        "rpushx" => Changes("rpush"),
        "blpop" | "brpop" | "bzpopmin" | "bzpopmax" => Changes(&name[1..]),
        "lmpop" | "blmpop" => Changes(by_word(end_at(), "LEFT", "lpop", "rpop")),
        "zmpop" | "bzmpop" => Changes(by_word(end_at(), "MIN", "zpopmin", "zpopmax")),
        "rpoplpush" | "brpoplpush" => Pattern::MovesItem { pop: "rpop", push: "lpush" },
        "lmove" | "blmove" => Pattern::MovesItem {
            pop: by_word(3, "LEFT", "lpop", "rpop"),
            push: by_word(4, "LEFT", "lpush", "rpush"),
        },
        "smove" => Pattern::MovesMember,
        "sinterstore" | "sunionstore" | "sdiffstore" => Stores(Class::Set, name),
        "zunionstore" | "zinterstore" | "zdiffstore" | "zrangestore" | "geosearchstore" => {
            Stores(Class::SortedSet, name)
        }
        "georadius" | "georadiusbymember" => Stores(Class::SortedSet, "georadiusstore"),
        "sort" => Stores(Class::List, "sortstore"),
        "xgroup|create" => Changes("xgroup-create"),
        "xgroup|setid" => Changes("xgroup-setid"),
        "xgroup|destroy" => Changes("xgroup-destroy"),
        "xgroup|delconsumer" => Changes("xgroup-delconsumer"),
        "bitfield" | "zadd" | "zincrby" | "geoadd" => Pattern::Own,
        "xgroup|createconsumer" | "xreadgroup" | "xclaim" | "xautoclaim" => Pattern::Own,
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" | "hpersist" => Pattern::Own,
        "hgetex" | "hsetex" | "hgetdel" | "xdelex" | "xackdel" => Pattern::Own,
        "xack" | "flushdb" => Pattern::Silent,
        _ => return None,
    })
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

/// Whether Redis reports a miss if the command's key at position `at` has no value.
fn reports_miss(command: &Command<Function>, arguments: Arguments<'_>, at: usize) -> bool {
    match command.name {
        name if name.starts_with("object|") || name == "memory|usage" => false,
        "getset" | "getdel" | "getex" | "pfmerge" | "xreadgroup" | "xack" | "xclaim"
        | "xautoclaim" | "xackdel" => true,
        "set" => Options::of_set(arguments).is_ok_and(|options| options.get),
        "bitfield" => {
            !(2..arguments.len()).any(|at| arguments.is(at, "SET") || arguments.is(at, "INCRBY"))
        }
        "copy" | "georadius" | "georadiusbymember" | "sort" => at == 1,
        "bitop" => at > 2,
        name if name.ends_with("store") && name != "restore" => at > 1,
        _ => !command.has(Flag::WRITE),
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
                if misses.contains(arguments.get(at)) && reports_miss(command, arguments, at) {
                    self.announce(Class::Miss, "keymiss", arguments.get(at));
                }
            }
        }
        let Some(pattern) = pattern_of(command.name, arguments).filter(|_| result.is_ok()) else {
            return;
        };
        let mut emptied = Vec::new();
        match pattern {
            Pattern::Renames if !writes.is_empty() => {
                self.announce(Class::New, "new", arguments.get(2));
                self.announce(Class::Generic, "rename_from", arguments.get(1));
                self.announce(Class::Generic, "rename_to", arguments.get(2));
            }
            Pattern::MovesItem { pop, push } if let [.., (target, existed)] = &writes[..] => {
                self.announce_change((target, *existed), Class::List, push);
                self.announce_change((&writes[0].0, true), Class::List, pop);
            }
            Pattern::MovesMember => {
                for ((key, existed), event) in writes.iter().zip(["srem", "sadd"]) {
                    self.announce_change((key, *existed), Class::Set, event);
                }
            }
            _ => {
                for (key, existed) in &writes {
                    self.announce_write((key, *existed), pattern, class_of(command.group));
                    if pattern == Pattern::Own && *existed && !self.has_value(key) {
                        emptied.push((Class::Generic, "del", key.clone()));
                    }
                }
            }
        }
        for (class, event, key) in events.into_iter().chain(emptied) {
            self.announce(class, event, &key);
        }
    }

    fn announce_write(&mut self, (key, existed): (&Bytes, bool), pattern: Pattern, class: Class) {
        let exists = self.has_value(key);
        match pattern {
            Pattern::Changes(event) => self.announce_change((key, existed), class, event),
            Pattern::Stores(class, event) if exists => {
                self.announce_change((key, existed), class, event);
            }
            Pattern::Recreates(event) if exists => {
                self.announce_change((key, false), Class::Generic, event);
            }
            Pattern::Stores(..) | Pattern::Recreates(_) | Pattern::Deletes if existed => {
                self.announce(Class::Generic, "del", key);
            }
            Pattern::Sets { expires } => {
                for (class, event) in events_of_set(existed, expires, exists) {
                    self.announce(class, event, key);
                }
            }
            Pattern::ExpiresAndSets => {
                for (class, event) in events_of_set(existed, false, exists) {
                    if event == "set" {
                        self.announce(Class::Generic, "expire", key);
                    }
                    self.announce(class, event, key);
                }
            }
            Pattern::Own if exists && !existed => self.announce(Class::New, "new", key),
            _ => {}
        }
    }

    fn announce_change(
        &mut self,
        (key, existed): (&Bytes, bool),
        class: Class,
        event: &'static str,
    ) {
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
