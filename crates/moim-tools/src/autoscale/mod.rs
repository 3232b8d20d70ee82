//! `moim autoscale`: adds and removes servers to keep load, latency and disk use within a policy.
//!
//! The loop has three steps: `observe` samples the cluster, `decide` chooses an action, and `act`
//! carries it out. The autoscaler stores no state, so it can be stopped and restarted at any time.

mod act;
mod decide;
mod observe;
mod policy;
mod serve;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;
use moim_api::document::Nodes;
use serde::Serialize;

use self::act::Actor;
use self::decide::{Decision, Sample, decide, memory_ms};
use self::observe::Observer;
use self::policy::Policy;
use self::serve::Recommended;
pub use self::serve::metrics;
use crate::Ended;
use crate::client::node::Node;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::{dev, print};

/// The default policy as a file, for the reference manual.
pub fn default_policy() -> String {
    Policy::default().print()
}

/// `moim autoscale`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The policy file, which says when to add and remove servers. --print-policy shows its keys.
    #[arg(long, value_name = "FILE", required_unless_present = "print_policy")]
    policy: Option<PathBuf>,
    /// Print the policy with all defaults and comments, and exit.
    #[arg(long)]
    print_policy: bool,
    /// Print the decisions, but do not act on them.
    #[arg(long)]
    dry_run: bool,
    /// Serve the recommended number of servers at /metrics on this address. A port alone means 127.0.0.1.
    #[arg(long, value_name = "[IP:]PORT", value_parser = listener)]
    listen: Option<SocketAddr>,
    /// Add the label `autoscaler` with this value to that metric, so that the autoscalers of two clusters can be told apart.
    #[arg(long, value_name = "NAME", requires = "listen")]
    name: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

fn listener(text: &str) -> Result<SocketAddr, String> {
    let port = text.parse().map(|port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    port.or_else(|_| text.parse())
        .map_err(|_unparsed| "expected a port or IP:PORT, such as 0.0.0.0:9600".to_owned())
}

impl Arguments {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let policy =
            self.policy.as_deref().map(Policy::read).transpose().map_err(Trouble::usage)?;
        let policy = policy.unwrap_or_default();
        if self.print_policy {
            print::raw(policy.print().as_bytes())?;
            return Ok(Ending::Done);
        }
        let node = self.node(&policy)?;
        let recommended = Recommended::default();
        if let Some(at) = self.listen {
            let at = serve::serve(at, &recommended, self.name.as_deref())?;
            print::note(&format!("the recommendation is at http://{at}/metrics"));
        }
        end_on_interrupt()?;
        let acts = policy.act && !self.dry_run;
        Scaler::new(policy, &node, self.connection.output.json, &recommended).run(acts)
    }

    /// Chooses the node to query. The addresses of a `moim dev` cluster come from its directory.
    fn node(&self, policy: &Policy) -> Result<Node, Trouble> {
        let mut connection = self.connection.clone();
        if connection.addr.is_none() && !policy.dev_dir.is_empty() {
            let numbers = dev::numbers(Path::new(&policy.dev_dir))?;
            connection.addr = numbers.into_keys().next();
        }
        let node = Node::choose(&connection)?;
        // An unreachable cluster may start later, but a wrong password is permanent.
        match node.get::<Nodes>("/v1/nodes") {
            Err(trouble) if trouble.ending != Ending::Unavailable => Err(trouble),
            _ => Ok(node),
        }
    }
}

/// Exits on SIGINT or SIGTERM. A change in progress continues without this process.
fn end_on_interrupt() -> Result<(), Trouble> {
    let fault = |error: std::io::Error| {
        Trouble::failed(format!("failed to set up signal handling: {error}"))
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(fault)?;
    std::thread::spawn(move || {
        let heard = runtime.block_on(async {
            let mut terminate =
                tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
            tokio::select! {
                heard = tokio::signal::ctrl_c() => heard,
                _ = terminate.recv() => Ok(()),
            }
        });
        if heard.is_ok() {
            print::note("stopped; a change that has started will still complete");
            std::process::exit(Ending::Done as i32);
        }
    });
    Ok(())
}

/// The state of the autoscaler's loop.
struct Scaler {
    policy: Policy,
    cluster: Observer,
    actor: Actor,
    samples: Vec<Sample>,
    recommended: Recommended,
    json: bool,
    /// The last logged decision, which is not logged again.
    said: Option<Decision>,
}

/// A decision as JSON. Programs rely on the field names.
#[derive(Serialize)]
struct Said<'a> {
    #[serde(flatten)]
    decision: &'a Decision,
    servers: usize,
    recommended: u64,
    processors_percent: f64,
    operations_per_second: f64,
    p99_ms: f64,
    disk_percent: f64,
    input_wait_us: f64,
}

impl Scaler {
    fn new(policy: Policy, node: &Node, json: bool, recommended: &Recommended) -> Self {
        Self {
            cluster: Observer::new(node, policy.cores),
            actor: Actor::new(policy.clone()),
            policy,
            samples: Vec::new(),
            recommended: Arc::clone(recommended),
            json,
            said: None,
        }
    }

    fn run(mut self, acts: bool) -> Ended {
        loop {
            let sample = self.cluster.look();
            if let Some(news) = self.actor.follow(&sample)? {
                self.tell(&news);
            }
            self.remember(sample);
            let decision = decide(&self.policy, &self.samples);
            if !self.actor.is_busy() {
                self.recommend(&decision);
                self.say(&decision);
                if acts {
                    self.act(&decision)?;
                }
            }
            std::thread::sleep(Duration::from_millis(self.policy.sample_every_ms.into()));
        }
    }

    fn remember(&mut self, sample: Sample) {
        let oldest_ms = sample.at_ms.saturating_sub(memory_ms(&self.policy));
        self.samples.retain(|it| it.at_ms >= oldest_ms);
        self.samples.push(sample);
    }

    fn act(&mut self, decision: &Decision) -> Result<(), Trouble> {
        let Some(latest) = self.samples.last() else { return Ok(()) };
        let news = match decision {
            Decision::Wait { .. } | Decision::Keep { .. } => return Ok(()),
            Decision::Add { .. } => self.actor.add(&self.cluster, latest)?,
            Decision::Remove { server, .. } => self.actor.remove(&self.cluster, server)?,
        };
        self.tell(&news);
        Ok(())
    }

    /// Publishes the recommendation. Without a decision the previous one stays, because external autoscalers act on it.
    fn recommend(&self, decision: &Decision) {
        let present = self.samples.last().map_or(0, |sample| sample.servers.len());
        let present = u32::try_from(present).unwrap_or(u32::MAX);
        if let Some(servers) = decision.servers(present) {
            self.recommended.store(servers.into(), Ordering::Relaxed);
        }
    }

    /// Logs a decision with its figures, unless it repeats the last one.
    fn say(&mut self, decision: &Decision) {
        if self.said.as_ref().is_some_and(|said| is_alike(said, decision)) {
            return;
        }
        self.said = Some(decision.clone());
        let Some(latest) = self.samples.last() else { return };
        let [processors_percent, operations_per_second, p99_ms, disk_percent, input_wait_us] =
            latest.figures();
        let servers = latest.servers.len();
        let recommended = self.recommended.load(Ordering::Relaxed);
        let said = Said {
            decision,
            servers,
            recommended,
            processors_percent,
            operations_per_second,
            p99_ms,
            disk_percent,
            input_wait_us,
        };
        let figures = format!(
            "; {servers} servers, processors {processors_percent:.0} %, {operations_per_second:.0} operations/s each, \
             p99 {p99_ms:.0} ms, disk {disk_percent:.0} %"
        );
        let figures = if servers > 0 { &figures } else { "" };
        self.log(&said, &format!("{}{figures}", words(decision)));
    }

    fn tell(&self, news: &str) {
        self.log(&serde_json::json!({ "news": news }), news);
    }

    /// Ignores write errors, such as a full disk, because scaling must continue.
    fn log(&self, document: &impl Serialize, words: &str) {
        let said = if self.json { print::json(document) } else { print::line(words) };
        said.ok();
    }
}

fn words(decision: &Decision) -> String {
    match decision {
        Decision::Wait { reason } => format!("wait: {reason}"),
        Decision::Keep { reason } => format!("keep: {reason}"),
        Decision::Add { reason } => format!("add one: {reason}"),
        Decision::Remove { server, reason } => format!("remove {server}: {reason}"),
    }
}

/// Whether two decisions are equal apart from their figures.
fn is_alike(one: &Decision, other: &Decision) -> bool {
    match (one, other) {
        (Decision::Wait { reason: one }, Decision::Wait { reason: other }) => one == other,
        (Decision::Keep { reason: one }, Decision::Keep { reason: other }) => {
            let words = |reason: &str| reason.replace(|it: char| it.is_ascii_digit(), "");
            words(one) == words(other)
        }
        _ => std::mem::discriminant(one) == std::mem::discriminant(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_for_kubernetes_fit_together() {
        let autoscale = include_str!("../../../../deploy/kubernetes/autoscale.yaml");
        let keda = include_str!("../../../../deploy/kubernetes/keda.yaml");
        let hpa = include_str!("../../../../deploy/kubernetes/hpa.yaml");
        let (_, text) = autoscale.split_once("policy.toml: |\n").unwrap();
        let lines = text.lines().map_while(|line| line.strip_prefix("    "));
        let policy = Policy::parse(&lines.collect::<Vec<_>>().join("\n")).unwrap();
        assert!(!policy.act, "Kubernetes does");
        let Policy { servers_min, servers_max, .. } = policy;
        for line in [
            format!("valueLocation: {}\n", serve::METRIC),
            format!("minReplicaCount: {servers_min}\n"),
            format!("maxReplicaCount: {servers_max}\n"),
            "url: http://moim-autoscale.default.svc:9600/metrics\n".to_owned(),
        ] {
            assert!(keda.contains(&line), "{line}");
        }
        for line in [
            format!("name: {}\n", serve::METRIC),
            format!("matchLabels: {{{}: \"moim\"}}\n", serve::LABEL),
            format!("minReplicas: {servers_min}\n"),
            format!("maxReplicas: {servers_max}\n"),
        ] {
            assert!(hpa.contains(&line), "{line}");
        }
        assert!(autoscale.contains("--listen, \"0.0.0.0:9600\", --name, \"moim\"]"));
    }

    #[test]
    fn a_port_alone_is_one_on_loopback() {
        assert_eq!(listener("9600").unwrap().to_string(), "127.0.0.1:9600");
        assert_eq!(listener("0.0.0.0:9600").unwrap().to_string(), "0.0.0.0:9600");
        assert!(listener("host:1").unwrap_err().contains("expected a port"));
    }
}
