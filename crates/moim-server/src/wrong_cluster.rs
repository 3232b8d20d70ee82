//! Keeps a server out of service if it has founded a cluster alone, but is meant to be in another.
//!
//! Its own cluster would report all keys as missing, and accept writes that no other server sees.
//! There are two signs, and both are stored, so that they last through outages and restarts:
//!
//! - Its `join` or `found` names a server of another cluster, because it ran once without that setting.
//!   The first server of a cluster may name the servers that will join it, so a server without a cluster
//!   does not count. The sign lasts until the named server answers differently or is no longer named.
//! - A member of another cluster dials it as a fellow member. It has then started on an empty disk
//!   while no member could reach it. The sign lasts until the operator deletes the file.
//!
//! The shards of a server share the signs and their file, so they stop serving together.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use moim_runtime::handle::NodeHandle;
use moim_runtime::links::Links;
use moim_runtime::shards::Shard;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::{info, warn};

use super::session::NodeSession;
use super::{directory, probe};

/// The file in the server's directory that has one sign on each line. A sign is a configured address whose last
/// answer came from another cluster, or an entry with [`DIALED_BY`].
const FILE: &str = "other-cluster.txt";

/// Begins the entry of a member that has dialed this server. No probe removes such an entry.
const DIALED_BY: &str = "dialed by ";

/// The interval at which the configured addresses are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

struct Watch {
    handle: NodeHandle,
    links: Rc<Links>,
    directory: PathBuf,
    shard: Shard,
    configured: Vec<String>,
}

/// Watches a node that has never been in a cluster with other servers. Returns after the first
/// probe, so that clients cannot arrive earlier.
pub(super) async fn watch(session: &NodeSession) {
    let watch = Watch {
        handle: session.handle.clone(),
        links: Rc::clone(&session.links),
        directory: session.server_directory(),
        shard: session.shard.clone(),
        configured: session.configured_peers(),
    };
    if !watch.is_alone() {
        return;
    }
    if watch.cluster().is_some() {
        watch.restore();
    }
    watch.probe().await;
    spawn_local(async move {
        while watch.is_alone() {
            tokio::select! {
                () = async { sleep(PROBE_INTERVAL).await; watch.probe().await } => {}
                address = watch.links.until_expected_elsewhere() => watch.note_dialer(&address),
            }
        }
        watch.change(BTreeSet::clear);
    });
}

impl Watch {
    fn is_alone(&self) -> bool {
        let members = self.handle.view(|node| node.record().map_or(0, |it| it.members.len()));
        members <= self.shard.count()
    }

    fn cluster(&self) -> Option<u64> {
        self.handle.view(|node| node.record().map(|record| record.cluster))
    }

    /// Reads the stored signs that still hold.
    fn restore(&self) {
        self.change(|signs| {
            let stored = std::fs::read_to_string(self.directory.join(FILE)).unwrap_or_default();
            let still_holds =
                |line: &String| line.starts_with(DIALED_BY) || self.configured.contains(line);
            signs.extend(stored.lines().map(str::to_owned).filter(still_holds));
        });
    }

    fn note_dialer(&self, address: &str) {
        if self.is_alone() {
            self.change(|signs| signs.extend([format!("{DIALED_BY}{address}")]));
        }
    }

    async fn probe(&self) {
        let Some(cluster) = self.cluster() else { return };
        let hellos = probe::hellos(&self.links, self.configured.clone()).await;
        self.change(|signs| {
            // A host name can lead to several servers.
            signs.retain(|known| hellos.iter().all(|(address, _)| address != known));
            for (address, hello) in hellos {
                if hello.cluster.is_some_and(|theirs| theirs != cluster) {
                    signs.insert(address);
                }
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<String>)) {
        self.shard.change_signs(change, |before, signs| {
            self.store(signs);
            log_verdict(!before.is_empty(), signs);
        });
    }

    fn store(&self, signs: &BTreeSet<String>) {
        let text: String = signs.iter().flat_map(|sign| [sign.as_str(), "\n"]).collect();
        if let Err(error) = directory::write(&self.directory, FILE, &text) {
            warn!("failed to store which peers belong to another cluster: {error}");
        }
    }
}

/// Logs the verdict if it has changed.
fn log_verdict(was_wrong: bool, signs: &BTreeSet<String>) {
    match signs.first() {
        Some(_) if was_wrong => {}
        Some(entry) if entry.starts_with(DIALED_BY) => warn!(
            "this server does not serve, because it has founded a cluster alone, and was {entry} as a member of \
             another cluster. Mount its data volume, or start it with node.join and an empty data directory. To keep \
             this server's data instead, stop it, delete {FILE} from its data directory, and start it with another \
             peer port"
        ),
        Some(address) => warn!(
            "this server does not serve, because it has founded a cluster alone, and the configured peer \
             {address} belongs to another cluster. To join that cluster, start with an empty data directory. To keep \
             this server's data, remove that peer from node.join and node.found"
        ),
        None => info!("the configured peers no longer belong to another cluster"),
    }
}
