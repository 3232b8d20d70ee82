//! Tests of a healthy cluster, and of a cluster with one node down.

use std::io::Write as _;
use std::net::TcpStream;

use crate::cluster::{Cluster, until};

#[test]
fn a_node_alone_serves() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.get(0, "k"), None);
    cluster.put(0, "k", "v");
    assert_eq!(cluster.get(0, "k").as_deref(), Some("v"));
}

#[test]
fn every_node_serves_every_key() {
    let cluster = Cluster::start(3);
    for key in 0..30 {
        cluster.put(key % 3, &format!("k{key}"), &format!("v{key}"));
    }
    for key in 0..30 {
        assert_eq!(cluster.get((key + 1) % 3, &format!("k{key}")), Some(format!("v{key}")));
    }
}

/// Checks the naming rules of Prometheus and its linter:
/// <https://prometheus.io/docs/practices/naming/>.
#[test]
fn figures_are_named_as_prometheus_wants() {
    // These older names break the conventions. They remain, in addition to the correct names.
    let first_names = ["moim_settled_lag_milliseconds", "moim_shed_per_mille"];
    let other_units = "milliseconds microseconds ms us minutes hours days mille percent kilobytes kib mib mb bits";
    let cluster = Cluster::start(1);
    let text = cluster.call(0, "GET", "/metrics", b"").text();
    let helps = text.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let helps: std::collections::BTreeMap<_, _> = helps.collect();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let mut count = 0;
    for (name, kind) in types {
        count += 1;
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
        let help = helps[name];
        assert!(help.len() > 8 && help.ends_with('.'), "{name}: {help}");
        let mut words = name.split('_');
        assert!(
            words.all(|word| word != kind
                && (first_names.contains(&name)
                    || !other_units.split(' ').any(|unit| unit == word))),
            "{name}"
        );
        let is_plain =
            |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_';
        assert!(name.chars().all(is_plain), "{name}");
        assert!(!["_count", "_sum", "_bucket"].iter().any(|end| name.ends_with(end)), "{name}");
    }
    assert!(count > 100 && helps.contains_key("moim_redis_connections"), "all parts have theirs");
    for name in ["moim_settled_lag_seconds", "moim_shed_ratio"].into_iter().chain(first_names) {
        assert!(helps.contains_key(name), "{name}");
    }
}

#[test]
fn siblings_are_kept_and_resolved_with_their_context() {
    let cluster = Cluster::start(3);
    let path = "/v1/kv/carts/alice";
    for (node, value) in [(0, "milk"), (1, "bread")] {
        assert_eq!(cluster.call(node, "PUT", path, value.as_bytes()).status, 204);
    }
    let both = cluster.call(2, "GET", path, b"");
    assert_eq!(both.status, 300, "{both:?}");
    let context = both.header("x-moim-context").unwrap().to_owned();
    let head = format!("PUT {path} HTTP/1.1\r\nX-Moim-Context: {context}\r\n");
    let resolved =
        crate::http::call_with(cluster.addresses(1).http, &head, b"milk and bread").unwrap();
    assert_eq!(resolved.status, 204, "{resolved:?}");
    let one = cluster.call(0, "GET", path, b"");
    assert_eq!((one.status, one.text().as_str()), (200, "milk and bread"));
}

#[test]
fn two_of_three_go_on_and_the_third_catches_up() {
    let mut cluster = Cluster::start(3);
    cluster.put(0, "before", "1");
    cluster.kill(2);
    for number in 0..20 {
        cluster.put(number % 2, &format!("k{number}"), "while away");
        assert_eq!(
            cluster.get((number + 1) % 2, &format!("k{number}")).as_deref(),
            Some("while away")
        );
    }
    cluster.restart(2);
    cluster.until_ready(2);
    for number in 0..20 {
        assert_eq!(cluster.get(2, &format!("k{number}")).as_deref(), Some("while away"));
    }
    assert_eq!(cluster.get(2, "before").as_deref(), Some("1"));
}

#[test]
fn without_a_quorum_nothing_is_acknowledged() {
    let mut cluster = Cluster::start(3);
    cluster.put(0, "k", "v");
    cluster.kill(1);
    cluster.kill(2);
    until("the loss is seen", || cluster.call(0, "PUT", "/v1/kv/0/k", b"w").status == 503);
    assert_eq!(cluster.call(0, "GET", "/v1/kv/0/k", b"").status, 503);
    // A node with the memory engine restarts empty. Alone, it cannot know which writes it has
    // acknowledged.
    cluster.restart(1);
    assert_eq!(cluster.call(0, "PUT", "/v1/kv/0/k", b"x").status, 503);
    cluster.restart(2);
    until("there is a quorum again", || cluster.call(0, "PUT", "/v1/kv/0/k", b"x").status == 204);
    cluster.until_ready(1);
    assert_eq!(cluster.get(1, "k").as_deref(), Some("x"));
}

#[test]
fn three_servers_have_one_range_of_slots_each() {
    let cluster = Cluster::start(3);
    let table = |server| {
        let mut client = TcpStream::connect(cluster.addresses(server).cluster).unwrap();
        client.write_all(b"CLUSTER SLOTS\r\nQUIT\r\n").unwrap();
        std::io::read_to_string(client).unwrap()
    };
    until("all servers have the same small table", || {
        let first = table(0);
        first.starts_with("*3\r\n")
            && first.len() <= 2_000
            && table(1) == first
            && table(2) == first
    });
}
