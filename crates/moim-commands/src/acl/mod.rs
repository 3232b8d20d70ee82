//! [`Permissions`]: the commands, keys, channels and namespaces that a user may use, as Redis's ACL rules describe them.
//!
//! This module knows no passwords. The server keeps the users, and checks each command before it runs. A script runs on
//! the owner of its keys, so its user's permissions travel with the program.
//!
//! | file | contents |
//! |---|---|
//! | `rule` | parses one rule |
//! | `selector` | adds the sets of rules in parentheses |
//! | `check` | decides whether a command is allowed |
//! | `action` | names and checks the administrative actions of the HTTP API |
//! | `script` | checks a script's commands, and reports the first denial to the client's node |

mod action;
mod check;
mod rule;
mod script;
mod selector;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use action::Action;
pub use check::{Denial, NAMESPACE_SETTINGS, Reason, key_uses};
pub use rule::{CATEGORIES, CommandKind, Rights, RuleError};
use rule::{CommandRule, KeyPattern, Rule};
pub(crate) use script::Guard;
pub use selector::join_selectors;

/// The pattern that matches every key or channel.
const ALL: &[u8] = b"*";

/// A user's permissions. The default allows every namespace, but no command, key or channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    keys: Vec<KeyPattern>,
    channels: Vec<Bytes>,
    /// The names of the allowed namespaces. `None` allows all.
    namespaces: Option<Vec<String>>,
    /// Whether a command is allowed if no rule matches it.
    allows_other_commands: bool,
    /// The last rule that matches a command decides.
    commands: Vec<CommandRule>,
    /// Further sets of rules. Only [`Self::check`] uses them, because one set must allow all parts of a command.
    selectors: Vec<Self>,
}

impl Permissions {
    /// Permissions that allow everything.
    pub fn all() -> Self {
        Self {
            keys: vec![KeyPattern::all()],
            channels: vec![Bytes::from_static(ALL)],
            allows_other_commands: true,
            ..Self::default()
        }
    }

    /// Whether everything is allowed.
    pub fn is_unrestricted(&self) -> bool {
        self.allows_other_commands
            && self.commands.iter().all(|rule| rule.allows)
            && self.has_all_keys()
            && self.has_all_channels()
            && self.namespaces.is_none()
    }

    fn has_all_keys(&self) -> bool {
        self.keys.first().is_some_and(KeyPattern::is_all)
    }

    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|pattern| pattern == ALL)
    }

    /// Applies one rule of `ACL SETUSER`. `kind_of` looks up the name of a command or subcommand.
    pub fn apply(
        &mut self,
        rule: &[u8],
        kind_of: fn(&str) -> Option<CommandKind>,
    ) -> Result<(), RuleError> {
        if let [b'(', text @ .., b')'] = rule {
            return self.add_selector(text, kind_of);
        }
        if rule.eq_ignore_ascii_case(b"clearselectors") {
            self.selectors.clear();
            return Ok(());
        }
        match Rule::parse(rule)? {
            Rule::Key(added) if !added.is_all() => self.add_key(added),
            Rule::Channel(added) if added != ALL => self.add_channel(added),
            Rule::Command(added) => added.validate(kind_of).map(|()| self.add_command(added)),
            other => {
                self.append(other);
                Ok(())
            }
        }
    }

    /// Applies a rule without comparing it with the earlier ones.
    fn append(&mut self, rule: Rule) {
        match rule {
            Rule::Key(pattern) if pattern.is_all() => self.keys = vec![pattern],
            Rule::Key(pattern) => self.keys.push(pattern),
            Rule::ResetKeys => self.keys.clear(),
            Rule::Channel(pattern) if pattern == ALL => self.channels = vec![pattern],
            Rule::Channel(pattern) => self.channels.push(pattern),
            Rule::ResetChannels => self.channels.clear(),
            Rule::Namespaces(names) => self.namespaces = names,
            Rule::AllCommands(allows) => {
                (self.allows_other_commands, self.commands) = (allows, Vec::new());
            }
            Rule::Command(rule) => self.commands.push(rule),
        }
    }

    fn add_key(&mut self, added: KeyPattern) -> Result<(), RuleError> {
        if self.has_all_keys() {
            return Err(RuleError::KeyAfterAll);
        }
        match self.keys.iter_mut().find(|known| known.pattern == added.pattern) {
            Some(known) => known.rights = known.rights.and(added.rights),
            None => self.keys.push(added),
        }
        if self.keys.iter().any(KeyPattern::is_all) {
            self.keys = vec![KeyPattern::all()];
        }
        Ok(())
    }

    fn add_channel(&mut self, added: Bytes) -> Result<(), RuleError> {
        if self.has_all_channels() {
            return Err(RuleError::ChannelAfterAll);
        }
        if !self.channels.contains(&added) {
            self.channels.push(added);
        }
        Ok(())
    }

    /// Appends a rule and drops the rules that it overrides. Repeating a rule that is in force changes nothing.
    fn add_command(&mut self, added: CommandRule) {
        let mut latest = self.commands.iter().rev().take_while(|it| it.allows == added.allows);
        if !latest.any(|known| *known == added) {
            self.commands.retain(|known| !added.overrides(known));
            self.commands.push(added);
        }
    }

    /// Reads the text of [`Self::rules`].
    pub fn parse(rules: &[u8]) -> Result<Self, RuleError> {
        let end = rules.windows(2).position(|pair| pair == b" (").unwrap_or(rules.len());
        let mut permissions = Self::parse_set(&rules[..end])?;
        let words = rules[end..].split(|byte| *byte == b' ').skip(1);
        for selector in join_selectors(words).or(Err(RuleError::Syntax))? {
            let [b'(', text @ .., b')'] = selector.as_slice() else {
                return Err(RuleError::Syntax);
            };
            permissions.selectors.push(Self::parse_set(text)?);
        }
        Ok(permissions)
    }

    fn parse_set(rules: &[u8]) -> Result<Self, RuleError> {
        let mut permissions = Self::default();
        for word in rules.split(|byte| *byte == b' ') {
            permissions.append(Rule::parse(word)?);
        }
        Ok(permissions)
    }

    /// The rules that produce these permissions, as `ACL LIST` shows them.
    pub fn rules(&self) -> Vec<u8> {
        let reset = if self.has_all_channels() { Vec::new() } else { b"resetchannels".to_vec() };
        let namespaces = self.namespace_rule().unwrap_or_default().into_bytes();
        let commands = self.command_rules().into_bytes();
        let parts = [self.key_rules(), reset, self.channel_rules(), namespaces, commands];
        let selectors =
            self.selectors.iter().map(|it| [b"(".as_slice(), &it.rules(), b")"].concat());
        join(parts.into_iter().filter(|part| !part.is_empty()).chain(selectors))
    }

    /// The rules about keys.
    pub fn key_rules(&self) -> Vec<u8> {
        join(self.keys.iter().map(|it| [it.rights.prefix().as_bytes(), &it.pattern].concat()))
    }

    /// The rules about channels.
    pub fn channel_rules(&self) -> Vec<u8> {
        join(self.channels.iter().map(|pattern| [b"&", &**pattern].concat()))
    }

    /// The rule about namespaces, unless all are allowed.
    pub fn namespace_rule(&self) -> Option<String> {
        let names = self.namespaces.as_ref()?;
        Some(if names.is_empty() {
            "resetdbs".to_owned()
        } else {
            format!("db={}", names.join(","))
        })
    }

    /// The rules about commands.
    pub fn command_rules(&self) -> String {
        let sign = |allows| if allows { '+' } else { '-' };
        let mut text = format!("{}@all", sign(self.allows_other_commands));
        for rule in &self.commands {
            text.extend([' ', sign(rule.allows)]);
            text.push_str(&rule.target);
        }
        text
    }
}

fn join(words: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    words.collect::<Vec<_>>().join(&b' ')
}
