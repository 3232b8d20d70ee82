//! Checks a *race*: a few concurrent requests on three new string keys. Plain reads, plain writes, steps and the expiry of
//! a key must have one order that agrees with real time and with every reply (`order`).
//!
//! The behaviour of the commands is implemented here again, independently of the node.

use std::fmt::Write as _;

use super::order::{Span, Verdict, explain};
use crate::history::Moment;

/// The number of keys in a race.
pub const KEYS: usize = 3;

/// The text that stands for a null in a reply.
pub const NIL: &str = "nil";

/// Nodes count whole milliseconds, so a key may outlive its deadline by this many microseconds.
const ROUNDING_US: u64 = 1_000;

/// The earliest and the latest true time of a race's deadline, in microseconds.
pub type DeadlineUs = (u64, u64);

/// A command, with the numbers of its keys. It writes the [`value`] of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `GET`.
    Get(usize),
    /// `MGET` of all keys.
    GetAll,
    /// `SET`.
    Set(usize),
    /// `SET` with the race's deadline.
    SetExpiring(usize),
    /// `SETNX`.
    SetIfMissing(usize),
    /// `MSET`.
    SetBoth(usize, usize),
    /// `APPEND`.
    Append(usize),
    /// `DEL` of one key.
    Delete(usize),
    /// `DEL` of two keys.
    DeleteBoth(usize, usize),
    /// `PEXPIRE` beyond the end of the run.
    Extend(usize),
}

impl Command {
    /// The keys that the command names.
    pub fn keys(self) -> Vec<usize> {
        match self {
            Self::GetAll => (0..KEYS).collect(),
            Self::SetBoth(one, other) | Self::DeleteBoth(one, other) => vec![one, other],
            Self::Get(key)
            | Self::Set(key)
            | Self::SetExpiring(key)
            | Self::SetIfMissing(key)
            | Self::Append(key)
            | Self::Delete(key)
            | Self::Extend(key) => vec![key],
        }
    }
}

/// How the commands of a request are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One `GET` or `SET` goes straight to the replicas.
    Plain,
    /// One command, or a transaction of several, runs in a step.
    Program,
    /// A script runs in a step.
    Script,
}

/// How a request has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The request may take effect at any later time, or never. `docs/guarantees.md` says: "A request
    /// that failed or got no reply can still take effect, even after a newer write."
    Unknown,
    /// The request has failed without effect.
    Refused,
    /// The reply arrived at this moment. Its arrays are flattened.
    Replied(Moment, Vec<String>),
}

/// A request. Its id is its position in the race.
#[derive(Clone, Debug)]
pub struct Request {
    /// The node that the client has asked.
    pub node: usize,
    /// How the commands were sent.
    pub form: Form,
    /// The commands.
    pub commands: Vec<Command>,
    /// When the request began.
    pub start: Moment,
    /// How it ended.
    pub end: End,
}

impl Request {
    fn is_read(&self) -> bool {
        self.commands.iter().all(|it| matches!(it, Command::Get(_) | Command::GetAll))
    }

    fn span(&self) -> Span {
        let end = if let End::Replied(end, _) = self.end { Some(end) } else { None };
        Span { start: self.start, end, is_read: self.is_read() }
    }
}

/// The value that the request with this id writes.
pub fn value(id: usize) -> String {
    format!("v{id}")
}

/// The requests without the reads that have missed `key` while the clocks disagreed about its deadline. `docs/guarantees.md`
/// says: "Each server uses its own time, so one can still find a key that another has reported as expired."
pub fn without_early_misses(
    requests: &[Request],
    key: usize,
    (from_us, to_us): DeadlineUs,
) -> Vec<Request> {
    let mut requests = requests.to_vec();
    for request in requests.iter_mut().filter(|it| it.is_read()) {
        let End::Replied(end, reply) = &request.end else { continue };
        let mut seen = request.commands.iter().flat_map(|it| it.keys()).zip(reply);
        if end.at_us >= from_us
            && request.start.at_us <= to_us
            && seen.any(|it| it.0 == key && it.1 == NIL)
        {
            request.end = End::Unknown;
        }
    }
    requests
}

/// Judges a race. Its last request has read all keys after healing.
pub fn check(requests: &[Request], deadline_us: Option<DeadlineUs>) -> Result<(), String> {
    let is_judged = |&id: &usize| match requests[id].end {
        End::Refused => false,
        _ if !requests[id].is_read() => true,
        End::Unknown => false,
        End::Replied(..) => true,
    };
    let ids: Vec<usize> = (0..requests.len()).filter(is_judged).collect();
    // The expiry is one more event, after the requests. It takes effect at some time after the deadline.
    let expiry = |(at_us, _)| Span { start: Moment { at_us, step: 0 }, end: None, is_read: false };
    let spans: Vec<Span> =
        ids.iter().map(|&id| requests[id].span()).chain(deadline_us.map(expiry)).collect();
    let step = |keys: &Keys, at: usize| match ids.get(at) {
        Some(&id) => keys.after(id, &requests[id], deadline_us),
        None => Some(keys.after_expiry()),
    };
    let mut what = match explain(&spans, Keys::default(), &step) {
        Verdict::Explained => return Ok(()),
        Verdict::TooMany => "there are too many orders to search".to_owned(),
        Verdict::Unexplained(at) => format!("no order explains the reply to #{}", ids[at]),
    };
    if let Some((from_us, to_us)) = deadline_us {
        write!(what, "; the deadline is from {from_us} to {to_us} us")
            .expect("a string takes any text");
    }
    for (id, Request { node, form, commands, start, end }) in requests.iter().enumerate() {
        let end = match end {
            End::Replied(end, reply) => format!("{reply:?} at {} us", end.at_us),
            failure => format!("{failure:?}"),
        };
        write!(what, "\n    #{id} at {} us, n{node}: {form:?} {commands:?} -> {end}", start.at_us)
            .expect("a string takes any text");
    }
    Err(what)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    text: String,
    has_deadline: bool,
}

/// A single copy of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Keys {
    values: [Option<Held>; KEYS],
    is_past_deadline: bool,
}

impl Keys {
    /// The keys after a request, or `None` if the request would have had another reply.
    fn after(&self, id: usize, request: &Request, deadline_us: Option<DeadlineUs>) -> Option<Self> {
        let is_late = deadline_us.is_some_and(|it| request.start.at_us >= it.1 + ROUNDING_US);
        let has_deadline = |key: usize| self.values[key].as_ref().is_some_and(|it| it.has_deadline);
        if is_late && request.commands.iter().flat_map(|it| it.keys()).any(has_deadline) {
            return None;
        }
        let (mut next, value) = (self.clone(), value(id));
        let expected: Vec<String> =
            request.commands.iter().flat_map(|&it| next.run(it, &value)).collect();
        match &request.end {
            End::Replied(_, reply) if *reply != expected => None,
            _ => Some(next),
        }
    }

    fn after_expiry(&self) -> Self {
        let values = self.values.clone().map(|held| held.filter(|it| !it.has_deadline));
        Self { values, is_past_deadline: true }
    }

    /// Runs a command, and returns its reply.
    fn run(&mut self, command: Command, value: &str) -> Vec<String> {
        let held = |has_deadline| Held { text: value.to_owned(), has_deadline };
        let keys = command.keys().into_iter();
        let number = match command {
            Command::Get(_) | Command::GetAll => {
                let text = |key: usize| self.values[key].as_ref().map_or(NIL, |it| &it.text);
                return keys.map(text).map(str::to_owned).collect();
            }
            Command::Set(_) | Command::SetBoth(..) => {
                keys.for_each(|key| self.values[key] = Some(held(false)));
                return vec!["OK".to_owned()];
            }
            Command::SetExpiring(key) => {
                self.values[key] = (!self.is_past_deadline).then(|| held(true));
                return vec!["OK".to_owned()];
            }
            Command::SetIfMissing(key) => {
                let was_missing = self.values[key].is_none();
                self.values[key].get_or_insert_with(|| held(false));
                usize::from(was_missing)
            }
            Command::Append(key) => {
                let text = &mut self.values[key].get_or_insert_default().text;
                text.push_str(value);
                text.len()
            }
            Command::Delete(_) | Command::DeleteBoth(..) => {
                keys.filter_map(|key| self.values[key].take()).count()
            }
            Command::Extend(key) => {
                self.values[key].iter_mut().for_each(|it| it.has_deadline = false);
                usize::from(self.values[key].is_some())
            }
        };
        vec![number.to_string()]
    }
}

#[cfg(test)]
mod tests {
    use super::Command::{Delete, Extend, Get, GetAll, Set, SetBoth, SetExpiring, SetIfMissing};
    use super::*;

    const DEADLINE_MS: u64 = 10;

    /// A request with its start and end in milliseconds. Spaces separate the parts of its reply.
    fn at((start_ms, end_ms): (u64, u64), commands: &[Command], reply: &str) -> Request {
        let moment = |ms| Moment { at_us: 1_000 * ms, step: 1 };
        let end = End::Replied(moment(end_ms), reply.split(' ').map(str::to_owned).collect());
        let (form, commands) = (Form::Program, commands.to_vec());
        Request { node: 0, form, commands, start: moment(start_ms), end }
    }

    fn passes(requests: &[Request]) -> bool {
        check(requests, Some((1_000 * DEADLINE_MS, 1_000 * DEADLINE_MS))).is_ok()
    }

    #[test]
    fn a_miss_before_a_hit_is_excused_only_while_the_clocks_disagree() {
        let requests = [
            at((1, 2), &[SetExpiring(0)], "OK"),
            at((8, 9), &[Get(0)], "nil"),
            at((10, 11), &[Get(0)], "v0"),
        ];
        let is_excused = |window_us| {
            check(&without_early_misses(&requests, 0, window_us), Some(window_us)).is_ok()
        };
        assert!(check(&requests, Some((7_000, 13_000))).is_err());
        assert!(is_excused((7_000, 13_000)));
        assert!(!is_excused((9_500, 10_500)));
    }

    #[test]
    fn a_step_does_not_replace_a_write_that_followed_a_write_which_it_has_missed() {
        let ends_with = |values| {
            passes(&[
                at((0, 9), &[Get(0), Set(1)], "nil OK"),
                at((1, 2), &[Set(0)], "OK"),
                at((3, 4), &[Set(1)], "OK"),
                at((20, 21), &[GetAll], values),
            ])
        };
        assert!(ends_with("v1 v2 nil"));
        assert!(!ends_with("v1 v0 nil"));
    }

    #[test]
    fn a_step_and_a_client_do_not_miss_each_other() {
        let sees = |value| {
            passes(&[
                at((0, 9), &[Get(0), SetIfMissing(1)], "nil 1"),
                at((1, 2), &[Set(0)], "OK"),
                at((3, 4), &[Get(1)], value),
            ])
        };
        assert!(sees("v0"));
        assert!(!sees("nil"));
    }

    #[test]
    fn a_deletion_counts_the_value_that_it_removes() {
        let history = |count, value| {
            let (deletion, write) = (at((0, 9), &[Delete(0)], count), at((1, 2), &[Set(0)], "OK"));
            passes(&[deletion, write, at((20, 21), &[Get(0)], value)])
        };
        assert!(history("1", "nil") && history("0", "v1"));
        assert!(!history("0", "nil") && !history("1", "v1"));
    }

    #[test]
    fn a_key_expires_at_its_deadline_and_does_not_come_back() {
        let write = at((0, 1), &[SetExpiring(0)], "OK");
        let sees = |ms, value| passes(&[write.clone(), at((ms, ms + 1), &[Get(0)], value)]);
        assert!(sees(5, "v0") && sees(12, "nil"));
        assert!(!sees(5, "nil") && !sees(12, "v0"));
        let history = |count, value| {
            passes(&[
                write.clone(),
                at((9, 15), &[Extend(0)], count),
                at((12, 13), &[Get(0)], value),
            ])
        };
        assert!(history("1", "v0") && history("0", "nil"));
        assert!(!history("1", "nil"));
    }

    #[test]
    fn a_wrong_clock_moves_an_expiry_only_within_its_range() {
        let sees = |ms, value| {
            let requests =
                [at((0, 1), &[SetExpiring(0)], "OK"), at((ms, ms + 1), &[Get(0)], value)];
            check(&requests, Some((10_000, 20_000))).is_ok()
        };
        assert!(sees(15, "v0") && sees(15, "nil"));
        assert!(!sees(5, "nil") && !sees(22, "v0"));
    }

    #[test]
    fn a_slow_write_does_not_return_after_a_deletion() {
        let ends_with = |value| {
            passes(&[
                Request { form: Form::Plain, ..at((0, 900), &[Set(0)], "OK") },
                at((1, 2), &[Delete(0)], "1"),
                at((950, 951), &[Get(0)], value),
            ])
        };
        assert!(ends_with("nil") && !ends_with("v0"));
    }

    #[test]
    fn a_read_sees_all_or_nothing_of_a_failed_step() {
        let failed = Request { end: End::Unknown, ..at((0, 1), &[SetBoth(0, 1)], "") };
        let sees = |values| {
            let reads = [at((2, 3), &[GetAll], values), at((20, 21), &[GetAll], "v0 v0 nil")];
            check(&[std::slice::from_ref(&failed), &reads[..]].concat(), None).is_ok()
        };
        assert!(sees("v0 v0 nil") && sees("nil nil nil") && !sees("v0 nil nil"));
    }
}
