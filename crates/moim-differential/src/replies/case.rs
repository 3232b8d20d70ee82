//! A test case: the commands that two connections send, in order.

use std::fmt;

use crate::generate;
use crate::resp::{self, Bytes};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Command {
    pub(crate) arguments: Vec<Bytes>,
    /// For a script that returns an array with the replies of its calls: those calls.
    pub(crate) calls: Vec<Self>,
}

impl Command {
    pub(crate) fn new(arguments: Vec<Bytes>) -> Self {
        Self { arguments, ..Self::default() }
    }

    pub(crate) fn parse(text: &str) -> Self {
        Self::new(resp::words(text))
    }

    pub(crate) fn on_key(name: &str, key: &[u8]) -> Self {
        Self::new(vec![name.into(), key.into()])
    }

    /// Appends these words.
    pub(crate) fn and(mut self, text: &str) -> Self {
        self.arguments.extend(resp::words(text));
        self
    }

    pub(crate) fn name(&self) -> String {
        self.arguments[0].to_ascii_uppercase().escape_ascii().to_string()
    }

    /// The cursor, if this is `SCAN` or one of its relatives.
    pub(crate) fn cursor(&self) -> Option<&Bytes> {
        self.arguments.get(if self.is("SCAN") { 1 } else { 2 })
    }

    /// Whether this is a `SET` with a deadline in the past, or a script that calls one.
    pub(crate) fn sets_past_deadline(&self) -> bool {
        let is_past = |pair: &[Bytes]| {
            let is_below = |limit: i64| {
                String::from_utf8_lossy(&pair[1]).parse().is_ok_and(|time: i64| time < limit)
            };
            (pair[0].eq_ignore_ascii_case(b"EXAT") && is_below(generate::ABSOLUTE_SECONDS.start))
                || (pair[0].eq_ignore_ascii_case(b"PXAT")
                    && is_below(generate::ABSOLUTE_SECONDS.start * 1_000))
        };
        (self.is("SET") && self.arguments.windows(2).any(is_past))
            || self.calls.iter().any(Self::sets_past_deadline)
    }

    /// Whether one of the arguments is this word, in any letter case.
    pub(crate) fn has_word(&self, word: &str) -> bool {
        self.arguments.iter().any(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Whether the command starts with these words, in any letter case.
    pub(crate) fn is(&self, prefix: &str) -> bool {
        let mut arguments = self.arguments.iter();
        prefix.split(' ').all(|word| {
            arguments.next().is_some_and(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
        })
    }
}

impl fmt::Display for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&resp::show(&self.arguments))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    /// 0 for the main connection, 1 for the second one.
    pub(crate) connection: usize,
    /// Neighbouring steps with the same number are sent in one write, on the same connection.
    pub(crate) pipeline: usize,
    pub(crate) command: Command,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Case {
    /// The protocol that the connections start with: 2 or 3.
    pub(crate) protocol: u8,
    /// The database that the connections start in.
    pub(crate) database: u8,
    /// The node of the main connection. The other connections use the following nodes.
    pub(crate) node: usize,
    pub(crate) steps: Vec<Step>,
}

impl Case {
    pub(crate) fn pipelines(&self) -> impl Iterator<Item = &[Step]> {
        self.steps.chunk_by(|first, second| first.pipeline == second.pipeline)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "  RESP{}, database {}", self.protocol, self.database)?;
        for pipeline in self.pipelines() {
            for (index, step) in pipeline.iter().enumerate() {
                let note = if index == 0 { "" } else { "   (in the same write)" };
                writeln!(out, "  {}> {}{note}", ["A", "B"][step.connection], step.command)?;
            }
        }
        Ok(())
    }
}
