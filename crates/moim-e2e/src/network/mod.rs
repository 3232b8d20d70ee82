//! Network namespaces on a bridge, one for each server, so that single links can be cut.
//!
//! A cut is a routing rule in the receiver's namespace that drops the sender's packets. The sender
//! gets no error, as with a pulled cable. The test process reaches all servers through the bridge.
//! Addresses come from 198.18.0.0/15, which RFC 2544 reserves for network tests.

mod proxy;

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Context as _, Result};

pub use self::proxy::LinkQuality;
use self::proxy::Proxies;
use crate::cleanup::Cleanup;
use crate::ports::Addresses;
use crate::process::run;
use crate::wait::TIMEOUT;
use crate::{needs, step};

/// The last byte of the bridge's own address. Servers use their numbers.
const BRIDGE_HOST: u16 = 254;
/// Added to a server's number, this gives the last byte of its proxy's address.
const PROXY_HOST_OFFSET: u16 = 100;
const PEER_PORT: u16 = 8_379;

/// The links between the servers of a cluster.
pub struct Network {
    /// The prefix of all namespace and interface names.
    prefix: String,
    subnet: u8,
    servers: u16,
    proxies: Option<Proxies>,
}

impl Network {
    /// The cluster's reserved base port makes the names and the subnet unique on this machine.
    pub(crate) fn create(cleanup: &Cleanup, base_port: u16, servers: u16) -> Result<Self> {
        needs::root()?;
        let subnet = u8::try_from(base_port / 20 % 256)?;
        let network = Self { prefix: format!("moim{base_port}"), subnet, servers, proxies: None };
        needs::available("network namespaces (iproute2)", network.set_up(cleanup))?;
        Ok(network)
    }

    fn set_up(&self, cleanup: &Cleanup) -> Result<()> {
        let bridge = format!("{}br", self.prefix);
        ip(&format!("link add {bridge} type bridge"))?;
        cleanup.defer(&format!("ip link del {bridge}"))?;
        ip(&format!("link set {bridge} up"))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.host(BRIDGE_HOST)))?;
        for server in 1..=self.servers {
            let (namespace, veth) = (self.namespace(server), format!("{}v{server}", self.prefix));
            ip(&format!("addr add {}/24 dev {bridge}", self.host(PROXY_HOST_OFFSET + server)))?;
            ip(&format!("netns add {namespace}"))?;
            cleanup.defer(&format!("ip link del {veth}; ip netns del {namespace}"))?;
            ip(&format!("link add {veth} type veth peer name eth0 netns {namespace}"))?;
            ip(&format!("link set {veth} master {bridge} up"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            ip(&format!("-n {namespace} link set eth0 up"))?;
            ip(&format!("-n {namespace} addr add {}/24 dev eth0", self.host(server)))?;
            // The rule for local addresses normally comes first. Cuts must come before it.
            ip(&format!("-n {namespace} rule add pref 1000 lookup local"))?;
            ip(&format!("-n {namespace} rule del pref 0"))?;
        }
        Ok(())
    }

    /// Starts a proxy for each server's peer port, and returns the proxies' addresses.
    pub(crate) fn start_proxies(&mut self) -> Result<Vec<SocketAddr>> {
        let proxy = |server| SocketAddr::from((self.host(PROXY_HOST_OFFSET + server), PEER_PORT));
        let listeners: Vec<_> = (1..=self.servers).map(proxy).collect();
        let targets: Vec<_> = (1..=self.servers).map(|it| self.addresses(it).peer).collect();
        self.proxies = Some(Proxies::start(&listeners, targets)?);
        Ok(listeners)
    }

    /// Drops everything that `from` sends to `to`.
    pub fn cut_one_way(&self, from: u16, to: u16) -> Result<()> {
        step!("drop packets from server {from} to server {to}");
        let (namespace, sender) = (self.namespace(to), self.host(from));
        ip(&format!("-n {namespace} rule add pref {from} from {sender} blackhole")).map(drop)
    }

    /// Ends a cut of [`Self::cut_one_way`].
    pub fn heal_one_way(&self, from: u16, to: u16) -> Result<()> {
        step!("pass packets from server {from} to server {to}");
        ip(&format!("-n {} rule del pref {from}", self.namespace(to))).map(drop)
    }

    /// Drops all traffic between two groups of servers.
    pub fn cut(&self, one: &[u16], other: &[u16]) -> Result<()> {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut_one_way(a, b)?;
            self.cut_one_way(b, a)?;
        }
        Ok(())
    }

    /// Ends all cuts.
    pub fn heal(&self) -> Result<()> {
        step!("restore all links");
        for namespace in (1..=self.servers).map(|server| self.namespace(server)) {
            let rules = ip(&format!("-n {namespace} rule list"))?;
            for rule in rules.lines().filter(|rule| rule.contains("blackhole")) {
                let (priority, _) = rule.split_once(':').context("a rule has no priority")?;
                ip(&format!("-n {namespace} rule del pref {priority}"))?;
            }
        }
        Ok(())
    }

    /// Sets the quality of every link, given its sender and receiver. The cluster needs proxies.
    pub fn set_quality(&self, quality: impl Fn(u16, u16) -> LinkQuality) {
        let proxies = self.proxies.as_ref().expect("the cluster was created with proxies");
        for from in 1..=self.servers {
            for to in 1..=self.servers {
                proxies.set((from, to), quality(from, to));
            }
        }
    }

    pub(crate) fn addresses(&self, server: u16) -> Addresses {
        let at = |port| SocketAddr::from((self.host(server), port));
        Addresses { redis: at(6_379), cluster: at(6_479), http: at(7_379), peer: at(PEER_PORT) }
    }

    /// The command that runs a program in a server's namespace.
    pub(crate) fn wrapper(&self, server: u16) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(server)].map(str::to_owned).to_vec()
    }

    fn namespace(&self, server: u16) -> String {
        format!("{}-{server}", self.prefix)
    }

    fn host(&self, last: u16) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, u8::try_from(last).expect("server numbers are small"))
    }
}

fn ip(arguments: &str) -> Result<String> {
    Ok(run(Command::new("ip").args(arguments.split(' ')), TIMEOUT)?.successful()?.stdout)
}
