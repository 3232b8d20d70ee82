//! The expected replies are those of Redis 7.2.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::object::stream::IdLane;
use proptest::prelude::*;

use crate::testing::{NOW_MS, WRONG_TYPE, check, command, run, show};
use crate::{Content, Keys, OwnedArguments, Protocol, Refusal, Reply, Rules, payload, table};

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
const NOT_ABOVE: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";

/// Runs commands that must succeed, and returns the last reply.
fn run_all(keys: &mut Keys, lines: &[&str]) -> Reply {
    let replies = lines.iter().map(|line| run(keys, &command(line)).unwrap());
    replies.inspect(|reply| assert!(!reply.is_error(), "{reply:?}")).last().unwrap()
}

/// Runs a command on loaded keys at a later time.
fn run_later(keys: &mut Keys, later_ms: u64, line: &str) -> String {
    let command = command(line);
    keys.begin(NOW_MS + later_ms);
    let reply = table::find(command.borrow()).unwrap().call(keys, command.borrow());
    keys.end().unwrap();
    show(&reply)
}

#[test]
fn a_plus_reads_the_last_entry_that_exists() {
    check(&[
        ("XREAD STREAMS s +", "nil"),
        ("XADD s 1 f a", "1-0"),
        ("XADD s 2 f b", "2-0"),
        ("XREAD COUNT 5 STREAMS s +", "[s=[[2-0, [f, b]]]]"),
        ("XDEL s 2", "1"),
        ("XREAD STREAMS s +", "[s=[[1-0, [f, a]]]]"),
    ]);
}

#[test]
fn a_read_with_claim_delivers_the_longest_idle_entries_before_new_ones() {
    check(&[
        ("XADD s 1 f a", "1-0"),
        ("XADD s 2 f b", "2-0"),
        ("XADD s 3 f c", "3-0"),
        ("XGROUP CREATE s g 2", "OK"),
        ("XCLAIM s g old 0 1 IDLE 50 FORCE JUSTID", "[1-0]"),
        ("XCLAIM s g old 0 2 IDLE 70 FORCE JUSTID", "[2-0]"),
        ("XREADGROUP GROUP g new COUNT 1 CLAIM 50 STREAMS s >", "[s=[[2-0, [f, b], 70, 1]]]"),
        (
            "XREADGROUP GROUP g new CLAIM 50 STREAMS s >",
            "[s=[[1-0, [f, a], 50, 1], [3-0, [f, c], 0, 0]]]",
        ),
        ("XREADGROUP GROUP g old CLAIM 50 STREAMS s >", "nil"),
        ("XPENDING s g - + 9", "[[1-0, new, 0, 2], [2-0, new, 0, 2], [3-0, new, 0, 1]]"),
    ]);
}

#[test]
fn ids_only_grow() {
    check(&[
        ("XADD s 0-0 f v", "ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD s NOMKSTREAM * f v", "nil"),
        ("EXISTS s", "0"),
        ("XADD s 0-* f v", "0-1"),
        ("XADD s 5 f v", "5-0"),
        ("XADD s 5-* f v", "5-1"),
        ("XADD s 5-1 f v", NOT_ABOVE),
        ("XADD s 4-* f v", NOT_ABOVE),
        ("XADD s 6--1 f v", INVALID_ID),
        ("XADD s + f v", INVALID_ID),
        ("XADD s * f v g", "ERR wrong number of arguments for 'xadd' command"),
        ("XADD s * f v", "1000000-0"),
        ("XADD s * f v", "1000000-1"),
        ("XSETID s 7", "ERR The ID specified in XSETID is smaller than the target stream top item"),
        ("XSETID s 18446744073709551615-18446744073709551615", "OK"),
        (
            "XADD s * f v",
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ),
        ("XLEN s", "5"),
    ]);
}

#[test]
fn a_node_that_stands_in_generates_ids_of_its_own() {
    let mut keys = Keys::new(Rules::default()).with_id_lane(IdLane::of_substitute(NodeId(0)));
    assert_eq!(show(&run_all(&mut keys, &["XADD s * f v", "XADD s * f v"])), "1000000-4294967297");
    assert_eq!(show(&run_all(&mut keys, &["XADD s 2000000-* f v"])), "2000000-0");
}

#[test]
fn ranges_may_exclude_their_ends() {
    check(&[
        ("XADD s 1-1 a 1", "1-1"),
        ("XADD s 1-2 b 2 b 3", "1-2"),
        ("XADD s 2 c 4", "2-0"),
        ("XRANGE s 1 1", "[[1-1, [a, 1]], [1-2, [b, 2, b, 3]]]"),
        ("XRANGE s (1-2 +", "[[2-0, [c, 4]]]"),
        ("XREVRANGE s (2-0 - COUNT 1", "[[1-2, [b, 2, b, 3]]]"),
        ("XRANGE s 2 1", "[]"),
        ("XRANGE s - + COUNT -1", "nil"),
        ("XRANGE none - + COUNT 0", "[]"),
        ("XRANGE s (- +", INVALID_ID),
        ("XRANGE s - (0-0", "ERR invalid end ID for the interval"),
        ("XREAD COUNT 1 STREAMS none s s 0 1-1 $", "[s=[[1-2, [b, 2, b, 3]]]]"),
        ("XREAD BLOCK 0 STREAMS s 2", "nil"),
    ]);
}

#[test]
fn an_empty_stream_exists_and_keeps_its_last_id() {
    check(&[
        ("XADD s MAXLEN 0 3 f v", "3-0"),
        ("TYPE s", "stream"),
        ("XADD s 3 f v", NOT_ABOVE),
        ("XADD s 4 f v", "4-0"),
        ("XDEL s 4 x", INVALID_ID),
        ("XDEL s 4 4 9", "1"),
        ("RENAME s t", "OK"),
        (
            "XINFO STREAM t",
            "[length=0, radix-tree-keys=0, radix-tree-nodes=1, last-generated-id=4-0, max-deleted-entry-id=4-0, \
             entries-added=2, recorded-first-entry-id=0-0, groups=0, first-entry=nil, last-entry=nil]",
        ),
        (
            "XSETID t 3",
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ),
        ("OBJECT ENCODING t", "stream"),
        ("LLEN t", WRONG_TYPE),
        ("SADD set a", "1"),
        ("XADD set * f v", WRONG_TYPE),
    ]);
}

#[test]
fn approximate_trimming_removes_whole_blocks() {
    let mut keys = Keys::new(Rules::default());
    let large = format!("XADD large MAXLEN ~ 3 * f {}", "v".repeat(10_000));
    run_all(&mut keys, &["XADD s * f v"; 450]);
    run_all(&mut keys, &[large.as_str(); 200]);
    for (line, expected) in [
        ("XLEN large", "3"),
        ("XTRIM s MAXLEN ~ 351", "0"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 199", "100"),
        ("XTRIM s MINID ~ 1000000-299", "100"),
        ("XTRIM s MAXLEN ~ 150", "100"),
        ("XTRIM s MINID = 1000000-301", "1"),
        (
            "XTRIM s MAXLEN 1 LIMIT 1",
            "ERR syntax error, LIMIT cannot be used without the special ~ option",
        ),
        ("XTRIM s MAXLEN ~ 10", "99"),
        ("XTRIM s MAXLEN ~ 0", "50"),
    ] {
        assert_eq!(run_later(&mut keys, 0, line), expected, "{line}");
    }
}

#[test]
fn a_group_delivers_each_entry_once_and_remembers_it_until_it_is_acknowledged() {
    check(&[
        ("XGROUP CREATE s g $ MKSTREAM", "OK"),
        ("XGROUP CREATE s g 0", "BUSYGROUP Consumer Group name already exists"),
        ("XADD s 1 a 1", "1-0"),
        ("XADD s 2 b 2", "2-0"),
        ("XADD s 3 c 3", "3-0"),
        (
            "XREADGROUP GROUP g ann STREAMS s t > >",
            "NOGROUP No such key 't' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
        ("XREADGROUP GROUP g ann COUNT 2 STREAMS s >", "[s=[[1-0, [a, 1]], [2-0, [b, 2]]]]"),
        (
            "XINFO GROUPS s",
            "[[name=g, consumers=1, pending=2, last-delivered-id=2-0, entries-read=2, lag=1]]",
        ),
        ("XREADGROUP GROUP g bob NOACK STREAMS s >", "[s=[[3-0, [c, 3]]]]"),
        ("XREADGROUP GROUP g bob STREAMS s >", "nil"),
        ("XREADGROUP GROUP g bob STREAMS s 0", "[s=[]]"),
        ("XDEL s 1", "1"),
        ("XREADGROUP GROUP g ann STREAMS s 0", "[s=[[1-0, nil], [2-0, [b, 2]]]]"),
        ("XPENDING s g", "[2, 1-0, 2-0, [[ann, 2]]]"),
        ("XPENDING s g (1 + 9 ann", "[[2-0, ann, 0, 2]]"),
        ("XACK s g 1 1 3", "1"),
        ("XGROUP SETID s g 0", "OK"),
        ("XREADGROUP GROUP g bob COUNT 1 STREAMS s >", "[s=[[2-0, [b, 2]]]]"),
        ("XGROUP DELCONSUMER s g ann", "0"),
        ("XGROUP DELCONSUMER s g bob", "1"),
        ("XPENDING s g", "[0, nil, nil, nil]"),
        ("XGROUP DESTROY s g", "1"),
        ("XPENDING s g", "NOGROUP No such key 's' or consumer group 'g'"),
    ]);
}

#[test]
fn only_idle_entries_are_claimed_and_deleted_ones_stop_being_pending() {
    let mut keys = Keys::new(Rules::default());
    run_all(&mut keys, &["XADD s 1 a 1", "XADD s 2 b 2", "XADD s 3 c 3", "XADD s 4 d 4"]);
    run_all(
        &mut keys,
        &["XGROUP CREATE s g 0", "XREADGROUP GROUP g ann COUNT 3 STREAMS s >", "XDEL s 2"],
    );
    for (later_ms, line, expected) in [
        (9, "XCLAIM s g bob 10 1", "[]"),
        (10, "XCLAIM s g bob 10 1 4", "[[1-0, [a, 1]]]"),
        (10, "XCLAIM s g bob 10 4 FORCE JUSTID IDLE 3 RETRYCOUNT 7 LASTID 4", "[4-0]"),
        (10, "XCLAIM s g bob 10 4 SOON", "ERR Unrecognized XCLAIM option 'SOON'"),
        (12, "XAUTOCLAIM s g cy 10 - COUNT 2 JUSTID", "[4-0, [3-0], [2-0]]"),
        (20, "XPENDING s g IDLE 9 - + 9", "[[1-0, bob, 10, 2], [4-0, bob, 13, 7]]"),
        (20, "XREADGROUP GROUP g di STREAMS s >", "nil"),
        (
            30,
            "XINFO CONSUMERS s g",
            "[[name=ann, pending=0, idle=30, inactive=30], [name=bob, pending=2, idle=20, inactive=20], \
             [name=cy, pending=1, idle=18, inactive=18], [name=di, pending=0, idle=10, inactive=-1]]",
        ),
    ] {
        assert_eq!(run_later(&mut keys, later_ms, line), expected, "{line}");
    }
}

#[test]
fn an_idle_consumer_rarely_writes() {
    let mut keys = Keys::new(Rules::default());
    run_all(&mut keys, &["XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATECONSUMER s g c"]);
    let before = keys.stream(b"s");
    for (later_ms, is_written) in [(4_999, false), (5_000, true)] {
        assert_eq!(run_later(&mut keys, later_ms, "XREADGROUP GROUP g c STREAMS s >"), "nil");
        assert_eq!(keys.stream(b"s") != before, is_written);
    }
}

#[test]
fn a_full_stream_can_still_be_drained() {
    let mut keys = Keys::new(Rules { collection_bytes_max: 8_000, ..Rules::default() });
    run_all(&mut keys, &["XGROUP CREATE s g 0 MKSTREAM"]);
    let refusal = (0..100).find_map(|_| run(&mut keys, &command("XADD s * f v")).err());
    let names_limit = |refusal: Option<Refusal>| format!("{refusal:?}").contains("may take 8000;");
    assert!(names_limit(refusal));
    let long_name = "c".repeat(100);
    let read = command(&format!("XREADGROUP GROUP g {long_name} STREAMS s >"));
    assert!(names_limit(run(&mut keys, &read).err()));
    let drain =
        ["XREADGROUP GROUP g c COUNT 5 STREAMS s >", "XACK s g 1000000-0", "XDEL s 1000000-0"];
    assert_eq!(run_all(&mut keys, &drain), Reply::Integer(1));
}

#[test]
fn long_names_cannot_multiply_into_gigabytes() {
    let mut keys = Keys::new(Rules::default());
    run_all(&mut keys, &["XADD s * f v"; 1_000]);
    run_all(&mut keys, &["XGROUP CREATE s g 0"]);
    let read = format!("XREADGROUP GROUP g {} STREAMS s >", "c".repeat(10 << 20));
    assert!(matches!(run(&mut keys, &command(&read)), Err(Refusal::Other(_))));
}

#[test]
fn the_reply_to_xread_is_a_map_only_in_resp3() {
    let reply = run_all(&mut Keys::new(Rules::default()), &["XADD s 1 f v", "XREAD STREAMS s 0"]);
    for (protocol, start) in [(Protocol::Resp2, "*1\r\n*2\r\n"), (Protocol::Resp3, "%1\r\n")] {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        let entries = "*1\r\n*2\r\n$3\r\n1-0\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), format!("{start}$1\r\ns\r\n{entries}"));
    }
}

#[test]
fn an_attempt_that_waits_learns_the_id_behind_the_dollar_sign() {
    let mut keys = Keys::new(Rules::default());
    run_all(&mut keys, &["XADD s 7-1 f v", "XLEN none"]);
    keys.set_wants_wake_up(true);
    let read = command("XREAD BLOCK 0 STREAMS s none s $ $ 9");
    assert_eq!(
        super::read::xread(&mut keys, read.borrow()),
        Ok(Reply::Simple("7-1 0-0 9-0".into()))
    );
}

/// The payload that Valkey 9 dumps for a stream with a deleted entry, a group and a pending entry.
const DUMPED: &[u8] = b"\x15\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01>>\0\0\0\x18\0\x02\x01\x01\x01\x01\x01\x81a\x02\0\
    \x01\x02\x01\0\x01\0\x01\x01\x01\x04\x01\x03\x01\0\x01\x01\x01\x02\x01\x04\x01\0\x01\xc1+\x02\xdf\xff\x02\x02\x01\x81b\
    \x02\x81x\x02\x81c\x02\x81y\x02\x08\x01\xff\x02A,\0\x01\x01\x01\x02\x03\x01\x01g\x01\x01\x81\xff\xff\xff\xff\xff\xff\
    \xff\xff\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01\xab\xa0\xee\xb5\xa2\x01\0\0\x01\x01\x01c\xab\xa0\xee\xb5\xa2\x01\0\0\
    \xab\xa0\xee\xb5\xa2\x01\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01P\0r\xfe\xaeZ\xbfm\r7";

#[test]
fn a_payload_of_valkey_is_restored() {
    let mut keys = Keys::new(Rules::default());
    assert_eq!(
        run(&mut keys, &OwnedArguments::of(&[b"RESTORE", &b"s"[..], b"0", DUMPED])),
        Ok(Reply::OK)
    );
    for (line, expected) in [
        ("XRANGE s - +", "[[1-1, [a, 1]], [300-0, [b, x, c, y]]]"),
        (
            "XINFO GROUPS s",
            "[[name=g, consumers=1, pending=1, last-delivered-id=1-1, entries-read=nil, lag=nil]]",
        ),
        ("XPENDING s g", "[1, 1-1, 1-1, [[c, 1]]]"),
    ] {
        assert_eq!(run_later(&mut keys, 0, line), expected, "{line}");
    }
}

#[test]
fn a_dump_restores_the_same_stream() {
    let mut keys = Keys::new(Rules::default());
    run_all(&mut keys, &["XADD s * f v"; 250]);
    // These lengths are at the bounds between the encodings of a listpack's entry and of its size.
    for length in [0, 63, 64, 125, 126, 4_095, 4_096, 16_377, 16_378, 16_379] {
        run_all(&mut keys, &[&format!("XADD s * g {} f 1", "v".repeat(length))]);
    }
    run_all(
        &mut keys,
        &["XADD s 18446744073709551615-9 f v", "XDEL s 1000000-7", "XGROUP CREATE s g 0"],
    );
    let dump = run_all(&mut keys, &["XREADGROUP GROUP g c COUNT 9 STREAMS s >", "DUMP s"]);
    let Reply::Bulk(dump) = dump else { panic!("{dump:?}") };
    assert_eq!(
        run(&mut keys, &OwnedArguments::of(&[b"RESTORE", &b"t"[..], b"0", &dump])),
        Ok(Reply::OK)
    );
    let [source, copy] =
        ["s", "t"].map(|key| run_all(&mut keys, &[&format!("XINFO STREAM {key} FULL COUNT 0")]));
    assert_eq!(source, copy);
}

#[test]
fn entries_that_were_removed_before_a_group_read_them_do_not_count_as_lag() {
    let progress = |keys: &mut Keys, lines: &[&str]| {
        run_all(keys, lines);
        let shown = show(&run_all(keys, &["XINFO GROUPS s"]));
        shown.split_once("entries-read=").unwrap().1.trim_end_matches(']').to_owned()
    };
    let (mut keys, read) =
        (Keys::new(Rules::default()), "XREADGROUP GROUP g c COUNT 1 STREAMS s >");
    run_all(&mut keys, &["XADD s 1-* f v"; 9]);
    assert_eq!(progress(&mut keys, &["XGROUP CREATE s g 0 ENTRIESREAD 20"]), "9, lag=9");
    assert_eq!(progress(&mut keys, &[read]), "1, lag=8");
    assert_eq!(progress(&mut keys, &["XTRIM s MAXLEN 5"]), "1, lag=5");
    assert_eq!(progress(&mut keys, &[read]), "5, lag=4");
    assert_eq!(progress(&mut keys, &["XDEL s 1-5", read]), "nil, lag=nil");
    assert_eq!(progress(&mut keys, &["XTRIM s MAXLEN 0"]), "nil, lag=0");
}

proptest! {
    #[test]
    fn the_lag_of_a_group_is_exact_or_unknown(steps in prop::collection::vec((0..6_u8, 0..8_u8), 1..40)) {
        let mut keys = Keys::new(Rules::default());
        run_all(&mut keys, &["XGROUP CREATE s g 0 MKSTREAM"]);
        let mut has_deleted = false;
        for (kind, number) in steps {
            let line = match kind {
                0 => format!("XDEL s 1-{number}"),
                1 => format!("XTRIM s MAXLEN {number}"),
                2 => "XREADGROUP GROUP g c COUNT 1 STREAMS s >".to_owned(),
                _ => "XADD s 1-* f v".to_owned(),
            };
            has_deleted |= run_all(&mut keys, &[&line]) == Reply::Integer(1) && kind == 0;
            let group = show(&run_all(&mut keys, &["XINFO GROUPS s"]));
            let field = |name: &str| group.split_once(name).unwrap().1.split([',', ']']).next().unwrap();
            let unread = run_all(&mut keys, &[&format!("XRANGE s ({} +", field("last-delivered-id="))]);
            let Reply::Array(unread) = unread else { panic!("{unread:?}") };
            if !has_deleted || field("lag=") != "nil" {
                prop_assert_eq!(field("lag="), unread.len().to_string());
            }
        }
    }

    #[test]
    fn a_damaged_payload_is_rejected_or_gives_a_stream_that_can_be_dumped(at: prop::sample::Index, byte: u8) {
        // A checksum of zero is not checked.
        let mut damaged = [&DUMPED[..DUMPED.len() - 8], &[0; 8]].concat();
        damaged[at.index(DUMPED.len() - 10)] = byte;
        if let Ok(content @ Content::Stream(_)) = payload::decode(&damaged, 1 << 20).content {
            let dump: Bytes = payload::encode(&content);
            let again = payload::decode(&dump, 1 << 20).content.unwrap();
            prop_assert_eq!(payload::encode(&again), dump);
        }
    }
}
