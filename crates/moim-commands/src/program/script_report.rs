//! The facts about a program's scripts that the client's node logs: the first denial, and the commands for `MONITOR`.
//!
//! A program may run several times, so they are part of its result.

use moim_core::codec::{DecodeError, Put as _, Reader};

use crate::acl::Denial;
use crate::{Arguments, Keys, OwnedArguments};

/// A program records its scripts' commands until they take this many bytes.
const RECORDED_BYTES_MAX: usize = 16 << 10;

/// How the scripts of a program report to their client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptOptions {
    /// Whether the result lists their commands.
    pub is_monitored: bool,
    /// The user's name, if denials have the wording of Redis 8.
    pub user: Option<String>,
}

impl ScriptOptions {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.is_monitored.into());
        out.put_length_prefixed(self.user.as_deref().unwrap_or_default().as_bytes());
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let is_monitored = reader.u8("is monitored")? == 1;
        let user = String::from_utf8_lossy(&reader.slice("user")?).into_owned();
        Ok(Self { is_monitored, user: (!user.is_empty()).then_some(user) })
    }
}

/// The report about one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptReport {
    /// The first command that a script was denied.
    pub denied: Option<Denial>,
    /// The commands that have run, if the program is monitored.
    pub calls: RecordedCalls,
}

impl ScriptReport {
    /// A report, unless it would be empty.
    pub(super) fn of(denied: Option<Denial>, calls: Option<RecordedCalls>) -> Option<Box<Self>> {
        let calls = calls.filter(|it| !it.commands.is_empty());
        (denied.is_some() || calls.is_some())
            .then(|| Box::new(Self { denied, calls: calls.unwrap_or_default() }))
    }
}

/// The commands that scripts have called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedCalls {
    /// The first commands, abridged.
    pub commands: Vec<OwnedArguments>,
    /// The number of further commands.
    pub skipped: u64,
    pub(super) bytes: usize,
}

impl RecordedCalls {
    fn push(&mut self, command: OwnedArguments) {
        self.bytes += command.weight();
        self.commands.push(command);
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.skipped);
        out.put_varint(self.commands.len() as u64);
        for command in &self.commands {
            command.encode(out);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let mut calls = Self { skipped: reader.varint("skipped")?, ..Self::default() };
        for _ in 0..reader.count("commands", RECORDED_BYTES_MAX)? {
            calls.push(OwnedArguments::decode(reader)?);
        }
        Ok(calls)
    }
}

impl Keys {
    /// Records a command of a script, if its program is monitored.
    pub fn record_call(&mut self, arguments: Arguments<'_>) {
        match &mut self.recorded {
            Some(calls) if calls.bytes >= RECORDED_BYTES_MAX => calls.skipped += 1,
            Some(calls) => calls.push(OwnedArguments::abridged(arguments.skip(0))),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Reply;
    use crate::program::{Code, ProgramResult, ScriptCall, ScriptEngine};
    use crate::testing::{NOW_MS, command};

    struct ThousandCalls;

    impl ScriptEngine for ThousandCalls {
        fn run(&mut self, _call: &ScriptCall<'_>, keys: &mut Keys, _seed: u64) -> Reply {
            for _ in 0..1_000 {
                keys.record_call(command("get k").borrow());
            }
            Reply::OK
        }
    }

    #[test]
    fn a_monitored_program_returns_its_first_commands_and_counts_the_others() {
        let plain = Code::single(command("eval x 0"));
        let options = ScriptOptions { is_monitored: true, user: Some("app".to_owned()) };
        let code = Code { script_options: Some(Box::new(options)), ..plain.clone() };
        let mut bytes = Vec::new();
        code.encode(&mut bytes);
        assert_eq!(Code::decode(bytes.into()).as_ref(), Ok(&code));

        let mut keys = Keys::default();
        keys.begin(NOW_MS);
        let result = code.run(&mut keys, &mut ThousandCalls);
        assert_eq!(ProgramResult::decode(result.encode()), result);
        let ProgramResult::Done { report: Some(report), .. } = result else { panic!("no report") };
        assert_eq!((report.calls.commands.len(), report.calls.skipped), (820, 180));
        assert_eq!(plain.run(&mut keys, &mut ThousandCalls), ProgramResult::of("+OK\r\n"));
    }
}
