//! The cluster's users.

use std::fmt;

use serde::{Deserialize, Serialize};

/// All users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Users {
    /// The users, sorted by name.
    pub users: Vec<User>,
}

/// A user. The hashes of its passwords are not shown.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct User {
    /// Its name.
    pub name: String,
    /// Whether it may log in.
    pub enabled: bool,
    /// Whether any password is accepted.
    pub nopass: bool,
    /// The number of its passwords.
    pub passwords: usize,
    /// Its ACL rules about keys, channels, namespaces and commands.
    pub rules: Vec<String>,
    /// The generated password. Only the response that creates the user has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Changes of a user.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct UserRules {
    /// Rules as for `ACL SETUSER`, one in each string. They are applied in order.
    pub rules: Vec<String>,
}

impl fmt::Debug for UserRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserRules").finish_non_exhaustive()
    }
}
