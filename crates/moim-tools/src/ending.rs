//! The result of a command: an exit code and, after a failure, a message on standard error.

use std::process::ExitCode;

use crate::print;

/// The exit codes; scripts rely on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The command succeeded.
    Done = 0,
    /// The command failed.
    Failed = 1,
    /// The command line or configuration is wrong.
    Usage = 2,
    /// There is no such key.
    NotFound = 3,
    /// The key has siblings.
    Siblings = 4,
    /// A quorum was not reached, or the node is not serving. A retry may succeed.
    Unavailable = 5,
}

impl From<Ending> for ExitCode {
    fn from(ending: Ending) -> Self {
        Self::from(ending as u8)
    }
}

/// The failure of a command.
#[derive(Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The exit code.
    pub ending: Ending,
    /// The cause and the remedy.
    words: String,
    /// The message to print instead if `--json` was given.
    json: Option<String>,
}

impl Trouble {
    pub(crate) fn new(ending: Ending, words: impl Into<String>) -> Self {
        Self { ending, words: words.into(), json: None }
    }

    /// A failure that has no exit code of its own.
    pub fn failed(words: impl Into<String>) -> Self {
        Self::new(Ending::Failed, words)
    }

    /// The command line is wrong.
    pub fn usage(words: impl Into<String>) -> Self {
        Self::new(Ending::Usage, words)
    }

    /// Makes the failure print this JSON instead of its message.
    pub(crate) fn in_json(mut self, json: String) -> Self {
        self.json = Some(json);
        self
    }

    /// Makes the failure print its message in a JSON object if `--json` was given.
    pub(crate) fn for_output(self, json: bool) -> Self {
        if !json || self.json.is_some() {
            return self;
        }
        let document = serde_json::json!({ "detail": self.words }).to_string();
        self.in_json(document)
    }

    /// The message.
    #[cfg(test)]
    pub(crate) fn words(&self) -> &str {
        &self.words
    }

    /// Prints the failure on standard error.
    pub fn report(&self) {
        match &self.json {
            Some(json) => print::note(json),
            None => print::note(&format!("moim: {}", self.words)),
        }
    }
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.words)
    }
}
