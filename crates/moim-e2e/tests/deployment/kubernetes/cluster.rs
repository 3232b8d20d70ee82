//! Starts the Kubernetes of `cluster.sh`, and queries it.
//!
//! Its namespace `shop` enforces the restricted pod standard, and has the Secret with the password.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{eventually_within, http, moim_binary, needs, step};
use serde_json::Value;

use crate::deployment::host::Host;
use crate::deployment::load::PASSWORD;
use crate::deployment::machines::{self, Container};
use crate::deployment::{image, items, text};

const PACKAGES: &str = "coredns etcd kubernetes-helm=4 \
    kubernetes-client=1.34 kubernetes-node=1.34 kubernetes-server=1.34";
/// The port of `kubectl proxy`.
const PROXY_PORT: u16 = 8_001;
/// A rolling update waits for each pod in turn.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const DIAGNOSIS: &str = "
    kubectl get nodes,pods,pvc,hpa -o wide
    kubectl get events --sort-by .lastTimestamp | tail -n 40
    for pod in $(kubectl get pods -o name); do
      kubectl logs --prefix --all-containers --tail 30 --request-timeout 5s $pod || true
    done";

/// A Kubernetes cluster, whose nodes `node-1`, `node-2` and so on take turns in three zones.
pub(super) struct Kubernetes {
    pub(super) host: Host,
}

impl Kubernetes {
    /// Prepares the image of the program under test. Other images can be added until [`Self::run`].
    pub(super) fn new() -> Result<Self> {
        machines::ensure_supported()?;
        ["nft", "openssl", "socat"].into_iter().try_for_each(needs::program)?;
        if !Path::new("/usr/lib/cni/ptp").exists() {
            return Err(needs::missing("the package containernetworking-plugins"));
        }
        let host = Host::enter("kubernetes", PACKAGES)?;
        machines::prepare(&host)?;
        image::build(&host, &moim_binary()?, image::VERSION)?;
        Ok(Self { host })
    }

    /// Starts Kubernetes and runs a scenario. A failure prints the pods, the events and the logs.
    pub(super) fn run(self, nodes: u32, scenario: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.host.step("scripts/kubernetes/cluster.sh start")?;
        let result = self.add_nodes(nodes).and_then(|()| scenario(&self));
        if result.is_err() {
            step!("{}", self.host.shell(DIAGNOSIS).unwrap_or_else(|error| error.to_string()));
        }
        result
    }

    fn add_nodes(&self, count: u32) -> Result<()> {
        let nodes: Vec<_> = (1..=count).map(|number| format!("node-{number}")).collect();
        nodes.iter().try_for_each(|node| self.boot(node))?;
        let secret =
            format!("kubectl create secret generic moim --from-literal=password={PASSWORD}");
        self.host.shell(&secret)?;
        wait("the nodes accept pods", || {
            nodes.iter().try_for_each(|name| {
                let node = get(&format!("/api/v1/nodes/{name}"))?;
                ensure!(items(&node["spec"]["taints"]).is_empty(), "{name} is tainted");
                Ok(())
            })
        })
    }

    /// Starts a node. After [`Self::kill`], it still has its disk.
    pub(super) fn boot(&self, node: &str) -> Result<()> {
        step!("boot {node}");
        let number = node.trim_start_matches("node-");
        self.host.spawn(node, &format!("exec scripts/kubernetes/cluster.sh boot {number}"))
    }

    /// Stops a node as a power cut would. The clients of its pods get no reset.
    pub(super) fn kill(&self, node: &str) -> Result<()> {
        let number = node.trim_start_matches("node-");
        self.host.step(&format!("scripts/kubernetes/cluster.sh kill {number}")).map(drop)
    }

    /// The running container of a pod.
    pub(super) fn container(&self, name: &str) -> Result<Container> {
        let status = container_status(name)?;
        let id = text(&status["containerID"]).strip_prefix("containerd://");
        Container::find(&self.host, id.with_context(|| format!("{name} has no container"))?)
    }

    /// The peer secret that the server of `moim-0` has read, or `None` if it uses the password.
    pub(super) fn peer_secret(&self) -> Result<Option<String>> {
        let process = format!("/proc/{}", self.container("moim-0")?.pid);
        let variables = fs::read_to_string(format!("{process}/environ"))?;
        let path =
            variables.split('\0').find_map(|it| it.strip_prefix("MOIM_NODE_PEER_SECRET_FILE="));
        Ok(path.map(|path| fs::read_to_string(format!("{process}/root{path}"))).transpose()?)
    }
}

/// Retries a check once a second, and prints each new reason for its failure.
pub(super) fn wait<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    step!("wait until {what}");
    let mut last = String::new();
    eventually_within(WAIT_TIMEOUT, what, || {
        check().inspect_err(|error| {
            let reason = format!("{error:#}");
            if reason != last {
                step!("not yet: {reason}");
                last = reason;
            }
            std::thread::sleep(POLL_INTERVAL);
        })
    })
}

fn request(path: &str) -> Result<String> {
    let proxy = SocketAddr::from((Ipv4Addr::LOCALHOST, PROXY_PORT));
    let response = http::request(proxy, "GET", path, &[], b"")?;
    ensure!(response.status == 200, "GET {path} returned {}", response.status);
    Ok(response.text())
}

/// Reads an object from the API.
pub(super) fn get(path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&request(path)?)?)
}

/// Reads a core object of the namespace `shop`, such as `pods/moim-0`.
pub(super) fn object(name: &str) -> Result<Value> {
    get(&format!("/api/v1/namespaces/shop/{name}"))
}

fn container_status(pod: &str) -> Result<Value> {
    Ok(object(&format!("pods/{pod}"))?["status"]["containerStatuses"][0].take())
}

/// Waits for the first restart of a pod's container, and returns how the kubelet saw it end.
pub(super) fn await_first_restart(pod: &str) -> Result<Value> {
    wait(&format!("the kubelet has restarted {pod}"), || {
        let mut status = container_status(pod)?;
        ensure!(status["restartCount"] == 1, "{} restarts", status["restartCount"]);
        Ok(status["lastState"]["terminated"].take())
    })
}

pub(super) fn node_of(pod: &str) -> Result<String> {
    Ok(text(&object(&format!("pods/{pod}"))?["spec"]["nodeName"]).to_owned())
}

/// The virtual address of a Service's port.
pub(super) fn service(name: &str, port: u16) -> Result<SocketAddr> {
    let service = object(&format!("services/{name}"))?;
    Ok(SocketAddr::new(text(&service["spec"]["clusterIP"]).parse()?, port))
}

/// Waits until a pod's log contains these words.
pub(super) fn await_log(pod: &str, words: &str) -> Result<()> {
    wait(&format!("{pod} logs '{words}'"), || {
        let log = request(&format!("/api/v1/namespaces/shop/pods/{pod}/log"))?;
        ensure!(log.contains(words), "the log lacks these words");
        Ok(())
    })
}
