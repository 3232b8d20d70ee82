//! Reads of streams that wait or span slots, on one real node.

use super::conversation::Conversation;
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
fn every_reader_gets_the_entries_after_the_id_that_was_last_when_it_began() {
    check(&[
        r#"3: XADD s 1 old x → "1-0""#,
        "0: XREAD BLOCK 0 STREAMS s $ ;; ECHO next → <blocked>",
        "1: XREAD COUNT 1 BLOCK 0 STREAMS other s $ $ → <blocked>",
        "2: XREAD BLOCK 0 STREAMS s 3 → <blocked>",
        r#"3: MULTI ;; XADD s 2 a 1 ;; XADD s 3 b 2 ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; ["2-0" "3-0"]"#,
        r#"0: → [["s" [["2-0" ["a" "1"]] ["3-0" ["b" "2"]]]]] ;; "next""#,
        r#"1: → [["s" [["2-0" ["a" "1"]]]]]"#,
        r#"3: DEL s ;; SET s text ;; DEL s ;; XADD s 4 c 3 → :1 ;; +OK ;; :1 ;; "4-0""#,
        r#"2: → [["s" [["4-0" ["c" "3"]]]]]"#,
    ]);
}

#[test]
fn each_group_gets_an_entry_once() {
    check(&[
        "3: XGROUP CREATE s g $ MKSTREAM ;; XGROUP CREATE s h $ → +OK ;; +OK",
        "0: XREADGROUP GROUP g first BLOCK 0 STREAMS s > → <blocked>",
        r#"3: XADD s 1 a 1 → "1-0""#,
        r#"0: → [["s" [["1-0" ["a" "1"]]]]]"#,
        r#"2: XREADGROUP GROUP h only BLOCK 0 STREAMS s > → [["s" [["1-0" ["a" "1"]]]]]"#,
        "1: XREADGROUP GROUP g second BLOCK 0 STREAMS s > → <blocked>",
        "2: XREADGROUP GROUP h only BLOCK 0 STREAMS s > → <blocked>",
        r#"3: XADD s 2 b 2 → "2-0""#,
        r#"1: → [["s" [["2-0" ["b" "2"]]]]]"#,
        r#"2: → [["s" [["2-0" ["b" "2"]]]]]"#,
        r#"3: XPENDING s g → [:2 "1-0" "2-0" [["first" "1"] ["second" "1"]]]"#,
    ]);
}

#[test]
fn a_consumer_stops_waiting_when_its_group_or_key_is_gone() {
    check(&[
        "3: XGROUP CREATE a g $ MKSTREAM ;; XGROUP CREATE b g $ MKSTREAM ;; COPY b c → +OK ;; +OK ;; :1",
        "0: XREADGROUP GROUP g c BLOCK 0 STREAMS a > → <blocked>",
        "1: XREADGROUP GROUP g c BLOCK 0 STREAMS b > → <blocked>",
        "2: XREADGROUP GROUP g c BLOCK 0 STREAMS c > → <blocked>",
        "3: XGROUP DESTROY a g ;; DEL b ;; SET c text → :1 ;; :1 ;; +OK",
        "0: → -NOGROUP…",
        "1: → -NOGROUP…",
        "2: → -WRONGTYPE…",
    ]);
}

#[test]
fn a_read_across_slots_delivers_from_all_streams_or_from_none() {
    check(&[
        r#"0: XADD a 1 f 1 ;; XADD b 2 f 2 ;; XGROUP CREATE a g 0 → "1-0" ;; "2-0" ;; +OK"#,
        "0: XREADGROUP GROUP g c STREAMS a b > > → -NOGROUP No such key 'b'…",
        "0: XGROUP CREATE b g 0 ;; XREADGROUP GROUP g c STREAMS a b > x → +OK ;; -ERR Invalid stream ID…",
        r#"0: XREADGROUP GROUP g c STREAMS a b > > → [["a" [["1-0" ["f" "1"]]]] ["b" [["2-0" ["f" "2"]]]]]"#,
        "0: XREADGROUP GROUP g c STREAMS a b > > → nil*",
        r#"1: HELLO 3 ;; XREAD BLOCK 0 STREAMS a none b 0 0 0 → {… ;; {"a"=[["1-0" ["f" "1"]]] "b"=[["2-0" ["f" "2"]]]}"#,
    ]);
}

#[test]
fn a_wait_ends_by_its_timeout_and_never_begins_in_a_transaction_or_script() {
    check(&[
        "0: XREAD BLOCK 1 STREAMS a $ ;; XREAD BLOCK 1 STREAMS a b $ $ → nil* ;; nil*",
        "0: MULTI ;; XREAD BLOCK 0 STREAMS a b $ $ ;; EXEC → +OK ;; +QUEUED ;; [nil*]",
        r#"0: EVAL "return redis.call('xread','block',0,'streams',KEYS[1],'$')" 1 a → nil"#,
        "0: XREAD BLOCK 9223372036854775807 STREAMS a $ → <blocked>",
        "1: CLIENT UNBLOCK 1 → :1",
        "0: → nil*",
    ]);
}

#[test]
fn a_waiting_consumer_claims_an_entry_although_others_wait_before_it() {
    check(&[
        r#"3: XADD s 1 a 1 ;; XGROUP CREATE s g $ → "1-0" ;; +OK"#,
        "0: XREADGROUP GROUP g plain BLOCK 0 STREAMS s > → <blocked>",
        "1: XREADGROUP GROUP g claiming BLOCK 0 CLAIM 50 STREAMS s > → <blocked>",
        r#"3: XCLAIM s g dead 0 1 FORCE JUSTID → ["1-0"]"#,
        r#"1: → [["s" [["1-0" ["a" "1"] :…"#,
        "3: XGROUP DESTROY s g → :1",
        "0: → -NOGROUP…",
    ]);
}

#[test]
fn a_woken_reader_sees_a_transaction_in_all_its_streams() {
    check(&[
        "3: XGROUP CREATE a g $ MKSTREAM ;; XGROUP CREATE b g $ MKSTREAM → +OK ;; +OK",
        "0: XREAD BLOCK 0 STREAMS b a $ $ → <blocked>",
        "1: XREADGROUP GROUP g c BLOCK 0 STREAMS b a > > → <blocked>",
        r#"3: MULTI ;; XADD a 1 f 1 ;; XADD b 2 f 2 ;; EXEC → +OK ;; +QUEUED ;; +QUEUED ;; ["1-0" "2-0"]"#,
        r#"0: → [["b" [["2-0" ["f" "2"]]]] ["a" [["1-0" ["f" "1"]]]]]"#,
        r#"1: → [["b" [["2-0" ["f" "2"]]]] ["a" [["1-0" ["f" "1"]]]]]"#,
    ]);
}
