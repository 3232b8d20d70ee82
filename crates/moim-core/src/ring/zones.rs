//! The zones of servers whose configuration names none.
//!
//! Such a server gets the zone of its host when it enters the cluster, so that servers behind one
//! address hold different keys. The zone then stays, even if the address changes. A shared machine id
//! would be wrong here: servers behind one address would keep a single copy of each key.

use std::net::IpAddr;

/// The zone in the configuration of a server that names none.
pub const UNNAMED_ZONE: &str = "default";

/// The beginning of a zone that stands for a host.
const HOST_PREFIX: &str = "host:";

/// Returns the host of a `host:port` address. Returns `None` for loopback, which only a cluster on one machine uses.
pub fn host_of(address: &str) -> Option<&str> {
    let (host, _port) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback());
    (!is_loopback).then_some(host)
}

/// Returns the zone that stands for a host.
pub fn host_zone(host: &str) -> String {
    format!("{HOST_PREFIX}{host}")
}

/// Returns the zone that a server's configuration had when the server got this zone.
pub fn configured_zone(zone: &str) -> &str {
    if zone.starts_with(HOST_PREFIX) { UNNAMED_ZONE } else { zone }
}
