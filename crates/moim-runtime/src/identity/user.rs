//! [`User`]: one user's passwords and permissions, and the ACL rules that change them.

use std::sync::Arc;

use moim_commands::acl::{CommandKind, Permissions, join_selectors};
use moim_protocol::membership::UserEntry;

use super::{DEFAULT_USER, PasswordDigest};

/// Looks up the name of a command or subcommand for a rule.
pub(crate) type CommandLookup = fn(&str) -> Option<CommandKind>;

/// An error repeats this many bytes of a rule.
const QUOTED_BYTES_MAX: usize = 256;

/// How a user logs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Passwords {
    /// Any password is accepted (`nopass`).
    NotNeeded,
    /// One of these is needed. The list may be empty.
    OneOf(Vec<PasswordDigest>),
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The name with which the user logs in.
    pub name: String,
    /// See [`UserEntry::created`]. It is 0 for `default`, which always exists.
    pub created: u64,
    /// Whether the user may log in. Turning a user off does not close its connections.
    pub is_enabled: bool,
    /// The passwords that the user may give.
    pub passwords: Passwords,
    /// The passwords of `default` that the cluster record has. Empty for other users.
    pub stored_passwords: Vec<PasswordDigest>,
    /// The commands, keys and channels that the user may use.
    pub permissions: Arc<Permissions>,
    /// Whether the permissions forbid anything. The commands of other users skip all checks.
    pub is_restricted: bool,
}

impl User {
    /// A new user, which is off and may do nothing.
    pub(super) fn new(name: &str, created: u64) -> Self {
        Self {
            name: name.to_owned(),
            created,
            is_enabled: false,
            passwords: Passwords::OneOf(Vec::new()),
            stored_passwords: Vec::new(),
            permissions: Arc::default(),
            is_restricted: true,
        }
    }

    /// A user without a name, which may do nothing.
    pub fn nobody() -> Self {
        Self::new("", 0)
    }

    /// The user `default` of a cluster that has not changed it.
    pub(super) fn unrestricted_default(passwords: Passwords) -> Self {
        let permissions = Arc::new(Permissions::all());
        let user = Self::new(DEFAULT_USER, 0);
        Self { is_enabled: true, passwords, permissions, is_restricted: false, ..user }
    }

    /// Reads an entry of the cluster record. If its rules are invalid, the user is off and may do nothing.
    pub(super) fn from_entry(name: &str, entry: &UserEntry) -> Self {
        let (mut user, mut rest) = (Self::new(name, entry.created), &*entry.rules);
        while let Some(space) = rest.iter().position(|byte| *byte == b' ')
            && user.apply_login_rule(&rest[..space]) == Ok(true)
        {
            rest = &rest[space + 1..];
        }
        let Ok(permissions) = Permissions::parse(rest) else {
            return Self::new(name, entry.created);
        };
        let is_restricted = !permissions.is_unrestricted();
        Self { permissions: Arc::new(permissions), is_restricted, ..user }
    }

    /// Its entry for the cluster record. The configured password of `default` is not stored.
    pub(super) fn to_entry(&self) -> UserEntry {
        let rules = if self.is_default() {
            self.rules_with_hashes(&self.stored_passwords)
        } else {
            self.rules()
        };
        UserEntry { created: self.created, rules: rules.into() }
    }

    /// Makes `default` accept this node's configured password and the stored ones.
    pub(super) fn combine_passwords(&mut self, configured: &Passwords) {
        self.passwords = configured.clone();
        if *configured != Passwords::NotNeeded {
            for digest in self.stored_passwords.clone() {
                self.add_password(digest);
            }
        }
    }

    /// Whether this is the user `default`.
    pub fn is_default(&self) -> bool {
        self.name == DEFAULT_USER
    }

    /// Whether a client is this user without a password.
    pub fn is_open(&self) -> bool {
        self.is_enabled && self.passwords == Passwords::NotNeeded
    }

    /// Whether the user can log in and change users.
    pub(crate) fn is_administrator(&self) -> bool {
        self.is_enabled
            && self.passwords != Passwords::OneOf(Vec::new())
            && self.permissions.check_administrative_command("acl|setuser").is_ok()
    }

    pub(super) fn accepts(&self, password: &PasswordDigest) -> bool {
        let is_right = match &self.passwords {
            Passwords::NotNeeded => true,
            Passwords::OneOf(digests) => password.is_among(digests),
        };
        is_right && self.is_enabled
    }

    /// The digests of its passwords.
    pub fn digests(&self) -> &[PasswordDigest] {
        match &self.passwords {
            Passwords::NotNeeded => &[],
            Passwords::OneOf(digests) => digests,
        }
    }

    /// Its rules as `ACL LIST` shows them. The password of `default` may be the cluster's secret, so its hash is hidden.
    pub fn rules(&self) -> Vec<u8> {
        if self.is_default() || self.passwords == Passwords::NotNeeded {
            return self.public_rules();
        }
        self.rules_with_hashes(self.digests())
    }

    fn rules_with_hashes(&self, digests: &[PasswordDigest]) -> Vec<u8> {
        let hashes: Vec<_> = digests.iter().map(|it| format!("#{} ", it.to_hex())).collect();
        self.rules_with(&hashes.concat())
    }

    /// Its rules without the hashes of passwords, for logs and the HTTP API.
    pub(crate) fn public_rules(&self) -> Vec<u8> {
        match &self.passwords {
            Passwords::NotNeeded => self.rules_with("nopass "),
            Passwords::OneOf(digests) => self.rules_with(&"#(hidden) ".repeat(digests.len())),
        }
    }

    fn rules_with(&self, passwords: &str) -> Vec<u8> {
        let state = if self.is_enabled { "on " } else { "off " };
        [state.as_bytes(), passwords.as_bytes(), &self.permissions.rules()].concat()
    }

    /// Applies the rules of `ACL SETUSER` in order. The error is Redis's text, without a password.
    pub(super) fn apply(
        &mut self,
        rules: &[Vec<u8>],
        commands: CommandLookup,
    ) -> Result<(), String> {
        let rules = join_selectors(rules.iter().map(Vec::as_slice)).map_err(|first| {
            format!("Unmatched parenthesis in acl selector starting at '{}'.", quoted(first))
        })?;
        for rule in &rules {
            self.apply_rule(rule, commands).map_err(|why| {
                format!("Error in ACL SETUSER modifier '{}': {why}", quoted(rule))
            })?;
        }
        self.is_restricted = !self.permissions.is_unrestricted();
        Ok(())
    }

    fn apply_rule(&mut self, rule: &[u8], commands: CommandLookup) -> Result<(), String> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        // Moim always validates payloads.
        let has_no_effect = ["", "sanitize-payload", "skip-sanitize-payload"].into_iter().any(is);
        if has_no_effect || self.apply_login_rule(rule)? {
            Ok(())
        } else if is("reset") {
            *self = Self::new(&self.name, self.created);
            Ok(())
        } else {
            let permissions = Arc::make_mut(&mut self.permissions);
            permissions.apply(rule, commands).map_err(|error| error.to_string())
        }
    }

    /// Applies a rule about logging in. Returns false for any other rule.
    fn apply_login_rule(&mut self, rule: &[u8]) -> Result<bool, &'static str> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        let from_hex = |digits| {
            PasswordDigest::from_hex(digits).ok_or(
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
            )
        };
        match rule {
            _ if is("on") || is("off") => self.is_enabled = is("on"),
            _ if is("nopass") => self.passwords = Passwords::NotNeeded,
            _ if is("resetpass") => self.passwords = Passwords::OneOf(Vec::new()),
            [b'>', password @ ..] => self.add_password(PasswordDigest::of(password)),
            [b'#', digits @ ..] => self.add_password(from_hex(digits)?),
            [b'<', password @ ..] => self.remove_password(&PasswordDigest::of(password))?,
            [b'!', digits @ ..] => self.remove_password(&from_hex(digits)?)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn add_password(&mut self, digest: PasswordDigest) {
        match &mut self.passwords {
            Passwords::OneOf(digests) if digests.contains(&digest) => {}
            Passwords::OneOf(digests) => digests.push(digest),
            Passwords::NotNeeded => self.passwords = Passwords::OneOf(vec![digest]),
        }
    }

    fn remove_password(&mut self, digest: &PasswordDigest) -> Result<(), &'static str> {
        match &mut self.passwords {
            Passwords::OneOf(digests) if digests.contains(digest) => {
                digests.retain(|known| known != digest);
                Ok(())
            }
            _ => Err("The password you are trying to remove from the user does not exist"),
        }
    }
}

/// A rule for an error message, unless it may contain a password.
fn quoted(rule: &[u8]) -> std::borrow::Cow<'_, str> {
    match rule {
        [b'<', ..] => "<(hidden)".into(),
        [b'(', ..] if rule.iter().any(|it| b"<>#!".contains(it)) => "(hidden)".into(),
        _ => String::from_utf8_lossy(&rule[..rule.len().min(QUOTED_BYTES_MAX)]),
    }
}
