//! Starts a cluster in network namespaces, and finds slots that have the same owners.

use std::env;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::{Cluster, eventually, moim_binary, needs, step};

/// Twice the default, so that a busy machine fails no request. Failure detection keeps its defaults.
const REQUEST_TIMEOUT_MS: u64 = 2_000;

/// The number of slots that a scenario uses.
const SLOTS: usize = 3;

/// The program and settings under test.
#[derive(Clone)]
pub(crate) struct Setup {
    program: PathBuf,
    /// The policy of namespace 0, unless it has the default.
    policy: Option<String>,
    orders_plain_writes: bool,
    pub(crate) timeout: Duration,
}

impl Setup {
    pub(crate) fn this_build() -> Result<Self> {
        Ok(Self { orders_plain_writes: true, ..Self::of(moim_binary()?)? })
    }

    /// Release 3 does not fence its steps.
    pub(crate) fn release_3() -> Result<Self> {
        Self::of(needs::release(3)?)
    }

    pub(crate) fn of(program: PathBuf) -> Result<Self> {
        let timeout_ms =
            env::var("FENCED_TIMEOUT_MS").map_or(Ok(REQUEST_TIMEOUT_MS), |it| it.parse());
        let timeout =
            Duration::from_millis(timeout_ms.context("FENCED_TIMEOUT_MS must be a number")?);
        Ok(Self { program, policy: None, orders_plain_writes: false, timeout })
    }

    pub(crate) fn with_policy(&self, policy: &str) -> Self {
        Self { policy: Some(policy.to_owned()), ..self.clone() }
    }

    /// Starts the founders, and prepares a network namespace for one more server.
    pub(crate) fn start(&self, founders: u16) -> Result<Testbed> {
        self.start_cluster(Cluster::in_namespaces(founders, founders + 1)?)
    }

    /// Starts a prepared cluster. If it has a request timeout already, it keeps it.
    pub(crate) fn start_cluster(&self, cluster: Cluster) -> Result<Testbed> {
        let policy = env::var("FENCED_POLICY").ok().or_else(|| self.policy.clone());
        cluster.configure_all(|server| {
            server.program.clone_from(&self.program);
            if !server.settings.contains_key("node.request_timeout_ms") {
                server.set("node.request_timeout_ms", self.timeout.as_millis());
            }
            if let Some(policy) = &policy {
                server.flag("--namespace", format!("0:{policy}"));
            }
        });
        cluster.start_founders()?;
        let (owners, tags) = find_slots(&cluster)?;
        step!("the slots {tags:?} have the owners {owners:?}");
        Ok(Testbed {
            cluster,
            owners,
            tags,
            spans_slots: false,
            has_fenced_steps: policy
                .is_none_or(|it| matches!(&*it, "mode=available" | "preset=sessions")),
            orders_plain_writes: self.orders_plain_writes.into(),
            timeout: self.timeout,
        })
    }
}

/// A running cluster, and the slots that a scenario uses.
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    /// The servers that own the slots at the start, in the order of preference.
    pub(crate) owners: [u16; 3],
    /// A hash tag for each slot, with its braces.
    pub(crate) tags: Vec<String>,
    /// Whether only the first key of each workload has its hash tag.
    pub(crate) spans_slots: bool,
    /// Whether the namespace is available and has the default levels.
    pub(crate) has_fenced_steps: bool,
    /// Whether the cluster orders plain writes and expiry with steps. The scenarios expect that only at the latest feature level.
    pub(crate) orders_plain_writes: AtomicBool,
    /// The servers' request timeout.
    pub(crate) timeout: Duration,
}

impl Testbed {
    /// A key of the first slot.
    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.tags[0])
    }

    /// Drops all packets between a server and its peers. Clients still reach it.
    pub(crate) fn isolate(&self, server: u16) -> Result<()> {
        let mut peers = self.cluster.running();
        peers.retain(|peer| *peer != server);
        self.cluster.network().cut(&[server], &peers)
    }

    pub(crate) fn await_all_up(&self) -> Result<()> {
        self.cluster.await_all_up(&self.cluster.running())
    }

    /// Repairs all replicas, so that a write which only one owner has stored becomes visible.
    pub(crate) fn repair(&self) -> Result<()> {
        self.await_all_up()?;
        eventually("a repair succeeds", || self.cluster.moim(&["repair"])?.successful().map(drop))
    }
}

/// Returns three servers, and the hash tags of slots that they own in that order.
fn find_slots(cluster: &Cluster) -> Result<([u16; 3], Vec<String>)> {
    let ids: Vec<String> =
        cluster.founders().into_iter().map(|it| cluster.node_id(it)).collect::<Result<_>>()?;
    let owners_of = |number: u32| -> Result<[u16; 3]> {
        let replicas =
            eventually("the owners are listed", || cluster.replicas(1, &number.to_string()))?;
        let servers = replicas
            .iter()
            .filter_map(|replica| (1..).zip(&ids).find(|(_, id)| replica["node"] == **id));
        let servers: Vec<u16> = servers.map(|(server, _)| server).collect();
        servers[..].try_into().context("a key must have three owners")
    };
    let (owners, mut tags) = (owners_of(0)?, Vec::new());
    for number in 0..100_000 {
        if tags.len() == SLOTS {
            break;
        }
        if owners_of(number)? == owners {
            tags.push(format!("{{{number}}}"));
        }
    }
    ensure!(tags.len() == SLOTS, "too few slots have the owners {owners:?}");
    Ok((owners, tags))
}
