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

/// Begins the entry of a member that has dialed this server. No probe removes such an entry.
const DIALED_BY: &str = "dialed by ";

/// The interval at which the configured addresses are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The polling interval while the node has yet to process an input.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

struct Watch {
    handle: NodeHandle,
    links: Rc<Links>,
    directory: PathBuf,
    shards: usize,
    configured: Vec<String>,
    /// The configured addresses whose last answer came from another cluster, and the entries with [`DIALED_BY`].
    foreign: BTreeSet<String>,
}

/// Watches a node that has never been in a cluster with other servers. Returns after the first
/// probe, so that clients cannot arrive earlier.
pub(super) async fn watch(session: &NodeSession) {
    let mut watch = Watch {
        handle: session.handle.clone(),
        links: Rc::clone(&session.links),
        directory: session.config.node.data_dir.clone(),
        shards: session.shard.count(),
        configured: session.configured_peers(),
        foreign: BTreeSet::new(),
    };
    if !watch.is_alone() {
        return;
    }
    let stored = std::fs::read_to_string(watch.directory.join(FILE)).unwrap_or_default();
    let still_holds =
        |line: &String| line.starts_with(DIALED_BY) || watch.configured.contains(line);
    if watch.cluster().is_some() {
        watch.foreign = stored.lines().map(str::to_owned).filter(still_holds).collect();
    }
    watch.report(false);
    watch.probe().await;
    while !watch.foreign.is_empty() && watch.handle.view(NodeApi::admission).is_ok() {
        sleep(POLL_INTERVAL).await;
    }
    spawn_local(async move {
        let links = Rc::clone(&watch.links);
        while watch.is_alone() {
            tokio::select! {
                () = async { sleep(PROBE_INTERVAL).await; watch.probe().await } => {}
                address = links.until_expected_elsewhere() => watch.note_dialer(&address),
            }
        }
        watch.handle.input(Input::OtherCluster(false));
    });
}

impl Watch {
    fn is_alone(&self) -> bool {
        let members = self.handle.view(|node| node.record().map_or(0, |it| it.members.len()));
        members <= self.shards
    }

    fn cluster(&self) -> Option<u64> {
        self.handle.view(|node| node.record().map(|record| record.cluster))
    }

    fn note_dialer(&mut self, address: &str) {
        let was_wrong = !self.foreign.is_empty();
        if self.is_alone() && self.foreign.insert(format!("{DIALED_BY}{address}")) {
            self.store();
            self.report(was_wrong);
        }
    }

    async fn probe(&mut self) {
        let Some(cluster) = self.cluster() else { return };
        let before = self.foreign.clone();
        let hellos = probe::hellos(&self.links, self.configured.clone()).await;
        // A host name can lead to several servers.
        self.foreign.retain(|known| hellos.iter().all(|(address, _)| address != known));
        for (address, hello) in hellos {
            if hello.cluster.is_some_and(|theirs| theirs != cluster) {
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
            Some(entry) if !was_wrong && entry.starts_with(DIALED_BY) => warn!(
                "this server does not serve, because it has founded a cluster alone, and was {entry} as a member of \
                 another cluster. Mount its data volume, or start it with node.join and an empty data directory. To keep \
                 this server's data instead, stop it, delete {FILE} from the directory of each shard, and start it with \
                 another peer port"
            ),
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
