//! The requests on hashes, sets, sorted sets and lists that simulated clients make, and the Redis
//! commands that they consist of.
//!
//! Every element is a number that only one request adds. Every request first reads the whole key, in
//! the same transaction or script, so the history shows what each write has seen.

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Contents, OwnedArguments, split_array};
use moim_core::object::Collection;
use moim_protocol::Outcome;
use moim_protocol::api::Action;
use moim_protocol::program::Program;

use crate::step::text_of;

/// The number of elements that share one sum. A score holds that many bits exactly.
const SUM_BITS: u64 = 48;

/// How a key stores its elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    /// As fields.
    Hash,
    /// As members.
    Set,
    /// As members with scores.
    SortedSet,
    /// As items.
    List,
    /// As bits of the numbers in a hash. Each `HINCRBY` adds another power of two, so a sum shows
    /// which increments it includes. An increment that counts twice clears its bit.
    FieldSums,
    /// The same with `ZINCRBY`.
    ScoreSums,
}

/// Every layout.
pub const LAYOUTS: [Layout; 6] = [
    Layout::Hash,
    Layout::List,
    Layout::FieldSums,
    Layout::Set,
    Layout::SortedSet,
    Layout::ScoreSums,
];

impl Layout {
    /// Whether elements are increments, which cannot be removed one by one.
    pub fn is_sums(self) -> bool {
        matches!(self, Self::FieldSums | Self::ScoreSums)
    }
}

/// The change that a request makes after it has read the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Nothing. The node that gets the request reads the key from a quorum.
    Get,
    /// Nothing. The owner that serves the slot runs the read as a program.
    Read,
    /// Adds an element.
    Add(u64),
    /// Removes an element.
    Remove(u64),
    /// Removes the field or member whose sum holds this element, with all increments that the request has read.
    Take(u64),
    /// Removes the first item of a list.
    Pop,
    /// Deletes the key and adds an element. This request does not read the key, because the deletion
    /// would then depend on the read.
    Replace(u64),
    /// Adds an element and sets the deadline, in Unix milliseconds.
    Open(u64, u64),
    /// Sets the deadline, or removes it with 0.
    Refresh(u64),
}

impl Change {
    /// Returns the element that it adds.
    pub fn added(self) -> Option<u64> {
        match self {
            Self::Add(element) | Self::Replace(element) | Self::Open(element, _) => Some(element),
            Self::Get
            | Self::Read
            | Self::Remove(_)
            | Self::Take(_)
            | Self::Pop
            | Self::Refresh(_) => None,
        }
    }
}

/// Returns the elements that share a sum with this one.
pub(crate) fn same_sum(element: u64) -> std::ops::Range<u64> {
    let first = element - element % SUM_BITS;
    first..first + SUM_BITS
}

/// Returns the action for a change. One write in four is sent as a script.
pub(crate) fn action(key: &str, layout: Layout, change: Change, operation: u64) -> Action {
    let read = || match layout {
        Layout::Hash => format!("hkeys {key}"),
        Layout::Set => format!("smembers {key}"),
        Layout::SortedSet => format!("zrange {key} 0 -1"),
        Layout::List => format!("lrange {key} 0 -1"),
        Layout::FieldSums => format!("hgetall {key}"),
        Layout::ScoreSums => format!("zrange {key} 0 -1 withscores"),
    };
    let expire = |at_ms| match at_ms {
        0 => format!("persist {key}"),
        at_ms => format!("pexpireat {key} {at_ms}"),
    };
    let commands = match change {
        Change::Get => return Action::Get,
        Change::Read => vec![read()],
        Change::Add(element) => vec![read(), add(key, layout, element)],
        Change::Remove(element) | Change::Take(element) => {
            vec![read(), remove(key, layout, element)]
        }
        Change::Pop => vec![read(), format!("lpop {key}")],
        Change::Replace(element) => vec![format!("del {key}"), add(key, layout, element)],
        Change::Open(element, at_ms) => vec![read(), add(key, layout, element), expire(at_ms)],
        Change::Refresh(at_ms) => vec![read(), expire(at_ms)],
    };
    let code = if operation.is_multiple_of(4) && change != Change::Read {
        Code::single(OwnedArguments::of(&["eval", &commands.join(";"), "1", key]))
    } else {
        let parse = |line: &String| OwnedArguments::gather(line.split(' ').map(str::as_bytes));
        Code::transaction(commands.iter().map(parse).collect())
    };
    Action::Run(Box::new(Program::of(code, [])))
}

fn add(key: &str, layout: Layout, element: u64) -> String {
    let (sum, amount) = (element / SUM_BITS, 1_u64 << (element % SUM_BITS));
    match layout {
        Layout::Hash => format!("hset {key} {element} value"),
        Layout::Set => format!("sadd {key} {element}"),
        Layout::SortedSet => format!("zadd {key} {} {element}", element % 7),
        Layout::List => format!("rpush {key} {element}"),
        Layout::FieldSums => format!("hincrby {key} {sum} {amount}"),
        Layout::ScoreSums => format!("zincrby {key} {amount} {sum}"),
    }
}

fn remove(key: &str, layout: Layout, element: u64) -> String {
    match layout {
        Layout::Hash => format!("hdel {key} {element}"),
        Layout::Set => format!("srem {key} {element}"),
        Layout::SortedSet => format!("zrem {key} {element}"),
        Layout::List => format!("lrem {key} 0 {element}"),
        Layout::FieldSums => format!("hdel {key} {}", element / SUM_BITS),
        Layout::ScoreSums => format!("zrem {key} {}", element / SUM_BITS),
    }
}

/// Returns the elements that a request has read, or `None` if it failed.
pub(crate) fn elements_of(layout: Layout, outcome: &Outcome) -> Option<Vec<u64>> {
    match outcome {
        Outcome::Ran(ProgramResult::Done { reply, .. }) => {
            Some(elements_of_reply(layout, reply.as_bytes()))
        }
        Outcome::Found(found) => {
            let contents = found.collection.as_ref().map(Collection::contents);
            Some(contents.map_or_default(|contents| elements_of_contents(layout, &contents)))
        }
        _ => None,
    }
}

fn elements_of_reply(layout: Layout, reply: &Bytes) -> Vec<u64> {
    let replies =
        split_array(reply).filter(|replies| !replies.iter().any(|it| it.starts_with(b"-")));
    let replies = replies.unwrap_or_else(|| panic!("a command failed: {}", reply.escape_ascii()));
    let texts = split_array(&replies[0]).unwrap_or_default();
    elements(layout, texts.iter().map(|text| number(&text_of(text).unwrap_or_default())))
}

fn elements_of_contents(layout: Layout, contents: &Contents) -> Vec<u64> {
    let numbers = contents.range(0..contents.len()).flat_map(|element| match layout {
        Layout::Hash | Layout::Set | Layout::SortedSet => vec![number(element.name())],
        Layout::List => vec![number(element.value())],
        Layout::FieldSums => vec![number(element.name()), number(element.value())],
        Layout::ScoreSums => {
            vec![number(element.name()), number(element.score().to_string().as_bytes())]
        }
    });
    elements(layout, numbers)
}

fn number(text: &[u8]) -> u64 {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.unwrap_or_else(|| panic!("no client wrote {}", text.escape_ascii()))
}

/// Returns the elements of a list in their order, and all others sorted. Sums come as pairs of a name and a number.
fn elements(layout: Layout, numbers: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut elements: Vec<u64> = numbers.collect();
    if layout.is_sums() {
        let bits = |pair: &[u64]| {
            let (first, sum) = (pair[0] * SUM_BITS, pair[1]);
            (0..64).filter(move |bit| sum >> bit & 1 == 1).map(move |bit| first + bit)
        };
        elements = elements.chunks(2).flat_map(bits).collect();
    }
    if layout != Layout::List {
        elements.sort_unstable();
    }
    elements
}
