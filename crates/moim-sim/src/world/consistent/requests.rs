//! Translates the requests of a round into actions of a node, and their outcomes into replies.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_core::clock::Hlc;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Expiry, Failure};
use moim_protocol::consistent::{Operation, Precondition, fencing_number};
use moim_protocol::program::{Program, Watched};

use crate::check::consistent::{Call, End, Reply, Values};
use crate::step::text_of;

/// The last parts of the keys of a round. The first three are the strings of [`Values`].
pub(super) const PARTS: [&str; 5] = ["x", "y", "lock", "counter", "queue"];
pub(super) const COUNTER: usize = 3;
const QUEUE: usize = 4;

/// The result of a client's last read of a register. Conditional writes refer to it.
#[derive(Clone, Debug)]
pub(super) struct Sighting {
    pub(super) watched: Watched,
    /// The value and its version, if the register existed.
    pub(super) value: Option<(u64, Hlc)>,
}

/// Returns the request's key and its action. `key` returns the name of a part of the round.
pub(super) fn action(
    call: Call,
    key: impl Fn(usize) -> String,
    sighting: Option<&Sighting>,
    lease_ms: u64,
) -> (Bytes, Action) {
    let words = |line: &str| OwnedArguments::gather(line.split(' ').map(str::as_bytes));
    let run = |program: Program| (program.keys[0].clone(), Action::Run(Box::new(program)));
    let command = |line: String| run(Program::of(Code::single(words(&line)), []));
    let draft = |value: u64| (Bytes::from(value.to_string()).into(), Expiry::Never);
    match call {
        Call::Read(at) | Call::Watch(at) => (key(at).into(), Action::Get),
        Call::ReadAll => {
            let strings = format!("mget {}", [0, 1, 2, COUNTER].map(&key).join(" "));
            let queue = format!("lrange {} 0 -1", key(QUEUE));
            run(Program::of(Code::transaction(vec![words(&strings), words(&queue)]), []))
        }
        Call::Put(at, value) => {
            let (value, expiry) = draft(value);
            (key(at).into(), Action::Put { value, expiry, context: None })
        }
        Call::Delete(at) => (key(at).into(), Action::Delete { context: None }),
        Call::PutIfMissing(at, value) => command(format!("set {} {value} nx get", key(at))),
        Call::Replace { key: at, value, .. } => {
            let versions = sighting.and_then(|it| it.value).map(|(_, version)| version);
            let condition = Precondition::Version(versions.into_iter().collect());
            let operation = Operation::WriteIf { value: Some(draft(value)), condition };
            (key(at).into(), Action::Consistent(Box::new(operation)))
        }
        Call::PutBoth(value) => command(format!("mset {} {value} {} {value}", key(0), key(1))),
        Call::Exchange(at, value) => {
            // The script does not declare the key that it reads.
            let script = format!("get {};set {} {value}", key(1 - at), key(at));
            let code = Code::single(OwnedArguments::of(&["eval", &script, "1", &key(at)]));
            run(Program::of(code, []))
        }
        Call::Exec { key: at, value, .. } => {
            let code = Code::transaction(vec![words(&format!("set {} {value}", key(1 - at)))]);
            run(Program::of(code, sighting.map(|it| (key(at).into(), it.watched.clone()))))
        }
        Call::Increment(bit) => command(format!("incrby {} {}", key(COUNTER), 1_u64 << bit)),
        Call::Lock(holder) => command(format!("moim.lock {} {holder} {lease_ms}", key(2))),
        Call::Unlock(holder) => command(format!("moim.unlock {} {holder}", key(2))),
        Call::Push(item) => command(format!("rpush {} {item}", key(QUEUE))),
        Call::Pop => command(format!("lpop {}", key(QUEUE))),
    }
}

/// The end of a request whose outcome arrived at this time.
pub(super) fn end(call: Call, outcome: &Outcome, at_us: u64) -> End {
    let reply = match outcome {
        Outcome::Found(found) => {
            Reply::Value(found.versions.last().and_then(|it| it.value()).map(number))
        }
        Outcome::Written { version, .. } => Reply::Done(Some(fencing_number(*version))),
        Outcome::Ran(ProgramResult::Done { reply, .. }) => reply_of(call, reply.as_bytes()),
        Outcome::Ran(ProgramResult::WatchedKeyChanged)
        | Outcome::Failed(Failure::ConditionFailed) => Reply::NotDone,
        Outcome::Failed(failure) if super::super::clients::is_definite(failure) => {
            return End::Refused;
        }
        Outcome::Failed(_) => return End::Unknown,
        other => panic!("{call:?} has returned {other:?}"),
    };
    End::Replied(at_us, reply)
}

fn reply_of(call: Call, reply: &Bytes) -> Reply {
    assert!(!reply.starts_with(b"-"), "{call:?} failed: {}", reply.escape_ascii());
    let elements = |reply: &Bytes| moim_commands::split_array(reply).expect("an array");
    let value = |reply: &Bytes| text_of(reply).as_ref().map(number);
    match call {
        Call::ReadAll => {
            let replies = elements(reply);
            let strings: Vec<_> = elements(&replies[0]).iter().map(value).collect();
            Reply::All(Values {
                strings: [strings[0], strings[1], strings[2]],
                counter: strings[COUNTER].unwrap_or(0),
                queue: elements(&replies[1]).iter().filter_map(value).collect(),
            })
        }
        Call::PutIfMissing(..) | Call::Pop => Reply::Value(value(reply)),
        Call::Exchange(..) => Reply::Value(value(&elements(reply)[0])),
        Call::Increment(_) => Reply::Sum(value(reply).unwrap_or(0)),
        Call::Lock(_) => {
            value(reply).map_or(Reply::NotDone, |fencing_number| Reply::Done(Some(fencing_number)))
        }
        Call::Unlock(_) if value(reply) == Some(0) => Reply::NotDone,
        _ => Reply::Done(None),
    }
}

pub(super) fn number(text: &Bytes) -> u64 {
    let parsed = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.unwrap_or_else(|| panic!("no client wrote {}", text.escape_ascii()))
}
