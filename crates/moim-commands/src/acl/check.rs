//! Decides whether [`Permissions`] allow a command.

use bytes::Bytes;
use moim_core::NamespaceId;

use super::{ALL, Permissions, Rights};
use crate::database_number;
use crate::strings::Options;
use crate::table::{Command, Group};
use crate::{Arguments, Flag, MoreKeys, glob, sort};

/// A denial keeps this many bytes of the key, channel or namespace.
const OBJECT_BYTES_MAX: usize = 256;

/// The settings of `CONFIG SET` that belong to the selected namespace.
pub const NAMESPACE_SETTINGS: [&str; 3] =
    ["maxmemory", "maxmemory-policy", "notify-keyspace-events"];

/// The part of a request that the user's rules forbid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The command.
    Command,
    /// One of its keys.
    Key,
    /// One of its channels.
    Channel,
    /// A namespace.
    Namespace,
    /// The option `BY` or `GET` of `SORT`. They can read any key, so they need the right to read all keys.
    SortOption,
}

/// Why a command is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The kind of object.
    pub reason: Reason,
    /// The name of the command, key, channel, namespace or option.
    pub object: Bytes,
}

impl Denial {
    /// A denial of this object. A long name is truncated.
    pub fn new(reason: Reason, object: &[u8]) -> Self {
        let object = Bytes::copy_from_slice(&object[..object.len().min(OBJECT_BYTES_MAX)]);
        Self { reason, object }
    }

    /// The error without its code, if Redis 8 words it differently from Redis 7.0.
    pub fn cause_in_redis_8(&self, user: &str) -> Option<String> {
        let object = String::from_utf8_lossy(&self.object);
        match self.reason {
            Reason::Command => {
                Some(format!("User {user} has no permissions to run the '{object}' command"))
            }
            Reason::Key => Some("No permissions to access a key".to_owned()),
            Reason::Channel => Some("No permissions to access a channel".to_owned()),
            Reason::Namespace | Reason::SortOption => None,
        }
    }

    /// The text of the error reply, as Redis 7.0 words it. Rules about namespaces, and their errors, are Valkey's.
    pub fn error(&self) -> String {
        let object = String::from_utf8_lossy(&self.object);
        let no_access = |objects| {
            format!(
                "NOPERM this user has no permissions to access one of the {objects} used as arguments"
            )
        };
        match self.reason {
            Reason::Command => {
                format!("NOPERM this user has no permissions to run the '{object}' command")
            }
            Reason::Key => no_access("keys"),
            Reason::Channel => no_access("channels"),
            Reason::Namespace => "NOPERM No permissions to access database".to_owned(),
            Reason::SortOption => {
                format!("ERR {object} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }
}

fn require(is_allowed: bool, reason: Reason, object: &[u8]) -> Result<(), Denial> {
    if is_allowed { Ok(()) } else { Err(Denial::new(reason, object)) }
}

impl Permissions {
    /// Checks a command with all that its arguments name. `namespace` is the selected one; `None` skips its check.
    pub fn check<F>(
        &self,
        command: &Command<F>,
        arguments: Arguments<'_>,
        namespace: Option<&str>,
    ) -> Result<(), Denial> {
        let mut first_denial = None;
        for set in self.rule_sets().filter(|it| it.check_command(command, arguments.get(1)).is_ok())
        {
            self.check_namespaces(command, arguments, namespace)?;
            let Err(denial) = set.check_arguments(command, arguments) else { return Ok(()) };
            first_denial.get_or_insert(denial);
        }
        Err(first_denial.unwrap_or_else(|| Denial::new(Reason::Command, command.name.as_bytes())))
    }

    fn check_arguments<F>(
        &self,
        command: &Command<F>,
        arguments: Arguments<'_>,
    ) -> Result<(), Denial> {
        if command.has(Flag::PUBSUB) {
            self.check_channels(command, arguments)
        } else if self.has_all_keys() {
            Ok(())
        } else {
            self.check_keys(command, arguments)
        }
    }

    /// Checks only the command. A rule such as `+select|0` also looks at its first argument.
    pub fn check_command<F>(&self, command: &Command<F>, first: &[u8]) -> Result<(), Denial> {
        let mut categories = None;
        let parent = command.parent();
        let is_allowed = self.decide(|target| match target.strip_prefix('@') {
            Some(category) => {
                categories.get_or_insert_with(|| command.categories()).contains(&category)
            }
            None if target == command.name || Some(target) == parent => true,
            None => {
                let argument =
                    target.strip_prefix(command.name).and_then(|it| it.strip_prefix('|'));
                argument.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(first))
            }
        });
        require(is_allowed || command.has(Flag::NO_AUTH), Reason::Command, command.name.as_bytes())
    }

    /// The verdict of the last rule whose target matches.
    fn decide(&self, mut matches: impl FnMut(&str) -> bool) -> bool {
        let last = self.commands.iter().rev().find(|rule| matches(&rule.target));
        last.map_or(self.allows_other_commands, |rule| rule.allows)
    }

    /// Checks one key. As in Redis, a single pattern must grant all needed rights.
    pub fn check_key(&self, key: &[u8], needed: Rights) -> Result<(), Denial> {
        let mut granting = self.keys.iter().filter(|it| it.rights.include(needed));
        require(granting.any(|it| glob::matches(&it.pattern, key)), Reason::Key, key)
    }

    /// Whether a pattern that matches every key grants these rights.
    pub fn covers_all_keys(&self, needed: Rights) -> bool {
        self.keys.iter().any(|it| it.pattern == ALL && it.rights.include(needed))
    }

    /// Checks a channel. A pattern to subscribe to must be equal to one of the user's patterns.
    pub fn check_channel(&self, name: &[u8], is_pattern: bool) -> Result<(), Denial> {
        let allows = |it: &Bytes| if is_pattern { it == name } else { glob::matches(it, name) };
        require(self.has_all_channels() || self.channels.iter().any(allows), Reason::Channel, name)
    }

    /// Checks a namespace by its name. A rule may have its name or its number.
    pub fn check_namespace(&self, name: &[u8]) -> Result<(), Denial> {
        let has_number =
            |number| str::from_utf8(name).ok().and_then(database_number::of) == Some(number);
        let is_meant = |listed: &String| {
            listed.as_bytes() == name
                || database_number::parse(listed.as_bytes()).is_some_and(has_number)
        };
        let is_allowed = self.namespaces.as_ref().is_none_or(|names| names.iter().any(is_meant));
        require(is_allowed, Reason::Namespace, name)
    }

    /// Checks a change of the `notify-keyspace-events` of this origin. The numbered namespaces share that setting.
    pub fn check_shared_events(&self, origin: NamespaceId) -> Result<(), Denial> {
        if origin.0 >= NamespaceId::NUMBERED {
            return Ok(());
        }
        (0..NamespaceId::NUMBERED)
            .try_for_each(|it| self.check_namespace(it.to_string().as_bytes()))
    }

    /// Checks an argument that has the name or the number of a namespace.
    fn check_database(&self, argument: &[u8]) -> Result<(), Denial> {
        let mut names = self.namespaces.iter().flatten();
        if let Some(number) = database_number::parse(argument)
            && names.any(|name| database_number::of(name) == Some(number))
        {
            return Ok(());
        }
        self.check_namespace(argument)
    }

    fn check_namespaces<F>(
        &self,
        command: &Command<F>,
        arguments: Arguments<'_>,
        selected: Option<&str>,
    ) -> Result<(), Denial> {
        if self.namespaces.is_none() {
            return Ok(());
        }
        match command.name {
            "flushall" => return Err(Denial::new(Reason::Namespace, ALL)),
            "select" => self.check_database(arguments.get(1))?,
            "swapdb" => return arguments.skip(1).try_for_each(|it| self.check_database(it)),
            "move" => self.check_database(arguments.get(2))?,
            "copy" => {
                let mut at = 3;
                while at + 1 < arguments.len() {
                    if arguments.is(at, "DB") {
                        at += 1;
                        self.check_database(arguments.get(at))?;
                    }
                    at += 1;
                }
            }
            _ => {}
        }
        let selected = selected.filter(|_| uses_selected_namespace(command, arguments));
        selected.map_or(Ok(()), |name| self.check_namespace(name.as_bytes()))
    }

    fn check_channels<F>(
        &self,
        command: &Command<F>,
        arguments: Arguments<'_>,
    ) -> Result<(), Denial> {
        let count = match command.name {
            "publish" | "spublish" => 1,
            "subscribe" | "ssubscribe" | "psubscribe" => usize::MAX,
            _ => 0,
        };
        let is_pattern = command.name == "psubscribe";
        arguments.skip(1).take(count).try_for_each(|name| self.check_channel(name, is_pattern))
    }

    fn check_keys<F>(&self, command: &Command<F>, arguments: Arguments<'_>) -> Result<(), Denial> {
        if inspects_key(command, arguments) {
            return self.check_key(arguments.get(1), Rights::READ);
        }
        for (number, place) in command.key_places(arguments).enumerate() {
            self.check_key(arguments.get(place), rights_for(key_uses(command, arguments, number)))?;
        }
        let sorts = matches!(command.more_keys, MoreKeys::Patterns | MoreKeys::SortStore);
        if sorts
            && !self.covers_all_keys(Rights::READ)
            && let Some(option) = sort::option_with_pattern(arguments)
        {
            return Err(Denial::new(Reason::SortOption, option.as_bytes()));
        }
        Ok(())
    }
}

/// Whether this is `MOIM.RING key`. Its row names no key, so that cluster clients can send it to any node.
fn inspects_key<F>(command: &Command<F>, arguments: Arguments<'_>) -> bool {
    command.name == "moim.ring" && arguments.len() > 1
}

/// Whether this is a `CONFIG SET` of a setting of the selected namespace.
fn configures_namespace<F>(command: &Command<F>, arguments: Arguments<'_>) -> bool {
    let is_of_namespace = |at| NAMESPACE_SETTINGS.iter().any(|name| arguments.is(at, name));
    command.name == "config|set" && (2..arguments.len()).step_by(2).any(is_of_namespace)
}

/// Whether a command uses the keys of the connection's namespace, or changes its settings.
fn uses_selected_namespace<F>(command: &Command<F>, arguments: Arguments<'_>) -> bool {
    (command.has_keys() && !command.has(Flag::PUBSUB))
        || command.has(Flag::ON_KEYSPACE)
        || (command.group == Group::Generic && command.has(Flag::READONLY))
        || matches!(command.name, "cluster|countkeysinslot" | "cluster|getkeysinslot")
        || inspects_key(command, arguments)
        || configures_namespace(command, arguments)
}

/// Returns the flags of Redis's key specification, such as `RW`, for the command's key at index `number`.
pub fn key_uses<F>(
    command: &Command<F>,
    arguments: Arguments<'_>,
    number: usize,
) -> &'static [&'static str] {
    const READS_AND_WRITES: &[&str] = &["RW", "access", "update"];
    match (command.name, command.key_uses) {
        ("set", _) if (3..arguments.len()).any(|at| arguments.is(at, "GET")) => READS_AND_WRITES,
        ("set", _) if Options::of_set(arguments).is_ok_and(|it| it.compares()) => &["RW", "update"],
        ("set", _) => &["OW", "update"],
        ("delex", _) if arguments.len() == 2 => &["RM", "delete"],
        ("delex", _) => &["RW", "delete"],
        ("bitfield", _) if only_gets_fields(arguments) => &["RO", "access"],
        ("bitfield", _) => READS_AND_WRITES,
        // The last list describes all remaining keys, or the destination of a command that may store.
        (_, [.., last]) if number > 0 && command.more_keys.is_destination() => last,
        (_, each) => each.get(number).or_else(|| each.last()).copied().unwrap_or(READS_AND_WRITES),
    }
}

fn only_gets_fields(arguments: Arguments<'_>) -> bool {
    let mut at = 2;
    while arguments.is(at, "GET") || arguments.is(at, "OVERFLOW") {
        at += if arguments.is(at, "GET") { 3 } else { 2 };
    }
    at == arguments.len()
}

fn rights_for(uses: &[&str]) -> Rights {
    uses.iter().fold(Rights::NONE, |rights, word| match *word {
        "access" => rights.and(Rights::READ),
        "insert" | "update" | "delete" => rights.and(Rights::WRITE),
        _ => rights,
    })
}
