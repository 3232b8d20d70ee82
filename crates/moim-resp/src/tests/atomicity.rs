//! Commands are atomic, and pipelines keep the order that locks depend on, while other clients compete.

use std::rc::Rc;

use moim_runtime::config::PipelineOrder;

use super::harness::{Client, Ports, on_loop};
use super::staged::StagedNode;
use crate::RespSettings;

/// Runs so many clients at once and returns what each of them returns.
async fn compete<T: 'static, F: Future<Output = T> + 'static>(
    ports: &Ports,
    clients: usize,
    work: impl Fn(Client, usize) -> F,
) -> Vec<T> {
    let mut tasks = Vec::new();
    for number in 0..clients {
        tasks.push(tokio::task::spawn_local(work(Client::connect(ports.plain).await, number)));
    }
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    results
}

async fn ask(ports: &Ports, commands: &[&str]) -> Vec<String> {
    Client::connect(ports.plain).await.ask(commands).await
}

fn number(answer: &str) -> u32 {
    answer.trim_matches('"').parse().unwrap_or(0)
}

#[test]
fn a_watched_stock_is_sold_once_whatever_else_the_transaction_does() {
    for commands in [
        &["SET stock @", "INCR sold"][..],
        &["INCR sold", "TIME", "SELECT 0", "MSET a 1 stock @", "DBSIZE"],
        &["SET next @", "RENAME next stock", "INCR sold"],
        &[
            "EVAL 'return redis.call(\"decr\", KEYS[1])' 1 stock",
            "INCR sold",
            "OBJECT IDLETIME stock",
        ],
    ] {
        on_loop(async {
            let ports = Ports::of_node(RespSettings::default()).await;
            ask(&ports, &["SET stock 30"]).await;
            compete(&ports, 6, async |mut client, _| {
                while let left @ 1.. = number(&client.ask(&["WATCH stock", "GET stock"]).await[1]) {
                    let lines =
                        commands.iter().map(|line| line.replace('@', &(left - 1).to_string()));
                    let lines: Vec<String> = lines.collect();
                    let queued = lines.iter().map(String::as_str);
                    client
                        .ask(
                            &["MULTI"]
                                .into_iter()
                                .chain(queued)
                                .chain(["EXEC"])
                                .collect::<Vec<_>>(),
                        )
                        .await;
                }
            })
            .await;
            assert_eq!(ask(&ports, &["GET sold"]).await, ["\"30\""], "{commands:?}");
            assert_eq!(ports.server.stats().watches_across_slots, 0, "{commands:?}");
        });
    }
}

#[test]
fn with_siblings_watches_across_slots_still_abort_and_are_counted() {
    on_loop(async {
        let ports = Ports::of_staged_anew(RespSettings::default()).await;
        let replies =
            ask(&ports, &["SELECT carts", "WATCH a b", "SET b 1", "MULTI", "SET a 1", "EXEC"])
                .await;
        assert_eq!(replies[5], "nil*");
        let replies =
            ask(&ports, &["SELECT carts", "WATCH a b", "MULTI", "SET a 1", "SET b 2", "EXEC"])
                .await;
        assert_eq!(replies[5], "[+OK +OK]");
        assert_eq!(ports.server.stats().watches_across_slots, 1);
    });
}

#[test]
fn a_command_that_changes_nothing_does_not_abort_a_watch() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut watcher = Client::connect(ports.plain).await;
        let no_change =
            ["DEL w", "UNLINK w w", "GETDEL w", "DEL w other", "EXPIRE w 5", "SET w 1 XX"];
        for (commands, expected) in [
            (&no_change[..], "[+PONG]"),
            (&["SET w 1", "DEL w", "DEL w"], "nil*"),
            (&no_change, "[+PONG]"),
            (&["DEL w", "INCR w", "GETDEL w", "DEL w"], "nil*"),
        ] {
            watcher.ask(&["WATCH w"]).await;
            ask(&ports, commands).await;
            assert_eq!(watcher.ask(&["MULTI", "PING", "EXEC"]).await[2], expected, "{commands:?}");
        }
    });
}

#[test]
fn of_two_renames_of_one_key_one_succeeds() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        for tag in ["{e}", ""].repeat(10) {
            ask(&ports, &["SET {e}n 7"]).await;
            let rename = move |mut client: Client, at| async move {
                client.ask(&[&format!("RENAME {{e}}n {tag}{at}")]).await
            };
            let mut replies = compete(&ports, 2, rename).await.concat();
            replies.sort();
            assert_eq!(replies, ["+OK", "-ERR no such key"]);
        }
    });
}

#[test]
fn a_read_of_many_keys_of_a_slot_never_sees_half_of_a_write() {
    check_many_keys("{m}", 1_500);
}

#[test]
fn a_read_across_slots_never_sees_half_of_a_write() {
    check_many_keys("m", 150);
}

fn check_many_keys(prefix: &str, count: usize) {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let keys: Rc<Vec<String>> =
            Rc::new((0..count).map(|key| format!("{prefix}{key}")).collect());
        compete(&ports, 4, |mut client, at| {
            let keys = Rc::clone(&keys);
            async move {
                for round in 0..3 {
                    let write = match round {
                        1 => format!("DEL {}", keys.join(" ")),
                        _ => format!("MSET {} {at}", keys.join(&format!(" {at} "))),
                    };
                    let replies = client.ask(&[&write, &format!("MGET {}", keys.join(" "))]).await;
                    assert!(
                        ["+OK", ":0", &format!(":{count}")].contains(&&*replies[0]),
                        "{}",
                        replies[0]
                    );
                    let values: Vec<&str> =
                        replies[1].trim_matches(['[', ']']).split(' ').collect();
                    assert!(
                        values.len() == count && values.iter().all(|value| *value == values[0])
                    );
                }
            }
        })
        .await;
    });
}

/// The staged node answers reads before writes, so a command that may overtake does.
#[test]
fn a_lock_protects_the_commands_that_are_pipelined_with_it() {
    const RELEASE: &str = "EVAL 'return redis.call(\"del\", KEYS[1])' 1 lock";
    for (acquire, release) in [("SET lock 1 NX PX 20000", "DEL lock"), ("SETNX lock 1", RELEASE)] {
        on_loop(async {
            let ports = Ports::of_staged_anew(RespSettings::default()).await;
            compete(&ports, 3, async move |mut client, _| {
                let mut done = 0;
                while done < 30 {
                    let replies = client.ask(&[acquire, "GET doc"]).await;
                    if ["+OK", ":1"].contains(&&*replies[0]) {
                        let write = format!("SET doc {}", number(&replies[1]) + 1);
                        client.ask(&["GETSET doc busy", "APPEND doc !", &write, release]).await;
                        done += 1;
                    }
                }
            })
            .await;
            assert_eq!(ask(&ports, &["GET doc"]).await, ["\"90\""], "{acquire}");
        });
    }
}

#[test]
fn competing_pipelines_across_slots_lose_no_increment() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        compete(&ports, 4, async move |mut client, at| {
            let mut pipeline = ["INCR a", "INCR b", "INCR c", "INCR d"];
            for _ in 0..at {
                pipeline.rotate_left(1);
            }
            for _ in 0..10 {
                client.ask(&pipeline).await;
                client.ask(&["MULTI", pipeline[0], pipeline[1], "EXEC"]).await;
            }
        })
        .await;
        assert_eq!(ask(&ports, &["GET a", "GET b", "GET c", "GET d"]).await, ["\"60\""; 4]);
    });
}

#[test]
fn full_order_keeps_a_read_behind_a_write_of_another_slot() {
    for (pipeline_order, expected) in
        [(PipelineOrder::Slot, ["b", "a"]), (PipelineOrder::Full, ["a", "b"])]
    {
        on_loop(async {
            let staged = StagedNode::start().await;
            let ports = Ports::of_staged(
                &staged,
                RespSettings { pipeline_order, ..RespSettings::default() },
            )
            .await;
            ask(&ports, &["SET a 1", "GET b"]).await;
            assert_eq!(*staged.answered.borrow(), expected);
        });
    }
}

#[test]
fn a_transaction_keeps_its_order_with_other_slots_unless_the_order_is_slot() {
    let slot = RespSettings { pipeline_order: PipelineOrder::Slot, ..RespSettings::default() };
    for (settings, expected) in [(RespSettings::default(), ["a", "b"]), (slot, ["b", "a"])] {
        on_loop(async {
            let staged = StagedNode::start().await;
            let ports = Ports::of_staged(&staged, settings).await;
            ask(&ports, &["MULTI", "SET a 1", "EXEC", "GET b"]).await;
            assert_eq!(*staged.answered.borrow(), expected);
        });
    }
}

#[test]
fn a_namespace_or_a_low_level_makes_commands_go_key_by_key() {
    for (choice, programs) in
        [("SELECT 0", 2), ("SELECT 14", 0), ("MOIM.LEVEL READ ONE WRITE ONE", 0)]
    {
        on_loop(async {
            let staged = StagedNode::start().await;
            let ports = Ports::of_staged(&staged, RespSettings::default()).await;
            assert_eq!(ask(&ports, &[choice, "MSET a 1 b 2"]).await, ["+OK"; 2]);
            assert_eq!(ask(&ports, &[choice, "EXISTS a b"]).await[1], ":2");
            assert_eq!(staged.programs_run.get(), programs, "{choice}");
        });
    }
}

#[test]
fn a_command_on_very_many_slots_is_one_program() {
    on_loop(async {
        let staged = StagedNode::start().await;
        let ports = Ports::of_staged(&staged, RespSettings::default()).await;
        let exists = |tags: usize| {
            let keys: Vec<_> = (0..9_000).map(|it| format!("{{{}}}{it}", it % tags)).collect();
            format!("EXISTS {}", keys.join(" "))
        };
        assert_eq!(ask(&ports, &[&exists(9_000)]).await, [":0"]);
        assert_eq!(staged.programs_run.get(), 1);
        assert_eq!(ask(&ports, &[&exists(1_024)]).await, [":0"]);
        assert_eq!(staged.programs_run.get(), 2);
        ask(&ports, &["MULTI", &exists(9_000), "EXEC"]).await;
        assert_eq!(staged.programs_run.get(), 3);
    });
}
