//! Commands on very large collections, and on the stubs that stand for them.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::{Author, Collection, Location, Object, Stamp};

use crate::program::{Code, NoScripts};
use crate::testing::{NOW_MS, WRONG_TYPE, command, run, show};
use crate::{Contents, Held, Keys, Kind, Refusal, Rules, Want};

/// Returns a stored collection whose elements are the numbers below `count`.
fn stored(kind: Kind, count: u32) -> Collection {
    let mut contents = Contents::new(kind);
    for number in 0..count {
        let name = Bytes::from(number.to_string());
        match kind {
            Kind::List => contents.insert_item(contents.len(), "job".into()),
            Kind::Set => _ = contents.put_member(name),
            _ => _ = contents.put_score(name, number.into(), None),
        }
    }
    let author = Author {
        time: Hlc::from_millis(1),
        wall_ms: 1,
        complete: Hlc::ZERO,
        floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
        independent: false,
        kept: None,
        fresh: Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } },
        writers_max: None,
    };
    Collection::revise(None::<&Object>, &contents, &author)
}

fn keys_with(held: &Held) -> Keys {
    let mut keys = Keys::new(Rules::default());
    for key in ["a", "b"] {
        keys.load(key.into(), held.clone());
    }
    keys
}

fn list_stub(length: Option<usize>) -> Held {
    let collection =
        stored(Kind::List, 3).to_stub(Location { node: NodeId(1), rows: 1, is_paged: false });
    Held::Stub { collection, length }
}

#[test]
fn a_removal_is_not_refused_when_the_program_has_used_up_its_work() {
    for (kind, lines) in [
        (Kind::List, &["LTRIM a 0 9", "LPOP a 9990", "RPOP a 9990"][..]),
        (Kind::Set, &["SPOP a 9990"]),
        (Kind::SortedSet, &["ZREMRANGEBYRANK a 0 9989", "ZREMRANGEBYSCORE a 10 +inf"]),
    ] {
        let held = Held::Collection(stored(kind, 10_000).contents());
        for line in lines {
            let mut keys = keys_with(&held);
            keys.begin(NOW_MS);
            keys.spend(999_900_000).unwrap();
            Code::single(command(line)).run(&mut keys, &mut NoScripts);
            assert_eq!(keys.length(b"a", kind), Ok(10), "{line}");
            assert_eq!(keys.end(), Ok(()), "{line}");
        }
    }
}

#[test]
fn a_result_that_is_plainly_too_large_is_refused_before_the_work() {
    for (kind, lines) in [
        (Kind::Set, &["SUNIONSTORE c a none", "SDIFFSTORE c a none", "SINTERSTORE c a"][..]),
        (
            Kind::SortedSet,
            &[
                "ZUNIONSTORE c 2 a b",
                "ZDIFFSTORE c 2 a none",
                "ZINTERSTORE c 1 a",
                "ZRANGESTORE c a 0 -1",
            ],
        ),
    ] {
        let held = Held::Collection(stored(kind, (1 << 17) + 1).contents());
        for line in lines {
            let mut keys = keys_with(&held);
            let Err(Refusal::Other(error)) = run(&mut keys, &command(line)) else {
                panic!("{line}")
            };
            assert!(show(&error).starts_with("TOOLARGE"), "{line}: {error:?}");
            assert!(keys.spent_ns() < 100_000, "{line} worked for {} ns", keys.spent_ns());
        }
    }
}

#[test]
fn algebra_with_a_small_and_a_large_set_costs_what_the_small_one_costs() {
    let lines =
        ["INTERSTORE a # a s", "UNIONSTORE a # s a", "DIFFSTORE a # a s", "DIFFSTORE a # s a"];
    for (kind, letter, count, small) in
        [(Kind::Set, 'S', "", "SADD s 7 new"), (Kind::SortedSet, 'Z', "2 ", "ZADD s 0.5 7 1 new")]
    {
        let held = Held::Collection(stored(kind, 5_000).contents());
        for line in lines.map(|line| format!("{letter}{}", line.replace("# ", count))) {
            let mut keys = keys_with(&held);
            let mut call = |line: &str| (run(&mut keys, &command(line)).unwrap(), keys.spent_ns());
            call(small);
            call("EXPIRE a 100");
            let limited = call(&format!("{letter}INTERCARD 2 a b LIMIT 3"));
            assert!(show(&limited.0) == "3" && limited.1 < 20_000);
            let (copied, (reply, spent_ns)) = (call(&line.replacen(" a", " c", 1)).0, call(&line));
            assert!(spent_ns < 20_000, "{line} worked for {spent_ns} ns");
            assert_eq!(
                (reply, call("DUMP a").0, call("TTL a").0),
                (copied, call("DUMP c").0, call("TTL c").0),
                "{line}"
            );
        }
    }
}

#[test]
fn a_stub_answers_commands_that_need_no_elements() {
    for (line, expected) in [
        ("EXISTS a b", "2"),
        ("TYPE a", "list"),
        ("TTL a", "-1"),
        ("LLEN a", "3"),
        ("DEL a b", "2"),
        ("EXPIRE a -1", "1"),
        ("EXPIRE a 9 XX", "0"),
        ("SET a text NX", "nil"),
        ("SADD a member", WRONG_TYPE),
        ("XLEN a", WRONG_TYPE),
    ] {
        let reply = run(&mut keys_with(&list_stub(Some(3))), &command(line));
        assert_eq!(show(&reply.unwrap()), expected, "{line}");
    }
}

#[test]
fn a_program_names_only_the_stubs_that_it_needs() {
    use Want::{Elements, Length};
    for (lines, expected) in [
        (&["BLPOP a b 0"][..], &[("a", Elements)][..]),
        (&["LLEN a", "LINDEX b 0"], &[("a", Length), ("b", Elements)]),
        (&["LPOP a", "LLEN a", "DEL b", "RPUSH b job"], &[("a", Elements)]),
    ] {
        let mut keys = keys_with(&list_stub(None));
        keys.begin(NOW_MS);
        Code::transaction(lines.iter().map(|line| command(line)).collect())
            .run(&mut keys, &mut NoScripts);
        assert!(keys.end().is_err() && !keys.has_edits());
        let expected = expected.iter().map(|&(key, want)| (Bytes::from(key), want));
        assert_eq!(*keys.wanted(), expected.collect(), "{lines:?}");
    }
}
