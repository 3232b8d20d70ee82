//! The error of a transfer.

use std::fmt;

/// The result of a step of a transfer.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The class of an error, which decides the command's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The input is damaged, or the request was rejected. The exit code is 1.
    Failed,
    /// The command line is wrong. The exit code is 2.
    Usage,
    /// A server did not answer, or too few nodes are up. The exit code is 5.
    Unavailable,
    /// A server has lost the state that the command was reading. The exit code is 5.
    Gone,
    /// A signal stopped the command. The exit code is 1.
    Interrupted,
}

/// An error with a message for the operator. The message names the cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

impl Error {
    /// An error of the given kind.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }

    /// An error of the kind [`ErrorKind::Failed`].
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    /// An error of the kind [`ErrorKind::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Usage, message)
    }

    /// An error of the kind [`ErrorKind::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, message)
    }

    /// The class of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Puts a description of the failed step in front of the message.
    #[must_use]
    pub fn context(self, step: impl fmt::Display) -> Self {
        Self { message: format!("{step}: {}", self.message), ..self }
    }

    /// Appends a remedy to the message.
    #[must_use]
    pub fn with_remedy(self, remedy: impl fmt::Display) -> Self {
        Self { message: format!("{}; {remedy}", self.message), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
