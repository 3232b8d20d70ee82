//! Keys of all types in namespace 0, some of which are later changed, deleted or expired.

use anyhow::{Result, ensure};
use moim_e2e::{Connection, Reply, redis};

/// A deadline in the year 2096, in Unix milliseconds.
const FAR_MS: u64 = 4_000_000_000_000;

/// The number of keys whose commands are sent together.
const BATCH_KEYS: usize = 200;

/// For each type: the commands that write a key, the command that reads it, and the words of the
/// reply. `KEY` stands for the key, and `N` for its number.
const TYPES: [(&[&str], &str, &str); 9] = [
    (&["SET KEY value-N"], "GET KEY", "value-N"),
    (&["INCRBY KEY N", "INCRBY KEY 0"], "GET KEY", "N"),
    (&["RPUSH KEY b N b"], "LRANGE KEY 0 -1", "b N b"),
    (&["SADD KEY a N gone", "SREM KEY gone"], "SMISMEMBER KEY a N gone", "1 1 0"),
    (&["ZADD KEY -1.5 a N b"], "ZRANGE KEY 0 -1 WITHSCORES", "a -1.5 b N"),
    (&["HSET KEY a N b 2"], "HMGET KEY a b", "N 2"),
    (
        &["HSET KEY a N b 2", "HPEXPIREAT KEY 4000000000000 FIELDS 1 a"],
        "HPEXPIRETIME KEY FIELDS 2 a b",
        "4000000000000 -1",
    ),
    (&["XADD KEY 1-1 f N"], "XRANGE KEY - +", "1-1 f N"),
    (
        &["XADD KEY 1-1 f N", "XGROUP CREATE KEY g 0", "XREADGROUP GROUP g c STREAMS KEY >"],
        "XPENDING KEY g",
        "1 1-1 1-1 c 1",
    ),
];

/// The change that a key gets after it is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    GetsDeadline,
    IsDeleted,
    Expires,
}

fn fate(number: u64) -> Fate {
    match number % 20 {
        0 => Fate::IsDeleted,
        1 => Fate::Expires,
        2..=5 => Fate::GetsDeadline,
        _ => Fate::Stays,
    }
}

fn type_of(number: u64) -> (&'static [&'static str], &'static str, &'static str) {
    TYPES[usize::try_from(number).expect("the number of keys is small") % TYPES.len()]
}

fn expand(template: &str, number: u64) -> Vec<String> {
    let word = |word: &str| match word {
        "KEY" => format!("data:{number}"),
        "N" | "value-N" => word.replace('N', &number.to_string()),
        _ => word.to_owned(),
    };
    template.split(' ').map(word).collect()
}

fn flatten(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(flatten).collect::<Vec<_>>().join(" "),
        Reply::Integer(number) => number.to_string(),
        other => other.text().unwrap_or_else(|| other.to_string()),
    }
}

/// This many keys, which are named `data:0`, `data:1` and so on.
#[derive(Clone, Copy)]
pub(crate) struct Dataset(pub(crate) u64);

impl Dataset {
    pub(crate) fn write(self, connection: &mut Connection) -> Result<()> {
        self.run(connection, |number| {
            type_of(number).0.iter().map(|command| ((*command).to_owned(), None)).collect()
        })
    }

    /// Sets deadlines, deletes keys, and lets others expire at the given time.
    pub(crate) fn change(self, connection: &mut Connection, expiry_ms: u64) -> Result<()> {
        self.run(connection, |number| {
            let command = match fate(number) {
                Fate::Stays => return Vec::new(),
                Fate::GetsDeadline => format!("PEXPIREAT KEY {}", FAR_MS + number),
                Fate::IsDeleted => "DEL KEY".to_owned(),
                Fate::Expires => format!("PEXPIREAT KEY {expiry_ms}"),
            };
            vec![(command, Some("1".to_owned()))]
        })
    }

    /// Checks the value and the deadline of every key, and that the others are absent.
    pub(crate) fn verify(self, connection: &mut Connection) -> Result<()> {
        self.run(connection, |number| {
            let deadline = match fate(number) {
                Fate::Stays => "-1".to_owned(),
                Fate::GetsDeadline => (FAR_MS + number).to_string(),
                Fate::IsDeleted | Fate::Expires => {
                    return vec![("EXISTS KEY".to_owned(), Some("0".to_owned()))];
                }
            };
            let (_, read, reply) = type_of(number);
            vec![
                (read.to_owned(), Some(reply.to_owned())),
                ("PEXPIRETIME KEY".to_owned(), Some(deadline)),
            ]
        })
    }

    /// Sends each key's commands, and compares the replies that are given.
    fn run(
        self,
        connection: &mut Connection,
        commands_of: impl Fn(u64) -> Vec<(String, Option<String>)>,
    ) -> Result<()> {
        for first in (0..self.0).step_by(BATCH_KEYS) {
            let mut batch = Vec::new();
            for number in (first..self.0).take(BATCH_KEYS) {
                for (command, reply) in commands_of(number) {
                    let reply = reply.map(|reply| expand(&reply, number).join(" "));
                    batch.push((expand(&command, number), reply));
                }
            }
            let requests: Vec<_> = batch.iter().map(|(words, _)| redis::command(words)).collect();
            connection.send(&requests.concat())?;
            let replies: Result<Vec<_>, _> = batch.iter().map(|_| connection.receive()).collect();
            let mut shed_key = None;
            for ((words, expected), mut reply) in batch.iter().zip(replies?) {
                let key = words.iter().find(|word| word.starts_with("data:"));
                // A starved server can shed a command. The key's later commands are then repeated too.
                if reply.error_code() == Some("OVERLOADED") || key == shed_key {
                    reply =
                        connection.expect(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
                    shed_key = key;
                }
                let is_right = expected.as_ref().is_none_or(|it| *it == flatten(&reply));
                ensure!(
                    reply.error().is_none() && is_right,
                    "{words:?}: {reply}, not {expected:?}"
                );
            }
        }
        Ok(())
    }
}
