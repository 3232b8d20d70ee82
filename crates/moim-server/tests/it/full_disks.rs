//! Tests with a limit of 0 % on the disk's usage. Any disk exceeds it, but no operator can set it.

use std::net::SocketAddr;
use std::path::Path;

use moim_e2e::http::{self, Response};
use moim_runtime::config::Config;

use crate::{call, config, found, until};

fn with_limit(home: &Path, percent: u8) -> Config {
    let mut config = config(home);
    config.add_namespace("carts:conflict=siblings").unwrap();
    config.node.options.disk_used_percent_max = percent;
    config
}

fn put(address: SocketAddr, path: &str) -> Response {
    http::request(address, "PUT", path, &[], b"v").unwrap()
}

/// The other servers store the values.
#[test]
fn a_server_with_a_full_disk_still_reads_deletes_and_coordinates() {
    let root = tempfile::tempdir().unwrap();
    let limits = [("1", 0), ("2", 100), ("3", 100)];
    let servers = found(limits.map(|(name, limit)| with_limit(&root.path().join(name), limit)));
    let [full, other, _] = servers.each_ref().map(|(server, _)| server.addresses().http);
    let metric = |name| http::metric_sum(&call(full, "GET", "/metrics").text(), name).unwrap();
    until("the disk is low", || metric("moim_disk_low") > 0.5);
    assert_eq!(put(full, "/v1/kv/0/k").status, 204);
    assert_eq!(call(full, "GET", "/v1/kv/0/k").text(), "v");
    let all = put(other, "/v1/kv/0/k?w=ALL");
    assert!(all.status == 507 && all.text().contains("its disk is full"), "{all:?}");
    assert_eq!(put(full, "/v1/kv/carts/c").status, 204);
    assert_eq!(call(full, "DELETE", "/v1/kv/0/k?w=ALL").status, 204);
    assert!(metric("moim_disk_full_refused_total") > 0.5);
}

#[test]
fn a_single_server_with_a_full_disk_rejects_values_and_names_the_setting() {
    let home = tempfile::tempdir().unwrap();
    let [(server, _)] = found([with_limit(home.path(), 0)]);
    let full = server.addresses().http;
    until("a write is rejected", || put(full, "/v1/kv/0/k").status == 507);
    let siblings = put(full, "/v1/kv/carts/c");
    assert_eq!(siblings.status, 507, "{siblings:?}");
    assert!(siblings.text().contains("node.disk_used_percent_max"), "{siblings:?}");
    assert_ne!(call(full, "GET", "/v1/kv/0/k").status, 507);
    assert_eq!(call(full, "DELETE", "/v1/kv/0/k").status, 204);
}
