//! `moim kubernetes`: runs one server as a pod of a `StatefulSet`, so that the cluster follows the
//! number of replicas.
//!
//! The first pods found the cluster, and the others join it. The main thread runs the server. Two
//! other threads use the server's HTTP API and the Kubernetes API:
//!
//! | file | contents |
//! |---|---|
//! | `pod` | the names of the pods, and which pods are surplus |
//! | `api` | requests to the Kubernetes API |
//! | `termination` | the thread that handles SIGTERM, and makes a surplus server leave first |
//! | `restart` | delays a restart while another member is down |
//! | `upkeep` | the thread that repairs differences between the pods and the members |
//!
//! Invariant: a data directory is deleted only after its server has reported that it left the
//! cluster, and that the other members have all its data.

mod api;
mod pod;
mod restart;
mod termination;
mod upkeep;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use moim_runtime::config::{Config, Overrides, process_environment};
use moim_server::{ServerError, Stop};
use moim_tools::Ended;
use moim_tools::client::node::{Call, Node};
use moim_tools::ending::{Ending, Trouble};
use moim_tools::options::Connection;
use tokio::sync::watch;
use tracing::{info, warn};

use self::api::{Api, ApiError};
use self::pod::Pod;

/// The timeout of a request to a server. The check of a ring change can take ten seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause before a failed request is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// `moim kubernetes`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("addr", |addr| addr.hide(true)), mut_arg("json", |json| json.hide(true)))]
pub(crate) struct Arguments {
    /// The name of this pod, such as moim-0. The headless Service must have the name of the stateful set.
    #[arg(long, value_name = "NAME")]
    pod: String,
    /// The number of pods that found the cluster. With fewer replicas, the cluster stops instead of shrinking.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    founders: u32,
    /// Take the zone from a label of this Kubernetes node, which should be the one that runs the pod.
    #[arg(long, value_name = "NODE")]
    zone_of: Option<String>,
    /// The label that --zone-of reads.
    #[arg(long, value_name = "LABEL", default_value = "topology.kubernetes.io/zone")]
    zone_label: String,
    /// Remove a member this long after it went down, if its pod was scaled away or has a new volume.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = moim_api::duration::parse_ms)]
    remove_after: u64,
    /// Read this file instead of moim.toml.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

/// How the server should run. The main thread stops the server when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Found,
    Join,
    Stop,
}

/// The state that the three threads share.
struct Context {
    pod: Pod,
    api: Api,
    connection: Connection,
    listen_http: SocketAddr,
    mode: watch::Sender<Mode>,
    /// Whether the server has opened its data.
    is_open: AtomicBool,
    /// Whether SIGTERM has arrived.
    is_terminating: AtomicBool,
}

impl Context {
    /// A client of this pod's server. Each call reads the certificates again, because they get renewed.
    ///
    /// A pod's name can lead to an IP address that another pod has taken over. So the password goes to
    /// this pod's name only with TLS, which verifies the name.
    fn server(&self) -> Result<Node, Trouble> {
        let name = self.http_address(self.pod.ordinal);
        let connection = Connection { addr: Some(name.clone()), ..self.connection.clone() };
        let node = Node::choose(&connection)?;
        let has_tls = node.client().tls().is_some();
        let address = if has_tls { name } else { on_this_machine(self.listen_http).to_string() };
        Ok(node.beside(address, REQUEST_TIMEOUT))
    }

    /// Whether a pod's server is ready. The request has no password.
    ///
    /// It uses no TLS either, like the kubelet's probe. During an upgrade, the other pods can have TLS
    /// settings that reject this pod's client.
    fn is_ready(&self, ordinal: u32) -> bool {
        let address = if ordinal == self.pod.ordinal {
            on_this_machine(self.listen_http).to_string()
        } else {
            self.http_address(ordinal)
        };
        Node::at(address, REQUEST_TIMEOUT).probe("/readyz").is_ok_and(|reply| reply.status == 200)
    }

    fn http_address(&self, ordinal: u32) -> String {
        format!("{}:{}", self.pod.host(ordinal), self.listen_http.port())
    }

    /// Makes a founder join instead. Returns whether the server was a founder.
    fn switch_to_joining(&self) -> bool {
        self.mode.send_if_modified(|mode| {
            let was_founder = *mode == Mode::Found;
            if was_founder {
                *mode = Mode::Join;
            }
            was_founder
        })
    }
}

impl Arguments {
    pub(crate) fn run(self) -> Ended {
        moim_server::start_log();
        let api = Api::in_pod().map_err(Trouble::usage)?;
        let pod = Pod::new(&self.pod, api.namespace(), self.founders).map_err(Trouble::usage)?;
        let settings = load(&self.overrides(&pod))?.node;
        // The server reads the password only once, so its clients must not see a later one.
        let password = self.connection.secret()?;
        let context = Arc::new(Context {
            mode: watch::Sender::new(if pod.is_founder() { Mode::Found } else { Mode::Join }),
            pod,
            api,
            connection: Connection { password, password_file: None, ..self.connection.clone() },
            listen_http: settings.listen_http,
            is_open: AtomicBool::new(false),
            is_terminating: AtomicBool::new(false),
        });
        termination::start(Arc::clone(&context))?;
        upkeep::start(Arc::clone(&context), settings.data_dir.clone(), self.remove_after);
        delete(&trash(&settings.data_dir))?;
        loop {
            let mut modes = context.mode.subscribe();
            let mode = *modes.borrow_and_update();
            if mode == Mode::Stop {
                return Ok(Ending::Done);
            }
            let mut overrides = self.overrides(&context.pod);
            let (key, peers) = context.pod.seeds(mode == Mode::Join, settings.listen_peer.port());
            overrides.set("--founders", key, peers);
            if let Some(zone) = self.zone(&context.api, settings.data_dir.exists())? {
                overrides.set("--zone-of", "node.zone", zone);
            }
            let ended = moim_server::start(load(&overrides)?).and_then(|server| {
                context.is_open.store(true, Ordering::SeqCst);
                let notice = server.stop_notice();
                server.serve(async {
                    modes.changed().await.ok();
                    notice.expect_clients(termination::ENDPOINTS_WAIT);
                    Stop::Gently
                })
            });
            context.is_open.store(false, Ordering::SeqCst);
            let is_terminating = context.is_terminating.load(Ordering::SeqCst);
            match ended {
                Ok(()) | Err(ServerError::HasLeft { .. }) if is_terminating => {
                    return Ok(Ending::Done);
                }
                // The server has left although its pod stays. It joins again when Kubernetes restarts it.
                Ok(()) if *context.mode.borrow() == mode => return Ok(Ending::Done),
                Ok(()) => {}
                Err(ServerError::HasLeft { .. }) => {
                    info!("this volume's server has left the cluster; joining as a new server");
                    discard(&settings.data_dir)?;
                    context.switch_to_joining();
                }
                Err(error) => return Err(Trouble::failed(error.to_string())),
            }
        }
    }

    fn overrides(&self, pod: &Pod) -> Overrides {
        let mut overrides = Overrides::new();
        if let Some(path) = &self.config {
            overrides.file(path);
        }
        for key in ["node.advertise_client", "node.advertise_peer"] {
            overrides.set("--pod", key, pod.host(pod.ordinal));
        }
        overrides
    }

    /// Asks for the zone. A new server waits for the answer, because its zone can never change. A
    /// server with data has its zone in the cluster record, so it also starts while the API is down.
    fn zone(&self, api: &Api, has_data: bool) -> Result<Option<String>, Trouble> {
        let Some(node) = &self.zone_of else { return Ok(None) };
        let mut log = WarningLog::default();
        loop {
            let reason = match api.node_label(node, &self.zone_label) {
                Ok(Some(zone)) => return Ok(Some(zone)),
                Ok(None) => format!("the node {node} has no label {}", self.zone_label),
                Err(ApiError::Unavailable(reason)) if !has_data => {
                    log.warn(format!("waiting for this pod's zone: {reason}"));
                    thread::sleep(RETRY_INTERVAL);
                    continue;
                }
                Err(error) => error.to_string(),
            };
            if !has_data {
                return Err(Trouble::usage(format!("--zone-of: {reason}")));
            }
            warn!("keeping the zone that the cluster has recorded: {reason}");
            return Ok(None);
        }
    }
}

/// Returns the address at which this machine reaches one of its own listeners.
fn on_this_machine(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

fn load(overrides: &Overrides) -> Result<Config, Trouble> {
    process_environment()
        .and_then(|environment| Config::load(overrides, environment))
        .map_err(|error| Trouble::usage(format!("configuration: {error}")))
}

/// Deletes a data directory. It is renamed first, so that a crash cannot leave a part of it in use.
fn discard(data: &Path) -> Result<(), Trouble> {
    fs::rename(data, trash(data)).map_err(|error| {
        Trouble::failed(format!(
            "cannot rename {}: {error}. node.data_dir must be a directory inside the volume, not its mount point",
            data.display()
        ))
    })?;
    delete(&trash(data))
}

/// The name of a data directory while it is being deleted.
fn trash(data: &Path) -> PathBuf {
    data.with_added_extension("deleting")
}

fn delete(directory: &Path) -> Result<(), Trouble> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Trouble::failed(format!("cannot delete {}: {error}", directory.display())))
        }
        _ => Ok(()),
    }
}

/// Sends a request for a change of the ring, and returns the response's document.
fn post<T: serde::de::DeserializeOwned>(server: &Node, path: String) -> Result<T, Trouble> {
    let method = moim_api::client::Method::POST;
    server.document(&server.call(Call { method, path, ..Call::default() })?)
}

/// Logs the warnings of a loop, except for repetitions of the last one.
#[derive(Default)]
struct WarningLog {
    last: String,
}

impl WarningLog {
    fn warn(&mut self, message: String) {
        if message != self.last {
            warn!("{message}");
            self.last = message;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarding_deletes_only_the_data_directory() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir_all(volume.path().join("moim.v1/data")).unwrap();
        fs::create_dir(volume.path().join("moim.deleting")).unwrap();
        discard(&volume.path().join("moim.v1/")).unwrap();
        let names = fs::read_dir(volume.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.collect::<Vec<_>>(), ["moim.deleting"]);
    }
}
