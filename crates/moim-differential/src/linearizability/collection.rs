//! The sequential specification of a few commands on each type of collection.

use crate::resp::Reply;

/// Hashes, sets and sorted sets use this many names, so that operations often meet.
const NAMES: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    Hash,
    Set,
    List,
    SortedSet,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Hash, Self::Set, Self::List, Self::SortedSet];
}

/// An operation that every type has. The number is unique within a round, and also selects the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add(u32),
    /// Adds 1 to a field or score. For a set this is `Add`, and for a list it pushes at the other end.
    Increment(u32),
    /// Removes a name from a hash or set, or pops the first element of a list or sorted set.
    Remove(u32),
    /// Reads all elements and changes nothing.
    Read,
}

impl Change {
    pub(super) fn command(self, kind: Kind, key: &str) -> String {
        let (name, value) = self.operands();
        match (kind, self) {
            (Kind::Hash, Self::Add(_)) => format!("HSET {key} {name} {value}"),
            (Kind::Hash, Self::Increment(_)) => format!("HINCRBY {key} {name} 1"),
            (Kind::Hash, Self::Remove(_)) => format!("HDEL {key} {name}"),
            (Kind::Hash, Self::Read) => format!("HMGET {key} 0 1 2"),
            (Kind::Set, Self::Add(_) | Self::Increment(_)) => format!("SADD {key} {name}"),
            (Kind::Set, Self::Remove(_)) => format!("SREM {key} {name}"),
            (Kind::Set, Self::Read) => format!("SMISMEMBER {key} 0 1 2"),
            (Kind::List, Self::Add(_)) => format!("RPUSH {key} {value}"),
            (Kind::List, Self::Increment(_)) => format!("LPUSH {key} {value}"),
            (Kind::List, Self::Remove(_)) => format!("LPOP {key}"),
            (Kind::List, Self::Read) => format!("LRANGE {key} 0 -1"),
            (Kind::SortedSet, Self::Add(_)) => format!("ZADD {key} {value} {name}"),
            (Kind::SortedSet, Self::Increment(_)) => format!("ZINCRBY {key} 1 {name}"),
            (Kind::SortedSet, Self::Remove(_)) => format!("ZPOPMIN {key}"),
            (Kind::SortedSet, Self::Read) => format!("ZRANGE {key} 0 -1 WITHSCORES"),
        }
    }

    /// The name and the value.
    fn operands(self) -> (u32, u32) {
        match self {
            Self::Add(value) | Self::Increment(value) | Self::Remove(value) => {
                (value % NAMES, value)
            }
            Self::Read => (0, 0),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Collection {
    pub(super) kind: Kind,
    /// Values and names. A list keeps its own order, and the other types are sorted.
    pub(super) elements: Vec<(u32, u32)>,
}

impl Collection {
    /// Runs an operation and returns its RESP2 reply.
    pub(super) fn apply(&mut self, change: Change) -> Reply {
        let (name, value) = change.operands();
        let old = self.value_of(name);
        match (self.kind, change) {
            (_, Change::Read) => Reply::Aggregate(b'*', self.read()),
            (Kind::List, Change::Add(_) | Change::Increment(_)) => {
                let at = if matches!(change, Change::Add(_)) { self.elements.len() } else { 0 };
                self.elements.insert(at, (value, 0));
                Reply::integer(self.elements.len())
            }
            (Kind::List, Change::Remove(_)) => text(self.pop().map(|(value, _)| value)),
            (Kind::SortedSet, Change::Remove(_)) => {
                Reply::Aggregate(b'*', self.pop().into_iter().flat_map(member_and_score).collect())
            }
            (Kind::Hash | Kind::Set, Change::Remove(_)) => {
                self.put(name, None);
                Reply::integer(u8::from(old.is_some()))
            }
            (Kind::Set, Change::Add(_) | Change::Increment(_))
            | (Kind::Hash | Kind::SortedSet, Change::Add(_)) => {
                self.put(name, Some(if self.kind == Kind::Set { 0 } else { value }));
                Reply::integer(u8::from(old.is_none()))
            }
            (Kind::Hash | Kind::SortedSet, Change::Increment(_)) => {
                let sum = old.unwrap_or(0) + 1;
                self.put(name, Some(sum));
                if self.kind == Kind::Hash { Reply::integer(sum) } else { text(Some(sum)) }
            }
        }
    }

    pub(super) fn pop(&mut self) -> Option<(u32, u32)> {
        (!self.elements.is_empty()).then(|| self.elements.remove(0))
    }

    fn value_of(&self, name: u32) -> Option<u32> {
        self.elements.iter().find(|(_, other)| *other == name).map(|(value, _)| *value)
    }

    fn put(&mut self, name: u32, value: Option<u32>) {
        self.elements.retain(|(_, other)| *other != name);
        self.elements.extend(value.map(|value| (value, name)));
        self.elements.sort_unstable();
    }

    fn read(&self) -> Vec<Reply> {
        let values = (0..NAMES).map(|name| self.value_of(name));
        match self.kind {
            Kind::Hash => values.map(text).collect(),
            Kind::Set => values.map(|value| Reply::integer(u8::from(value.is_some()))).collect(),
            Kind::List => self.elements.iter().map(|(value, _)| text(Some(*value))).collect(),
            Kind::SortedSet => self.elements.iter().copied().flat_map(member_and_score).collect(),
        }
    }
}

pub(super) fn text(number: Option<u32>) -> Reply {
    Reply::bulk(number.map(|number| number.to_string().into()))
}

fn member_and_score((score, name): (u32, u32)) -> [Reply; 2] {
    [text(Some(name)), text(Some(score))]
}
