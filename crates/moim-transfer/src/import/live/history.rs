//! Notices that the source has restarted or was replaced, so that an import does not copy a loss of data into Moim.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The identity of the servers that an import has read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// When the servers were asked, in Unix milliseconds.
    pub(super) read_ms: u64,
    pub(super) servers: Vec<Server>,
}

/// The fields of `INFO` that identify a server's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Server {
    run_id: String,
    is_replica: bool,
    replication_id: String,
    /// The replication id before a failover, or before a restart from a snapshot.
    previous_replication_id: String,
    uptime_ms: u64,
}

impl Server {
    pub(super) fn of(info: &BTreeMap<String, String>) -> Self {
        let field = |name: &str| info.get(name).cloned().unwrap_or_default();
        Self {
            run_id: field("run_id"),
            is_replica: field("role") == "slave",
            replication_id: field("master_replid"),
            previous_replication_id: field("master_replid2"),
            uptime_ms: field("uptime_in_seconds").parse().unwrap_or(0_u64).saturating_mul(1_000),
        }
    }
}

impl History {
    /// Whether the data of each earlier server lives on in one of these servers.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let elapsed_ms = self.read_ms.saturating_sub(earlier.read_ms);
        earlier.servers.iter().all(|old| {
            self.servers.iter().any(|new| {
                // A master changes its replication id when it gets its first replica.
                let is_same_master = new.run_id == old.run_id && !new.is_replica;
                let has_same_stream =
                    !old.replication_id.is_empty() && new.replication_id == old.replication_id;
                // A server that has started from a snapshot also has a previous id, but may have lost writes.
                let has_taken_over = !old.replication_id.is_empty()
                    && new.previous_replication_id == old.replication_id
                    && (new.run_id == old.run_id
                        || new.uptime_ms > elapsed_ms.saturating_add(1_000));
                is_same_master || has_same_stream || has_taken_over
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(read_s: u64, [run_id, role, id, previous]: [&str; 4], uptime_s: u64) -> History {
        let server = Server {
            run_id: run_id.to_owned(),
            is_replica: role == "replica",
            replication_id: id.to_owned(),
            previous_replication_id: previous.to_owned(),
            uptime_ms: uptime_s * 1_000,
        };
        History { read_ms: read_s * 1_000, servers: vec![server] }
    }

    #[test]
    fn a_failover_continues_the_history_and_a_restart_does_not() {
        let earlier = history(1_000, ["run", "master", "a", ""], 500);
        for (case, server, uptime_s, expected) in [
            ("the first replica has connected", ["run", "master", "b", ""], 600, true),
            ("a replica was promoted", ["other", "master", "b", "a"], 600, true),
            ("it follows the promoted replica", ["run", "replica", "b", "a"], 600, true),
            ("it has restarted as a replica", ["other", "replica", "a", ""], 5, true),
            ("it has restarted empty", ["other", "master", "b", ""], 5, false),
            ("it has restarted from a snapshot", ["other", "master", "b", "a"], 5, false),
            ("it follows a master that has restarted", ["run", "replica", "b", ""], 600, false),
        ] {
            assert_eq!(history(1_100, server, uptime_s).continues(&earlier), expected, "{case}");
        }
    }
}
