//! The sequential specification: what each command does to a few keys.

use std::collections::BTreeSet;
use std::ops::Range;

use super::collection::{self, Change, Collection, Kind};
use crate::resp::{Bytes, Reply, words};

pub(super) const KEYS: Range<Key> = 0..3;
const DEADLINE_SECONDS: &str = "4102444800";

pub(super) type Key = usize;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Call {
    Get(Key),
    Strlen(Key),
    Set(Key, u32),
    SetNx(Key, u32),
    SetXx(Key, u32),
    GetSet(Key, u32),
    GetDel(Key),
    Incr(Key),
    Append(Key, u32),
    Expire(Key),
    Persist(Key),
    Del(Vec<Key>),
    Exists(Vec<Key>),
    MGet(Vec<Key>),
    MSet(Vec<Key>, u32),
    MSetNx(Vec<Key>, u32),
    Rename(Key, Key),
    RenameNx(Key, Key),
    Copy(Key, Key),
    /// `BITOP OR` with a destination and two sources.
    BitOr(Key, [Key; 2]),
    /// An operation on a collection of this type.
    Change(Key, Kind, Change),
    /// Moves the first item of a list to the end of another one.
    LMove(Key, Key),
}

impl Call {
    /// The command, with key names that start with `prefix`.
    pub(super) fn arguments(&self, prefix: &str) -> Vec<Bytes> {
        let each = |keys: &[Key], suffix: &str| {
            keys.iter().map(|key| format!("{prefix}{key}{suffix}")).collect::<Vec<_>>().join(" ")
        };
        words(&match self {
            Self::Get(key) => format!("GET {prefix}{key}"),
            Self::Strlen(key) => format!("STRLEN {prefix}{key}"),
            Self::Set(key, value) => format!("SET {prefix}{key} {value}"),
            Self::SetNx(key, value) => format!("SET {prefix}{key} {value} NX"),
            Self::SetXx(key, value) => format!("SET {prefix}{key} {value} XX KEEPTTL"),
            Self::GetSet(key, value) => format!("GETSET {prefix}{key} {value}"),
            Self::GetDel(key) => format!("GETDEL {prefix}{key}"),
            Self::Incr(key) => format!("INCR {prefix}{key}"),
            Self::Append(key, value) => format!("APPEND {prefix}{key} {value}"),
            Self::Expire(key) => format!("EXPIREAT {prefix}{key} {DEADLINE_SECONDS}"),
            Self::Persist(key) => format!("PERSIST {prefix}{key}"),
            Self::Del(keys) => format!("DEL {}", each(keys, "")),
            Self::Exists(keys) => format!("EXISTS {}", each(keys, "")),
            Self::MGet(keys) => format!("MGET {}", each(keys, "")),
            Self::MSet(keys, value) => format!("MSET {}", each(keys, &format!(" {value}"))),
            Self::MSetNx(keys, value) => format!("MSETNX {}", each(keys, &format!(" {value}"))),
            Self::Rename(from, to) => format!("RENAME {prefix}{from} {prefix}{to}"),
            Self::RenameNx(from, to) => format!("RENAMENX {prefix}{from} {prefix}{to}"),
            Self::Copy(from, to) => format!("COPY {prefix}{from} {prefix}{to} REPLACE"),
            Self::BitOr(to, from) => format!("BITOP OR {prefix}{to} {}", each(from, "")),
            Self::Change(key, kind, change) => change.command(*kind, &format!("{prefix}{key}")),
            Self::LMove(from, to) => format!("LMOVE {prefix}{from} {prefix}{to} LEFT RIGHT"),
        })
    }

    /// The keys that the command may change.
    pub(super) fn written_keys(&self) -> Vec<Key> {
        match self {
            Self::Get(_)
            | Self::Strlen(_)
            | Self::Exists(_)
            | Self::MGet(_)
            | Self::Change(.., Change::Read) => Vec::new(),
            Self::Set(key, _)
            | Self::SetNx(key, _)
            | Self::SetXx(key, _)
            | Self::GetSet(key, _)
            | Self::GetDel(key)
            | Self::Incr(key)
            | Self::Append(key, _)
            | Self::Expire(key)
            | Self::Persist(key)
            | Self::Copy(_, key)
            | Self::Change(key, ..)
            | Self::BitOr(key, _) => vec![*key],
            Self::Del(keys) | Self::MSet(keys, _) | Self::MSetNx(keys, _) => keys.clone(),
            Self::Rename(from, to) | Self::RenameNx(from, to) | Self::LMove(from, to) => {
                vec![*from, *to]
            }
        }
    }

    /// The keys that must not hold a collection.
    fn string_keys(&self) -> &[Key] {
        match self {
            Self::Get(key)
            | Self::Strlen(key)
            | Self::GetSet(key, _)
            | Self::GetDel(key)
            | Self::Incr(key)
            | Self::Append(key, _) => std::slice::from_ref(key),
            Self::BitOr(_, sources) => sources,
            _ => &[],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Value {
    String(Bytes),
    Collection(Collection),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    value: Value,
    expires: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Model {
    entries: [Option<Entry>; KEYS.end],
    /// The client and key of every watch whose key has not changed yet, in sorted order.
    intact_watches: Vec<(usize, Key)>,
    /// The watches of missing keys whose only change since is that the key was created.
    interrupted_watches: BTreeSet<(usize, Key)>,
    /// The watches whose `EXEC` may succeed or abort, because a `DEL` may have missed the key's creation.
    doubtful_watches: BTreeSet<(usize, Key)>,
}

impl Model {
    /// The key's string, if it holds one.
    pub(super) fn value(&self, key: Key) -> Option<Bytes> {
        match &self.entries[key].as_ref()?.value {
            Value::String(string) => Some(string.clone()),
            Value::Collection(_) => None,
        }
    }

    pub(super) fn describe(&self, key: Key) -> String {
        match self.entries[key].as_ref().map(|entry| &entry.value) {
            Some(Value::Collection(collection)) => format!("{collection:?}"),
            _ => Reply::bulk(self.value(key)).to_string(),
        }
    }

    pub(super) fn watch(&mut self, client: usize, keys: &[Key]) {
        self.intact_watches.extend(keys.iter().map(|&key| (client, key)));
        self.intact_watches.sort_unstable();
    }

    /// Ends a client's watch of these keys, and returns whether none of them has changed.
    pub(super) fn unwatch(&mut self, client: usize, keys: &[Key]) -> bool {
        let intact = keys.iter().all(|&key| self.intact_watches.contains(&(client, key)));
        self.intact_watches.retain(|(other, _)| *other != client);
        self.interrupted_watches.retain(|(other, _)| *other != client);
        self.doubtful_watches.retain(|(other, _)| *other != client);
        intact
    }

    /// Ends a client's watch of these keys, and returns whether its `EXEC` may succeed.
    pub(super) fn commit(&mut self, client: usize, keys: &[Key]) -> bool {
        let allows = |&key: &Key| {
            self.intact_watches.contains(&(client, key))
                || self.doubtful_watches.contains(&(client, key))
        };
        let may_succeed = keys.iter().all(allows);
        self.unwatch(client, keys);
        may_succeed
    }

    /// Runs a command that may delete the keys in `unseen` without having seen their values.
    pub(super) fn apply_unseen(&mut self, call: &Call, unseen: &[Key]) -> Reply {
        let mut doubtful = self.interrupted_watches.clone();
        doubtful.retain(|(_, key)| unseen.contains(key));
        let reply = self.apply(call);
        self.doubtful_watches.append(&mut doubtful);
        reply
    }

    /// Runs a command and returns its RESP2 reply.
    pub(super) fn apply(&mut self, call: &Call) -> Reply {
        let ok = Reply::status("OK");
        let flag = |is_set: bool| Reply::integer(u8::from(is_set));
        let exists = self.entries.each_ref().map(Option::is_some);
        if call.string_keys().iter().any(|&key| exists[key] && self.value(key).is_none()) {
            return wrong_type();
        }
        match *call {
            Call::Get(key) => Reply::bulk(self.value(key)),
            Call::Strlen(key) => Reply::integer(self.value(key).unwrap_or_default().len()),
            Call::SetNx(key, _) if exists[key] => Reply::bulk(None),
            Call::SetXx(key, _) if !exists[key] => Reply::bulk(None),
            Call::Set(key, value) | Call::SetNx(key, value) => self.set(&[key], value, ok),
            Call::SetXx(key, value) => self.update(key, value.to_string().into(), ok),
            Call::GetSet(key, value) => self.set(&[key], value, Reply::bulk(self.value(key))),
            Call::GetDel(key) => {
                let value = self.value(key);
                self.put(key, None);
                Reply::bulk(value)
            }
            Call::Incr(key) => self.increment(key),
            Call::Append(key, suffix) => {
                let value =
                    [self.value(key).unwrap_or_default(), suffix.to_string().into()].concat();
                let length = Reply::integer(value.len());
                self.update(key, value, length)
            }
            Call::Expire(key) => flag(self.set_expiry(key, true)),
            Call::Persist(key) => flag(self.expires(key) && self.set_expiry(key, false)),
            Call::Del(ref keys) => {
                Reply::integer(keys.iter().filter_map(|&key| self.put(key, None)).count())
            }
            Call::Exists(ref keys) => {
                Reply::integer(keys.iter().filter(|&&key| exists[key]).count())
            }
            Call::MGet(ref keys) => Reply::Aggregate(
                b'*',
                keys.iter().map(|&key| Reply::bulk(self.value(key))).collect(),
            ),
            Call::MSet(ref keys, value) => self.set(keys, value, ok),
            Call::MSetNx(ref keys, _) if keys.iter().any(|&key| exists[key]) => flag(false),
            Call::MSetNx(ref keys, value) => self.set(keys, value, flag(true)),
            Call::Rename(from, _) | Call::RenameNx(from, _) if !exists[from] => {
                error("no such key")
            }
            Call::RenameNx(_, to) if exists[to] => flag(false),
            Call::Rename(from, to) => self.rename(from, to, ok),
            Call::RenameNx(from, to) => self.rename(from, to, flag(true)),
            Call::Copy(from, _) if !exists[from] => flag(false),
            Call::Copy(from, to) => {
                self.put(to, self.entries[from].clone());
                flag(true)
            }
            Call::BitOr(to, from) => self.bit_or(to, from),
            Call::Change(key, kind, change) => self.change(key, kind, |it| it.apply(change)),
            Call::LMove(from, to) => self.move_item(from, to),
        }
    }

    /// Replaces an entry and returns the old one. Deleting a missing key does not break a watch.
    fn put(&mut self, key: Key, entry: Option<Entry>) -> Option<Entry> {
        if entry.is_some() || self.entries[key].is_some() {
            let is_other = |(_, watched): &(usize, Key)| *watched != key;
            self.interrupted_watches.retain(is_other);
            if self.entries[key].is_none() {
                let watches = self.intact_watches.iter().chain(&self.doubtful_watches);
                self.interrupted_watches.extend(watches.filter(|watch| !is_other(watch)));
            }
            self.intact_watches.retain(is_other);
            self.doubtful_watches.retain(is_other);
        }
        std::mem::replace(&mut self.entries[key], entry)
    }

    fn expires(&self, key: Key) -> bool {
        self.entries[key].as_ref().is_some_and(|entry| entry.expires)
    }

    fn set(&mut self, keys: &[Key], value: u32, reply: Reply) -> Reply {
        for &key in keys {
            let value = Value::String(value.to_string().into());
            self.put(key, Some(Entry { value, expires: false }));
        }
        reply
    }

    /// Changes a value and keeps its expiry.
    fn update(&mut self, key: Key, value: Bytes, reply: Reply) -> Reply {
        self.put(key, Some(Entry { value: Value::String(value), expires: self.expires(key) }));
        reply
    }

    fn set_expiry(&mut self, key: Key, expires: bool) -> bool {
        self.put(key, self.entries[key].clone().map(|entry| Entry { expires, ..entry })).is_some()
    }

    fn increment(&mut self, key: Key) -> Reply {
        let value = self.value(key).unwrap_or_else(|| "0".into());
        // Values never start with a sign or a zero, so Rust and Redis accept the same ones.
        let number = str::from_utf8(&value).ok().and_then(|text| text.parse::<i64>().ok());
        match number.map(|number| number + 1) {
            Some(sum) => self.update(key, sum.to_string().into(), Reply::integer(sum)),
            None => error("value is not an integer or out of range"),
        }
    }

    fn rename(&mut self, from: Key, to: Key, reply: Reply) -> Reply {
        let entry = self.put(from, None);
        self.put(to, entry);
        reply
    }

    /// The key's collection, which is empty if the key is missing. Returns `None` for another type.
    fn collection(&self, key: Key, kind: Kind) -> Option<Collection> {
        match self.entries[key].as_ref().map(|entry| &entry.value) {
            None => Some(Collection { kind, elements: Vec::new() }),
            Some(Value::Collection(collection)) if collection.kind == kind => {
                Some(collection.clone())
            }
            Some(_) => None,
        }
    }

    /// Runs an operation on the key's collection, and stores the collection if that has changed it.
    fn change(
        &mut self,
        key: Key,
        kind: Kind,
        run: impl FnOnce(&mut Collection) -> Reply,
    ) -> Reply {
        let Some(before) = self.collection(key, kind) else { return wrong_type() };
        let mut after = before.clone();
        let reply = run(&mut after);
        if after != before {
            let (exists, expires) = (!after.elements.is_empty(), self.expires(key));
            self.put(key, exists.then_some(Entry { value: Value::Collection(after), expires }));
        }
        reply
    }

    fn move_item(&mut self, from: Key, to: Key) -> Reply {
        let Some(mut source) = self.collection(from, Kind::List) else { return wrong_type() };
        let Some((item, _)) = source.pop() else { return Reply::bulk(None) };
        if self.change(to, Kind::List, |list| list.apply(Change::Add(item))) == wrong_type() {
            return wrong_type();
        }
        self.change(from, Kind::List, |list| collection::text(list.pop().map(|(item, _)| item)))
    }

    fn bit_or(&mut self, to: Key, from: [Key; 2]) -> Reply {
        let mut sources = from.map(|key| self.value(key).unwrap_or_default());
        sources.sort_by_key(Vec::len);
        let [shorter, mut value] = sources;
        value.iter_mut().zip(shorter).for_each(|(byte, other)| *byte |= other);
        let length = value.len();
        self.put(to, (length > 0).then_some(Entry { value: Value::String(value), expires: false }));
        Reply::integer(length)
    }
}

fn wrong_type() -> Reply {
    Reply::Line(b'-', "WRONGTYPE Operation against a key holding the wrong kind of value".into())
}

fn error(text: &str) -> Reply {
    Reply::Line(b'-', format!("ERR {text}").into())
}
