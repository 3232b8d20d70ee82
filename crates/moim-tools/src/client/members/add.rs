//! `moim node add`: prints the command that starts a new server, and waits for the server to join.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use moim_api::document::{self, Nodes, RingPlan};
use serde::Serialize;

use super::{amount, follow_join, warn};
use crate::Ended;
use crate::client::node::Node;
use crate::client::path;
use crate::ending::Ending;
use crate::options::Connection;
use crate::print;

/// The number of members that the command names. One is enough, but it may be down.
const HOSTS_MAX: usize = 3;

/// The name of a data centre or zone that was not configured.
pub(super) const UNNAMED: &str = "default";

/// `moim node add`.
#[derive(Debug, Args)]
pub(super) struct Add {
    /// The new server's capacity relative to the others. The default is 100.
    #[arg(long, value_name = "W", value_parser = clap::value_parser!(u32).range(1..))]
    weight: Option<u32>,
    /// Print the command and what would move, and do not wait for the server.
    #[arg(long)]
    dry_run: bool,
    /// Print the command even if the cluster cannot accept a server now.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    connection: Connection,
}

/// The output of `node add --json`.
#[derive(Serialize)]
struct HowToAdd {
    command: String,
    plan: RingPlan,
}

impl Add {
    pub(super) fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let weight = self.weight.map(|weight| weight.to_string());
        let parameters = [("weight", weight.as_deref()), ("force", self.force.then_some("true"))];
        let plan: RingPlan = node.get(&path(&[b"ring", b"plan"], &parameters))?;
        let nodes: Nodes = node.get("/v1/nodes")?;
        let namespaces: document::Namespaces = node.get("/v1/namespaces")?;
        let credentials = credentials(&plan, is_local(&nodes));
        let tls =
            tls_flags(node.get::<document::Status>("/v1/status")?.server.and_then(|it| it.tls));
        let command =
            command(&nodes, &namespaces, self.weight) + &credentials + &tls + &place(&nodes);
        if node.json() {
            print::json(&HowToAdd { command, plan })?;
            return Ok(Ending::Done);
        }
        warn(&plan.warnings);
        print::line(&format!("Run this on the machine of the new server:\n\n  {command}\n"))?;
        for (placeholder, secret) in [("PASSWORD_FILE", "password"), ("SECRET_FILE", "peer secret")]
        {
            if credentials.contains(placeholder) {
                print::line(&format!(
                    "{placeholder} is a file that contains the cluster's {secret}."
                ))?;
            }
        }
        print::line(&format!("It would get {}.", amount(&plan)))?;
        if self.dry_run {
            return Ok(Ending::Done);
        }
        print::note("Waiting for it; Ctrl-C does not stop the change.");
        let after = follow_join(node, &nodes)?;
        print::line(&format!(
            "{} members have their share (there were {})",
            after.members_after,
            nodes.nodes.len()
        ))?;
        Ok(Ending::Done)
    }
}

/// Selects one of a member's addresses.
type AddressOf = fn(&document::Addresses) -> &String;

/// Whether all members are on this machine. The new server is then on it too.
fn is_local(nodes: &Nodes) -> bool {
    nodes
        .nodes
        .iter()
        .all(|it| it.addresses.peer.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback()))
}

/// Returns the command that starts a joining server, without its credentials and location.
pub(crate) fn command(
    nodes: &Nodes,
    namespaces: &document::Namespaces,
    weight: Option<u32>,
) -> String {
    let mut up: Vec<_> = nodes.nodes.iter().filter(|it| it.state == "up").collect();
    up.dedup_by_key(|it| &it.addresses.http);
    let hosts: Vec<_> = up.iter().take(HOSTS_MAX).map(|it| it.addresses.peer.as_str()).collect();
    let mut words = vec![format!("moim server --data DIR --join {}", hosts.join(","))];
    let is_local = is_local(nodes);
    let listeners: [(&str, u16, AddressOf); 4] = [
        ("redis", 6379, |it| &it.redis),
        ("cluster", 6479, |it| &it.cluster),
        ("http", 7379, |it| &it.http),
        ("peer", 8379, |it| &it.peer),
    ];
    for (name, usual, of) in listeners {
        let ports = nodes.nodes.iter().filter_map(|it| of(&it.addresses).rsplit_once(':'));
        let last = ports.filter_map(|(_, port)| port.parse::<u16>().ok()).max();
        let port = last.filter(|_| is_local).map_or(usual, |last| last.saturating_add(1));
        let host = if is_local { IpAddr::from([127, 0, 0, 1]) } else { IpAddr::from([0; 4]) };
        words.push(format!("--listen-{name} {host}:{port}"));
    }
    if !is_local {
        words.push("--advertise ITS_ADDRESS".to_owned());
    }
    words.extend(weight.map(|weight| format!("--weight {weight}")));
    words.extend(namespaces.configured.iter().map(namespace));
    words.join(" ")
}

/// Returns the flags that pass the cluster's password and peer secret. On the members' machine they
/// name the members' files.
fn credentials(plan: &RingPlan, is_local: bool) -> String {
    let file = |path: &str, placeholder: &str| {
        if !is_local || path.is_empty() {
            placeholder.to_owned()
        } else if path.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter)) {
            path.to_owned()
        } else {
            format!("'{}'", path.replace('\'', r"'\''"))
        }
    };
    let document::Credentials { password_file, peer_secret_file } =
        plan.credentials.clone().unwrap_or_default();
    let password = match password_file {
        Some(path) => format!(" --password-file {}", file(&path, "PASSWORD_FILE")),
        None if is_local => String::new(),
        // A server refuses to listen beyond its machine without a password, unless this is set.
        None => " --set node.allow_insecure=true".to_owned(),
    };
    password
        + &peer_secret_file.map_or(String::new(), |path| {
            format!(" --set node.peer_secret_file={}", file(&path, "SECRET_FILE"))
        })
}

/// Returns the flags that give a new server the members' TLS settings, with placeholders for its files.
fn tls_flags(tls: Option<document::Tls>) -> String {
    let Some(document::Tls { mode, client_certs, .. }) = tls else { return String::new() };
    let clients =
        (client_certs != "off").then(|| format!(" --set node.tls_client_certs={client_certs}"));
    format!(
        " --tls {mode} --tls-cert CERT_FILE --tls-key KEY_FILE --tls-ca CA_FILE{}",
        clients.unwrap_or_default()
    )
}

/// Returns placeholders for the data centre and zone if the members use them. A server cannot
/// change either after joining.
fn place(nodes: &Nodes) -> String {
    let is_said = |of: fn(&document::Node) -> &str| nodes.nodes.iter().any(|it| of(it) != UNNAMED);
    let dc = if is_said(|it| &it.dc) { " --dc DC" } else { "" };
    let zone = if is_said(document::Node::configured_zone) { " --zone ZONE" } else { "" };
    format!("{dc}{zone}")
}

/// Returns the flag that defines a namespace.
fn namespace(it: &document::Namespace) -> String {
    let document::Namespace { name, n, r, w, conflict, sloppy, .. } = it;
    let mut text = if it.is_consistent() {
        format!("--namespace {name}:mode=consistent,slots={},n={n}", it.slots)
    } else {
        format!("--namespace {name}:conflict={conflict},sloppy={sloppy},n={n},r={r},w={w}")
    };
    text.extend(it.key_by_key.map(|it| format!(",key_by_key={it}")));
    text.extend(it.pipeline_order.iter().map(|it| format!(",pipeline_order={it}")));
    text.extend(it.read_leases.then_some(",read_leases=true"));
    let pair_bytes = Some(it.max_pair_bytes).filter(|bytes| *bytes != document::PAIR_BYTES_DEFAULT);
    for (key, value) in [
        ("ttl_ms", it.ttl_ms),
        ("max_ttl_ms", it.max_ttl_ms),
        ("refresh_slack_percent", it.refresh_slack_percent.map(u64::from)),
        ("max_pair_bytes", pair_bytes),
        ("max_bytes", it.max_bytes),
    ] {
        text.extend(value.map(|value| format!(",{key}={value}")));
    }
    text.extend(it.evicts().then_some(",when_full=evict"));
    text
}

#[cfg(test)]
mod tests {
    use super::super::tests::three;
    use super::*;

    #[test]
    fn the_command_passes_the_password_and_the_secret() {
        let flags = |password: Option<&str>, secret: Option<&str>, is_local| {
            let (password_file, peer_secret_file) =
                (password.map(str::to_owned), secret.map(str::to_owned));
            let credentials = Some(document::Credentials { password_file, peer_secret_file });
            super::credentials(&RingPlan { credentials, ..RingPlan::default() }, is_local)
        };
        assert_eq!(flags(None, None, true), "");
        assert_eq!(flags(None, None, false), " --set node.allow_insecure=true");
        assert_eq!(flags(Some("/etc/pw"), None, true), " --password-file /etc/pw");
        assert_eq!(flags(Some(""), None, true), " --password-file PASSWORD_FILE");
        assert_eq!(flags(None, Some("/it's"), true), r" --set node.peer_secret_file='/it'\''s'");
        let both = " --password-file PASSWORD_FILE --set node.peer_secret_file=SECRET_FILE";
        assert_eq!(flags(Some("/etc/pw"), Some("/etc/secret"), false), both);
    }

    #[test]
    fn a_new_server_is_told_where_the_others_are() {
        let carts = document::Namespace {
            name: "carts".to_owned(),
            n: document::Copies::Anywhere(3),
            next_n: None,
            r: "QUORUM".to_owned(),
            w: "QUORUM".to_owned(),
            conflict: "siblings".to_owned(),
            mode: "available".to_owned(),
            slots: "by-key".to_owned(),
            sloppy: false,
            key_by_key: None,
            pipeline_order: None,
            read_leases: false,
            ttl_ms: None,
            max_ttl_ms: None,
            refresh_slack_percent: None,
            max_pair_bytes: 1,
            max_bytes: None,
            when_full: None,
            client_eviction: None,
        };
        let locks = document::Namespace {
            mode: "consistent".to_owned(),
            slots: "one".to_owned(),
            ..carts.clone()
        };
        assert_eq!(
            namespace(&locks),
            "--namespace carts:mode=consistent,slots=one,n=3,max_pair_bytes=1"
        );
        let mut namespaces = document::Namespaces { configured: vec![carts], ..Default::default() };
        let mut nodes = three();
        let here = command(&nodes, &namespaces, Some(200));
        assert!(here.contains("--join 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003 "), "{here}");
        assert!(here.contains("--listen-redis 127.0.0.1:7004"), "{here}");
        assert!(here.ends_with(
            "--weight 200 --namespace carts:conflict=siblings,sloppy=false,n=3,r=QUORUM,w=QUORUM,max_pair_bytes=1"
        ));
        assert_eq!(place(&nodes), "");
        // The namespace was created at run time, so the new server learns it from the members.
        namespaces.namespaces = std::mem::take(&mut namespaces.configured);
        assert!(command(&nodes, &namespaces, None).ends_with("--listen-peer 127.0.0.1:9004"));
        nodes.nodes[1].zone = "host:db2".to_owned();
        assert_eq!(place(&nodes), "");
        nodes.nodes[1].zone = "b".to_owned();
        assert_eq!(place(&nodes), " --zone ZONE");
        nodes.nodes[1].addresses.peer = "db2:8379".to_owned();
        let elsewhere = command(&nodes, &namespaces, None);
        assert!(elsewhere.contains("--listen-peer 0.0.0.0:8379 --advertise"), "{elsewhere}");
    }
}
