//! Parses the ACL rules about commands, keys, channels and namespaces.

use bytes::Bytes;

use super::ALL;

/// Redis's categories of commands, in its order.
pub const CATEGORIES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Categories of Redis 8 and its modules. Moim has none of their commands, but rules may name them.
const EMPTY_CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];

/// Whether the command that a rule names has subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// A command or subcommand that has no subcommands.
    Plain,
    /// A command with subcommands.
    Container,
}

/// Why a rule is rejected. It displays as Redis's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// The word is not a rule.
    Syntax,
    /// The command, subcommand or category does not exist.
    UnknownCommand,
    /// The rule has the form `+command|subcommand|argument`.
    ArgumentOfSubcommand,
    /// A key pattern follows `~*`.
    KeyAfterAll,
    /// A channel pattern follows `&*`.
    ChannelAfterAll,
    /// A selector restricts the namespaces.
    NamespaceInSelector,
}

impl std::fmt::Display for RuleError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Syntax => "Syntax error",
            Self::UnknownCommand => "Unknown command or category name in ACL",
            Self::ArgumentOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Self::NamespaceInSelector => {
                "Rules about databases apply to the whole user. Put them outside the parentheses"
            }
            Self::KeyAfterAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                 effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            Self::ChannelAfterAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                 effect. Try 'resetchannels' to start with an empty list of channels"
            }
        })
    }
}

/// The rights to read and to write a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights(u8);

impl Rights {
    /// Enough to ask about a key, for example for its type. Any matching pattern grants it.
    pub const NONE: Self = Self(0);
    /// To see a key's contents.
    pub const READ: Self = Self(1);
    /// To change or delete a key.
    pub const WRITE: Self = Self(2);
    /// To read and to write.
    pub const BOTH: Self = Self(3);

    pub(super) fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn include(self, needed: Self) -> bool {
        self.and(needed) == self
    }

    /// The beginning of a rule that grants them.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::READ => "%R~",
            Self::WRITE => "%W~",
            _ => "~",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyPattern {
    pub(super) pattern: Bytes,
    pub(super) rights: Rights,
}

impl KeyPattern {
    pub(super) fn all() -> Self {
        Self { pattern: Bytes::from_static(ALL), rights: Rights::BOTH }
    }

    pub(super) fn is_all(&self) -> bool {
        self.pattern == ALL && self.rights == Rights::BOTH
    }

    /// Parses what follows the `%` of `%RW~pattern`.
    fn parse(text: &[u8]) -> Result<Self, RuleError> {
        let mut parts = text.splitn(2, |byte| *byte == b'~');
        let mut rights = Rights::NONE;
        for letter in parts.next().unwrap_or_default() {
            rights = rights.and(match letter.to_ascii_uppercase() {
                b'R' => Rights::READ,
                b'W' => Rights::WRITE,
                _ => return Err(RuleError::Syntax),
            });
        }
        if rights == Rights::NONE {
            return Err(RuleError::Syntax);
        }
        Ok(Self { pattern: Bytes::copy_from_slice(parts.next().unwrap_or_default()), rights })
    }
}

/// Allows or forbids commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommandRule {
    pub(super) allows: bool,
    /// `@category`, `command`, `command|subcommand` or `command|first argument`, in lower case.
    pub(super) target: String,
}

impl CommandRule {
    pub(super) fn validate(
        &self,
        kind_of: fn(&str) -> Option<CommandKind>,
    ) -> Result<(), RuleError> {
        let known = |is_known: bool| is_known.then_some(()).ok_or(RuleError::UnknownCommand);
        if let Some(category) = self.target.strip_prefix('@') {
            return known(CATEGORIES.contains(&category) || EMPTY_CATEGORIES.contains(&category));
        }
        let Some((command, last)) = self.target.rsplit_once('|').filter(|_| self.allows) else {
            return known(kind_of(&self.target).is_some());
        };
        match kind_of(command) {
            None => Err(RuleError::UnknownCommand),
            Some(_) if command.contains('|') => Err(RuleError::ArgumentOfSubcommand),
            Some(_) if last.is_empty() => Err(RuleError::Syntax),
            Some(CommandKind::Container) => known(kind_of(&self.target).is_some()),
            Some(CommandKind::Plain) => Ok(()),
        }
    }

    /// Whether an earlier rule has no effect once this one follows it.
    pub(super) fn overrides(&self, earlier: &Self) -> bool {
        let rest = earlier.target.strip_prefix(&self.target);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
    }
}

pub(super) enum Rule {
    Key(KeyPattern),
    ResetKeys,
    Channel(Bytes),
    ResetChannels,
    /// Replaces the allowed namespaces. `None` allows all.
    Namespaces(Option<Vec<String>>),
    AllCommands(bool),
    Command(CommandRule),
}

impl Rule {
    pub(super) fn parse(word: &[u8]) -> Result<Self, RuleError> {
        // Stored rules are separated by spaces.
        if word.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r')) {
            return Err(RuleError::Syntax);
        }
        let is = |keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes());
        Ok(match word {
            _ if is("allkeys") => Self::Key(KeyPattern::all()),
            _ if is("resetkeys") => Self::ResetKeys,
            _ if is("allchannels") => Self::Channel(Bytes::from_static(ALL)),
            _ if is("resetchannels") => Self::ResetChannels,
            _ if is("alldbs") => Self::Namespaces(None),
            _ if is("resetdbs") => Self::Namespaces(Some(Vec::new())),
            _ if is("allcommands") || is("+@all") => Self::AllCommands(true),
            _ if is("nocommands") || is("-@all") => Self::AllCommands(false),
            [b'~', pattern @ ..] => Self::Key(KeyPattern {
                pattern: Bytes::copy_from_slice(pattern),
                rights: Rights::BOTH,
            }),
            [b'%', rest @ ..] => Self::Key(KeyPattern::parse(rest)?),
            [b'&', pattern @ ..] => Self::Channel(Bytes::copy_from_slice(pattern)),
            [sign @ (b'+' | b'-'), target @ ..] => {
                let target = str::from_utf8(target).or(Err(RuleError::UnknownCommand))?;
                Self::Command(CommandRule {
                    allows: *sign == b'+',
                    target: target.to_ascii_lowercase(),
                })
            }
            [b'd' | b'D', b'b' | b'B', b'=', names @ ..] => {
                Self::Namespaces(Some(namespaces(names)?))
            }
            _ => return Err(RuleError::Syntax),
        })
    }
}

/// Parses a list of namespaces. They need not exist yet.
fn namespaces(list: &[u8]) -> Result<Vec<String>, RuleError> {
    let is_letter = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
    let list = str::from_utf8(list).or(Err(RuleError::Syntax))?;
    let mut names: Vec<String> = list.split(',').map(str::to_owned).collect();
    if names.iter().any(|name| name.is_empty() || !name.chars().all(is_letter)) {
        return Err(RuleError::Syntax);
    }
    names.sort_by_cached_key(|name| (name.parse::<u32>().unwrap_or(u32::MAX), name.clone()));
    names.dedup();
    Ok(names)
}
