//! Keeps the last `Keyspace` section of `INFO` for a few seconds.
//!
//! Counting the keys asks every node for the sums of all its partitions, and some clients send `INFO` on every new
//! connection. Only a count that has covered many partitions is kept, so the counts of a small database are always current.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use super::settings::Port;

/// How long a section is reused.
const REUSED_FOR: Duration = Duration::from_secs(5);

/// A section is kept if at least this many partitions have keys, summed over all databases.
const KEPT_PARTITIONS_MIN: usize = 1_024;

/// The last section of the plain port and of the cluster port, each with the time at which its count began.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceLines(RefCell<[Option<(String, Instant)>; 2]>);

impl KeyspaceLines {
    /// Returns the kept section, or `None` if the caller must count the keys. Other callers get the old section meanwhile.
    pub(crate) fn reuse(&self, port: Port, now: Instant) -> Option<String> {
        let mut sections = self.0.borrow_mut();
        let (lines, counted) = sections[usize::from(port == Port::Cluster)].as_mut()?;
        if now.saturating_duration_since(*counted) < REUSED_FOR {
            return Some(lines.clone());
        }
        *counted = now;
        None
    }

    /// Records a section whose count has found keys in this many partitions.
    pub(crate) fn note(&self, port: Port, lines: &str, partitions: usize, began: Instant) {
        self.0.borrow_mut()[usize::from(port == Port::Cluster)] =
            (partitions >= KEPT_PARTITIONS_MIN).then(|| (lines.to_owned(), began));
    }

    pub(crate) fn clear(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_expensive_count_is_reused_and_one_caller_renews_it() {
        let (kept, start) = (KeyspaceLines::default(), Instant::now());
        kept.note(Port::Plain, "small", KEPT_PARTITIONS_MIN - 1, start);
        assert_eq!(kept.reuse(Port::Plain, start), None);

        kept.note(Port::Plain, "large", KEPT_PARTITIONS_MIN, start);
        assert_eq!(kept.reuse(Port::Plain, start + REUSED_FOR / 2).as_deref(), Some("large"));
        assert_eq!(kept.reuse(Port::Cluster, start), None);
        assert_eq!(kept.reuse(Port::Plain, start + REUSED_FOR), None);
        assert_eq!(kept.reuse(Port::Plain, start + REUSED_FOR).as_deref(), Some("large"));

        kept.clear();
        assert_eq!(kept.reuse(Port::Plain, start), None);
    }
}
