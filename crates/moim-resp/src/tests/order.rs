//! Pipelined commands must give the same results as commands that are sent one by one.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::harness::{Client, Ports, on_loop};
use super::staged::StagedNode;
use crate::RespSettings;

/// Generates commands on a few keys, so that they often conflict.
fn command() -> impl Strategy<Value = String> {
    let key = || prop::sample::select(vec!["a", "b", "{a}c", "{a}d"]);
    prop_oneof![
        (key(), 0..9_u8).prop_map(|(key, value)| format!("SET {key} {value}")),
        key().prop_map(|key| format!("GET {key}")),
        key().prop_map(|key| format!("INCR {key}")),
        key().prop_map(|key| format!("APPEND {key} 1")),
        key().prop_map(|key| format!("DEL {key}")),
        key().prop_map(|key| format!("GETDEL {key}")),
        key().prop_map(|key| format!("STRLEN {key}")),
        (key(), key()).prop_map(|(a, b)| format!("MGET {a} {b}")),
        (key(), key()).prop_map(|(a, b)| format!("MSET {a} 1 {b} 2")),
        (key(), key()).prop_map(|(a, b)| format!("MSETNX {a} 3 {b} 4")),
        (key(), key()).prop_map(|(a, b)| format!("RENAME {a} {b}")),
        (key(), key()).prop_map(|(a, b)| format!("EXISTS {a} {b}")),
        (key(), key()).prop_map(|(a, b)| format!("DEL {a} {b}")),
        key().prop_map(|key| format!("SET {key} 7 NX GET")),
        key().prop_map(|key| format!("EVAL 'return redis.call(\"incr\", KEYS[1])' 1 {key}")),
        Just("MULTI".to_owned()),
        Just("EXEC".to_owned()),
        Just("SELECT 1".to_owned()),
        Just("SELECT 0".to_owned()),
        Just("PING".to_owned()),
        Just("DBSIZE".to_owned()),
    ]
}

async fn one_by_one(ports: &Ports, commands: &[&str]) -> Vec<String> {
    let mut client = Client::connect(ports.plain).await;
    let mut replies = Vec::new();
    for command in commands {
        replies.append(&mut client.ask(&[command]).await);
    }
    replies
}

async fn at_once(ports: &Ports, commands: &[&str]) -> Vec<String> {
    Client::connect(ports.plain).await.ask(commands).await
}

#[test]
fn a_pipeline_equals_its_commands_one_by_one() {
    let mut runner = TestRunner::new(Config { cases: 150, ..Config::default() });
    let commands = prop::collection::vec(command(), 1..40);
    let small = prop_oneof![Just(1_000_usize), 1..5_usize];
    runner
        .run(&(commands, small), |(commands, pipeline_max)| {
            let settings = RespSettings { pipeline_max, ..RespSettings::default() };
            let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
            let staged = || Ports::of_staged_anew(settings.clone());
            let expected = on_loop(async { one_by_one(&staged().await, &commands).await });
            let answered = on_loop(async { at_once(&staged().await, &commands).await });
            prop_assert_eq!(&answered, &expected, "over a staged node");
            let real = || Ports::of_node(settings.clone());
            let answered = on_loop(async { at_once(&real().await, &commands).await });
            prop_assert_eq!(&answered, &expected, "over a plain node");
            Ok(())
        })
        .unwrap();
}

#[test]
fn pipelined_programs_of_one_slot_share_one_step() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut client = Client::connect(ports.plain).await;
        let before = ports.server.node.stats().checked_steps;
        assert_eq!(client.ask(&["LPUSH list a", "RPOP list"]).await, [":1", "\"a\""]);
        assert_eq!(ports.server.node.stats().checked_steps - before, 1);
    });
}

#[test]
fn a_pipeline_has_one_request_in_progress() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        at_once(&ports, &["HSET data f 1", "SET ready 1", "GET other"]).await;
        assert_eq!(staged.most_in_progress.get(), 1);
        at_once(&ports, &["SET a 1", "HGET data f", "SET b 1"]).await;
        assert_eq!(staged.most_in_progress.get(), 1);
        // One plain write needs no step.
        staged.programs_run.set(0);
        at_once(&ports, &["GET b", "SET a 1", "HGET data f"]).await;
        assert_eq!((staged.most_in_progress.get(), staged.programs_run.get()), (1, 0));
    });
}

#[test]
fn an_unavailable_key_does_not_fail_the_other_commands_of_its_run() {
    on_loop(async {
        let ports = Ports::of_staged_anew(RespSettings::default()).await;
        let replies = at_once(&ports, &["INCR !noquorum", "INCR a", "GET a"]).await;
        assert!(replies[0].starts_with("-LOADING NOQUORUM"), "{replies:?}");
        assert_eq!(replies[1..], [":1", "\"1\""]);
        // After a timeout, the commands may have run.
        let replies = at_once(&ports, &["INCR !timeout", "INCR a"]).await;
        assert!(replies.iter().all(|reply| reply.starts_with("-TIMEOUT")), "{replies:?}");
    });
}

#[test]
fn a_scan_returns_every_key_at_any_page_size() {
    let output_bytes_max = RespSettings::default().output_bytes_max;
    let cases = ["1", "7", "100", "5000"].map(|count| (count, output_bytes_max));
    // In the last case, one page with all keys would exceed the connection's output limit.
    for (count, output_bytes_max) in cases.into_iter().chain([("1000000000", 16_000)]) {
        on_loop(async {
            let settings = RespSettings { output_bytes_max, ..RespSettings::default() };
            let ports = Ports::of_node(settings).await;
            let mut client = Client::connect(ports.plain).await;
            for begin in (0..2_000).step_by(100) {
                let pairs: Vec<_> = (begin..begin + 100).map(|n| format!("key:{n} {n}")).collect();
                assert_eq!(client.ask(&[&format!("MSET {}", pairs.join(" "))]).await, ["+OK"]);
            }
            // The scan must skip deleted keys without ending early.
            for begin in (0..1_000).step_by(100) {
                let keys: Vec<_> = (begin..begin + 100).map(|n| format!("key:{n}")).collect();
                assert_eq!(client.ask(&[&format!("DEL {}", keys.join(" "))]).await, [":100"]);
            }
            let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
            loop {
                let page = client.ask(&[&format!("SCAN {cursor} COUNT {count}")]).await.concat();
                let (next, rest) = page.trim_start_matches("[\"").split_once('"').unwrap();
                keys.extend(
                    rest.split('"').filter(|key| key.starts_with("key:")).map(str::to_owned),
                );
                next.clone_into(&mut cursor);
                if next == "0" {
                    break;
                }
            }
            keys.sort_by_key(|key| key[4..].parse::<u32>().unwrap());
            let expected: Vec<String> = (1_000..2_000).map(|n| format!("key:{n}")).collect();
            assert!(keys == expected, "COUNT {count}: {} keys", keys.len());
            assert_eq!(client.ask(&["DBSIZE"]).await, [":1000"]);
            assert!(client.ask(&["RANDOMKEY"]).await[0].starts_with("\"key:1"));
            assert_eq!(client.ask(&["FLUSHDB", "RANDOMKEY"]).await, ["+OK", "nil"]);
        });
    }
}

/// The node may restamp the earlier of two concurrent writes, which then overwrites the later one.
#[test]
fn a_plain_write_waits_for_the_earlier_write_of_its_key() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        let replies = at_once(&ports, &["SET k 1", "SET k 2", "SET k 3", "GET k"]).await;
        assert_eq!(replies, ["+OK", "+OK", "+OK", "\"3\""]);
        assert_eq!(staged.most_in_progress.get(), 1);
    });
}

/// Of two concurrent reads, the earlier one may find the newer value.
#[test]
fn reads_of_one_key_share_one_request() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        let replies = at_once(&ports, &["GET k", "GET k", "STRLEN k", "TTL k"]).await;
        assert_eq!(replies, ["nil", "nil", ":0", ":-2"]);
        assert_eq!((staged.most_in_progress.get(), staged.programs_run.get()), (1, 0));
        assert_eq!(*staged.answered.borrow(), ["k"]);
    });
}

#[test]
fn waiting_reads_of_a_large_collection_get_its_elements() {
    on_loop(async {
        let ports = Ports::of_staged_anew(RespSettings::default()).await;
        let commands = ["RPUSH k a «20000» z", "TYPE k", "LLEN k", "LINDEX k 0", "LINDEX k 2"];
        assert_eq!(at_once(&ports, &commands).await, [":3", "+list", ":3", "\"a\"", "\"z\""]);
        assert_eq!(at_once(&ports, &commands[1..]).await, ["+list", ":3", "\"a\"", "\"z\""]);
    });
}

#[test]
fn every_read_of_a_large_bitmap_returns_its_string() {
    on_loop(async {
        let staged = Ports::of_staged_anew(RespSettings::default()).await;
        let plain = Ports::of_node(RespSettings::default()).await;
        for (ports, choice) in
            [(&staged, "SELECT 0"), (&staged, "SELECT 14"), (&plain, "MOIM.LEVEL READ ONE")]
        {
            one_by_one(ports, &[choice, "SET k «20000»", "SETBIT k 159999 1"]).await;
            let value = format!("\"{}y\"", "x".repeat(19_999));
            for read in
                ["GET k", "MGET k", "MGET k {k}2", "MGET k other", "GETRANGE k 0 -1", "MOIM.GET k"]
            {
                for reply in &at_once(ports, &[choice, read, read, read]).await[1..] {
                    assert!(reply.contains(&value), "{choice}, {read}: {reply:.80}");
                }
            }
        }
    });
}

#[test]
fn calls_of_a_script_keep_their_order_on_keys_that_they_do_not_name() {
    const APPEND: &str = "EVAL 'return redis.call(\"append\", \"log\", \"x\")'";
    on_loop(async {
        let ports = Ports::of_staged_anew(RespSettings::default()).await;
        at_once(&ports, &[&format!("{APPEND} 0")]).await;
        for keys in [["1 a", "1 a", "1 b", "1 c"], ["1 a", "1 log", "2 b c", "1 log"]] {
            at_once(&ports, &["DEL log"]).await;
            let calls = keys.map(|keys| format!("{APPEND} {keys}"));
            let replies = at_once(&ports, &calls.each_ref().map(String::as_str)).await;
            assert_eq!(replies, [":1", ":2", ":3", ":4"], "{keys:?}");
        }
    });
}
