//! Tests of the refreshes that a namespace skips.

use proptest::prelude::*;

use crate::memcached::{self, Operation};
use crate::program::{Code, NoScripts};
use crate::testing::{NOW_MS, command, run, show};
use crate::{Contents, Expiry, Held, Keys, Kind, Rules, TtlPolicy, Value};

/// The deadline of most keys here: 90 s from now.
const HELD_MS: u64 = NOW_MS + 90_000;

fn slack(refresh_slack_percent: u8) -> Rules {
    Rules { refresh_slack_percent, ..Rules::default() }
}

/// Loads the string `s` and the hash `h`.
fn loaded(rules: Rules, expires_ms: u64) -> Keys {
    let mut hash = Contents::new(Kind::Hash);
    hash.put_field("f".into(), "v".into(), None);
    hash.set_expires_ms(expires_ms);
    let mut keys = Keys::new(rules);
    keys.load("s".into(), Held::Value(Value::new("v".into(), expires_ms)));
    keys.load("h".into(), Held::Collection(hash));
    keys
}

#[track_caller]
fn check(mut keys: Keys, line: &str, reply: &str, writes: bool) {
    assert_eq!(show(&run(&mut keys, &command(line)).unwrap()), reply, "{line}");
    assert_eq!(keys.has_edits(), writes, "{line}");
}

#[test]
fn only_a_small_extension_is_skipped_and_its_reply_stays() {
    for (line, reply, writes) in [
        ("EXPIRE @ 90", "1", false),
        ("PEXPIRE @ 99999", "1", false),
        ("PEXPIRE @ 100000", "1", true),
        ("PEXPIRE @ 89999", "1", true),
        ("EXPIREAT @ 1095", "1", false),
        ("PEXPIREAT @ 1095000", "1", false),
        ("PEXPIREAT @ 9223372036854775807", "1", true),
        ("EXPIRE @ 95 XX GT", "1", false),
        ("EXPIRE @ 90 GT", "0", false),
        ("EXPIRE @ 95 NX", "0", false),
        ("EXPIRE @ 95 LT", "0", false),
        ("EXPIRE @ 89 LT", "1", true),
        ("EXPIRE @ 0", "1", true),
        ("PERSIST @", "1", true),
        ("GETEX s EX 95", "v", false),
        ("GETEX s PX 95000", "v", false),
        ("GETEX s EXAT 1095", "v", false),
        ("GETEX s PXAT 1095000", "v", false),
        ("GETEX s EX 100", "v", true),
        ("GETEX s PERSIST", "v", true),
        ("SET s v EX 95", "OK", true),
    ] {
        for key in ["s", "h"] {
            let line = line.replace('@', key);
            check(loaded(slack(10), HELD_MS), &line, reply, writes);
            check(loaded(Rules::default(), HELD_MS), &line, reply, reply != "0");
        }
    }
}

#[test]
fn a_first_deadline_is_written_and_an_expired_key_stays_missing() {
    check(loaded(slack(50), 0), "EXPIRE s 95", "1", true);
    check(loaded(slack(50), NOW_MS), "EXPIRE s 95", "0", false);
}

#[test]
fn the_share_is_taken_of_the_lifetime_that_the_namespace_allows() {
    for (max_ms, writes) in [(89_000, true), (95_000, false), (100_000, true)] {
        let rules = Rules { ttl: TtlPolicy { default_ms: 0, max_ms }, ..slack(10) };
        for line in ["EXPIRE h 86400", "PERSIST s"] {
            check(loaded(rules, HELD_MS), line, "1", writes);
        }
    }
}

#[test]
fn a_transaction_gives_the_exact_deadline_to_a_key_that_it_has_written() {
    let mut keys = loaded(slack(10), HELD_MS);
    let lines = ["HSET h f w", "EXPIRE h 95", "EXPIRE s 95", "TTL h", "TTL s"];
    keys.begin(NOW_MS);
    let result = Code::transaction(lines.map(command).into()).run(&mut keys, &mut NoScripts);
    assert_eq!(show(&result.reply().unwrap().decode().unwrap()), "[0, 1, 1, 95, 90]");
}

#[test]
fn a_lease_is_always_extended() {
    let mut keys = loaded(slack(10), HELD_MS);
    keys.set_fencing_number(7);
    check(keys, "MOIM.LOCK s v 95000", "7", true);
}

#[test]
fn a_memcached_touch_is_skipped_too() {
    for (ttl_ms, writes) in [(89_000, true), (95_000, false), (100_000, true)] {
        let expiry = Some(Expiry::At(NOW_MS + ttl_ms));
        let touch = Operation { expiry, ..Operation::new(memcached::Kind::Get) };
        let mut keys = loaded(slack(10), HELD_MS);
        keys.begin(NOW_MS);
        let result = Code::single(touch.command(b"s", b"")).run(&mut keys, &mut NoScripts);
        keys.end().unwrap();
        let answer = memcached::Answer::of_reply(result.reply().unwrap().as_bytes()).unwrap();
        assert!(matches!(answer, memcached::Answer::Done(_)));
        assert_eq!(keys.has_edits(), writes, "{ttl_ms}");
    }
}

proptest! {
    #[test]
    fn no_series_of_refreshes_loses_more_than_the_share(
        percent in 0..=50_u8,
        refreshes in prop::collection::vec((0..3_000_u64, 88_000..92_000_u64), 1..100),
    ) {
        let mut keys = loaded(slack(percent), HELD_MS);
        let mut now_ms = NOW_MS;
        for (pause_ms, ttl_ms) in refreshes {
            now_ms += pause_ms;
            keys.begin(now_ms);
            let expiry = Expiry::At(now_ms + ttl_ms);
            prop_assert_eq!(crate::expiry::expire_if(&mut keys, b"s", expiry, &[]), Ok(true));
            let left_ms = keys.expires_ms(b"s").unwrap().unwrap() - now_ms;
            keys.end().unwrap();
            prop_assert!(left_ms <= ttl_ms);
            prop_assert!((ttl_ms - left_ms) * 100 <= ttl_ms * u64::from(percent));
        }
    }
}
