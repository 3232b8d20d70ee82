//! Administrative actions that exist only as HTTP routes. Rules name them as subcommands of `moim.admin`.

use super::{CommandKind, Denial, Permissions, Reason};

/// The name that covers all actions.
const PARENT: &str = "moim.admin";

/// The categories of Redis's administrative commands.
const ADMIN_CATEGORIES: [&str; 3] = ["@admin", "@dangerous", "@slow"];

/// An administrative action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Action {
    name: &'static str,
    /// Whether `-@write` forbids the action. `+@write` never allows it.
    affects_data: bool,
}

impl Action {
    /// Creates or changes a namespace.
    pub const SET_NAMESPACE: Self = Self::on_data("moim.admin|set-namespace");
    /// Deletes a namespace with its keys.
    pub const DELETE_NAMESPACE: Self = Self::on_data("moim.admin|delete-namespace");
    /// Begins or ends a restore, or writes keys, scripts or function libraries for one.
    pub const RESTORE: Self = Self::on_data("moim.admin|restore");
    /// Records the time of the last backup.
    pub const BACKUP: Self = Self::new("moim.admin|backup");
    /// Shows hot keys, the copies of a key, or the plan for a join.
    pub const INSPECT: Self = Self::new("moim.admin|inspect");
    /// Makes a node leave, changes its weight, or cancels a ring change.
    pub const RING: Self = Self::new("moim.admin|ring");
    /// Removes a node that is down.
    pub const REMOVE: Self = Self::new("moim.admin|remove");
    /// Forces a recovery after the loss of the majority.
    pub const RECOVER: Self = Self::new("moim.admin|recover");
    /// Starts a repair.
    pub const REPAIR: Self = Self::new("moim.admin|repair");
    /// Raises the feature level.
    pub const UPGRADE: Self = Self::new("moim.admin|upgrade");
    /// Injects a fault into a server that was started for experiments.
    pub const EXPERIMENT: Self = Self::new("moim.admin|experiment");

    const ALL: [Self; 11] = [
        Self::SET_NAMESPACE,
        Self::DELETE_NAMESPACE,
        Self::RESTORE,
        Self::BACKUP,
        Self::INSPECT,
        Self::RING,
        Self::REMOVE,
        Self::RECOVER,
        Self::REPAIR,
        Self::UPGRADE,
        Self::EXPERIMENT,
    ];

    const fn new(name: &'static str) -> Self {
        Self { name, affects_data: false }
    }

    const fn on_data(name: &'static str) -> Self {
        Self { name, affects_data: true }
    }

    /// Looks up a name that a rule uses.
    pub fn kind_of(name: &str) -> Option<CommandKind> {
        if name == PARENT {
            return Some(CommandKind::Container);
        }
        Self::ALL.iter().any(|action| action.name == name).then_some(CommandKind::Plain)
    }
}

impl Permissions {
    /// Checks an administrative action.
    pub fn check_action(&self, action: Action) -> Result<(), Denial> {
        self.check_administrative(action.name, action.affects_data)
    }

    /// Checks a command of the category `@admin` by its name. Moim need not have the command.
    pub fn check_administrative_command(&self, name: &str) -> Result<(), Denial> {
        self.check_administrative(name, false)
    }

    fn check_administrative(&self, name: &str, affects_data: bool) -> Result<(), Denial> {
        let parent = name.split_once('|').map_or(name, |(parent, _)| parent);
        let last = self.commands.iter().rev().find(|rule| match rule.target.as_str() {
            "@write" => affects_data && !rule.allows,
            target => target == name || target == parent || ADMIN_CATEGORIES.contains(&target),
        });
        if last.map_or(self.allows_other_commands, |rule| rule.allows) {
            Ok(())
        } else {
            Err(Denial::new(Reason::Command, name.as_bytes()))
        }
    }
}
