//! Redirections on the cluster port after the slot table has changed. Of the staged node's three nodes, this one leads the key `b`
//! and node 3 leads the key `a`. Whole conversations are in `tests/resp/cluster.txt`.

use std::rc::Rc;

use moim_protocol::status::PeerState;

use super::harness::{Client, Ports, on_loop};
use super::staged::StagedNode;
use crate::RespSettings;
use crate::node::ServerHost as _;
use crate::redirect::SLOTS_PER_CHANGE;

const MOVED: &str = "-MOVED 15495 127.0.0.1:7103";

/// The replies to reads of many keys that are redirections.
async fn redirections(client: &mut Client) -> Vec<String> {
    let requests: Vec<String> = (0..100).map(|number| format!("GET {number}")).collect();
    let requests: Vec<&str> = requests.iter().map(String::as_str).collect();
    let mut answers = client.ask(&requests).await;
    answers.retain(|answer| answer.starts_with("-MOVED "));
    answers
}

/// A node, and a cluster client that connected before the ring changed.
async fn after_a_change() -> (Rc<StagedNode>, Ports, Client) {
    let staged = StagedNode::start().await;
    let ports = Ports::of_staged(&staged, RespSettings::default()).await;
    let mut client = Client::connect(ports.cluster).await;
    assert_eq!(client.ask(&["GET a"]).await, ["nil"]);
    staged.set_ring_version(2);
    (staged, ports, client)
}

#[test]
fn older_connections_are_redirected_when_a_node_is_back() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        let turn = |state| {
            staged.set_peer(3, state);
            ports.server.look_at_peers();
        };
        turn(PeerState::Up);
        let mut old = Client::connect(ports.cluster).await;
        assert!(redirections(&mut old).await.is_empty());
        turn(PeerState::Unreachable);
        assert!(redirections(&mut old).await.is_empty(), "clients notice a lost node themselves");
        let mut new = Client::connect(ports.cluster).await;
        assert!(redirections(&mut new).await.is_empty(), "it began with this table");
        turn(PeerState::Up);
        for client in [&mut old, &mut new] {
            let first = redirections(client).await;
            assert!(first.len() >= 5, "redis-py reloads its table after five");
            assert_eq!(first.len(), SLOTS_PER_CHANGE);
            assert_eq!(redirections(client).await, first, "the same slots stay redirected");
        }
        let mut plain = Client::connect(ports.plain).await;
        turn(PeerState::Unreachable);
        turn(PeerState::Up);
        assert!(redirections(&mut plain).await.is_empty(), "the plain port never redirects");
    });
}

#[test]
fn no_command_with_keys_is_executed_for_a_redirected_slot() {
    on_loop(async {
        let (_staged, _ports, mut client) = after_a_change().await;
        assert_eq!(client.ask(&["GET a"]).await, [MOVED]);
        // A shard channel has the position of a key, but is none.
        assert_eq!(client.ask(&["SPUBLISH a m"]).await, [":0"]);
        let with_keys = crate::command::all().filter(|command| command.keys.0 != 0);
        for command in with_keys.filter(|command| !command.has(moim_commands::Flag::PUBSUB)) {
            let mut words: Vec<&str> = command.name.split('|').collect();
            words.resize(usize::from(command.arity.unsigned_abs()), "{a}x");
            assert_eq!(client.ask(&[&words.join(" ")]).await, [MOVED], "{}", command.name);
        }
        for name in ["EVAL", "EVALSHA", "EVAL_RO", "EVALSHA_RO"] {
            assert_eq!(client.ask(&[&format!("{name} x 2 a {{a}}x b")]).await, [MOVED], "{name}");
        }
    });
}

#[test]
fn a_change_in_the_middle_of_a_pipeline_waits_for_its_end() {
    on_loop(async {
        let (staged, _ports, mut client) = after_a_change().await;
        // The incomplete second command keeps the pipeline open while the table changes.
        assert_eq!(client.say(b"SET a old\r\nSET a", 1).await, [MOVED]);
        staged.set_peer(3, PeerState::Unreachable);
        staged.set_peer(2, PeerState::Unreachable);
        assert_eq!(client.say(b" new\r\n", 1).await, [MOVED]);

        assert_eq!(client.say(b"INCR a\r\nINCR", 1).await, [":1"]);
        staged.set_peer(3, PeerState::Up);
        staged.set_ring_version(3);
        assert_eq!(client.say(b" a\r\n", 1).await, [":2"], "a client may repeat both");
        assert_eq!(client.ask(&["INCR a"]).await, [MOVED]);
    });
}

#[test]
fn a_slot_that_this_node_has_led_since_is_not_sent_back_to_a_node_with_an_older_ring() {
    on_loop(async {
        let (staged, ports, mut client) = after_a_change().await;
        assert_eq!(client.ask(&["GET c"]).await, ["-MOVED 7365 127.0.0.1:7102"]);
        for state in [PeerState::Unreachable, PeerState::Up] {
            staged.set_peer(2, state);
            staged.set_peer(3, state);
            ports.server.look_at_peers();
        }
        // Node 2 is silent, so it may not have the table that names it again.
        staged.set_peer(2, PeerState::Silent);
        assert_eq!(client.ask(&["GET c"]).await, ["nil"]);
    });
}

#[test]
fn the_sentinel_and_the_slot_table_drop_a_silent_node_together() {
    on_loop(async {
        let (staged, _ports, mut client) = after_a_change().await;
        for (state, nodes) in [(PeerState::Silent, 2), (PeerState::Up, 3)] {
            staged.set_peer(3, state);
            let replies = client.ask(&["SENTINEL CKQUORUM name", "CLUSTER SLOTS"]).await;
            assert_eq!(replies[0], format!("+OK {nodes} usable Sentinels"));
            assert_eq!(replies[1].contains(":7103 \""), nodes == 3);
        }
    });
}

#[test]
fn a_stopping_node_redirects_its_own_slots_only_after_its_peers_know() {
    on_loop(async {
        let (staged, ports, mut client) = after_a_change().await;
        staged.handle().shared().is_stop_announced.set(true);
        let tables = client.ask(&["CLUSTER SLOTS", "CLUSTER NODES"]).await;
        assert!(!tables[0].contains(":7101") && tables[1].contains("myself"));
        assert_eq!(client.say(b"INCR b\r\nINCR", 1).await, [":1"]);
        ports.server.announce_stop().await;
        assert_eq!(client.say(b" b\r\n", 1).await, [":2"], "a pipeline is not divided");
        assert_eq!(redirections(&mut client).await.len(), 100);
        assert_eq!(client.ask(&["DBSIZE"]).await, [":1"], "an older table still finds all keys");
        staged.set_peer(2, PeerState::Unreachable);
        staged.set_peer(3, PeerState::Unreachable);
        assert!(redirections(&mut client).await.is_empty());
    });
}

#[test]
fn a_stopping_node_serves_the_pipelines_of_libraries_that_cannot_follow() {
    on_loop(async {
        let (_staged, ports, mut client) = after_a_change().await;
        assert_eq!(client.ask(&["CLIENT SETINFO LIB-NAME ioredis"]).await, ["+OK"]);
        ports.server.announce_stop().await;
        assert_eq!(client.ask(&["PING", "INCR a"]).await, ["+PONG", ":1"]);
        assert_eq!(client.ask(&["INCR a"]).await, [MOVED]);
        assert_eq!(client.ask(&["INCR a", "INCR a"]).await, [MOVED; 2], "the order is kept");
    });
}

#[test]
fn subscribers_hear_of_each_failed_master_but_not_of_a_return() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        // Only the two peers can be masters.
        ports.server.announce_stop().await;
        let mut client = Client::connect(ports.plain).await;
        let master = client.ask(&["SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"]).await;
        let [first, second] = if master[0].contains("7002") { [2, 3] } else { [3, 2] };
        client.ask(&["SUBSCRIBE +sdown", "SUBSCRIBE +switch-master"]).await;
        for (from, to) in [(first, second), (second, first)] {
            for state in [PeerState::Unreachable, PeerState::Up] {
                staged.set_peer(from, state);
                ports.server.look_at_peers();
            }
            let messages = client.say(b"", 2).await;
            let old = format!("mymaster 127.0.0.1 700{from}");
            assert!(messages[0].contains(&format!("master {old}")), "{messages:?}");
            assert!(messages[1].contains(&format!("{old} 127.0.0.1 700{to}")), "{messages:?}");
            assert!(client.ask(&["PING"]).await[0].contains("pong"));
        }
    });
}

#[test]
fn the_slots_are_encoded_once_for_each_table() {
    on_loop(async {
        let (staged, ports, _client) = after_a_change().await;
        let slots = || ports.server.slot_table().unwrap().replies().slots().clone();
        staged.set_peer(3, PeerState::Up);
        let before = slots();
        assert!(before.decode().is_some());
        assert_eq!(before.as_bytes().as_ptr(), slots().as_bytes().as_ptr());
        staged.set_peer(3, PeerState::Unreachable);
        assert_ne!(before, slots());
    });
}

#[test]
fn a_script_reads_encoded_replies_in_its_own_protocol() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut client = Client::connect(ports.plain).await;
        for value in ["redis.call('command','docs')", "redis.call('cluster','shards')[1]"] {
            let is_map = format!("EVAL \"redis.setresp(3) return {value}.map and 1 or 0\" 0");
            assert_eq!(client.ask(&[&is_map]).await, [":1"], "{value}");
        }
    });
}
