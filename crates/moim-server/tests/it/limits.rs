//! Tests of size limits that differ between nodes, as they do while an operator changes them one node at a time.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::cluster::Cluster;

/// Enough keys for each node to serialise some.
const KEYS: usize = 12;

/// Returns a node's reply to a Redis command.
fn ask(cluster: &Cluster, node: usize, command: &str) -> String {
    let mut stream = TcpStream::connect(cluster.addresses(node).redis).unwrap();
    stream.write_all(format!("{command}\r\nQUIT\r\n").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.strip_suffix("+OK\r\n").unwrap_or(&text).to_owned()
}

#[test]
fn a_limit_is_raised_node_by_node() {
    let old_limit = 10_240;
    let mut cluster = Cluster::start_with(3, |node, config| {
        config.cluster.max_pair_bytes = if node == 0 { 0 } else { old_limit };
    });
    let (large, reply) = ("x".repeat(20_000), format!("$20000\r\n{}\r\n", "x".repeat(20_000)));
    for key in 0..KEYS {
        // The coordinator accepts a value that the client's node has admitted, and commands that
        // leave the value unchanged.
        assert_eq!(ask(&cluster, 0, &format!("SET k{key} {large} NX")), "+OK\r\n");
        assert_eq!(ask(&cluster, 1, &format!("EXPIRE k{key} 1000")), ":1\r\n");
        assert_eq!(ask(&cluster, 2, &format!("GET k{key}")), reply);
        assert_eq!(ask(&cluster, 0, &format!("APPEND k{key} y")), ":20001\r\n");
        let refused = ask(&cluster, 1, &format!("APPEND k{key} {}", "y".repeat(10_240)));
        assert!(refused.starts_with("-TOOLARGE "), "{refused}");
    }
    let refused = ask(&cluster, 1, &format!("SET k {large}"));
    let remedy = "moim namespace set 0 max_pair_bytes=20480";
    assert!(refused.contains(remedy), "{refused}");
    for node in [1, 2] {
        cluster.stop(node);
        cluster.adjust(node, |config| config.add_namespace("0:max_pair_bytes=20480").unwrap());
        cluster.restart(node);
        cluster.until_ready(node);
        assert_eq!(ask(&cluster, node, &format!("SET k {large}")), "+OK\r\n");
    }
}
