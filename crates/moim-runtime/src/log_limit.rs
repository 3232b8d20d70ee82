//! Limits repeated log lines. A lasting condition is logged when it begins, and then at long
//! intervals.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

/// The interval at which a lasting condition is logged again.
pub(crate) const REPEAT_INTERVAL: Duration = Duration::from_mins(10);

/// The number of remembered lines. Above it all are forgotten, which costs a few repetitions.
const LINES_MAX: usize = 4_000;

/// The number of lines about rejected connections within [`STRANGERS_WINDOW`].
const STRANGERS_MAX: u32 = 10;
const STRANGERS_WINDOW: Duration = Duration::from_mins(1);

/// Remembers when each line was last logged.
#[derive(Debug, Default)]
pub struct LogLimit {
    /// By subject and text.
    logged: BTreeMap<(String, String), Instant>,
    /// The start of the current window for rejected connections, and the lines logged in it.
    strangers: Option<(Instant, u32)>,
}

impl LogLimit {
    /// Whether to log this text about this subject now.
    pub fn admits(&mut self, subject: &str, text: &str) -> bool {
        let line = (subject.to_owned(), text.to_owned());
        if self.logged.get(&line).is_some_and(|at| at.elapsed() < REPEAT_INTERVAL) {
            return false;
        }
        if self.logged.len() >= LINES_MAX {
            self.logged.clear();
        }
        self.logged.insert(line, Instant::now());
        true
    }

    /// Like [`Self::admits`] for a rejected connection, with a limit on all such lines together.
    pub(crate) fn admits_of_stranger(&mut self, from: Option<IpAddr>, text: &str) -> bool {
        let current = self.strangers.filter(|(since, _)| since.elapsed() < STRANGERS_WINDOW);
        let (since, logged) = current.unwrap_or_else(|| (Instant::now(), 0));
        let is_admitted =
            logged < STRANGERS_MAX && self.admits(&format!("stranger {from:?}"), text);
        self.strangers = Some((since, logged + u32::from(is_admitted)));
        is_admitted
    }

    /// Records that a subject has recovered, so that its next problem is logged at once.
    pub(crate) fn forget(&mut self, subject: &str) {
        self.logged.retain(|(known, _), _| known != subject);
    }

    #[cfg(test)]
    pub(crate) fn has_heard_of(&self, subject: &str) -> bool {
        self.logged.keys().any(|(known, _)| known == subject)
    }

    #[cfg(test)]
    pub(crate) fn has_said(&self, part: &str) -> bool {
        self.logged.keys().any(|(_, text)| text.contains(part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternating_lines_are_each_logged_once_until_the_subject_recovers() {
        let mut limit = LogLimit::default();
        let lines = ["connected", "disconnected", "connected", "disconnected"];
        assert_eq!(lines.map(|text| limit.admits("a", text)), [true, true, false, false]);
        assert!(limit.admits("b", "connected"));
        limit.forget("a");
        assert!(limit.admits("a", "connected"));
        assert!(!limit.admits("b", "connected"));
    }
}
