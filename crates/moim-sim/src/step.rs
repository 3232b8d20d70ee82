//! The programs on several keys of one slot that simulated clients run, and the Redis commands that
//! they consist of.
//!
//! A *bundle* is a few keys that nothing else writes, so their final state shows which programs
//! took effect. A *bank* is a few accounts whose sum is zero, and a serial number that counts the
//! transfers.

use bytes::Bytes;
use moim_commands::program::{Code, ScriptCall, ScriptEngine};
use moim_commands::{Keys, OwnedArguments, Reply, table};
use moim_protocol::program::Program;

/// The keys of a bundle that [`Task::Fill`] sets.
pub const FILLED: [&str; 3] = ["a", "b", RENAMED.0];

/// The keys of a bundle that [`Task::Rename`] sets.
pub const MARKED: [&str; 2] = ["c", "d"];

/// The key that [`Task::Rename`] deletes if it finds it, and the key that gets its value.
pub const RENAMED: (&str, &str) = ("from", "to");

/// The accounts of a bank.
pub const ACCOUNTS: [&str; 3] = ["x", "y", "z"];

/// The key of a bank that counts the transfers.
pub const SERIAL: &str = "serial";

/// What a program does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Sets the first keys of a new bundle.
    Fill,
    /// Sets two more keys of a bundle and renames one.
    Rename,
    /// Moves an amount between two accounts. The last number of the reply is the new serial number.
    Transfer {
        /// The positions in [`ACCOUNTS`] of the payer and the payee.
        between: (usize, usize),
        /// How much.
        amount: u64,
    },
    /// Reads all accounts and then the serial number.
    Audit,
    /// Changes an account, and then does something that the node must refuse.
    Overstep,
}

/// How a task is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// As one command where there is one, and otherwise as a transaction.
    Command,
    /// As a transaction.
    Transaction,
    /// As a script that names only its first key.
    Script,
}

/// The full name of a key of a bundle or bank.
pub fn key_of(name: &str, part: &str) -> String {
    format!("{name}:{part}")
}

/// The program for a task on the bundle or bank with this name.
pub(crate) fn program(name: &str, (task, form): (Task, Form)) -> Program {
    let commands = commands(name, task, form);
    let parse = |command: &String| OwnedArguments::gather(command.split(' ').map(str::as_bytes));
    let code = match (form, &commands[..]) {
        (Form::Script, [first, ..]) => {
            let verb = if task == Task::Audit { "eval_ro" } else { "eval" };
            let key = first.split(' ').nth(1).expect("every command names a key");
            Code::single(OwnedArguments::of(&[verb, &commands.join(";"), "1", key]))
        }
        (_, [only]) => Code::single(parse(only)),
        _ => Code::transaction(commands.iter().map(parse).collect()),
    };
    Program::of(code, [])
}

fn commands(name: &str, task: Task, form: Form) -> Vec<String> {
    let key = |part: &str| key_of(name, part);
    let set = |part: &str| format!("set {} {name}", key(part));
    let read = || ACCOUNTS.into_iter().chain([SERIAL]).map(key);
    match (task, form) {
        (Task::Fill, Form::Command) => {
            vec![format!("mset {}", FILLED.map(|part| format!("{} {name}", key(part))).join(" "))]
        }
        (Task::Fill, _) => FILLED.map(set).into(),
        (Task::Rename, _) => {
            let rename = format!("rename {} {}", key(RENAMED.0), key(RENAMED.1));
            vec![set(MARKED[0]), rename, set(MARKED[1])]
        }
        (Task::Transfer { between: (from, to), amount }, _) => vec![
            format!("decrby {} {amount}", key(ACCOUNTS[from])),
            format!("incrby {} {amount}", key(ACCOUNTS[to])),
            format!("incr {}", key(SERIAL)),
        ],
        (Task::Audit, Form::Command) => {
            vec![format!("mget {}", read().collect::<Vec<_>>().join(" "))]
        }
        (Task::Audit, _) => read().map(|key| format!("get {key}")).collect(),
        (Task::Overstep, _) => {
            let refused = match form {
                Form::Script => "get {another-slot}".to_owned(),
                _ => format!("setrange {} 100000000 too-large", key(FILLED[0])),
            };
            vec![format!("incr {}", key(ACCOUNTS[0])), set(FILLED[1]), refused]
        }
    }
}

/// Runs scripts that are lists of commands, with semicolons between commands and spaces between words. The reply is an array
/// of the commands' replies.
/// The word `$` stands for the string that the previous command has returned. `stop N` ends the script if the previous
/// command has returned at least that number, or that many elements.
#[derive(Debug)]
pub(crate) struct CommandLists;

/// The time that every script claims to take, in nanoseconds. A few of them spend a turn's budget.
const SCRIPT_NS: u64 = 2_000_000;

impl ScriptEngine for CommandLists {
    fn run(&mut self, call: &ScriptCall<'_>, keys: &mut Keys, _seed: u64) -> Reply {
        keys.note_script_time(SCRIPT_NS);
        let (mut last, mut replies) = (Bytes::new(), Vec::new());
        for line in call.script.split(|&byte| byte == b';') {
            if let Some(limit) = line.strip_prefix(b"stop ") {
                let size = match replies.last() {
                    Some(Reply::Array(items)) => i64::try_from(items.len()).ok(),
                    other => other.and_then(Reply::integer),
                };
                if size < moim_commands::number::integer(limit) {
                    continue;
                }
                break;
            }
            let words =
                line.split(|&byte| byte == b' ').map(|it| if it == b"$" { &last[..] } else { it });
            let words = OwnedArguments::gather(words);
            let command = table::find(words.borrow()).expect("clients send known commands");
            let reply = command.call(keys, words.borrow());
            last = if let Reply::Bulk(text) = &reply { text.clone() } else { "nothing".into() };
            replies.push(reply);
        }
        Reply::Array(replies)
    }
}

/// The text of an encoded reply that is no array; `None` for a null.
pub(crate) fn text_of(reply: &Bytes) -> Option<Bytes> {
    let end = reply.len() - 2;
    match reply[..] {
        [b'$', b'-', ..] => None,
        [b'$', ..] => Some(reply.slice(reply.iter().position(|&byte| byte == b'\n')? + 1..end)),
        _ => Some(reply.slice(1..end)),
    }
}
