//! Watches and scales the `StatefulSet` of Moim.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::deployment::host::Host;
use crate::deployment::kubernetes::cluster::{get, object, service, wait};
use crate::deployment::load::Load;
use crate::deployment::{items, text};

/// The ids of a cluster's nodes.
pub(super) type Members = BTreeSet<String>;

/// The servers of the release `moim`.
pub(super) struct Servers<'a> {
    pub(super) host: &'a Host,
    /// The number of nodes in each server.
    pub(super) shards: usize,
}

impl<'a> Servers<'a> {
    pub(super) fn new(host: &'a Host) -> Self {
        Self { host, shards: 1 }
    }

    /// Starts clients that use the Service `moim-client`.
    pub(super) fn start_load(&self, prefix: &'static str) -> Result<Load<'a>> {
        Load::start(self.host, prefix, &[service("moim-client", 6_379)?])
    }

    /// Runs a `moim` command in a pod, and returns its JSON output.
    pub(super) fn moim(&self, pod: &str, words: &str) -> Result<Value> {
        let output = self.host.shell(&format!("kubectl exec {pod} -- moim {words} --json"))?;
        Ok(serde_json::from_str(&output)?)
    }

    /// The different values of a field in `moim nodes`.
    pub(super) fn distinct(&self, field: &str) -> Result<BTreeSet<String>> {
        let nodes = self.moim("moim-0", "nodes")?;
        Ok(items(&nodes["nodes"]).iter().map(|node| text(&node[field]).to_owned()).collect())
    }

    /// Waits until exactly this many servers are current, ready and members.
    pub(super) fn await_size(&self, size: usize) -> Result<Members> {
        wait(&format!("the cluster has {size} servers"), || {
            let set = get("/apis/apps/v1/namespaces/shop/statefulsets/moim")?;
            let is_current = set["status"]["observedGeneration"] == set["metadata"]["generation"];
            ensure!(is_current, "the controller has not seen the last change");
            ensure!(set["spec"]["replicas"] == size, "the set wants {}", set["spec"]["replicas"]);
            for name in ["replicas", "updatedReplicas", "readyReplicas"] {
                ensure!(set["status"][name] == size, "{name} is {}", set["status"][name]);
            }
            let pods = pods()?;
            let is_staying = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_null();
            ensure!(pods.iter().all(is_staying), "a pod is terminating");
            let hosts: BTreeSet<_> = pods.iter().map(|it| text(&it["spec"]["nodeName"])).collect();
            ensure!(hosts.len() == size, "the pods are on {hosts:?}");
            let status = self.moim("moim-0", "status")?["status"].take();
            for name in ["nodes", "nodes_up"] {
                ensure!(status[name] == size * self.shards, "{name} is {}", status[name]);
            }
            ensure!(status["ring_change"].is_null(), "the ring is changing");
            self.distinct("node")
        })
    }

    /// Waits until the cluster is healthy, and fails unless it has these members.
    pub(super) fn await_same(&self, members: &Members) -> Result<()> {
        let now = self.await_size(members.len() / self.shards)?;
        ensure!(now == *members, "the members changed from {members:?} to {now:?}");
        Ok(())
    }

    pub(super) fn scale(&self, size: usize) -> Result<Members> {
        self.host.step(&format!("kubectl scale statefulset moim --replicas {size}"))?;
        self.await_size(size)
    }

    /// Runs a command, and waits until no server has a pod.
    pub(super) fn stop_all(&self, command: &str) -> Result<()> {
        self.host.step(command)?;
        wait("all servers have stopped", || {
            let count = pods()?.len();
            ensure!(count == 0, "{count} pods are left");
            Ok(())
        })
    }
}

fn pods() -> Result<Vec<Value>> {
    Ok(items(&object("pods?labelSelector=app%3Dmoim")?["items"]).to_vec())
}
