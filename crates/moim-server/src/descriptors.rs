//! Divides the limit on open files between clients and the server's own needs.
//!
//! A connection can wait for a free descriptor, but the commit log cannot: if it fails to open a
//! file, the node treats its disk as failed and stops. Clients therefore never get the last
//! descriptors.
//!
//! The connection limits leave room for files and peers. But a socket is also open while it waits for
//! its rejection, its shard or its hello. So each port closes a new socket that has one of the last descriptors.

use std::sync::atomic::{AtomicBool, Ordering};

use moim_runtime::config::NodeConfig;
use moim_runtime::net::limit_descriptors;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// Files and peer connections get a quarter of all descriptors, and at least this many.
const KEPT_MIN: u64 = 256;

/// The maximum number of tables that an engine needs. A larger store uses larger tables.
const TABLES_MAX: u64 = 512;

/// The limit to ask for if the hard limit is "unlimited". macOS rejects that value, and accepts this one.
const OPEN_MAX: u64 = 10_240;

/// Whether [`provide`] had to lower the limits of connections. Like the limit of open files, this
/// belongs to the process.
static CONNECTIONS_REDUCED: AtomicBool = AtomicBool::new(false);

/// Raises the limit on open files to the system's maximum, and fits the connection limits to it.
pub(super) fn provide(node: &mut NodeConfig) {
    let limit = getrlimit(Resource::Nofile);
    let highest = limit.maximum.or_else(|| limit.current.map(|current| current.max(OPEN_MAX)));
    let all = Rlimit { current: highest, ..limit };
    if limit != all
        && let Err(error) = setrlimit(Resource::Nofile, all)
    {
        warn!("failed to raise the limit on open files above {}: {error}", most());
    }
    let most = most();
    // Peers can still connect when clients have taken all that they may.
    limit_descriptors(most - kept(most) / 2, most - kept(most) / 4);
    let wanted = (node.redis_connections_max, node.http_connections_max);
    if bound(node, most) {
        CONNECTIONS_REDUCED.store(true, Ordering::Relaxed);
        warn!(
            "this process may open {most} files, which is too few for {} Redis and {} HTTP connections; it accepts \
             only {} and {}. Raise the limit (ulimit -n, LimitNOFILE= of systemd, --ulimit nofile= of \
             Docker), or lower node.redis_connections_max and node.http_connections_max",
            wanted.0, wanted.1, node.redis_connections_max, node.http_connections_max
        );
    }
}

/// Whether the server accepts fewer connections than configured, because the limit of open files is
/// too low.
pub(super) fn are_connections_reduced() -> bool {
    CONNECTIONS_REDUCED.load(Ordering::Relaxed)
}

/// The limit of open files, if there is one.
pub(super) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns this process's limit on open files.
fn most() -> u64 {
    limit().unwrap_or(u64::MAX)
}

/// Returns the number of file descriptors reserved for data files and peers.
fn kept(most: u64) -> u64 {
    // A very low limit is split evenly.
    (most / 4).max(KEPT_MIN).min(most / 2)
}

/// Lowers both client connection limits in proportion, to fit the limit on open files. Returns
/// whether it lowered them.
fn bound(node: &mut NodeConfig, most: u64) -> bool {
    let (redis, http) = (node.redis_connections_max, node.http_connections_max);
    let (wanted, room) = (u64::from(redis) + u64::from(http), most - kept(most));
    if wanted <= room {
        return false;
    }
    let part = |of: u32| u32::try_from(u64::from(of) * room / wanted).unwrap_or(of).max(1);
    (node.redis_connections_max, node.http_connections_max) = (part(redis), part(http));
    true
}

/// Returns the number of tables that each storage engine may have. Each table is an open file.
pub(super) fn tables(engines: u32) -> u16 {
    tables_of(most(), engines)
}

fn tables_of(most: u64, engines: u32) -> u16 {
    // The rest is for the commit log, for tables of hints and sums and those that a compaction writes, and for peers.
    let tables = kept(most) / 4 / u64::from(engines.max(1));
    u16::try_from(tables.min(TABLES_MAX)).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounded(redis: u32, http: u32, most: u64) -> (u32, u32) {
        let mut node = NodeConfig {
            redis_connections_max: redis,
            http_connections_max: http,
            ..NodeConfig::default()
        };
        let cut = bound(&mut node, most);
        let connections = (node.redis_connections_max, node.http_connections_max);
        assert_eq!(cut, connections != (redis, http));
        connections
    }

    #[test]
    fn the_connection_limits_leave_room_for_files_and_peers() {
        assert_eq!(bounded(10_000, 1_000, 1 << 20), (10_000, 1_000));
        assert_eq!(bounded(10_000, 1_000, u64::MAX), (10_000, 1_000));
        assert_eq!(bounded(10_000, 1_000, 1_024), (698, 69));
        assert_eq!(bounded(500, 268, 1_024), (500, 268));
        assert_eq!(bounded(500, 269, 1_024).0, 499);
        for most in [64, 256, 1_024, 4_096, 10_000] {
            let (redis, http) = bounded(u32::MAX, 1, most);
            assert!(u64::from(redis) + u64::from(http) + kept(most) <= most + 1, "{most}");
        }
    }

    #[test]
    fn tables_leave_room_for_other_files() {
        assert_eq!(tables_of(1_024, 1), 64);
        assert_eq!(tables_of(1_024, 4), 16);
        assert_eq!(tables_of(20_000, 1), 512);
        assert_eq!(tables_of(u64::MAX, 100), 512);
    }

    #[test]
    fn the_limit_is_raised_as_far_as_it_goes() {
        provide(&mut NodeConfig::default());
        let limit = getrlimit(Resource::Nofile);
        assert_eq!(limit.current, limit.maximum);
    }
}
