//! Runs commands on an empty namespace, for the tests of this crate.

use crate::program::Unfinished;
use crate::{Held, Keys, OwnedArguments, Refusal, Reply, Rules, table};

/// The time of all tests, in Unix milliseconds.
pub(crate) const NOW_MS: u64 = 1_000_000;

/// The error for a key of another type.
pub(crate) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// A command from words that are separated by spaces.
pub(crate) fn command(line: &str) -> OwnedArguments {
    OwnedArguments::gather(line.split(' ').map(str::as_bytes))
}

/// Runs one command as a program. Keys that were never written are missing.
pub(crate) fn run(keys: &mut Keys, command: &OwnedArguments) -> Result<Reply, Refusal> {
    let row = table::find(command.borrow()).expect("the test names a command of this crate");
    loop {
        keys.begin(NOW_MS);
        keys.limit_run(&crate::program::Code::single(command.clone()));
        let reply = row.call(keys, command.borrow());
        match keys.end() {
            Ok(()) => return Ok(reply),
            Err(Unfinished::Refused(refusal)) => return Err(refusal),
            Err(Unfinished::Unread(unread)) => {
                for key in unread {
                    keys.load(key, Held::Missing);
                }
            }
        }
    }
}

/// Runs commands in order and compares each reply with its expected text.
#[track_caller]
pub(crate) fn check(steps: &[(&str, &str)]) {
    let mut keys = Keys::new(Rules::default());
    for (line, expected) in steps {
        let shown = run(&mut keys, &command(line))
            .map_or_else(|refusal| format!("{refusal:?}"), |reply| show(&reply));
        assert_eq!(shown, *expected, "{line}");
    }
}

pub(crate) fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) | Reply::Bulk(text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Reply::Integer(number) => number.to_string(),
        Reply::Null | Reply::NullArray => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(", "))
        }
        Reply::Pairs(pairs) | Reply::Map(pairs) | Reply::Sections(pairs) => {
            let pair =
                |(first, second): &(Reply, Reply)| format!("{}={}", show(first), show(second));
            format!("[{}]", pairs.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        Reply::Double(number) => crate::decimal::shortest(*number),
        other => format!("{other:?}"),
    }
}
