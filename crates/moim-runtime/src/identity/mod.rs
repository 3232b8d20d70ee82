//! [`Identity`]: turns a name and a password into a [`User`], for every protocol.
//!
//! The users are stored in the cluster record. The user `default` always exists. Its password comes from this node's
//! configuration, and the record lists it only if it is off, is restricted or has more passwords.
//!
//! | file | contents |
//! |---|---|
//! | `user` | one user, and the rules that change it |
//! | `password` | digests and random passwords |
//! | `change` | creates, changes and deletes users in the cluster |

mod change;
mod password;
mod user;

use std::cell::RefCell;
use std::rc::Rc;

pub use change::{ChangeError, Changed, Edit, Editor};
use moim_core::maps::SlabMap;
use moim_core::sort::CompactSort as _;
use moim_protocol::membership::{ClusterRecord, UserEntry};
pub use password::PasswordDigest;
pub(crate) use password::is_short;
pub use password::random_password;
pub use user::{Passwords, User};

/// The user of a client that names none.
pub const DEFAULT_USER: &str = "default";

/// The users as one node knows them.
#[derive(Debug)]
pub struct Identity {
    /// The user `default` while the record does not list it.
    default: Rc<User>,
    /// Whether the nodes have a secret other than the password of `default`.
    has_peer_secret: bool,
    /// The setting `node.recover_access`.
    recovers_access: bool,
    /// Parsed users, each with the entry that it was parsed from.
    parsed: RefCell<SlabMap<String, (UserEntry, Rc<User>)>>,
}

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The user does not exist or is off, or the password is wrong. It holds the name if such a user exists. Any other
    /// name must not be logged, because it may be a misplaced password.
    Rejected(Option<String>),
    /// This node has no cluster record yet, so it knows only `default`.
    NoRecord,
}

impl Identity {
    /// `password` is the configured password of `default`.
    pub fn new(password: Option<PasswordDigest>, has_peer_secret: bool) -> Self {
        let passwords = password.map_or(Passwords::NotNeeded, |it| Passwords::OneOf(vec![it]));
        let default = Rc::new(User::unrestricted_default(passwords));
        Self { default, has_peer_secret, recovers_access: false, parsed: RefCell::default() }
    }

    /// Makes this node ignore the stored rules of `default`, if `recovers_access` is set.
    #[must_use]
    pub fn recovering(self, recovers_access: bool) -> Self {
        Self { recovers_access, ..self }
    }

    /// The user with this name, with the rules that this node applies.
    pub fn find(&self, record: Option<&ClusterRecord>, name: &[u8]) -> Option<Rc<User>> {
        if self.recovers_access && name == DEFAULT_USER.as_bytes() {
            return Some(Rc::clone(&self.default));
        }
        self.stored(record, name)
    }

    /// Whether some user of the cluster can log in and change users.
    pub fn has_administrator(&self, record: Option<&ClusterRecord>) -> bool {
        let is_administrator = |name: &str| {
            self.stored(record, name.as_bytes()).is_some_and(|user| user.is_administrator())
        };
        let mut stored = record.into_iter().flat_map(|record| record.users.all());
        is_administrator(DEFAULT_USER) || stored.any(|(name, _)| is_administrator(name))
    }

    /// The user with this name, as the cluster has it.
    pub fn stored(&self, record: Option<&ClusterRecord>, name: &[u8]) -> Option<Rc<User>> {
        let name = str::from_utf8(name).ok()?;
        let Some((users, entry)) = record.and_then(|it| Some((&it.users, it.users.get(name)?)))
        else {
            return (name == DEFAULT_USER).then(|| Rc::clone(&self.default));
        };
        let mut parsed = self.parsed.borrow_mut();
        if let Some((_, user)) = parsed.get(name).filter(|(known, _)| known == entry) {
            return Some(Rc::clone(user));
        }
        let mut user = User::from_entry(name, entry);
        if user.is_default() {
            user.stored_passwords = user.digests().to_vec();
            user.combine_passwords(&self.default.passwords);
        }
        if parsed.len() >= users.all().len() {
            parsed.retain(|name, _| users.get(name).is_some());
        }
        let user = Rc::new(user);
        parsed.insert(name.to_owned(), (entry.clone(), Rc::clone(&user)));
        Some(user)
    }

    /// The user `default`.
    pub fn default_user(&self, record: Option<&ClusterRecord>) -> Rc<User> {
        self.find(record, DEFAULT_USER.as_bytes()).expect("the user default always exists")
    }

    /// All users as the cluster has them, sorted by name.
    pub fn all(&self, record: Option<&ClusterRecord>) -> Vec<Rc<User>> {
        let stored = record.into_iter().flat_map(|record| record.users.all());
        let mut names: Vec<&str> = stored.map(|(name, _)| name).chain([DEFAULT_USER]).collect();
        names.compact_sort();
        names.dedup();
        names.into_iter().filter_map(|name| self.stored(record, name.as_bytes())).collect()
    }

    /// Checks a name and a password.
    pub fn log_in(
        &self,
        record: Option<&ClusterRecord>,
        name: &[u8],
        password: &[u8],
    ) -> Result<Rc<User>, LoginError> {
        let digest = PasswordDigest::of(password);
        match self.find(record, name) {
            Some(user) if user.accepts(&digest) => Ok(user),
            None if record.is_none() => Err(LoginError::NoRecord),
            user => Err(LoginError::Rejected(user.map(|user| user.name.clone()))),
        }
    }
}
