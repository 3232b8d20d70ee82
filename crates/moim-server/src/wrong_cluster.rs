//! Keeps a server out of service if it has founded a cluster alone, but is meant to be in another.
//!
//! That happens if a server runs once before its configuration has `join` or `found`. Its own
//! cluster would report all keys as missing, and accept writes that no other server sees.
//!
//! The first server of a cluster can have such a configuration too. It names the servers that will
//! join it. So only a named server that belongs to another cluster counts. It counts until it answers
//! differently or is no longer named, also while it is down and after a restart of this server.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use moim_protocol::{Input, NodeApi};
use moim_runtime::handle::NodeHandle;
use moim_runtime::links::Links;
use tokio::task::spawn_local;
use tokio::time::sleep;
use tracing::{info, warn};

use super::session::NodeSession;
use super::{directory, probe};

/// The file in a node's directory that has [`Watch::foreign`], with one address on each line.
const FILE: &str = "other-cluster.txt";

/// The interval at which the configured addresses are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The polling interval while the node has yet to process an input.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

struct Watch {
    handle: NodeHandle,
    links: Rc<Links>,
    directory: PathBuf,
    cluster: u64,
    shards: usize,
    configured: Vec<String>,
    /// The configured addresses whose last answer came from another cluster.
    foreign: BTreeSet<String>,
}

/// Watches a node that has never been in a cluster with other servers. Returns after the first
/// probe, so that clients cannot arrive earlier.
pub(super) async fn watch(session: &NodeSession) {
    let cluster = session.handle.view(|node| node.record().map(|record| record.cluster));
    let Some(cluster) = cluster else { return };
    let mut watch = Watch {
        handle: session.handle.clone(),
        links: Rc::clone(&session.links),
        directory: session.config.node.data_dir.clone(),
        cluster,
        shards: session.shard.count(),
        configured: session.configured_peers(),
        foreign: BTreeSet::new(),
    };
    if watch.configured.is_empty() || !watch.is_alone() {
        return;
    }
    let stored = std::fs::read_to_string(watch.directory.join(FILE)).unwrap_or_default();
    let is_stored = |address: &&String| stored.lines().any(|line| line == *address);
    watch.foreign = watch.configured.iter().filter(is_stored).cloned().collect();
    watch.report(false);
    watch.probe().await;
    while !watch.foreign.is_empty() && watch.handle.view(NodeApi::admission).is_ok() {
        sleep(POLL_INTERVAL).await;
    }
    spawn_local(async move {
        while watch.is_alone() {
            sleep(PROBE_INTERVAL).await;
            watch.probe().await;
        }
        watch.handle.input(Input::OtherCluster(false));
    });
}

impl Watch {
    fn is_alone(&self) -> bool {
        let members = self.handle.view(|node| node.record().map_or(0, |it| it.members.len()));
        members <= self.shards
    }

    async fn probe(&mut self) {
        let before = self.foreign.clone();
        let hellos = probe::hellos(&self.links, self.configured.clone()).await;
        // A host name can lead to several servers.
        self.foreign.retain(|known| hellos.iter().all(|(address, _)| address != known));
        for (address, hello) in hellos {
            if hello.cluster.is_some_and(|theirs| theirs != self.cluster) {
                self.foreign.insert(address);
            }
        }
        if self.foreign != before {
            self.store();
            self.report(!before.is_empty());
        }
    }

    fn store(&self) {
        let text: String =
            self.foreign.iter().flat_map(|address| [address.as_str(), "\n"]).collect();
        if let Err(error) = directory::write(&self.directory, FILE, &text) {
            warn!("failed to store which peers belong to another cluster: {error}");
        }
    }

    /// Tells the node and the log if the verdict has changed.
    fn report(&self, was_wrong: bool) {
        match self.foreign.first() {
            Some(address) if !was_wrong => warn!(
                "this server does not serve, because it has founded a cluster alone, and the configured peer \
                 {address} belongs to another cluster. To join that cluster, start with an empty data directory. To keep \
                 this server's data, remove that peer from node.join and node.found"
            ),
            None if was_wrong => info!("the configured peers no longer belong to another cluster"),
            _ => return,
        }
        self.handle.input(Input::OtherCluster(!was_wrong));
    }
}
