//! The rights that each route needs.
//!
//! A route needs the rights of the Redis command with the same effect, so one set of rules covers both protocols. An
//! administrative route also needs its [`Action`]. Handlers check the keys and namespaces that a request names.

use hyper::Method;
use moim_commands::Kind;
use moim_commands::acl::{Action, Denial, Permissions, Reason, Rights};
use moim_resp::command_named;

use super::routes::Page;

/// The rights that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    /// No rights. The page is static, or its handler checks each operation.
    Login,
    /// This Redis command.
    Command(&'static str),
    /// This action, and these Redis commands.
    Admin(Action, &'static [&'static str]),
}

impl Requirement {
    /// Returns the requirement of a route.
    #[expect(clippy::match_same_arms, reason = "a table with related routes on each line")]
    pub(super) fn of(page: Page, method: &Method) -> Self {
        use Requirement::{Admin, Command, Login};
        match page {
            Page::Value | Page::Batch | Page::Health | Page::Ready | Page::OpenApi => Login,
            Page::Dashboard | Page::DashboardStyle | Page::DashboardScript => Login,
            Page::DashboardFile => Login,
            Page::Lock if method == Method::POST => Command("moim.lock"),
            Page::Lock => Command("moim.unlock"),
            Page::Watch => Command("moim.watch"),
            Page::Keys | Page::Fingerprint => Command("scan"),
            Page::Objects => Command(if method.is_safe() { "dump" } else { "restore" }),
            Page::Cuts | Page::BackupSource => Command("dump"),
            Page::SlowLog => Command("slowlog|get"),
            Page::Usage => Command("dbsize"),

            Page::Status | Page::Metrics | Page::Nodes | Page::Tasks | Page::Ring => {
                Command("info")
            }
            Page::RingChange | Page::Upgrade | Page::Namespaces => Command("info"),
            Page::History | Page::Overview | Page::ClusterHistory | Page::Live => Command("info"),
            Page::Namespace | Page::Repair if method.is_safe() => Command("info"),
            Page::Restore | Page::LastBackup if method.is_safe() => Command("info"),
            Page::Functions if method.is_safe() => Command("function|dump"),

            Page::Users => Command("acl|list"),
            Page::User if method.is_safe() => Command("acl|getuser"),
            Page::User if method == Method::DELETE => Command("acl|deluser"),
            Page::User => Command("acl|setuser"),
            Page::SavedUsers => Command(if method.is_safe() { "acl|list" } else { "acl|setuser" }),

            Page::Namespace if method == Method::DELETE => {
                Admin(Action::DELETE_NAMESPACE, &["flushdb", "config|set"])
            }
            Page::Namespace => Admin(Action::SET_NAMESPACE, &["config|set"]),
            Page::Restore => Admin(Action::RESTORE, &["restore", "config|set"]),
            Page::Functions => Admin(Action::RESTORE, &["function|load", "function|restore"]),
            Page::SavedEvents => Admin(Action::RESTORE, &["config|set"]),
            Page::LastBackup => Admin(Action::BACKUP, &["bgsave"]),
            Page::Hot => Admin(Action::INSPECT, &["hotkeys|get"]),
            Page::KeyOwners => Admin(Action::INSPECT, &["moim.ring"]),
            Page::RingPlan => Admin(Action::INSPECT, &["cluster|meet"]),
            Page::Leave => Admin(Action::RING, &["cluster|forget", "shutdown"]),
            Page::Weight | Page::CancelChange => Admin(Action::RING, &["cluster|setslot"]),
            Page::Remove => Admin(Action::REMOVE, &["cluster|forget"]),
            Page::Recover => Admin(Action::RECOVER, &["cluster|failover"]),
            Page::Repair | Page::Scrub => Admin(Action::REPAIR, &["cluster|replicate"]),
            Page::FinishUpgrade => Admin(Action::UPGRADE, &["config|set"]),
            Page::Cut | Page::Heal | Page::SlowDisk | Page::Clock => {
                Admin(Action::EXPERIMENT, &["debug"])
            }
        }
    }

    /// Checks that a user has these rights.
    pub(super) fn check(self, permissions: &Permissions) -> Result<(), Denial> {
        match self {
            Self::Login => Ok(()),
            Self::Command(name) => check_command(permissions, name),
            Self::Admin(action, commands) => {
                permissions.check_action(action)?;
                commands.iter().try_for_each(|name| check_command(permissions, name))
            }
        }
    }
}

/// Checks a Redis command by its name. A name that is not in the table must be an administrative command.
pub(super) fn check_command(permissions: &Permissions, name: &str) -> Result<(), Denial> {
    match command_named(name.as_bytes()) {
        Some(command) => permissions.check_command(command, &[]),
        None => permissions.check_administrative_command(name),
    }
}

/// Checks the command that reads a whole collection of this kind.
pub(super) fn check_collection(permissions: &Permissions, kind: Kind) -> Result<(), Denial> {
    let command = match kind {
        Kind::Hash => "hgetall",
        Kind::List => "lrange",
        Kind::Set => "smembers",
        Kind::SortedSet => "zrange",
        Kind::Stream => "xrange",
        Kind::Bitmap | Kind::Counter => "get",
    };
    check_command(permissions, command)
}

/// Checks the right to write every key. A restore needs it, because clients cannot use the namespace meanwhile.
pub(super) fn check_all_keys(permissions: &Permissions) -> Result<(), Denial> {
    if permissions.covers_all_keys(Rights::WRITE) {
        Ok(())
    } else {
        Err(Denial::new(Reason::Key, b"*"))
    }
}

/// Checks a write or a deletion of a stored script.
pub(super) fn check_script(permissions: &Permissions, is_deletion: bool) -> Result<(), Denial> {
    permissions.check_action(Action::RESTORE)?;
    check_command(permissions, if is_deletion { "script|flush" } else { "script|load" })
}

/// Whether the slow log may show its keys. `SLOWLOG GET` has the same rule.
pub(super) fn may_see_slow_keys(permissions: &Permissions) -> bool {
    permissions.check_namespace(b"*").is_ok()
        && permissions.rule_sets().any(|set| {
            set.check_administrative_command("slowlog|get").is_ok()
                && set.covers_all_keys(Rights::READ)
        })
}

/// Whether a listing may show this key.
pub(super) fn may_see(permissions: &Permissions, namespace: &str, key: &[u8]) -> bool {
    permissions.check_namespace(namespace.as_bytes()).is_ok()
        && permissions.check_key(key, Rights::NONE).is_ok()
}
