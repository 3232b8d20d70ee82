//! Commands that take several requests, while another client writes the same keys. Only a `siblings` namespace has them.

use super::harness::{Client, Ports, on_loop};
use crate::RespSettings;

/// Two clients of the namespace `carts`.
async fn two_clients() -> (Client, Client) {
    let ports = Ports::of_staged_anew(RespSettings::default()).await;
    let mut clients = (Client::connect(ports.plain).await, Client::connect(ports.plain).await);
    clients.0.ask(&["SELECT carts"]).await;
    clients.1.ask(&["SELECT carts"]).await;
    clients
}

fn number(answer: &str) -> usize {
    answer.trim_matches('"').parse().unwrap_or(0)
}

#[test]
fn a_rename_keeps_concurrent_writes() {
    for (rename, done) in [(["RENAME old new"], "+OK"), (["RENAMENX old new"], ":1")] {
        on_loop(async {
            let (mut one, mut other) = two_clients().await;
            for count in 1..20 {
                one.ask(&["DEL new", "SET old 0"]).await;
                let increments = vec!["INCR old"; count];
                let (renamed, _) = tokio::join!(one.ask(&rename), other.ask(&increments));
                assert_eq!(renamed, [done]);
                // Writes after the rename have created the key again.
                let left = one.ask(&["GET old", "GET new"]).await;
                assert_eq!(number(&left[0]) + number(&left[1]), count, "{rename:?}: {left:?}");
            }
        });
    }
}

#[test]
fn a_rename_takes_the_latest_expiry_along() {
    on_loop(async {
        let (mut one, mut other) = two_clients().await;
        one.ask(&["SET old 0 EX 10"]).await;
        let (renamed, _) = tokio::join!(one.ask(&["RENAME old new"]), other.ask(&["PERSIST old"]));
        assert_eq!(renamed, ["+OK"]);
        assert_eq!(one.ask(&["TTL new"]).await, [":-1"]);
    });
}

#[test]
fn a_rename_of_a_key_that_keeps_changing_fails_and_leaves_the_key() {
    let plain = (["RENAME old new"], "an earlier value", ":1");
    let unless_taken = (["RENAMENX old new"], "no value", ":0");
    for (rename, left, there) in [plain, unless_taken] {
        on_loop(async {
            let (mut one, mut other) = two_clients().await;
            one.ask(&["SET old 0"]).await;
            let increments = vec!["INCR old"; 500];
            let (renamed, _) = tokio::join!(one.ask(&rename), other.ask(&increments));
            assert!(renamed[0].starts_with("-ERR other clients wrote the key"), "{renamed:?}");
            assert!(renamed[0].contains(left), "{renamed:?}");
            assert_eq!(one.ask(&["GET old"]).await, ["\"500\""]);
            assert_eq!(one.ask(&["EXISTS new"]).await, [there]);
        });
    }
}

#[test]
fn of_two_that_set_missing_keys_one_does() {
    on_loop(async {
        let (mut one, mut other) = two_clients().await;
        for _ in 0..20 {
            one.ask(&["DEL a b c"]).await;
            let (first, second) =
                tokio::join!(one.ask(&["MSETNX a 1 b 1"]), other.ask(&["MSETNX c 2 a 2"]));
            let done = [first, second].concat();
            assert_eq!(done.iter().filter(|answer| *answer == ":1").count(), 1, "{done:?}");
        }
    });
}
