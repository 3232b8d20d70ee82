//! Creates, changes and deletes users.
//!
//! A change is computed from this node's cluster record, and the members apply it only if the user is still the same.
//! Otherwise it is computed again. So concurrent changes of one user all take effect, one after the other.

use std::rc::Rc;
use std::time::Duration;

use moim_api::document::SECRET_BYTES_MIN;
use moim_protocol::api::{Failure, NotReady};
use moim_protocol::membership::{Change, ClusterRecord, UserChange, UserEntry};
use moim_protocol::{Input, NodeApi};
use moim_router::LocalFuture;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::user::CommandLookup;
use super::{Identity, Passwords, User, is_short};
use crate::agreement::confirm_record;
use crate::audit::{Actor, Audit};
use crate::handle::NodeHandle;

/// The interval at which the cluster record is checked for the change.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a change may take. The node drops an undecided change after the same time.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The longest name of a user, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The most bytes of the rules in one change, and of one user's rules. They travel with each script of that user.
const RULES_BYTES_MAX: usize = 32 << 10;

/// A requested change of one user.
#[derive(Clone, Copy)]
pub enum Edit<'a> {
    /// Applies rules, and creates the user if it does not exist.
    Set(&'a [Vec<u8>]),
    /// Creates a user that must not exist yet.
    Create(&'a [Vec<u8>]),
    /// Deletes the user.
    Delete,
}

impl Edit<'_> {
    /// The most rules in one change.
    pub const RULES_MAX: usize = 2_000;
}

/// Why a change failed.
#[derive(Debug)]
pub enum ChangeError {
    /// The name or a rule is invalid.
    Invalid(String),
    /// The change is not possible in this cluster.
    Refused(String),
    /// The change would leave no administrator.
    Lockout(String),
    /// This node cannot change the cluster record now.
    NotReady(Failure),
    /// The change may or may not take effect.
    Timeout(String),
}

/// A user before and after a change.
#[derive(Debug)]
pub struct Changed {
    /// `None` if the user did not exist.
    pub before: Option<Rc<User>>,
    /// `None` if the user was deleted.
    pub after: Option<User>,
}

/// Changes users on behalf of one client.
pub struct Editor<'a> {
    /// Looks up the current users.
    pub identity: &'a Identity,
    /// The node that proposes the change.
    pub handle: &'a NodeHandle,
    /// Checks the command names in rules.
    pub commands: CommandLookup,
    /// Logs the change.
    pub audit: &'a Audit,
    /// The client that asked for the change.
    pub actor: Actor<'a>,
    /// Whether a change may leave the cluster without an administrator.
    pub allows_lockout: bool,
}

impl Editor<'_> {
    /// Changes a user, and waits until all connected members have the change.
    pub fn edit<'a>(
        &'a self,
        name: &'a [u8],
        edit: Edit<'a>,
    ) -> LocalFuture<'a, Result<Changed, ChangeError>> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            let mut is_confirmed = false;
            loop {
                match self.handle.readiness() {
                    // Users do not depend on consistent namespaces.
                    Ok(()) | Err(Failure::NotReady(NotReady::CatchingUp { .. })) => {}
                    Err(failure) => return Err(ChangeError::NotReady(failure)),
                }
                let (changed, change) =
                    self.handle.view(|node| self.plan(node.record(), name, edit))?;
                if let Some(change) = change {
                    self.propose(&change, changed.after.as_ref())?;
                    if !self.is_applied(&change, deadline).await? {
                        continue;
                    }
                    self.warn(&changed, edit);
                } else if !std::mem::replace(&mut is_confirmed, true) {
                    let confirmed = confirm_record(self.handle).await;
                    confirmed.map_err(|why| ChangeError::Timeout(why.to_string()))?;
                    continue;
                }
                let is_everywhere = |node: &dyn NodeApi| Ok(node.is_record_everywhere());
                let late =
                    "the change has taken effect, but a connected member has not confirmed it";
                return self.wait_until(deadline, late, is_everywhere).await.map(|()| changed);
            }
        })
    }

    /// Computes the new user, and the change of the record if one is needed.
    fn plan(
        &self,
        record: Option<&ClusterRecord>,
        name: &[u8],
        edit: Edit<'_>,
    ) -> Result<(Changed, Option<UserChange>), ChangeError> {
        let before = self.identity.stored(record, name);
        let after = match (edit, &before) {
            (Edit::Delete, Some(user)) if user.is_default() => {
                return Err(ChangeError::Invalid(
                    "The 'default' user cannot be removed".to_owned(),
                ));
            }
            (Edit::Delete, _) => None,
            (Edit::Create(_), Some(user)) => {
                return Err(ChangeError::Refused(format!("user '{}' already exists", user.name)));
            }
            (Edit::Set(rules), Some(user)) => Some(self.with_rules((**user).clone(), rules)?),
            (Edit::Set(rules) | Edit::Create(rules), None) => {
                let version = record.map_or(0, |record| record.version);
                Some(self.with_rules(User::new(checked_name(name)?, version), rules)?)
            }
        };
        let relies_on = self.remaining_administrator(record, before.as_deref(), after.as_ref())?;
        let change = (before.as_deref() != after.as_ref()).then(|| {
            let name = String::from_utf8_lossy(name).into_owned();
            let stored = after.as_ref().filter(|user| **user != *self.identity.default);
            let before = record.and_then(|record| record.users.get(&name)).cloned();
            UserChange { name, before, after: stored.map(User::to_entry), relies_on }
        });
        Ok((Changed { before, after }, change))
    }

    /// Returns another administrator with its entry, if the change takes an administrator away.
    fn remaining_administrator(
        &self,
        record: Option<&ClusterRecord>,
        before: Option<&User>,
        after: Option<&User>,
    ) -> Result<Option<(String, Option<UserEntry>)>, ChangeError> {
        let Some(User { name, .. }) = before.filter(|user| user.is_administrator()) else {
            return Ok(None);
        };
        if self.allows_lockout || after.is_some_and(User::is_administrator) {
            return Ok(None);
        }
        let mut users = self.identity.all(record).into_iter();
        let Some(other) = users.find(|user| user.name != *name && user.is_administrator()) else {
            return Err(ChangeError::Lockout(format!(
                "'{name}' is the last user that can log in and run ACL SETUSER, so nobody could manage users after this \
                 change: create another administrator first"
            )));
        };
        let entry = record.and_then(|record| record.users.get(&other.name)).cloned();
        Ok(Some((other.name.clone(), entry)))
    }

    /// Logs the risks of a change that has taken effect.
    fn warn(&self, changed: &Changed, edit: Edit<'_>) {
        if changed.before.as_deref().is_some_and(User::is_administrator)
            && !self.handle.view(|node| self.identity.has_administrator(node.record()))
        {
            warn!("no user can manage users any more; see docs/runbooks/locked-out.md");
        }
        let (Edit::Set(rules) | Edit::Create(rules), Some(user)) = (edit, &changed.after) else {
            return;
        };
        if rules.iter().filter_map(|rule| rule.strip_prefix(b">")).any(is_short) {
            warn!(
                "user '{}' has a new password of fewer than {SECRET_BYTES_MIN} bytes. It can be guessed, also from its \
                 hash in a backup. ACL GENPASS makes a good one",
                user.name
            );
        }
    }

    fn with_rules(&self, mut user: User, rules: &[Vec<u8>]) -> Result<User, ChangeError> {
        let too_large = || {
            ChangeError::Invalid(format!(
                "a change may have {} rules, and a user's rules may take {RULES_BYTES_MAX} bytes: use fewer or \
                 shorter patterns",
                Edit::RULES_MAX
            ))
        };
        if rules.len() > Edit::RULES_MAX
            || rules.iter().map(Vec::len).sum::<usize>() > RULES_BYTES_MAX
        {
            return Err(too_large());
        }
        user.apply(rules, self.commands).map_err(ChangeError::Invalid)?;
        if user.rules().len() > RULES_BYTES_MAX {
            return Err(too_large());
        }
        if user.is_default() { self.checked_default(user) } else { Ok(user) }
    }

    fn checked_default(&self, mut user: User) -> Result<User, ChangeError> {
        let configured = &self.identity.default.passwords;
        // `reset` locks the user out. It gets the configured password back when it is turned on.
        if !user.is_enabled && user.passwords == Passwords::OneOf(Vec::new()) {
            user.passwords = configured.clone();
            user.stored_passwords.clear();
        }
        // Removing the stored copy of the configured password is the last step of a replacement.
        let is_valid = match (configured, &user.passwords) {
            (Passwords::OneOf(own), Passwords::OneOf(all)) => {
                own.iter().all(|it| all.contains(it) || user.stored_passwords.contains(it))
            }
            (own, all) => own == all,
        };
        if !is_valid {
            return Err(ChangeError::Refused(
                "the password of the user 'default' comes from each node's configuration: change node.password_file, \
                 or create another user"
                    .to_owned(),
            ));
        }
        let own = self.identity.default.digests();
        let mut stored = user.digests().to_vec();
        stored.retain(|it| !own.contains(it) || user.stored_passwords.contains(it));
        user.stored_passwords = stored;
        user.combine_passwords(configured);
        if (user.is_restricted || !user.is_enabled) && !self.identity.has_peer_secret {
            return Err(ChangeError::Refused(
                "the user 'default' cannot be restricted or turned off, because its clients could still join the \
                 cluster as a node: give every node a node.peer_secret_file that differs from the password"
                    .to_owned(),
            ));
        }
        Ok(user)
    }

    /// Logs a change before it is queued, because it can take effect after the client has gone.
    fn propose(&self, change: &UserChange, after: Option<&User>) -> Result<(), ChangeError> {
        let request = Change::User(Box::new(change.clone()));
        self.handle.view(|node| node.check_change(&request)).map_err(ChangeError::Refused)?;
        let name = &change.name;
        let action = match after {
            Some(user) => format!("sets user '{name}' to {}", user.public_rules().escape_ascii()),
            None => format!("deletes user '{name}'"),
        };
        self.audit.cluster_change(self.actor, &action);
        self.handle.input(Input::ChangeRing(request));
        Ok(())
    }

    /// Waits until the user has changed. Returns false if another change came first.
    async fn is_applied(
        &self,
        change: &UserChange,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let request = Change::User(Box::new(change.clone()));
        let has_changed = |node: &dyn NodeApi| {
            if node.record().is_some_and(|record| !record.users.awaits(change)) {
                return Ok(true);
            }
            // Changes of other users may have used up the room.
            node.check_change(&request).map(|()| false).map_err(ChangeError::Refused)
        };
        let late = "the change may still take effect, but the members have not agreed on it";
        self.wait_until(deadline, late, has_changed).await?;
        let stored = self.handle.view(|node| node.record()?.users.get(&change.name).cloned());
        Ok(stored == change.after)
    }

    async fn wait_until(
        &self,
        deadline: Instant,
        late: &str,
        holds: impl Fn(&dyn NodeApi) -> Result<bool, ChangeError>,
    ) -> Result<(), ChangeError> {
        while !self.handle.view(&holds)? {
            if Instant::now() >= deadline {
                let seconds = TIMEOUT.as_secs();
                return Err(ChangeError::Timeout(format!(
                    "{late} within {seconds} s; check with `moim user list` and `moim status`"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Checks the name of a new user. Names appear in logs and in `CLIENT LIST`.
fn checked_name(name: &[u8]) -> Result<&str, ChangeError> {
    if name.iter().any(|byte| matches!(byte, 0 | b' ' | b'\t'..=b'\r')) {
        let text = "Usernames can't contain spaces or null characters";
        return Err(ChangeError::Invalid(text.to_owned()));
    }
    let is_valid = |name: &&str| {
        (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
    };
    str::from_utf8(name).ok().filter(is_valid).ok_or_else(|| {
        ChangeError::Invalid(format!(
            "a user's name must be UTF-8 of 1 to {NAME_BYTES_MAX} bytes, without control characters"
        ))
    })
}
