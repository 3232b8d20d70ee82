//! The requests of the act, and what their replies add to the ledger.

use moim_commands::Reply;

use crate::check::queues::Ledger;

pub(super) const STREAM: &str = "stream";
pub(super) const LIST: &str = "jobs";
pub(super) const COUNTER: &str = "visits";
pub(super) const GROUPS: [&str; 3] = ["g0", "g1", "g2"];

/// The most entries in one delivery. It is small, so that groups are often behind.
const DELIVERY_ENTRIES_MAX: usize = 3;

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    AddEntry(u64),
    CreateGroup(&'static str),
    /// Reads new entries for a group.
    ReadGroup(&'static str),
    /// Reads the entries that a group has delivered and that were not acknowledged.
    ReadPending(&'static str),
    /// Acknowledges the entries with these ids.
    Acknowledge(&'static str, Vec<String>),
    ReadStream,
    Push(u64),
    BlockingPop,
    Pop,
    ReadList,
    /// Adds this power of two.
    Increment(u64),
    ReadCounter,
}

impl Request {
    /// Returns the command.
    pub(super) fn line(&self) -> String {
        match self {
            Self::AddEntry(entry) => format!("xadd {STREAM} * n {entry}"),
            Self::CreateGroup(group) => format!("xgroup create {STREAM} {group} 0 mkstream"),
            Self::ReadGroup(group) => format!(
                "xreadgroup group {group} c count {DELIVERY_ENTRIES_MAX} streams {STREAM} >"
            ),
            Self::ReadPending(group) => format!("xreadgroup group {group} c streams {STREAM} 0"),
            Self::Acknowledge(group, ids) => format!("xack {STREAM} {group} {}", ids.join(" ")),
            Self::ReadStream => format!("xrange {STREAM} - +"),
            Self::Push(item) => format!("rpush {LIST} {item}"),
            Self::BlockingPop => format!("blpop {LIST} 0"),
            Self::Pop => format!("lpop {LIST}"),
            Self::ReadList => format!("lrange {LIST} 0 -1"),
            Self::Increment(bit) => format!("incrby {COUNTER} {}", 1_u64 << bit),
            Self::ReadCounter => format!("get {COUNTER}"),
        }
    }

    /// Notes a reply in the ledger. Returns the items or the ids of the entries that it has delivered.
    pub(super) fn note(&self, reply: &Reply, ledger: &mut Ledger) -> Vec<String> {
        if reply.has_code(&["NOGROUP", "BUSYGROUP"]) {
            return Vec::new();
        }
        assert!(!reply.is_error(), "{self:?} failed: {reply:?}");
        let mut words = texts(reply);
        match *self {
            Self::AddEntry(entry) => {
                ledger.entries.acknowledged.insert(entry);
                ledger.ids.push((words.remove(0), entry));
            }
            Self::ReadGroup(group) | Self::ReadPending(group) => {
                // The name of the stream is followed by an id, a field and a value for each entry.
                let entries = words.get(1..).unwrap_or_default().chunks(3);
                let delivered = ledger.delivered.entry(group).or_default();
                delivered.extend(entries.clone().map(|entry| number(&entry[2])));
                return entries.map(|entry| entry[0].clone()).collect();
            }
            Self::ReadStream => {
                ledger.entries.received = words.chunks(3).map(|entry| number(&entry[2])).collect();
            }
            Self::Push(item) => _ = ledger.items.acknowledged.insert(item),
            Self::BlockingPop | Self::Pop | Self::ReadList => {
                words.retain(|word| word != LIST);
                ledger.items.received.extend(words.iter().map(|item| number(item)));
                return words;
            }
            Self::Increment(bit) => _ = ledger.increments.acknowledged.insert(bit),
            Self::ReadCounter => {
                let sum = words.first().map_or(0, |sum| number(sum));
                ledger.increments.received = (0..64).filter(|bit| sum >> bit & 1 == 1).collect();
            }
            Self::CreateGroup(_) | Self::Acknowledge(..) => {}
        }
        Vec::new()
    }
}

/// Returns the strings of a reply, without its nesting.
fn texts(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(replies) => replies.iter().flat_map(texts).collect(),
        Reply::Bulk(text) => vec![text.escape_ascii().to_string()],
        _ => Vec::new(),
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("no client wrote {text}"))
}
