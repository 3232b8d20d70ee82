//! The history of a run: every client request with its reply. Most checkers look at nothing else.
//!
//! Times are *true* simulated times, which no node knows. A request ends when its client learns the
//! outcome. A request whose outcome stays unknown has no end, and may take effect at any time after
//! it began. "A before B" therefore means that A's client had its reply before B's client sent its
//! request, regardless of the machines' clocks.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use moim_core::clock::{Dot, Hlc, VersionVector};
use moim_protocol::program::Watched;

use crate::collection::{Change, Layout};
use crate::edit::{Edit, EditError, Reply};
use crate::step::{Form, Task};

/// A point in the run: the true time, and an event number that orders the events of one
/// microsecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Microseconds since the run began.
    pub at_us: u64,
    /// Events before this one.
    pub step: u64,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06} s", self.at_us / 1_000_000, self.at_us % 1_000_000)
    }
}

/// A unique value, which identifies its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value(pub u64);

impl Value {
    /// Returns the value's bytes. Their length depends on the value, so that a mix of two values is
    /// invalid.
    pub fn bytes(self) -> Bytes {
        let padding = "=".repeat(usize::try_from(self.0 % 23).unwrap_or(0));
        Bytes::from(format!("v{}{padding}", self.0))
    }

    /// The value with these bytes, if there is one.
    pub fn of_bytes(bytes: &[u8]) -> Option<Self> {
        let digits = bytes.strip_prefix(b"v")?;
        let length = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let value = Self(std::str::from_utf8(&digits[..length]).ok()?.parse().ok()?);
        (value.bytes() == bytes).then_some(value)
    }

    /// Returns the value as a text of digits. Commands may change all but the first [`MARK_DIGITS`] digits.
    pub fn digits(self) -> Bytes {
        assert!(self.0 < MARKS_FROM * 9, "a mark has as many digits as any other");
        Bytes::from(format!("{}000", MARKS_FROM + self.0))
    }

    /// Returns the value from which this text derives, or `None` if a command created the text from
    /// a missing key.
    pub fn of_digits(text: &[u8]) -> Option<Self> {
        let mark = std::str::from_utf8(text.get(..MARK_DIGITS)?).ok()?;
        Some(Self(mark.parse::<u64>().ok()?.checked_sub(MARKS_FROM)?))
    }
}

/// The number of leading digits that identify the write from which a text came.
pub const MARK_DIGITS: usize = 7;
const MARKS_FROM: u64 = 1_000_000;

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}

/// A key's purpose, which selects its checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    /// One value, the last written one (`lww`).
    Register,
    /// All concurrent values (`siblings`).
    Cart,
    /// A number that is added to (`lww`).
    Counter,
    /// One value that every command changes, by several clients at once (`lww`).
    Text,
    /// Keys of one slot that are written together, once (`lww`). See [`crate::step`].
    Bundle,
    /// The same in a `siblings` namespace.
    SiblingBundle,
    /// Accounts of one slot whose sum stays zero (`lww`).
    Bank,
    /// A hash, set, sorted set or list that several clients change (`lww`). See [`crate::collection`].
    Collection(Layout),
    /// A hash with a deadline that only one client uses (`lww`).
    Visit,
}

impl Use {
    /// Returns how the key stores its elements, if it is a collection.
    pub fn layout(self) -> Option<Layout> {
        match self {
            Self::Collection(layout) => Some(layout),
            Self::Visit => Some(Layout::Hash),
            _ => None,
        }
    }
}

/// A key, and by which rules its namespace keeps it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The key's purpose.
    pub usage: Use,
    /// Whether fallbacks replace unreachable owners.
    pub sloppy: bool,
    /// The version of the cluster record that created the namespace, or 0 for a configured one. A
    /// namespace that is deleted and created again is a different one.
    pub made: u64,
    /// Its name.
    pub name: String,
}

impl Key {
    /// A key of a strict namespace.
    pub fn strict(usage: Use, name: impl Into<String>) -> Self {
        Self { usage, sloppy: false, made: 0, name: name.into() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.sloppy { "~" } else { "" }, self.name)?;
        if self.made == 0 { Ok(()) } else { write!(f, "@{}", self.made) }
    }
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Reads the key.
    Read,
    /// Writes the key.
    Put {
        /// The value to write.
        value: Value,
        /// Its deadline in Unix milliseconds, 0 for none.
        expires_ms: u64,
        /// For carts, the values that the context covers as far as the client knows. It is `None`
        /// without a context.
        covers: Option<BTreeSet<Value>>,
    },
    /// Deletes the key.
    Delete {
        /// For carts, the values that the context covers. It is `None` without a context, which
        /// deletes all values that a read sees.
        covers: Option<BTreeSet<Value>>,
    },
    /// Writes the key if it is missing.
    PutIfMissing {
        /// The value to write.
        value: Value,
    },
    /// Adds to a counter.
    Add(i64),
    /// Changes a text, depending on its current value.
    Edit(Edit),
    /// Writes a text if it is unchanged since it was read (`WATCH`, `MULTI`, `SET`, `EXEC`). The
    /// answer is [`Answer::Set`].
    Exec {
        /// The value to write.
        value: Value,
        /// The watched state, in the form that nodes compare.
        watched: Watched,
        /// The text and the deadline that the client read, if the key existed.
        read: Option<(Bytes, u64)>,
    },
    /// To run programs on the keys of a bundle or bank; as a pipeline if there are several. Answers [`Answer::Ran`].
    Run(Vec<(Task, Form)>),
    /// To read a collection and then change it. Answers [`Answer::Elements`].
    Change(Change),
}

/// A live version as a client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The value, or `None` if no client wrote these bytes.
    pub value: Option<Value>,
    /// Its bytes.
    pub bytes: Bytes,
    /// Its time stamp.
    pub version: Hlc,
    /// The timestamp of the blind write from which this version derives. A blind write has its own.
    pub base: Hlc,
    /// For a refresh, the timestamp of the last change of the value.
    pub changed: Option<Hlc>,
    /// Its deadline, 0 for none.
    pub expires_ms: u64,
    /// The id of the write.
    pub dot: Dot,
}

/// The answer that a client received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No answer has arrived, and none may ever arrive.
    None,
    /// The live versions and the read's context, which is a timestamp for registers and a version
    /// vector for carts.
    Read {
        /// Live versions.
        seen: Vec<Seen>,
        /// Time stamp of the newest write in a register, deleted and expired ones included.
        version: Hlc,
        /// The causal context of a cart.
        context: VersionVector,
    },
    /// The write is acknowledged.
    Written {
        /// The write's timestamp.
        version: Hlc,
        /// For carts, the write's context.
        context: VersionVector,
    },
    /// The result of [`Call::PutIfMissing`].
    Set {
        /// Whether it was written.
        applied: bool,
        /// The previous value.
        previous: Option<Value>,
    },
    /// The result of a [`Call::Delete`] that also reads. A blind one gets [`Self::Written`].
    Deleted {
        /// The previous value, if the request has asked for it.
        previous: Option<Value>,
        /// Otherwise the count that `DEL` has returned.
        count: Option<i64>,
    },
    /// The result of [`Call::Add`].
    Sum(i64),
    /// The reply to [`Call::Edit`], or the reason why it does not apply to the text.
    Edited(Result<Reply, EditError>),
    /// The replies to the first programs of a [`Call::Run`]; the others were not run. A reply is a list of texts, with an
    /// empty text for a null. `None` stands for a program that was refused.
    Ran(Vec<Option<Vec<String>>>),
    /// The elements that a [`Call::Change`] read before its change.
    Elements(Vec<u64>),
    /// The request had no effect, and never will.
    Refused(String),
    /// The request may have taken effect, or may still do so.
    Unknown(String),
}

/// The lowest and highest clock readings during a request, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clocks {
    /// The lowest and highest reading of the coordinator's clock.
    pub own: (u64, u64),
    /// The lowest and highest reading of any node's clock.
    pub any: (u64, u64),
    /// The clocks by which nodes other than the coordinator may judge the write. They exclude one
    /// that is an hour off.
    pub usual: (u64, u64),
    /// A compaction on some node may have reclaimed values with deadlines up to this time.
    pub reclaimed_ms: u64,
}

/// The maximum number of data centres.
pub const CENTRES: usize = 3;

/// The owners that a request needs in total, and in each data centre if its level counts those.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needed {
    /// The total over all data centres.
    pub all: u8,
    /// The number in each data centre.
    pub by_centre: [u8; CENTRES],
}

impl From<u8> for Needed {
    fn from(all: u8) -> Self {
        Self { all, by_centre: [0; CENTRES] }
    }
}

impl fmt::Display for Needed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { all, by_centre } = self;
        if *by_centre == [0; CENTRES] { write!(f, "{all}") } else { write!(f, "{by_centre:?}") }
    }
}

/// The client that inspects the data after all faults have healed.
pub const AUDITOR: usize = usize::MAX;

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
pub struct Operation {
    /// Names it in reports; counts from 0.
    pub id: u64,
    /// Which client.
    pub client: usize,
    /// The key.
    pub key: Key,
    /// The node that was asked.
    pub coordinator: usize,
    /// How long it may take, in milliseconds, if its client said so.
    pub timeout_ms: Option<u32>,
    /// Replicas that a read needs (also the reading half of an update).
    pub r: Needed,
    /// Replicas that a write needs.
    pub w: Needed,
    /// For registers, the version that the client wants to supersede, or zero.
    pub above: Hlc,
    /// The request.
    pub call: Call,
    /// When the request began.
    pub start: Moment,
    /// When the client learnt the outcome, if it did.
    pub end: Option<Moment>,
    /// The outcome.
    pub answer: Answer,
    /// The clock readings during the request.
    pub clocks: Clocks,
    /// For an unfinished write with a deadline, the time at which any clock first reached that deadline, in
    /// microseconds since the run began. It is `None` if no clock has. A node that receives the write later may treat
    /// it as a deletion.
    pub due_us: Option<u64>,
    /// Whether an owner of the key served from an undetected old disk during the request.
    pub may_meet_old_disk: bool,
    /// Whether fallbacks may have counted towards its level, as in sloppy namespaces.
    pub by_fallbacks: bool,
    /// Whether the key's namespace had one slot when the request ended.
    pub has_one_slot: bool,
    /// Whether steps were fenced, and ordered with plain writes, when the request began.
    pub orders_plain_writes: bool,
}

impl Operation {
    /// Whether the client knew the outcome before `later` began.
    pub fn before(&self, later: &Self) -> bool {
        self.end.is_some_and(|end| end < later.start)
    }

    /// The value that it wrote or tried to write.
    pub fn written(&self) -> Option<Value> {
        match self.call {
            Call::Put { value, .. } | Call::PutIfMissing { value } | Call::Exec { value, .. } => {
                Some(value)
            }
            Call::Edit(Edit::Set { ref value, .. }) => Value::of_digits(value),
            Call::Read
            | Call::Delete { .. }
            | Call::Add(_)
            | Call::Edit(_)
            | Call::Run(_)
            | Call::Change(_) => None,
        }
    }

    /// The deadline of the written value, in Unix milliseconds, or 0 for none.
    pub fn expires_ms(&self) -> u64 {
        match self.call {
            Call::Put { expires_ms, .. } => expires_ms,
            Call::Read
            | Call::Delete { .. }
            | Call::PutIfMissing { .. }
            | Call::Add(_)
            | Call::Edit(_)
            | Call::Run(_)
            | Call::Change(_)
            | Call::Exec { .. } => 0,
        }
    }

    /// Whether it was acknowledged as having changed something.
    pub fn is_acknowledged_write(&self) -> bool {
        match self.answer {
            Answer::Written { .. } | Answer::Deleted { .. } | Answer::Sum(_) => true,
            Answer::Edited(ref reply) => reply.is_ok(),
            Answer::Set { applied, .. } => applied,
            Answer::Ran(_) => self.replies().any(|(task, it)| task != Task::Audit && it.is_some()),
            Answer::Elements(_) => !self.is_void(),
            Answer::None | Answer::Read { .. } | Answer::Refused(_) | Answer::Unknown(_) => false,
        }
    }

    /// The elements that it has read from a collection, if it has read any collection.
    pub fn elements(&self) -> Option<&[u64]> {
        match (&self.call, &self.answer) {
            (Call::Change(Change::Replace(_)), _) => None,
            (_, Answer::Elements(elements)) => Some(elements),
            _ => None,
        }
    }

    /// The tasks of a [`Call::Run`].
    pub fn tasks(&self) -> impl Iterator<Item = Task> {
        let programs = if let Call::Run(programs) = &self.call { &programs[..] } else { &[] };
        programs.iter().map(|&(task, _)| task)
    }

    /// The tasks that were answered, each with its reply; `None` if it was refused.
    pub fn replies(&self) -> impl Iterator<Item = (Task, Option<&[String]>)> {
        let replies = if let Answer::Ran(replies) = &self.answer { &replies[..] } else { &[] };
        self.tasks().zip(replies.iter().map(Option::as_deref))
    }

    /// Whether the client got no successful answer.
    pub fn has_failed(&self) -> bool {
        matches!(self.answer, Answer::None | Answer::Refused(_) | Answer::Unknown(_))
    }

    /// Whether it failed because a node was busy.
    pub fn met_overload(&self) -> bool {
        let (Answer::Refused(why) | Answer::Unknown(why)) = &self.answer else { return false };
        why.contains("Overloaded")
    }

    /// Whether it certainly changed nothing.
    pub fn is_void(&self) -> bool {
        let changes_nothing = match &self.answer {
            Answer::Set { applied, .. } | Answer::Edited(Ok(Reply::Set { applied, .. })) => {
                !applied
            }
            Answer::Edited(Err(_) | Ok(Reply::Value(None))) => true,
            Answer::Edited(Ok(Reply::Integer(0))) => {
                matches!(self.call, Call::Edit(Edit::Expire(_)))
            }
            Answer::Elements(read) => match self.call {
                Call::Change(Change::Remove(element)) => !read.contains(&element),
                Call::Change(Change::Take(element)) => {
                    !read.iter().any(|it| crate::collection::same_sum(element).contains(it))
                }
                Call::Change(Change::Pop | Change::Refresh(_)) => read.is_empty(),
                _ => false,
            },
            _ => false,
        };
        self.call.is_read() || changes_nothing || matches!(self.answer, Answer::Refused(_))
    }
}

impl Call {
    /// Whether it only reads one key.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Read | Self::Change(Change::Get | Change::Read))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |covers: &BTreeSet<Value>| {
            covers.iter().map(Value::to_string).collect::<Vec<_>>().join(" ")
        };
        match self {
            Self::Read => f.write_str("read"),
            Self::Put { value, expires_ms, covers } => {
                write!(f, "put {value}")?;
                if *expires_ms > 0 {
                    write!(f, " until {expires_ms}")?;
                }
                covers.as_ref().map_or(Ok(()), |covers| write!(f, " over {{{}}}", list(covers)))
            }
            Self::Delete { covers: None } => f.write_str("delete"),
            Self::Delete { covers: Some(covers) } => write!(f, "delete {{{}}}", list(covers)),
            Self::PutIfMissing { value } => write!(f, "put {value} if missing"),
            Self::Add(delta) => write!(f, "add {delta}"),
            Self::Edit(update) => write!(f, "{update:?}"),
            Self::Change(change) => write!(f, "{change:?}"),
            Self::Run(programs) => write!(f, "run {programs:?}"),
            Self::Exec { value, read: Some((text, _)), .. } => {
                write!(f, "put {value} if still \"{}\"", text.escape_ascii())
            }
            Self::Exec { value, .. } => write!(f, "put {value} if still missing"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("no answer"),
            Self::Read { seen, version, context } => {
                let values = seen.iter().map(|seen| {
                    let text = || format!("\"{}\"", seen.bytes.escape_ascii());
                    let value = seen.value.map_or_else(text, |value| value.to_string());
                    match seen.expires_ms {
                        0 => value,
                        expires_ms => format!("{value} until {expires_ms}"),
                    }
                });
                let values = values.collect::<Vec<_>>().join(" ");
                write!(f, "saw {{{values}}} {}", position(*version, context))
            }
            Self::Written { version, context } => {
                write!(f, "acknowledged {}", position(*version, context))
            }
            Self::Set { applied: true, .. } => f.write_str("acknowledged"),
            Self::Set { applied: false, previous } => match previous {
                Some(value) => write!(f, "not applied, saw {value}"),
                None => f.write_str("not applied"),
            },
            Self::Deleted { count: Some(count), .. } => write!(f, "deleted, counted {count}"),
            Self::Deleted { previous: Some(value), .. } => write!(f, "deleted {value}"),
            Self::Deleted { previous: None, .. } => f.write_str("deleted, saw nothing"),
            Self::Sum(sum) => write!(f, "came to {sum}"),
            Self::Edited(Ok(reply)) => write!(f, "{reply:?}"),
            Self::Edited(Err(error)) => write!(f, "does not fit: {error:?}"),
            Self::Elements(elements) => write!(f, "saw {elements:?}"),
            Self::Ran(replies) => write!(f, "{replies:?}"),
            Self::Refused(why) => write!(f, "refused ({why})"),
            Self::Unknown(why) => write!(f, "outcome unknown ({why})"),
        }
    }
}

fn position(version: Hlc, context: &VersionVector) -> String {
    if context.is_empty() {
        return format!("at {version:?}");
    }
    let entries = context.entries().iter().map(|(actor, counter)| {
        let (node, epoch) = (actor.node.0 >> 48, actor.epoch);
        format!("{node:x}-{:x}.{}:{counter}", epoch.run >> 48, epoch.serial)
    });
    format!("knowing [{}]", entries.collect::<Vec<_>>().join(" "))
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, client, key, coordinator, r, w, call, start, answer, clocks, .. } = self;
        let who =
            if *client == AUDITOR { "auditor".to_owned() } else { format!("client {client}") };
        let end = self.end.map_or_else(|| "never".to_owned(), |end| end.to_string());
        write!(f, "#{id} {who} at n{coordinator} (clock {}), r={r} w={w}: ", clocks.own.1)?;
        write!(f, "{call} {key}, {start} to {end}: {answer}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_shows_its_mark_whatever_follows() {
        let text = Value(12).digits();
        assert_eq!(Value::of_digits(&text), Some(Value(12)));
        assert_eq!(Value::of_digits(b"1000012\0\x007"), Some(Value(12)));
        for unmarked in [&b"5"[..], b"", b"000", b"\0\0\0\0\0\0\0\x007", b"0000012000"] {
            assert_eq!(Value::of_digits(unmarked), None, "{unmarked:?}");
        }
    }

    #[test]
    fn a_value_is_its_bytes_and_no_others() {
        for number in [0, 7, 22, 23, 1_000] {
            let value = Value(number);
            assert_eq!(Value::of_bytes(&value.bytes()), Some(value));
        }
        for torn in [&b"v7"[..], b"v7========", b"7", b"v", b"v007=======", b""] {
            assert_eq!(Value::of_bytes(torn), None, "{torn:?}");
        }
    }
}
