//! The limits that hold for all commands and keys of a step together.

use std::fmt;

/// A limit that the same work may not reach in several steps. The program that has reached it has changed nothing.
///
/// A rejection travels between nodes as an error reply. That reply must begin with the limit's [`Display`](fmt::Display) text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepLimit {
    /// The number of keys.
    Keys,
    /// The bytes of the keys' names.
    Names,
    /// The number of written elements.
    WrittenElements,
    /// The written bytes.
    WrittenBytes,
    /// The bytes of a wide step's commit record.
    Record,
    /// The processor time of the commands.
    Work,
    /// The memory of the strings and small collections that are read.
    Values,
    /// The memory of the unpaged collections that are loaded.
    Collections,
    /// The memory of the pages that are loaded.
    Pages,
    /// The bytes of the published messages.
    Messages,
    /// The bytes of the keyspace notifications.
    Notifications,
    /// The rounds in which scripts find further keys.
    Rounds,
    /// The rounds in which the client's node supplies a [`Need`](super::Need).
    Needs,
    /// The bytes of the commands with the texts of their scripts.
    Texts,
}

const PREFIXES: [(StepLimit, &str); 14] = [
    (StepLimit::Keys, "TOOLARGE a command, script or transaction may use"),
    (StepLimit::Names, "TOOLARGE the names of these keys take more than"),
    (StepLimit::WrittenElements, "TOOLARGE a command, script or transaction may write"),
    (StepLimit::WrittenBytes, "TOOLARGE a script or transaction may write"),
    (StepLimit::Record, "TOOLARGE a step across slots may record"),
    (StepLimit::Work, "ERR the commands would keep the node busy"),
    (StepLimit::Values, "TOOLARGE the values of these keys"),
    (StepLimit::Collections, "TOOLARGE the collections"),
    (StepLimit::Pages, "TOOLARGE the elements"),
    (StepLimit::Messages, "TOOLARGE a script may publish"),
    (StepLimit::Notifications, "TOOLARGE the keyspace notifications"),
    (StepLimit::Rounds, "ERR the script found keys"),
    (StepLimit::Needs, "ERR the script needed more than"),
    (StepLimit::Texts, "TOOLARGE a transaction may take"),
];

impl StepLimit {
    /// The limit that an error reports. A script can return any error, so its reply must not be checked with this.
    pub fn of(error: &[u8]) -> Option<Self> {
        PREFIXES.iter().find(|it| error.starts_with(it.1.as_bytes())).map(|it| it.0)
    }
}

impl fmt::Display for StepLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        PREFIXES.iter().filter(|it| it.0 == *self).try_for_each(|it| f.write_str(it.1))
    }
}
