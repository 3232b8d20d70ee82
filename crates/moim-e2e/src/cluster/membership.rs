//! Adds and removes servers, and waits until the members agree on the state of the cluster.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::Cluster;
use crate::step;
use crate::wait::eventually;

impl Cluster {
    /// The node id of a running server.
    pub fn node_id(&self, server: u16) -> Result<String> {
        let status = self.status(server)?;
        Ok(status["node"].as_str().context("the status has no node id")?.to_owned())
    }

    /// The member list, as one server knows it.
    pub fn members(&self, server: u16) -> Result<Vec<Value>> {
        let document = self.json(server, "/v1/nodes")?;
        document["nodes"].as_array().cloned().with_context(|| format!("no nodes in {document}"))
    }

    /// A server's `/v1/ring/change` document.
    pub fn ring_change(&self, server: u16) -> Result<Value> {
        self.json(server, "/v1/ring/change")
    }

    /// Starts spare servers, and waits until they have received their share of the data.
    pub fn join(&self, servers: &[u16]) -> Result<()> {
        let member = self.first_running();
        let before = self.ring_change(member)?["members_after"].as_u64().context("no ring")?;
        self.restart(servers)?;
        let mut joined = 0;
        for server in servers {
            joined += self.status(*server)?["shards"].as_array().map_or(1, Vec::len) as u64;
        }
        self.await_stable_ring(&[&[member], servers].concat(), before + joined)?;
        step!("servers {servers:?} have joined");
        Ok(())
    }

    /// Runs `moim node leave` through another server, and waits until the server has exited.
    pub fn leave(&self, server: u16) -> Result<()> {
        let other = self.running().into_iter().find(|other| *other != server);
        let other = other.context("no other server is running")?;
        self.moim_at(other, &["node", "leave", &self.node_id(server)?])?.successful()?;
        self.await_exit(server).map(drop)
    }

    /// Waits until each of `servers` is connected to exactly `nodes_up` nodes, including itself.
    pub fn await_connected(&self, servers: &[u16], nodes_up: u64) -> Result<()> {
        eventually(&format!("servers {servers:?} see {nodes_up} nodes up"), || {
            for server in servers {
                let seen = &self.status(*server)?["nodes_up"];
                ensure!(*seen == nodes_up, "server {server} sees {seen}");
            }
            Ok(())
        })
    }

    /// Waits until each of `servers` is ready and connected to every member.
    pub fn await_all_up(&self, servers: &[u16]) -> Result<()> {
        eventually(&format!("servers {servers:?} see all members up"), || {
            for server in servers {
                let status = self.status(*server)?;
                let is_up = status["ready"] == true && status["nodes_up"] == status["nodes"];
                ensure!(is_up, "server {server} reports {status}");
            }
            Ok(())
        })
    }

    /// Waits until `servers` have the same ring of `members` nodes, and no data is moving.
    pub fn await_stable_ring(&self, servers: &[u16], members: u64) -> Result<()> {
        eventually(&format!("the ring is stable with {members} members"), || {
            let mut version = None;
            for server in servers {
                let ring = self.ring_change(*server)?;
                let is_stable = ring["stage"] == "rests"
                    && ring["members_after"] == members
                    && ring["version"] == *version.get_or_insert_with(|| ring["version"].clone());
                ensure!(is_stable, "server {server} reports {ring}");
            }
            Ok(())
        })
    }
}
