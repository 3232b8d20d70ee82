//! `moim server`: turns flags into overrides of the configuration, and runs the server.

use std::path::PathBuf;

use moim_runtime::config::{Config, Overrides, process_environment};
use moim_tools::Ended;
use moim_tools::ending::{Ending, Trouble};
use moim_tools::print;

/// `moim server`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Read this file instead of moim.toml.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The directory for this server's identity and data.
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// The number of nodes in this server, at most one for each core, or auto.
    #[arg(long, value_name = "K", env = "MOIM_SHARDS")]
    shards: Option<String>,
    /// Listen for Redis clients here.
    #[arg(long, value_name = "IP:PORT")]
    listen_redis: Option<String>,
    /// Listen for Redis Cluster clients here.
    #[arg(long, value_name = "IP:PORT")]
    listen_cluster: Option<String>,
    /// Listen for Memcached clients here. That port is off by default.
    #[arg(long, value_name = "IP:PORT")]
    listen_memcached: Option<String>,
    /// Listen for HTTP clients here: the API, metrics and the dashboard.
    #[arg(long, value_name = "IP:PORT")]
    listen_http: Option<String>,
    /// Listen for other nodes here.
    #[arg(long, value_name = "IP:PORT")]
    listen_peer: Option<String>,
    /// Host name or address at which clients and other nodes reach this node.
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Found a cluster with the servers at these peer addresses, including this one. Use the same list on each.
    #[arg(long, value_name = "HOST:PORT,…", conflicts_with = "join")]
    found: Option<String>,
    /// Join the running cluster at one of these peer addresses, and adopt its cluster settings.
    #[arg(long, value_name = "HOST:PORT,…")]
    join: Option<String>,
    /// The data centre of this node.
    #[arg(long, value_name = "NAME")]
    dc: Option<String>,
    /// The rack or availability zone of this node. Replicas are spread over zones.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// The capacity of this node relative to the others when it founds or joins a cluster.
    #[arg(long, value_name = "N")]
    weight: Option<String>,
    /// Define a namespace, such as carts:conflict=siblings,sloppy=false. May be repeated. All founders need the same.
    #[arg(long, value_name = "NAME:KEY=VALUE,…")]
    namespace: Vec<String>,
    /// The storage engine: lsm stores data on disk, and memory loses it when the server stops.
    #[arg(long, value_name = "ENGINE")]
    engine: Option<String>,
    /// A file with the password that clients must send. It is also the secret between nodes, unless
    /// a separate one is configured.
    #[arg(long, value_name = "FILE")]
    password_file: Option<String>,
    /// Whether clients and other nodes use TLS: off, optional or required. The default is required if there is a
    /// certificate.
    #[arg(long, value_name = "MODE", num_args = 0..=1, default_missing_value = "required")]
    tls: Option<String>,
    /// A file with this server's TLS certificate and any intermediate certificates. The TLS files are reloaded when they
    /// change.
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,
    /// A file with the certificate's private key.
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    /// A file with the authorities that issue the certificates of other nodes and of clients.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
    /// Set any other key of the configuration, such as `node.durability=interval`. May be repeated.
    #[arg(long, value_name = "TABLE.KEY=VALUE")]
    set: Vec<String>,
    /// Print the complete configuration with comments, and exit.
    #[arg(long)]
    print_config: bool,
    /// Let HTTP cut this node off from its peers.
    #[arg(long, hide = true)]
    dev_faults: bool,
}

impl Arguments {
    pub(crate) fn run(self) -> Ended {
        let overrides = self.overrides()?;
        let config = process_environment()
            .and_then(|environment| Config::load(&overrides, environment))
            .map_err(|error| Trouble::usage(format!("configuration: {error}")))?;
        if self.print_config {
            for warning in config.warnings() {
                print::note(&format!("warning: {warning}"));
            }
            print::raw(config.print().as_bytes())?;
            return Ok(Ending::Done);
        }
        let ended = moim_server::start(config).and_then(|server| {
            crate::systemd::start_notifying(server.addresses().http);
            moim_server::run(server, overrides)
        });
        match ended {
            Ok(()) => Ok(Ending::Done),
            Err(error) => Err(Trouble::failed(error.to_string())),
        }
    }

    fn overrides(&self) -> Result<Overrides, Trouble> {
        let mut overrides = Overrides::new();
        if let Some(path) = &self.config {
            overrides.file(path);
        }
        let flags = [
            ("--data", "node.data_dir", &self.data),
            ("--shards", "node.shards", &self.shards),
            ("--listen-redis", "node.listen_redis", &self.listen_redis),
            ("--listen-cluster", "node.listen_cluster", &self.listen_cluster),
            ("--listen-memcached", "node.listen_memcached", &self.listen_memcached),
            ("--listen-http", "node.listen_http", &self.listen_http),
            ("--listen-peer", "node.listen_peer", &self.listen_peer),
            ("--advertise", "node.advertise_client", &self.advertise),
            ("--advertise", "node.advertise_peer", &self.advertise),
            ("--found", "node.found", &self.found),
            ("--join", "node.join", &self.join),
            ("--dc", "node.dc", &self.dc),
            ("--zone", "node.zone", &self.zone),
            ("--weight", "node.weight", &self.weight),
            ("--engine", "node.engine", &self.engine),
            ("--password-file", "node.password_file", &self.password_file),
            ("--tls", "node.tls", &self.tls),
            ("--tls-cert", "node.tls_cert_file", &self.tls_cert),
            ("--tls-key", "node.tls_key_file", &self.tls_key),
            ("--tls-ca", "node.tls_ca_file", &self.tls_ca),
        ];
        for (flag, key, value) in flags {
            if let Some(value) = value {
                overrides.set(flag, key, value);
            }
        }
        for setting in &self.set {
            let Some((key, value)) = setting.split_once('=') else {
                return Err(Trouble::usage(format!(
                    "--set {setting}: TABLE.KEY=VALUE is expected"
                )));
            };
            overrides.set("--set", key, value);
        }
        for namespace in &self.namespace {
            overrides.namespace(namespace);
        }
        if self.dev_faults {
            overrides.set("--dev-faults", "node.experiments", "true");
        }
        Ok(overrides)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn load(line: &str) -> Result<Config, String> {
        let words = std::iter::once("server").chain(line.split(' '));
        let arguments = Line::try_parse_from(words).map_err(|error| error.to_string())?.arguments;
        let overrides = arguments.overrides().map_err(|trouble| trouble.to_string())?;
        Config::load(&overrides, []).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_reach_the_configuration() {
        let config = load(
            "--data d --listen-http 127.0.0.1:1 --listen-redis 127.0.0.1:2 --listen-cluster 127.0.0.1:30 \
             --listen-peer 127.0.0.1:40 --advertise h --found a:1,b:2 --dc D --zone Z --weight 7 --engine memory \
             --namespace carts:conflict=siblings,sloppy=false --set node.operations_max=5 --shards 2 --dev-faults",
        )
        .unwrap();
        let node = &config.node;
        assert_eq!(node.data_dir.to_str(), Some("d"));
        let ports = [node.listen_http, node.listen_redis, node.listen_cluster, node.listen_peer];
        assert_eq!(ports.map(|address| address.port()), [1, 2, 30, 40]);
        assert_eq!((node.advertise_client.as_str(), node.advertise_peer.as_str()), ("h", "h"));
        assert_eq!(node.found, ["a:1", "b:2"]);
        assert_eq!((node.shards, node.founding_members()), (2, 4));
        assert_eq!((node.dc.as_str(), node.zone.as_str(), node.weight), ("D", "Z", 7));
        assert_eq!((node.operations_max, node.experiments), (5, true));
        assert_eq!(config.cluster.namespaces[0].name, "carts");
    }

    #[test]
    fn mistakes_name_the_flag() {
        assert!(load("--weight heavy").unwrap_err().contains("--weight"));
        assert!(load("--set node.cache=1").unwrap_err().contains("nearest"));
        assert!(load("--set nonsense").unwrap_err().contains("TABLE.KEY=VALUE"));
        assert!(load("--found a:1 --join b:2").unwrap_err().contains("cannot be used with"));
        assert!(load("--namespace carts:conflict=crdt").unwrap_err().contains("--namespace"));
    }
}
