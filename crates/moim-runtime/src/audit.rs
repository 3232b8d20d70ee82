//! [`Audit`]: logs refusals and administrative actions, and keeps the entries of `ACL LOG`. The nodes of a server share one.
//!
//! A log line names the user and the client's IP address. It never has a password, a key, a channel or a value. Lines that a
//! client can cause in bulk are limited. Each kind has its own limit, so failed logins cannot crowd out other lines.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_commands::acl::{Denial, Reason};
use parking_lot::Mutex;
use tracing::{info, warn};

/// Equal lines are logged once in this time, and equal entries of `ACL LOG` are counted as one.
const WINDOW: Duration = Duration::from_mins(1);

/// The most lines of one kind within [`WINDOW`].
const LINES_MAX: usize = 60;

/// The most entries of `ACL LOG`, as in Redis.
const ENTRIES_MAX: usize = 128;

/// Stands for a name that is no user's.
const UNKNOWN_USER: &str = "(unknown)";

/// The client that asked for something.
#[derive(Clone, Copy, Debug)]
pub struct Actor<'a> {
    /// `None` if it gave a name that is no user's.
    pub user: Option<&'a str>,
    /// The client's address.
    pub address: IpAddr,
    /// Where it asked: `toplevel`, `multi` and `lua`, as Redis names them, or `http` or `memcached`.
    pub context: &'static str,
}

impl fmt::Display for Actor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match self.context {
            "http" => "over HTTP",
            "memcached" => "over the Memcached protocol",
            "lua" => "in a script",
            "multi" => "in a transaction",
            _ => "over the Redis protocol",
        };
        let (user, address) = (self.user.unwrap_or(UNKNOWN_USER), self.address.to_canonical());
        write!(f, "user '{user}' at {address} {place}")
    }
}

/// An entry of `ACL LOG`.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The number of refusals that this entry stands for.
    pub count: u64,
    /// The kind of refusal, as Redis names it.
    pub reason: &'static str,
    /// See [`Actor::context`].
    pub context: &'static str,
    /// The command, key or channel that was refused.
    pub object: Bytes,
    /// The user's name.
    pub user: String,
    /// The time of the latest refusal.
    pub last: Instant,
    /// The last client, as a line of `CLIENT LIST`.
    pub client: String,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Audit {
    /// The latest comes first.
    entries: Mutex<VecDeque<Entry>>,
    logins: Mutex<Budget>,
    denials: Mutex<Budget>,
    actions: Mutex<Budget>,
}

impl Audit {
    /// Records a wrong password, or a login of a user that is off or does not exist.
    pub fn failed_login(&self, actor: Actor<'_>, client: String) {
        self.add_entry(actor, "auth", Bytes::from_static(b"AUTH"), client);
        let line =
            format!("refused the login of {actor}: wrong name or password, or the user is off");
        if let Some(line) = self.logins.lock().admit(line, Instant::now()) {
            warn!("{line}");
        }
    }

    /// Records a request that the user's rules forbid. `request` names its command or route.
    pub fn denial(&self, actor: Actor<'_>, request: &str, denial: &Denial, client: String) {
        let (reason, missing) = match denial.reason {
            Reason::Command => ("command", format!("the rule +{}", denial.object.escape_ascii())),
            Reason::Key => ("key", "access to a key".to_owned()),
            Reason::SortOption => ("key", "read access to all keys".to_owned()),
            Reason::Channel => ("channel", "access to a channel".to_owned()),
            Reason::Namespace => ("database", "access to a namespace".to_owned()),
        };
        self.add_entry(actor, reason, denial.object.clone(), client);
        let line = format!("refused {request} of {actor}: it needs {missing}; see ACL LOG");
        if let Some(line) = self.denials.lock().admit(line, Instant::now()) {
            warn!("{line}");
        }
    }

    /// Logs an administrative action that a client can repeat quickly.
    pub fn action(&self, actor: Actor<'_>, action: &str) {
        if let Some(line) = self.actions.lock().admit(format!("{actor} {action}"), Instant::now()) {
            info!("{line}");
        }
    }

    /// Logs a change of users, namespaces or the ring. These lines are never omitted.
    pub fn cluster_change(&self, actor: Actor<'_>, action: &str) {
        info!("{actor} {action}");
    }

    fn add_entry(&self, actor: Actor<'_>, reason: &'static str, object: Bytes, client: String) {
        let (user, context) = (actor.user.unwrap_or(UNKNOWN_USER).to_owned(), actor.context);
        let mut entry =
            Entry { count: 1, reason, context, object, user, last: Instant::now(), client };
        let mut entries = self.entries.lock();
        let is_alike = |it: &Entry| {
            (it.reason, it.context, &it.object, &it.user)
                == (reason, context, &entry.object, &entry.user)
                && entry.last.saturating_duration_since(it.last) < WINDOW
        };
        if let Some(earlier) = entries.iter().position(is_alike).and_then(|at| entries.remove(at)) {
            entry.count += earlier.count;
        }
        entries.push_front(entry);
        entries.truncate(ENTRIES_MAX);
    }

    /// The latest entries of `ACL LOG`.
    pub fn entries(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// Empties `ACL LOG`.
    pub fn clear_entries(&self) {
        self.entries.lock().clear();
    }
}

/// The lines of one kind in the current window.
#[derive(Debug, Default)]
struct Budget {
    since: Option<Instant>,
    logged: BTreeSet<String>,
    /// Lines that were not logged since the last one that was.
    omitted: u64,
}

impl Budget {
    /// Returns the line to log, with the number of lines that were omitted before it, or `None` to omit it.
    fn admit(&mut self, line: String, now: Instant) -> Option<String> {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= WINDOW) {
            self.since = Some(now);
            self.logged.clear();
        }
        if self.logged.len() >= LINES_MAX || !self.logged.insert(line.clone()) {
            self.omitted += 1;
            return None;
        }
        Some(match std::mem::take(&mut self.omitted) {
            0 => line,
            omitted => format!("{line} ({omitted} earlier lines of this kind were omitted)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_lines_is_limited_and_counted() {
        let (mut budget, now) = (Budget::default(), Instant::now());
        let logged = (0..1_000).filter_map(|it| budget.admit((it / 2).to_string(), now)).count();
        assert_eq!(logged, LINES_MAX);
        let later = budget.admit("0".to_owned(), now + WINDOW).unwrap();
        assert_eq!(later, "0 (881 earlier lines of this kind were omitted)");
    }

    #[test]
    fn equal_entries_are_counted_and_old_ones_are_dropped() {
        let audit = Audit::default();
        let actor = Actor { user: Some("app"), address: [127, 0, 0, 1].into(), context: "lua" };
        for key in (0..200).chain([150]) {
            let denial = Denial::new(Reason::Key, key.to_string().as_bytes());
            audit.denial(actor, "EVAL", &denial, String::new());
        }
        let entries = audit.entries(usize::MAX);
        assert_eq!(entries.len(), ENTRIES_MAX);
        assert_eq!((&*entries[0].object, entries[0].count), (&b"150"[..], 2));
    }
}
