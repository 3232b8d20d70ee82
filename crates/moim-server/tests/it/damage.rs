//! Tests with damaged, lost and full disks.

use std::fs;
use std::path::PathBuf;

use moim_runtime::config::EngineKind;
use moim_server::{Server, ServerError};

use crate::cluster::{Cluster, until};

fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, |_, config| config.node.engine = EngineKind::Lsm)
}

fn data(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.config(node).node.data_dir.join("data")
}

/// Overwrites the manifest, which lists the live tables.
fn damage_manifest(cluster: &Cluster, node: usize) {
    fs::write(data(cluster, node).join("tables/manifest"), [7; 8_192]).unwrap();
}

/// Returns the names of the directories that were set aside.
fn set_aside(cluster: &Cluster, node: usize) -> Vec<String> {
    let entries = fs::read_dir(&cluster.config(node).node.data_dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("data.corrupt-")).collect()
}

fn metric(cluster: &Cluster, node: usize, name: &str) -> f64 {
    let text = cluster.call(node, "GET", "/metrics", b"").text();
    let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

fn until_served(cluster: &Cluster, node: usize, key: &str) {
    cluster.until_ready(node);
    let path = format!("/v1/kv/0/{key}");
    until("it is let in", || cluster.call(node, "GET", &path, b"").status == 200);
}

#[test]
fn damage_found_at_the_start_is_set_aside() {
    let mut cluster = start(3);
    cluster.put(0, "k", "v");
    cluster.stop(2);
    damage_manifest(&cluster, 2);
    cluster.restart(2);
    until_served(&cluster, 2, "k");
    assert_eq!(cluster.get(2, "k").as_deref(), Some("v"));
    assert_eq!(set_aside(&cluster, 2).len(), 1, "kept for whoever wants to look at it");
    assert!((metric(&cluster, 2, "moim_storage_set_aside") - 1.0).abs() < 0.1);
    let status = cluster.call(2, "GET", "/v1/status", b"").text();
    assert!(!status.contains("\"set_aside_s\":[]"), "{status}");
}

#[test]
fn a_damaged_commit_log_is_set_aside_and_a_whole_one_is_replayed() {
    let mut cluster = start(3);
    cluster.put(0, "k", "v");
    cluster.stop(2);
    cluster.restart(2);
    until_served(&cluster, 2, "k");
    assert_eq!(set_aside(&cluster, 2).len(), 0);
    cluster.put(0, "k", "w");
    cluster.stop(2);
    fs::write(data(&cluster, 2).join("commit-log/control"), [7; 8_192]).unwrap();
    cluster.restart(2);
    until_served(&cluster, 2, "k");
    assert_eq!(cluster.get(2, "k").as_deref(), Some("w"));
    assert_eq!(set_aside(&cluster, 2).len(), 1);
}

#[test]
fn damage_found_while_serving_is_set_aside_without_a_restart() {
    let mut cluster = Cluster::start_with(3, |_, config| {
        config.node.engine = EngineKind::Lsm;
        config.node.log_rest_ms = 2_000;
        config.node.memtable_bytes = 1 << 20;
    });
    // The values span several blocks, so that reading one key does not cache the others.
    let value = |number: usize| format!("{number:_>2000}");
    for number in 0..100 {
        cluster.put(number % 3, &format!("k{number}"), &value(number));
    }
    // Idle data is flushed to tables. After a restart it exists only there.
    until("it is written out", || metric(&cluster, 2, "moim_storage_memtable_bytes") < 1e5);
    cluster.stop(2);
    cluster.restart(2);
    until_served(&cluster, 2, "k0");
    for table in fs::read_dir(data(&cluster, 2).join("tables")).unwrap() {
        let table = table.unwrap().path();
        if table.extension().is_none_or(|kind| kind != "table") {
            continue;
        }
        let mut bytes = fs::read(&table).unwrap();
        let half = bytes.len() / 2;
        bytes[..half].iter_mut().for_each(|byte| *byte ^= 0x55);
        // Overwrite the file in place, because the engine has it open.
        fs::write(&table, bytes).unwrap();
    }
    // Reads stay correct: this node reports a disk failure, and the others answer.
    for number in 0..100 {
        let reply = cluster.call(0, "GET", &format!("/v1/kv/0/k{number}?r=ALL"), b"");
        assert!(reply.status != 200 || reply.text() == value(number), "{reply:?}");
    }
    until("it is set aside", || set_aside(&cluster, 2).len() == 1);
    until_served(&cluster, 2, "k0");
    for number in 0..100 {
        let found = cluster.get(2, &format!("k{number}"));
        assert_eq!(found, Some(value(number)));
    }
}

#[test]
fn a_directory_that_is_lost_begins_empty_under_the_same_identity() {
    let mut cluster = start(3);
    cluster.put(0, "k", "v");
    let identity = || fs::read(cluster.config(2).node.data_dir.join("identity.toml")).unwrap();
    let before = identity();
    let data = cluster.config(2).node.data_dir.join("data");
    cluster.stop(2);
    fs::remove_dir_all(data).unwrap();
    cluster.restart(2);
    until_served(&cluster, 2, "k");
    assert_eq!(cluster.get(2, "k").as_deref(), Some("v"));
    let after = fs::read(cluster.config(2).node.data_dir.join("identity.toml")).unwrap();
    assert_eq!(after, before);
}

#[test]
fn a_node_without_others_leaves_its_data_in_place_if_the_record_is_lost() {
    let mut cluster = start(1);
    cluster.put(0, "k", "v");
    cluster.stop(0);
    fs::remove_dir_all(data(&cluster, 0).join("commit-log")).unwrap();
    let error = Server::open(cluster.config(0).clone()).unwrap_err();
    assert!(matches!(error, ServerError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("no other server to refill from"), "{error}");
    assert!(set_aside(&cluster, 0).is_empty());
}

#[test]
fn a_disk_that_damages_again_and_again_is_the_operators() {
    let mut cluster = start(3);
    cluster.put(0, "k", "v");
    for _ in 0..3 {
        cluster.stop(2);
        damage_manifest(&cluster, 2);
        cluster.restart(2);
        until_served(&cluster, 2, "k");
    }
    cluster.stop(2);
    damage_manifest(&cluster, 2);
    let error = Server::open(cluster.config(2).clone()).unwrap_err();
    assert!(matches!(error, ServerError::DamagedAgain { times: 3, .. }), "{error}");
    assert_eq!(set_aside(&cluster, 2).len(), 3);
}

/// One of three nodes has a low disk. The others store its values, and it still reads, deletes and
/// coordinates.
#[test]
fn above_the_limit_values_are_for_others() {
    let cluster = Cluster::start_with(3, |number, config| {
        config.node.engine = EngineKind::Lsm;
        if number == 0 {
            // Any disk exceeds this limit, even an almost empty one.
            config.node.options.disk_used_percent_max = 0;
        }
    });
    until("it is seen", || metric(&cluster, 0, "moim_disk_low") > 0.5);
    cluster.put(0, "k", "v");
    assert_eq!(cluster.get(0, "k").as_deref(), Some("v"));
    let all = cluster.call(1, "PUT", "/v1/kv/0/k?w=ALL", b"w");
    assert_eq!(all.status, 507, "{all:?}");
    assert!(all.text().contains("its disk is full"), "{all:?}");
    let siblings = cluster.call(0, "PUT", "/v1/kv/carts/c", b"apple");
    assert_eq!(siblings.status, 204, "{siblings:?}");
    assert_eq!(cluster.call(0, "DELETE", "/v1/kv/0/k?w=ALL", b"").status, 204);
    assert!(metric(&cluster, 0, "moim_disk_full_refused_total") > 0.5);
}

/// A single node has no peer that could take the values.
#[test]
fn above_the_limit_a_node_alone_refuses_values_with_words() {
    let cluster = Cluster::start_with(1, |_, config| {
        config.node.engine = EngineKind::Lsm;
        // Any disk exceeds this limit, even an almost empty one.
        config.node.options.disk_used_percent_max = 0;
    });
    until("it is refused", || cluster.call(0, "PUT", "/v1/kv/0/k", b"v").status == 507);
    let siblings = cluster.call(0, "PUT", "/v1/kv/carts/c", b"apple");
    assert_eq!(siblings.status, 507, "{siblings:?}");
    assert!(siblings.text().contains("node.disk_used_percent_max"), "{siblings:?}");
    assert_ne!(cluster.call(0, "GET", "/v1/kv/0/k", b"").status, 507);
    assert_eq!(cluster.call(0, "DELETE", "/v1/kv/0/k", b"").status, 204);
}
