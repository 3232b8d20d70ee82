//! Blocking pops on one real node.

use tokio::io::AsyncWriteExt as _;

use super::conversation::{Conversation, until};
use super::harness::{Ports, on_loop};
use crate::RespSettings;

fn check(lines: &[&str]) {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        Conversation::begin(&ports).await.run(lines).await;
        assert_eq!((ports.server.router.waits.bytes(), ports.server.router.waits.keys()), (0, 0));
    });
}

#[test]
fn clients_are_served_oldest_first_and_then_go_on_with_their_pipelines() {
    check(&[
        "0: BLPOP q 0 ;; ECHO next → <blocked>",
        "1: BRPOP other q 0 → <blocked>",
        "2: BLMPOP 0 2 q other LEFT COUNT 5 → <blocked>",
        "3: RPUSH q a → :1",
        r#"0: → ["q" "a"] ;; "next""#,
        "3: RPUSH q b c d → :3",
        r#"1: → ["q" "d"]"#,
        r#"2: → ["q" ["b" "c"]]"#,
    ]);
}

#[test]
fn keys_of_different_slots_are_tried_in_order() {
    check(&[
        r#"0: RPUSH b 1 ;; RPUSH c 2 ;; BLPOP a c b 0 ;; BLPOP a c b 0 → :1 ;; :1 ;; ["c" "2"] ;; ["b" "1"]"#,
        "0: SET text 1 ;; BLPOP a text 0 → +OK ;; -WRONGTYPE…",
        "0: BZMPOP 0 2 a z MAX → <blocked>",
        "1: HELLO 3 ;; BZPOPMIN a z 0 → {… ;; <blocked>",
        "2: ZADD z 1 low 2 high → :2",
        r#"0: → ["z" [["high" "2"]]]"#,
        r#"1: → ["z" "low" ,1]"#,
    ]);
}

#[test]
fn a_move_wakes_the_clients_of_its_target() {
    check(&[
        "0: BLMOVE {q}a {q}b LEFT LEFT 0 → <blocked>",
        "1: BRPOPLPUSH {q}b elsewhere 0 → <blocked>",
        "2: BLPOP elsewhere 0 → <blocked>",
        "3: RPUSH {q}a x → :1",
        r#"0: → "x""#,
        r#"1: → "x""#,
        r#"2: → ["elsewhere" "x"]"#,
    ]);
}

#[test]
fn a_value_of_another_type_fails_a_wait_only_as_the_target_of_a_move() {
    check(&[
        "0: BLMOVE {q}a {q}text LEFT LEFT 0 → <blocked>",
        "1: BLPOP {q}a 0 → <blocked>",
        "2: BZPOPMAX {q}a 0 → <blocked>",
        "3: SET {q}text 1 ;; ZADD {q}a 1 m → +OK ;; :1",
        r#"2: → ["{q}a" "m" "1"]"#,
        "3: RPUSH {q}a x → :1",
        "0: → -WRONGTYPE…",
        r#"1: → ["{q}a" "x"]"#,
    ]);
}

#[test]
fn a_wait_ends_by_its_timeout_or_by_client_unblock_and_never_begins_in_a_transaction() {
    check(&[
        "0: BLPOP a b 0.01 ;; BLMOVE a b LEFT LEFT 0.01 → nil* ;; nil*",
        "0: BLPOP a b -1 ;; BLMPOP 0 2 a b UP → -ERR timeout is negative ;; -ERR syntax error",
        "0: MULTI ;; BLPOP a b 0 ;; BZPOPMIN a 0 ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; [nil* nil*]",
        "0: BLPOP a 9000000000000000 → <blocked>",
        "1: BLPOP a 0 → <blocked>",
        "2: CLIENT UNBLOCK 3 ;; CLIENT UNBLOCK 1 ;; CLIENT UNBLOCK 2 ERROR → :0 ;; :1 ;; :1",
        "0: → nil*",
        "1: → -UNBLOCKED…",
        "2: RPUSH a x ;; LLEN a → :1 ;; :1",
    ]);
}

#[test]
fn nothing_is_popped_for_a_client_that_has_gone() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut conversation = Conversation::begin(&ports).await;
        conversation
            .run(&[
                "0: BLPOP q 0 → <blocked>",
                "1: BLPOP q 0 → <blocked>",
                "2: BLPOP q 0 → <blocked>",
            ])
            .await;
        // The end of this client's input is behind a command that cannot run yet.
        conversation.clients[0].stream.write_all(b"LPOP q\r\n").await.unwrap();
        conversation.clients[0].stream.shutdown().await.unwrap();
        conversation.run(&["0: → <closed>", "3: CLIENT KILL ID 2 → :1"]).await;
        until(|| ports.server.router.waits.blocked() == 1).await;
        conversation.run(&["3: RPUSH q a b → :2", r#"2: → ["q" "a"]"#, "3: LLEN q → :1"]).await;
    });
}

#[test]
fn a_stopping_node_releases_its_blocked_clients() {
    on_loop(async {
        let ports = Ports::of_node(RespSettings::default()).await;
        let mut conversation = Conversation::begin(&ports).await;
        conversation.run(&["0: BLPOP q 0 → <blocked>", "1: BLPOP q 1000 → <blocked>"]).await;
        ports.server.end_after_replies();
        conversation.run(&["0: → <closed>", "1: → nil* ;; <closed>"]).await;
    });
}

#[test]
fn above_the_limit_a_client_may_pop_but_not_wait() {
    on_loop(async {
        let ports =
            Ports::of_node(RespSettings { buffers_bytes_max: 40_000, ..RespSettings::default() })
                .await;
        let lines = [
            "0: BLPOP «4000» 0 → <blocked>",
            "1: BLPOP y«1000» 0 → -OVERLOADED too many blocked clients…",
            "1: RPUSH q a ;; BLPOP y«1000» q 0 → :1 ;; [\"q\" \"a\"]",
        ];
        Conversation::begin(&ports).await.run(&lines).await;
    });
}

#[test]
fn a_woken_client_prefers_an_earlier_key_that_has_not_woken_it() {
    check(&[
        // The older client gets the only turn for `urgent`.
        "0: BLPOP urgent 0 → <blocked>",
        "1: BLPOP urgent normal 0 → <blocked>",
        "2: MULTI ;; RPUSH urgent u u ;; RPUSH normal n ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; [:2 :1]",
        r#"0: → ["urgent" "u"]"#,
        r#"1: → ["urgent" "u"]"#,
        "1: BLPOP urgent other 0 → <blocked>",
        "2: SET urgent text → +OK",
        "2: RPUSH other o → :1",
        r#"1: → ["other" "o"]"#,
    ]);
}
