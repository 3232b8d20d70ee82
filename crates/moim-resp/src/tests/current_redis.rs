//! The commands of Redis 8 that need more than one step, `OBJECT FREQ` and `RANDOMKEY`, on one real node.

use std::collections::BTreeSet;

use super::conversation::Conversation;
use super::harness::{Client, Ports, encode, on_loop};
use crate::RespSettings;

fn check(lines: &[&str]) {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        Conversation::begin(&ports).await.run(lines).await;
    });
}

#[test]
fn msetex_checks_its_condition_on_the_keys_of_all_slots() {
    check(&[
        "0: MSETEX 2 b 1 a 2 NX EXAT 4102444800 ;; MSETEX 2 c 3 b 3 NX → :1 ;; :0",
        "0: MSETEX 2 a 4 c 4 XX ;; MSETEX 2 a 5 b 6 XX KEEPTTL → :0 ;; :1",
        r#"0: MGET a b c ;; EXPIRETIME a ;; EXPIRETIME b → ["5" "6" nil] ;; :4102444800 ;; :4102444800"#,
        r#"0: COMMAND GETKEYS MSETEX 2 a 1 b 2 EX 1 → ["a" "b"]"#,
    ]);
}

#[test]
fn the_error_for_a_module_command_names_the_missing_type() {
    check(&[
        "0: JSON.SET k $ 1 → -ERR unknown command 'JSON.SET': Moim has no JSON type…",
        "0: bf.add k a → -ERR unknown command 'bf.add': Moim has no Bloom…",
        "0: FT._LIST → -ERR unknown command 'FT._LIST': Moim has no search…",
        "0: VSIM k ELE a → -ERR unknown command 'VSIM': Moim has no vector sets…",
    ]);
}

#[test]
fn randomkey_follows_changes_although_it_remembers_partitions() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut conversation = Conversation::begin(&ports).await;
        let lines = [
            r#"0: RANDOMKEY ;; SET a 1 ;; RANDOMKEY → nil ;; +OK ;; "a""#,
            r#"0: RENAME a b ;; RANDOMKEY ;; SET c 1 → +OK ;; "b" ;; +OK"#,
            "1: SELECT 1 ;; RANDOMKEY → +OK ;; nil",
        ];
        conversation.run(&lines).await;
        let drawn = conversation.clients[0].say(&encode("RANDOMKEY").repeat(100), 100).await;
        assert_eq!(BTreeSet::from_iter(drawn), [r#""b""#, r#""c""#].map(String::from).into());
    });
}

#[test]
fn a_busy_key_has_a_higher_frequency_than_an_idle_one() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut client = Client::connect(ports.plain).await;
        client.say(&encode("MSET busy 1 idle 1"), 1).await;
        for _ in 0..500 {
            client.say(&encode("GET busy"), 1).await;
        }
        let script = r#"EVAL "return redis.call('object','freq',KEYS[1])" 1 busy"#;
        let questions = ["OBJECT FREQ idle", "OBJECT FREQ busy", script].map(encode).concat();
        let replies = client.say(&questions, 3).await;
        let [idle, busy, in_script] = [0, 1, 2].map(|at| replies[at][1..].parse::<u8>().unwrap());
        assert!(busy > idle && in_script > idle, "{replies:?}");
    });
}

#[test]
fn command_count_is_the_number_of_rows_without_subcommands() {
    let rows = crate::CommandReference::all();
    let count = rows.iter().filter(|row| !row.name.contains('|')).count();
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut client = Client::connect(ports.plain).await;
        assert_eq!(client.ask(&["COMMAND COUNT"]).await, [format!(":{count}")]);
    });
}
