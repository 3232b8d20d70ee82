//! Checks *texts*: string keys that several clients change at once, with both blind writes and
//! read-modify-write commands.
//!
//! While all nodes agree on which node serialises the key, the replies must be linearizable
//! (`order`). That means they match those of a single copy that runs the requests in some order
//! that agrees with real time.
//!
//! The behaviour of the single copy is implemented here again, independently of the node.

use bytes::Bytes;
use moim_protocol::api::Expiry;
use moim_protocol::update::Condition;

use super::order::{Span, Verdict, explain};
use super::{Findings, Property};
use crate::edit::{Edit, EditError, Reply};
use crate::history::{Answer, Call, Operation};

/// The maximum number of requests that a violation shows.
const SHOWN_MAX: usize = 16;

/// Judges one key.
pub fn check(operations: &[&Operation], findings: &mut Findings) {
    let is_needed = |of: &&&Operation| match of.answer {
        Answer::Refused(_) => false,
        Answer::None | Answer::Unknown(_) => of.call != Call::Read,
        _ => true,
    };
    let requests: Vec<&Operation> = operations.iter().filter(is_needed).copied().collect();
    let spans: Vec<Span> = requests.iter().map(|of| span(of)).collect();
    match explain(&spans, Held::default(), &|held, at| take_place(held, requests[at])) {
        Verdict::Explained => {}
        Verdict::TooMany => {
            let what = "too many orders to search".to_owned();
            findings.add(false, Property::AnswersHaveAnOrder, what, &[]);
        }
        Verdict::Unexplained(at) => {
            let last = requests[at];
            let what = format!("no order explains the answer to #{}", last.id);
            let known = requests.iter().filter(|of| !last.before(of)).copied();
            let mut shown: Vec<&Operation> = known.collect();
            shown.drain(..shown.len().saturating_sub(SHOWN_MAX));
            findings.add(true, Property::AnswersHaveAnOrder, what, &shown);
        }
    }
}

fn span(of: &Operation) -> Span {
    Span { start: of.start, end: of.end, is_read: of.is_void() }
}

/// The state of a single copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    value: Option<Bytes>,
    expires_ms: u64,
}

/// Returns the copy after a request, or `None` if the request would have had another answer.
fn take_place(held: &Held, of: &Operation) -> Option<Held> {
    let (next, reply) = match &of.call {
        Call::Read => {
            let Answer::Read { seen, .. } = &of.answer else { return None };
            let seen = seen.first().map(|seen| (&seen.bytes, seen.expires_ms));
            let is_held = seen == held.value.as_ref().map(|value| (value, held.expires_ms));
            return is_held.then(|| held.clone());
        }
        Call::Put { value, expires_ms, .. } => {
            return Some(Held { value: Some(value.digits()), expires_ms: *expires_ms });
        }
        Call::Delete { .. } => {
            let is_wrong = |count| count != i64::from(held.value.is_some());
            let is_miscounted =
                matches!(of.answer, Answer::Deleted { count: Some(count), .. } if is_wrong(count));
            return (!is_miscounted || !of.orders_plain_writes).then(Held::default);
        }
        Call::Edit(update) => edit(held, update),
        // `docs/internals/edge-cases.md` says: "The transaction can abort although the value is the same."
        Call::Exec { .. } if of.is_void() => return Some(held.clone()),
        Call::Exec { value, read, .. } => {
            let (text, expires_ms) = read.clone().unzip();
            let is_same = *held == Held { value: text, expires_ms: expires_ms.unwrap_or(0) };
            return is_same.then(|| Held { value: Some(value.digits()), expires_ms: 0 });
        }
        Call::PutIfMissing { .. } | Call::Add(_) | Call::Run(_) | Call::Change(_) => return None,
    };
    match &of.answer {
        Answer::Edited(given) => (*given == reply).then_some(next),
        _ => Some(next),
    }
}

/// Returns the copy after a command, and the command's reply.
fn edit(held: &Held, update: &Edit) -> (Held, Result<Reply, EditError>) {
    let same = || held.clone();
    let old = held.value.clone();
    let text = old.as_deref().unwrap_or_default();
    let with = |value: Vec<u8>| Held { value: Some(value.into()), expires_ms: held.expires_ms };
    let length = |of: &Held| {
        let bytes = of.value.as_ref().map_or(0, Bytes::len);
        Ok(Reply::Integer(i64::try_from(bytes).unwrap_or(i64::MAX)))
    };
    match update {
        Edit::Set { value, expiry, condition } => {
            let applied = match condition {
                Condition::Always => true,
                Condition::IfMissing => old.is_none(),
                Condition::IfPresent => old.is_some(),
            };
            let expires_ms = expiry.map_or(held.expires_ms, deadline_ms);
            let next = Held { value: Some(value.clone()), expires_ms };
            (if applied { next } else { same() }, Ok(Reply::Set { applied, previous: old }))
        }
        Edit::Take => (Held::default(), Ok(Reply::Value(old))),
        Edit::Append(tail) => {
            let next = with([text, tail].concat());
            let reply = length(&next);
            (next, reply)
        }
        Edit::SetRange { offset, patch } => {
            let (from, mut value) = (*offset as usize, text.to_vec());
            value.resize(value.len().max(from + patch.len()), 0);
            value[from..from + patch.len()].copy_from_slice(patch);
            let next = with(value);
            let reply = length(&next);
            (next, reply)
        }
        Edit::Add(amount) => match sum(old.as_deref(), *amount) {
            Ok(sum) => (with(sum.to_string().into_bytes()), Ok(Reply::Integer(sum))),
            Err(error) => (same(), Err(error)),
        },
        Edit::Expire(expiry) => {
            let next = expire(held, *expiry);
            let has_changed = old.is_some() && (*expiry != Expiry::Never || held.expires_ms != 0);
            (next, Ok(Reply::Integer(i64::from(has_changed))))
        }
        Edit::GetAndExpire(expiry) => (expire(held, *expiry), Ok(Reply::Value(old))),
        Edit::Delete => unreachable!("a deletion is a call of its own"),
    }
}

fn expire(held: &Held, expiry: Expiry) -> Held {
    match deadline_ms(expiry) {
        _ if held.value.is_none() => held.clone(),
        PAST_MS => Held::default(),
        expires_ms => Held { expires_ms, ..held.clone() },
    }
}

/// A deadline that has certainly passed. All other deadlines here are beyond the end of the run.
const PAST_MS: u64 = 1;

fn deadline_ms(expiry: Expiry) -> u64 {
    match expiry {
        Expiry::Default | Expiry::Never => 0,
        Expiry::At(at_ms) => at_ms,
    }
}

fn sum(text: Option<&[u8]>, amount: i64) -> Result<i64, EditError> {
    let number = match text {
        None => 0,
        Some(text) => {
            let number: Option<i64> =
                std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
            number.ok_or(EditError::NotAnInteger)?
        }
    };
    number.checked_add(amount).ok_or(EditError::Overflow)
}

#[cfg(test)]
mod tests {
    use moim_protocol::program::Watched;

    use super::*;
    use crate::check::tests::{Story, dot, put, unknown, written};
    use crate::history::{Seen, Value};

    fn judge(tell: impl FnOnce(&mut Story)) -> usize {
        let mut story = Story::default();
        tell(&mut story);
        let (broken, unpromised) =
            story.judge(|operations, _, findings| check(operations, findings));
        broken.len() + unpromised.len()
    }

    fn expire(at_ms: u64) -> Call {
        Call::Edit(Edit::Expire(Expiry::At(at_ms)))
    }

    fn answer(reply: Reply) -> Answer {
        Answer::Edited(Ok(reply))
    }

    #[test]
    fn a_watched_key_is_written_only_if_it_is_unchanged() {
        let exec = |applied: bool, expires_ms: u64| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 3), expire(5_000), answer(Reply::Integer(1)));
                let watched = Watched { key: 0, context: None, live: None, since_ms: 0 };
                let read = Some((Value(1).digits(), expires_ms));
                let call = Call::Exec { value: Value(2), watched, read };
                story.tell((4, 5), call, Answer::Set { applied, previous: None });
                let value = if applied { 2 } else { 1 };
                let expires_ms = if applied { 0 } else { 5_000 };
                story.tell((6, 7), Call::Read, saw(&Value(value).digits(), expires_ms));
            })
        };
        assert_eq!((exec(true, 5_000), exec(false, 5_000)), (0, 0));
        assert_eq!((exec(true, 0), exec(false, 0)), (1, 0));
    }

    /// A read that saw this text.
    fn saw(text: &[u8], expires_ms: u64) -> Answer {
        let Answer::Written { version, context } = written(1) else { unreachable!() };
        let bytes = Bytes::copy_from_slice(text);
        Answer::Read {
            seen: vec![Seen {
                value: None,
                bytes,
                version,
                base: version,
                changed: None,
                expires_ms,
                dot: dot(),
            }],
            version,
            context,
        }
    }

    #[test]
    fn a_write_does_not_give_way_to_the_command_beside_it() {
        let then = |value: u64, expires_ms: u64| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 9), expire(5_000), answer(Reply::Integer(1)));
                story.put((3, 4), 2, 20);
                story.tell((10, 11), Call::Read, saw(&Value(value).digits(), expires_ms));
            })
        };
        assert_eq!((then(2, 0), then(2, 5_000)), (0, 0), "before or after the second write");
        assert_eq!((then(1, 5_000), then(2, 7_000)), (1, 1));
    }

    #[test]
    fn a_deleted_value_cannot_be_changed() {
        let after = |deletion: Answer, reply: i64| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                story.tell((2, 3), Call::Delete { covers: None }, deletion);
                story.tell((4, 5), expire(5_000), answer(Reply::Integer(reply)));
            })
        };
        assert_eq!((after(written(20), 0), after(written(20), 1)), (0, 1));
        assert_eq!((after(unknown(), 0), after(unknown(), 1)), (0, 0));
        let refused = || Answer::Refused("overloaded".to_owned());
        assert_eq!((after(refused(), 0), after(refused(), 1)), (1, 0));
    }

    #[test]
    fn a_deletion_must_count_its_value_once_steps_are_ordered_with_plain_writes() {
        let counts = |count: i64, orders_plain_writes: bool| {
            judge(|story| {
                story.put((0, 1), 1, 10);
                let answer = Answer::Deleted { previous: None, count: Some(count) };
                let deletion = story.tell((2, 3), Call::Delete { covers: None }, answer);
                deletion.orders_plain_writes = orders_plain_writes;
            })
        };
        assert_eq!((counts(1, true), counts(0, true), counts(0, false)), (0, 1, 0));
    }

    #[test]
    fn every_command_is_answered_as_by_one_copy() {
        let mark = Value(1).digits();
        let set = |value: u64, expiry, condition| {
            Call::Edit(Edit::Set { value: Value(value).digits(), expiry, condition })
        };
        let previous = |applied, text: &str| {
            let previous = (!text.is_empty()).then(|| Bytes::copy_from_slice(text.as_bytes()));
            answer(Reply::Set { applied, previous })
        };
        let edit = Call::Edit;
        let patch = Bytes::from_static(b"7");
        let steps = [
            (edit(Edit::Add(3)), answer(Reply::Integer(3))),
            (edit(Edit::Append(patch.clone())), answer(Reply::Integer(2))),
            (set(1, Some(Expiry::At(5_000)), Condition::IfPresent), previous(true, "37")),
            (set(2, None, Condition::IfMissing), previous(false, "1000001000")),
            (edit(Edit::GetAndExpire(Expiry::At(6_000))), answer(Reply::Value(Some(mark)))),
            (set(3, None, Condition::Always), previous(true, "1000001000")),
            (Call::Read, saw(b"1000003000", 6_000)),
            (edit(Edit::SetRange { offset: 11, patch }), answer(Reply::Integer(12))),
            (edit(Edit::Add(1)), Answer::Edited(Err(EditError::NotAnInteger))),
            (Call::Read, saw(b"1000003000\x007", 6_000)),
            (expire(PAST_MS), answer(Reply::Integer(1))),
            (edit(Edit::Take), answer(Reply::Value(None))),
            (put(4, &[]), written(10)),
            (Call::Read, saw(b"1000004000", 0)),
        ];
        let told = |upto: usize, last: Option<Answer>| {
            judge(|story| {
                for (at, (call, answer)) in steps[..=upto].iter().enumerate() {
                    let times = (2 * at as u64, 2 * at as u64 + 1);
                    let answer =
                        last.clone().filter(|_| at == upto).unwrap_or_else(|| answer.clone());
                    story.tell(times, call.clone(), answer);
                }
            })
        };
        assert_eq!(told(steps.len() - 1, None), 0);
        for at in (0..steps.len()).filter(|&at| matches!(steps[at].0, Call::Edit(_))) {
            assert_eq!(told(at, Some(answer(Reply::Integer(99)))), 1, "{:?}", steps[at].0);
        }
    }
}
