//! Commands that take several requests, while another client writes the same keys. With wide steps only `MOVE` does.

use super::harness::{Client, Ports, on_loop};

/// Two clients of one node.
async fn two_clients() -> (Client, Client) {
    let ports = Ports::without_wide_steps().await;
    (Client::connect(ports.plain).await, Client::connect(ports.plain).await)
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

/// Sends a command after so many other requests, so that it meets each phase of a concurrent command.
async fn ask_after(client: &mut Client, requests: usize, command: &str) -> String {
    for _ in 0..requests {
        client.ask(&["GET unrelated"]).await;
    }
    client.ask(&[command]).await.concat()
}

#[test]
fn a_move_neither_loses_nor_repeats_concurrent_writes() {
    on_loop(async {
        let (mut one, mut other) = two_clients().await;
        for delay in 0..12 {
            one.ask(&["LPUSH list a b c", "SET string v EX 100"]).await;
            let (moved, _) = tokio::join!(
                one.ask(&["MOVE list 1"]),
                ask_after(&mut other, delay, "LPUSH list d")
            );
            assert_eq!(moved, [":1"], "{delay}");
            let (moved, persisted) = tokio::join!(
                one.ask(&["MOVE string 1"]),
                ask_after(&mut other, delay, "PERSIST string")
            );
            assert_eq!(moved, [":1"], "{delay}");
            let look = ["LLEN list", "TTL string", "DEL list string"];
            let left = one.ask(&[&look[..], &["SELECT 1"], &look, &["SELECT 0"]].concat()).await;
            assert_eq!(number(&left[0][1..]) + number(&left[4][1..]), 4, "{delay}: {left:?}");
            assert_eq!(left[5], if persisted == ":1" { ":-1" } else { ":100" }, "{delay}");
        }
    });
}

#[test]
fn competing_moves_leave_the_key_in_exactly_one_database() {
    on_loop(async {
        let (mut one, mut other) = two_clients().await;
        for (select, rival) in
            [("SELECT 0", "MOVE k 1"), ("SELECT 0", "MOVE k 2"), ("SELECT 1", "MOVE k 0")]
        {
            other.ask(&[select]).await;
            for delay in 0..24 {
                one.ask(&["SELECT 0", ["SET k v", "LPUSH k a b"][delay % 2]]).await;
                tokio::join!(one.ask(&["MOVE k 1"]), ask_after(&mut other, delay / 2, rival));
                let left = one.ask(&["DEL k", "SELECT 1", "DEL k", "SELECT 2", "DEL k"]).await;
                assert_eq!(
                    left.iter().filter(|it| *it == ":1").count(),
                    1,
                    "{rival}, {delay}: {left:?}"
                );
            }
        }
    });
}
