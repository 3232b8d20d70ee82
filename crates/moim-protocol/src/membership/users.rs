//! The users in the cluster record. The node only stores them; the server reads their rules.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// The most users of a cluster.
pub const USERS_MAX: usize = 1_000;

/// The most bytes of all users' names and rules together. Every vote on the record carries them.
pub const USERS_BYTES_MAX: usize = 256 << 10;

/// One user.
#[derive(Clone, PartialEq, Eq)]
pub struct UserEntry {
    /// The version of the record from which the user was created. It tells a user from a deleted one with the same name.
    pub created: u64,
    /// The user's ACL rules, which include the hashes of its passwords.
    pub rules: Bytes,
}

impl fmt::Debug for UserEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserEntry").field("created", &self.created).finish_non_exhaustive()
    }
}

/// The users by name. Copies of the record share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(Arc<BTreeMap<String, UserEntry>>);

/// Creates, changes or deletes a user, unless another change of that user comes first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserChange {
    /// The user's name.
    pub name: String,
    /// The entry that the change was computed from; `None` if there was none.
    pub before: Option<UserEntry>,
    /// The new entry; `None` deletes the user.
    pub after: Option<UserEntry>,
    /// Another user that must still have this entry. It keeps two administrators from deleting each other at once.
    pub relies_on: Option<(String, Option<UserEntry>)>,
}

impl Users {
    /// The user with this name.
    pub fn get(&self, name: &str) -> Option<&UserEntry> {
        self.0.get(name)
    }

    /// All users, sorted by name.
    pub fn all(&self) -> impl ExactSizeIterator<Item = (&str, &UserEntry)> {
        self.0.iter().map(|(name, entry)| (name.as_str(), entry))
    }

    /// Whether the user is still as the change expects, and the change has an effect.
    pub fn awaits(&self, change: &UserChange) -> bool {
        self.get(&change.name) == change.before.as_ref()
            && change.before != change.after
            && change
                .relies_on
                .as_ref()
                .is_none_or(|(name, entry)| self.get(name) == entry.as_ref())
    }

    /// Returns the reason if a change would exceed a limit.
    pub fn check(&self, change: &UserChange) -> Result<(), String> {
        let Some(after) = &change.after else { return Ok(()) };
        let others = self.all().filter(|(name, _)| *name != change.name);
        let sizes: Vec<_> = others.map(|(name, entry)| name.len() + entry.rules.len()).collect();
        if sizes.len() >= USERS_MAX {
            return Err(format!("a cluster can have at most {USERS_MAX} users: delete some first"));
        }
        if sizes.iter().sum::<usize>() + change.name.len() + after.rules.len() > USERS_BYTES_MAX {
            return Err(format!(
                "the rules of all users may take {USERS_BYTES_MAX} bytes: delete some users, or use fewer patterns"
            ));
        }
        Ok(())
    }

    /// Applies a change if it is awaited and fits.
    pub fn apply(&mut self, change: &UserChange) {
        if !self.awaits(change) || self.check(change).is_err() {
            return;
        }
        let users = Arc::make_mut(&mut self.0);
        match &change.after {
            Some(entry) => users.insert(change.name.clone(), entry.clone()),
            None => users.remove(&change.name),
        };
    }
}

impl FromIterator<(String, UserEntry)> for Users {
    fn from_iter<I: IntoIterator<Item = (String, UserEntry)>>(users: I) -> Self {
        Self(Arc::new(users.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(rules: &str) -> UserEntry {
        UserEntry { created: 1, rules: Bytes::copy_from_slice(rules.as_bytes()) }
    }

    fn change(name: &str, before: Option<&str>, after: Option<&str>) -> UserChange {
        UserChange {
            name: name.to_owned(),
            before: before.map(entry),
            after: after.map(entry),
            relies_on: None,
        }
    }

    #[test]
    fn of_two_concurrent_changes_of_a_user_only_the_first_applies() {
        let mut users = Users::default();
        users.apply(&change("a", None, Some("on")));
        users.apply(&change("a", None, Some("off")));
        assert_eq!(users.get("a"), Some(&entry("on")));
        users.apply(&change("a", Some("on"), None));
        users.apply(&change("a", Some("on"), Some("off")));
        assert_eq!(users, Users::default(), "a late change does not bring a deleted user back");
    }

    #[test]
    fn two_users_that_rely_on_each_other_are_not_both_deleted() {
        let mut users: Users =
            ["a", "b"].map(|name| (name.to_owned(), entry("on"))).into_iter().collect();
        for (name, other) in [("a", "b"), ("b", "a")] {
            let relies_on = Some((other.to_owned(), Some(entry("on"))));
            users.apply(&UserChange { relies_on, ..change(name, Some("on"), None) });
        }
        assert_eq!((users.get("a"), users.get("b")), (None, Some(&entry("on"))));
    }

    #[test]
    fn the_limits_stop_growth_but_not_changes_or_deletions() {
        let full: Users = (0..USERS_MAX).map(|name| (name.to_string(), entry("on"))).collect();
        assert!(full.check(&change("new", None, Some("on"))).is_err());
        assert_eq!(full.check(&change("7", Some("on"), Some("off"))), Ok(()));
        assert_eq!(full.check(&change("7", Some("on"), None)), Ok(()));
        let large = change("7", Some("on"), Some(&"x".repeat(USERS_BYTES_MAX - 1_000)));
        let mut users = full.clone();
        users.apply(&large);
        assert_eq!(users, full);
    }

    #[test]
    fn debug_output_has_no_rules() {
        assert!(!format!("{:?}", change("a", None, Some("#2bb8"))).contains("2bb8"));
    }
}
