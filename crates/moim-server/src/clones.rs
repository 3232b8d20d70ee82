//! Keeps a copy of a data directory out of the cluster of its original.
//!
//! A copy has the identity and the peer addresses of its original, like a server that has moved.
//! Any of these facts tells the two apart:
//!
//! - Both the cluster's name and the peer address differ from those of the last start.
//! - The directory has met another process with its node id. A marker file then blocks every later
//!   start, so that the copy cannot take over while the other process restarts.
//! - A directory of version 0.5.0 or earlier stores no name. It counts as a copy if it starts with
//!   a name and a new address, and its configuration names none of the members that are running.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use moim_protocol::NodeApi;
use moim_protocol::membership::Hello;
use moim_runtime::config::{ClusterConfig, Config, EngineKind};
use moim_runtime::handle::NodeHandle;
use moim_runtime::links::Links;
use tokio::time::{sleep, timeout};
use toml::Table;
use tracing::warn;

use super::directory::{Directory, bad, fault, write};
use super::error::ServerError;
use super::probe;
use super::session::NodeSession;

/// The file in a node's directory that has its [`Start`].
const START_FILE: &str = "last-start.toml";

/// The marker in a server's directory. It contains the evidence, as a sentence.
pub(super) const MARKER_FILE: &str = "copied.txt";

/// How long a member takes at most to dial this node, if it knows the node's address.
const DIAL_WAIT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Held while the marker is written, because all shards of a server may do that at once.
static MARKING: Mutex<()> = Mutex::new(());

/// The settings with which a node has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The setting `cluster.name`.
    pub cluster_name: String,
    /// The advertised peer address.
    pub peer_address: String,
}

impl Start {
    fn read(directory: &Path) -> Result<Option<Self>, ServerError> {
        let path = directory.join(START_FILE);
        let Some(text) = read(&path)? else { return Ok(None) };
        let table: Table = text.parse().unwrap_or_default();
        let field = |name| table.get(name).and_then(toml::Value::as_str).map(str::to_owned);
        match (field("cluster_name"), field("peer_address")) {
            (Some(cluster_name), Some(peer_address)) => {
                Ok(Some(Self { cluster_name, peer_address }))
            }
            _ => Err(bad(&path, "is damaged: delete the file, and start the server again")),
        }
    }

    fn write(&self, directory: &Path) -> Result<(), ServerError> {
        let text = format!(
            "# The settings of this node's last start. Moim writes this file; never edit it.\n\
             cluster_name = {}\n\
             peer_address = {}\n",
            toml::Value::from(self.cluster_name.as_str()),
            toml::Value::from(self.peer_address.as_str()),
        );
        write(directory, START_FILE, &text)
    }
}

fn read(path: &Path) -> Result<Option<String>, ServerError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(fault(path, &error)),
    }
}

/// Fails if an earlier run has marked the server's directory.
pub(super) fn check_marker(data: &Path) -> Result<(), ServerError> {
    match read(&data.join(MARKER_FILE))? {
        None => Ok(()),
        Some(text) => Err(ServerError::Copy {
            data: data.to_owned(),
            evidence: format!("at an earlier start, {}", text.trim_end()),
        }),
    }
}

/// Marks the server's directory as a copy, and returns the error that says so.
fn mark(data: PathBuf, evidence: String) -> ServerError {
    let _marking = MARKING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Err(error) = write(&data, MARKER_FILE, &format!("{evidence}\n")) {
        warn!("failed to mark the directory as a copy, so do not start this server again: {error}");
    }
    ServerError::Copy { data, evidence }
}

/// Fails if both the cluster's name and the peer address have changed since the last start.
pub(super) fn check_name(
    config: &Config,
    directory: &Directory,
    peer_address: String,
) -> Result<(), ServerError> {
    // A copy of a cluster of one server is a cluster of its own, unless it is told to join.
    if !config.node.has_others() && !directory.had_others()? {
        return Ok(());
    }
    let now = Start { cluster_name: config.cluster.name.clone(), peer_address };
    match Start::read(directory.path())? {
        Some(last)
            if last.cluster_name != now.cluster_name && last.peer_address != now.peer_address =>
        {
            let data = directory.path().to_owned();
            Err(ServerError::Renamed { data, last: Box::new(last), now: Box::new(now) })
        }
        _ => Ok(()),
    }
}

/// Fails if a directory without a stored name is a copy. The node must accept peers, and must not
/// have dialed any yet.
pub(super) async fn check_unnamed(session: &NodeSession) -> Result<(), ServerError> {
    let config = &session.config;
    let has_name = config.cluster.name != ClusterConfig::default().name;
    if !has_name || config.node.data_dir.join(START_FILE).exists() {
        return Ok(());
    }
    let Some(record) = session.handle.view(|node| node.record().cloned()) else { return Ok(()) };
    let own = session.handle.view(|node| node.info().member.node);
    let configured = session.configured_peers();
    let others = || record.members.iter().filter(|info| info.member.node != own);
    let is_alone = record.members.len() <= session.shard.count();
    if is_alone || others().any(|info| configured.contains(&info.peer_address)) {
        return Ok(());
    }
    let stored = others().map(|info| info.peer_address.clone()).collect();
    let mut running = probe::hellos(&session.links, stored).await;
    running.retain(|(address, hello)| {
        let member = record.member(hello.info.member.node);
        member.is_some_and(|info| info.peer_address == *address)
    });
    let Some((address, _)) = running.first() else { return Ok(()) };
    let named = probe::hellos(&session.links, configured).await;
    let is_running = |hello: &Hello| running.iter().any(|(_, it)| it.run == hello.run);
    if named.iter().any(|(_, hello)| is_running(hello)) {
        return Ok(());
    }
    // The stored record can lack an earlier move of this node. The members then know its address.
    // A link from the copy of a member does not count.
    let dialed = async {
        while !running.iter().any(|(_, hello)| session.links.is_linked_to_process(hello)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(DIAL_WAIT, dialed).await.is_ok() {
        return Ok(());
    }
    let evidence = format!(
        "this server has a new address, and its cluster runs at {address}, but neither node.found \
         nor node.join names a member of that cluster"
    );
    Err(mark(session.server_directory(), evidence))
}

/// Fails if this node has started at a new address while its original is still running. The node
/// must have begun to dial its peers.
pub(super) async fn check_move(session: &NodeSession, former: &str) -> Result<(), ServerError> {
    // A copy of a cluster of one server is a cluster of its own, unless it is told to join.
    let members = session.handle.view(|node| node.record().map_or(0, |it| it.members.len()));
    let original = (members > session.shard.count()).then_some(former);
    let checked = session.links.check_move(original).await;
    checked.map_err(|duplicate| mark(session.server_directory(), duplicate.to_string()))
}

/// Stores the settings of a start that has passed the checks. A failure does not stop the node,
/// which must be able to start on a full disk.
pub(super) fn record_start(config: &Config, peer_address: String) {
    let directory = &config.node.data_dir;
    let start = Start { cluster_name: config.cluster.name.clone(), peer_address };
    let is_stored = Start::read(directory).is_ok_and(|last| last.as_ref() == Some(&start));
    if config.node.engine == EngineKind::Memory || is_stored {
        return;
    }
    if let Err(error) = start.write(directory) {
        warn!("failed to store the cluster's name: {error}");
    }
}

/// Marks the server's directory if the node halts because another process has its id.
pub(super) async fn watch(handle: NodeHandle, links: Rc<Links>, data: PathBuf) {
    let duplicate = loop {
        if let Some(duplicate) = handle.view(NodeApi::duplicate) {
            break duplicate;
        }
        sleep(POLL_INTERVAL).await;
    };
    let own = handle.view(NodeApi::hello);
    // After a restart, a peer can mistake delayed messages of the previous run for another process.
    if duplicate.peer_address.as_ref() == Some(&own.info.peer_address) {
        let hellos = probe::hellos(&links, vec![own.info.peer_address]).await;
        if !hellos.iter().any(|(_, it)| it.info.member.node == duplicate.node && it.run != own.run)
        {
            return;
        }
    }
    warn!("{}", mark(data, duplicate.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(directory: &Directory, name: &str) -> Config {
        let mut config = Config::default();
        config.node.data_dir = directory.path().to_owned();
        config.cluster.name = name.to_owned();
        config
    }

    #[test]
    fn a_member_may_change_its_name_or_its_address_but_not_both() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::open(root.path()).unwrap();
        let check = |name, address: &str| {
            check_name(&config(&directory, name), &directory, address.to_owned())
        };
        let name = "the \"shop\"\n";
        record_start(&config(&directory, name), "a:1".to_owned());
        check("staging", "b:1").expect("a lone server may be copied");
        directory.note(true).unwrap();
        check(name, "b:1").unwrap();
        check("staging", "a:1").unwrap();
        assert!(matches!(check("staging", "b:1"), Err(ServerError::Renamed { .. })));

        std::fs::write(root.path().join(START_FILE), b"cluster_\xff").unwrap();
        assert!(check(name, "a:1").unwrap_err().to_string().contains("delete the file"));
        std::fs::remove_file(root.path().join(START_FILE)).unwrap();
        check("staging", "b:1").unwrap();
    }
}
