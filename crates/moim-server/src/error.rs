//! The reasons why a server fails to start or stops.

use std::net::SocketAddr;
use std::path::PathBuf;

use moim_protocol::BootError;
use moim_runtime::config::ConfigError;
use moim_storage::StorageError;

use super::clones::{MARKER_FILE, Start};

const SEPARATE_CLUSTER: &str = "To make a separate cluster, start its servers with empty directories and a new secret, and \
     restore a backup (docs/operations/backups.md#make-a-staging-cluster)";

/// The reason why a server failed to start, or stopped. Each message names the cause and the
/// remedy.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A port cannot be listened on.
    #[error("cannot listen on {address} ({setting}): {error}; is another server running there?")]
    Listen {
        /// The setting that names it.
        setting: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error("{path}: {what}")]
    Directory {
        /// Which file or directory.
        path: PathBuf,
        /// The problem.
        what: String,
    },
    /// The storage engine cannot be opened or read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The damage includes the cluster record, and no other node can supply it. The data was left in place.
    #[error(
        "{error}; the cluster record is lost, and node.found names no other server to refill from. If the cluster has others, list them in \
         node.found (--found) or one of them in node.join (--join), and start again. Otherwise restore a backup, or \
         move {data} away to start empty"
    )]
    Damaged {
        /// The engine's error.
        error: String,
        /// Where the data is.
        data: PathBuf,
    },
    /// The undamaged data could not be copied. The data was left in place.
    #[error(
        "{error}; the salvage of the undamaged data failed: {cause}. It needs free space for the commit log and for \
         each damaged table. Remove the cause and start again, or move {data} away to refill from the other servers"
    )]
    Salvage {
        /// The damage that the engine reported.
        error: String,
        /// Why the salvage failed.
        cause: StorageError,
        /// Where the data is.
        data: PathBuf,
    },
    /// The data is gone, others had copies of it, and the configuration names none of them.
    #[error(
        "{data} is gone, and other nodes have replicas of its data. To refill from them, list them in node.found \
         (--found) or one of them in node.join (--join). To found a new cluster, start with an empty directory \
         (--data)"
    )]
    Forgetful {
        /// Where the data was.
        data: PathBuf,
    },
    /// The node has left its cluster.
    #[error(
        "the node in {data} has left its cluster, and what it held is with the others: delete the directory. To join \
         again, start with an empty one (--data) and name a member (--join HOST:PORT)"
    )]
    HasLeft {
        /// Where its data is.
        data: PathBuf,
    },
    /// The node was removed or excluded, and its directory may hold data that the cluster lacks.
    #[error(
        "the node in {data} {kept} This data is not handed over, because values that were deleted in the meantime would come back. \
         The directory is unchanged: delete it only if you accept the loss. To join again, start with an empty directory (--data) and \
         name a member (--join HOST:PORT)"
    )]
    KeepsData {
        /// The data directory.
        data: PathBuf,
        /// What happened to the node, and which data it keeps.
        kept: String,
    },
    /// The data directory is a copy, and has been marked as one.
    #[error(
        "{data}: {evidence}. This directory is marked as a copy, and does not start. To add a server, start it with an \
         empty data directory and --join. {SEPARATE_CLUSTER}. If this directory is the one that should serve, stop any \
         other copy, name a running member in node.found or node.join, and delete {data}/{MARKER_FILE}"
    )]
    Copy {
        /// The data directory.
        data: PathBuf,
        /// The reason why it counts as a copy.
        evidence: String,
    },
    /// Both the cluster's name and the server's address have changed, as in a copy for staging.
    #[error(
        "{data} last ran in the cluster '{}' at {}, and is now configured for the cluster '{}' at {}. It is probably a \
         copy, and would join the original cluster. {SEPARATE_CLUSTER}. If this is the original server, change only \
         its address at this start, and cluster.name at the next one",
        .last.cluster_name,
        .last.peer_address,
        .now.cluster_name,
        .now.peer_address
    )]
    Renamed {
        /// The data directory.
        data: PathBuf,
        /// The settings of the last start.
        last: Box<Start>,
        /// The current settings.
        now: Box<Start>,
    },
    /// The data on disk was damaged repeatedly.
    #[error(
        "{error}; data was set aside {times} times within an hour, so the disk or the memory of this machine is \
         probably faulty: check them (smartctl, memtest, the kernel's log) before starting again"
    )]
    DamagedAgain {
        /// The engine's error.
        error: String,
        /// How often data was set aside within the last hour.
        times: usize,
    },
    /// The disk has no room to convert the data of an earlier version.
    #[error(
        "{data} was written by an earlier version and must be converted once. That needs {} MiB of free disk space, \
         and {} MiB are free. Free some space and start again; the earlier version can still use the data",
        .needed_bytes.div_ceil(1 << 20),
        .free_bytes >> 20
    )]
    NoRoomToUpgrade {
        /// Where the data is.
        data: PathBuf,
        /// Bytes that it takes.
        needed_bytes: u64,
        /// Bytes that are free.
        free_bytes: u64,
    },
    /// A namespace had another mode when it was served.
    #[error(
        "namespace '{namespace}' was served with mode = '{had}' but is configured with mode = '{now}', and its data \
         cannot be converted. Restore the previous mode, and create another namespace for the new one. If it is an empty \
         database from 0 to 15, `moim namespace set` can change its mode"
    )]
    Mode {
        /// Its name.
        namespace: String,
        /// The mode that it had.
        had: moim_protocol::namespace::Mode,
        /// The mode that the configuration gives it.
        now: moim_protocol::namespace::Mode,
    },
    /// A namespace had another number of copies when its data was written.
    #[error(
        "namespace '{namespace}' has data in {had} copies but is configured to have {now}, so nodes would own keys \
         that they do not have. Restore the previous n, start all nodes, and change it while they run: \
         `moim namespace set {namespace} n={now}`"
    )]
    Copies {
        /// Its name.
        namespace: String,
        /// How many it had.
        had: String,
        /// How many the configuration gives it.
        now: String,
    },
    /// The cluster is at a retired feature level, and a member still runs an older version.
    #[error(
        "this cluster is at feature level {level}, and the member at {address} runs an older version of Moim, so this \
         version cannot start beside it. Start this server with its previous version again, upgrade all servers through each \
         release up to 0.7.0, and run `moim upgrade finish` after each. Then upgrade to this version. Or stop all servers, \
         and start them with this version. Version 0.1.0 needs that second way. A server that has just salvaged damaged \
         files needs at least 0.4.0 for the first"
    )]
    UnfinishedUpgrade {
        /// The level in the stored cluster record.
        level: u8,
        /// The member's peer address.
        address: String,
    },
    /// The node cannot boot from its stored state.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The operating system refused something else that a server needs.
    #[error("cannot {what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The node's loop ended because of a bug.
    #[error("the node stopped because of a bug in Moim; please report it: {0}")]
    Crashed(String),
}
