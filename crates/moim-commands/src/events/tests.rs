use super::*;
use crate::behaviour::Events;
use crate::testing::{NOW_MS, command, show};
use crate::{Flag, Held, table};

fn keys_with(classes: &str) -> Keys {
    let mut keys = Keys::default();
    let classes = Classes::parse(classes).unwrap();
    keys.set_notifier(Some(Notifier { classes, database: "0".to_owned() }));
    for key in ["a", "b", "c"] {
        keys.load(key.into(), Held::Missing);
    }
    keys
}

/// Returns the events so far, each as `event:key`.
fn take_events(keys: &mut Keys) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace("__keyevent@0__:", "");
    let messages = keys.take_publications().into_iter();
    let events = messages.map(|it| format!("{}:{}", text(&it.channel), text(&it.payload)));
    events.collect::<Vec<_>>().join(" ")
}

/// Runs a command at a time, and returns its reply.
fn run_at(keys: &mut Keys, now_ms: u64, line: &str) -> String {
    let command = command(line);
    keys.begin(now_ms);
    let reply = table::find(command.borrow()).unwrap().call(keys, command.borrow());
    keys.end().unwrap();
    show(&reply)
}

#[track_caller]
fn check(steps: &[(&str, &str)]) {
    let mut keys = keys_with("AEnm");
    for (line, expected) in steps {
        run_at(&mut keys, NOW_MS, line);
        assert_eq!(take_events(&mut keys), *expected, "{line}");
    }
}

#[test]
fn only_commands_that_write_name_their_events() {
    for row in table::all().filter(|row| !row.has(Flag::WRITE)) {
        assert!(matches!(row.behaviour.events, Events::OwnName), "{}", row.name);
    }
}

#[test]
fn a_lock_has_the_events_of_its_string() {
    let mut keys = keys_with("AEnm");
    keys.set_fencing_number(1);
    for (line, expected) in [
        ("MOIM.LOCK a ann 5", "new:a set:a expire:a"),
        ("MOIM.LOCK a bob 5", ""),
        ("MOIM.UNLOCK a bob", ""),
        ("MOIM.UNLOCK a ann", "del:a"),
    ] {
        run_at(&mut keys, NOW_MS, line);
        assert_eq!(take_events(&mut keys), expected, "{line}");
    }
}

#[test]
fn classes_are_listed_in_the_order_of_redis() {
    for (given, shown) in [("", ""), ("KA", "AK"), ("EKgx", "gxKE"), ("mg$lshzxetdE", "AEm")] {
        assert_eq!(Classes::parse(given).unwrap().to_string(), shown);
    }
    assert_eq!(Classes::parse("Ex!"), None);
    let is_active = |text| Classes::parse(text).unwrap().is_active();
    assert_eq!(["A", "KE", "Ex", "Km"].map(is_active), [false, false, true, true]);
}

#[test]
fn a_write_that_changes_nothing_or_fails_has_no_event() {
    check(&[
        ("SADD a x", "new:a sadd:a"),
        ("SADD a x", ""),
        ("INCR a", ""),
        ("SET a v NX", ""),
        ("DEL b", ""),
        ("PERSIST a", ""),
        ("RENAME a a", ""),
        ("DEL a a b", "del:a"),
    ]);
}

#[test]
fn commands_on_two_keys_keep_the_order_of_redis() {
    check(&[
        ("RPUSH a 1", "new:a rpush:a"),
        ("RPOPLPUSH a a", "lpush:a rpop:a"),
        ("LMOVE a b LEFT RIGHT", "new:b rpush:b lpop:a del:a"),
        ("SET a v EX 9", "new:a set:a expire:a"),
        ("RENAME a b", "new:b rename_from:a rename_to:b"),
        ("SUNIONSTORE b c", "keymiss:c del:b"),
        ("SET a v PXAT 1", "new:a set:a expire:a expired:a"),
    ]);
}

#[test]
fn a_key_that_is_too_long_for_a_channel_is_announced_on_the_channel_of_the_event() {
    let notifier = Notifier { classes: Classes::parse("KEg").unwrap(), database: "7".to_owned() };
    let channels = |key: &[u8]| -> Vec<Bytes> {
        notifier.messages(Class::Generic, "del", key).map(|it| it.channel).collect()
    };
    assert_eq!(channels(b"k"), ["__keyspace@7__:k", "__keyevent@7__:del"]);
    assert_eq!(channels(&[b'k'; CHANNEL_BYTES_MAX]), ["__keyevent@7__:del"]);
}

#[test]
fn an_expired_field_is_hidden_from_every_command() {
    let mut keys = keys_with("");
    run_at(&mut keys, NOW_MS, "HSET a x 1 y 2 z 3");
    assert_eq!(run_at(&mut keys, NOW_MS, "HPEXPIRE a 10 FIELDS 3 x y none"), "[1, 1, -2]");
    assert_eq!(run_at(&mut keys, NOW_MS + 9, "HINCRBY a x 1"), "2");
    assert_eq!(run_at(&mut keys, NOW_MS + 9, "HPTTL a FIELDS 2 x z"), "[1, -1]");
    for (line, expected) in [
        ("HLEN a", "1"),
        ("HGETALL a", "[z=3]"),
        ("HMGET a x z", "[nil, 3]"),
        ("HRANDFIELD a -2", "[z, z]"),
        ("HSCAN a 0", "[0, [z, 3]]"),
        ("HDEL a x", "0"),
        ("HPERSIST a FIELDS 1 x", "[-2]"),
        ("COPY a b", "1"),
        ("OBJECT ENCODING b", "listpack"),
        ("HINCRBY a x 5", "5"),
        ("HSETNX a y 6", "1"),
        ("HTTL a FIELDS 2 x y", "[-1, -1]"),
        ("HKEYS a", "[z, x, y]"),
        ("HSETEX c PX 1 FIELDS 1 x 1", "1"),
        ("EXPIRE c 100", "1"),
    ] {
        assert_eq!(run_at(&mut keys, NOW_MS + 10, line), expected, "{line}");
    }
    for (line, expected) in [("TYPE c", "none"), ("LPUSH c 1", "1"), ("TTL c", "-1")] {
        assert_eq!(run_at(&mut keys, NOW_MS + 11, line), expected, "{line}");
    }
}

#[test]
fn expired_fields_are_removed_in_batches_and_announced() {
    let mut keys = keys_with("Egh");
    let fields: Vec<String> = (0..1_500).map(|number| format!("f{number} v")).collect();
    run_at(&mut keys, NOW_MS, &format!("HSETEX a PX 10 FIELDS 1500 {}", fields.join(" ")));
    assert_eq!(take_events(&mut keys), "hset:a hexpire:a");
    let mut remove_at = |now_ms| {
        keys.begin(now_ms);
        let next_ms = keys.remove_expired_fields(b"a");
        keys.end().unwrap();
        (next_ms, take_events(&mut keys))
    };
    assert_eq!(remove_at(NOW_MS + 9), (Some(NOW_MS + 10), String::new()));
    assert_eq!(remove_at(NOW_MS + 10), (Some(NOW_MS + 10), "hexpired:a".to_owned()));
    assert_eq!(remove_at(NOW_MS + 10), (None, "hexpired:a del:a".to_owned()));
}

#[test]
fn conditional_writes_have_events_only_if_they_take_effect() {
    check(&[
        ("MSETEX 2 a 1 b 2 EX 9", "new:a expire:a set:a new:b expire:b set:b"),
        ("MSETEX 1 a 1 NX", ""),
        ("SET a 3 IFEQ 2", ""),
        ("SET a 3 IFEQ 1", "set:a"),
        ("DELEX a IFNE 3", ""),
        ("DELIFEQ a 3", "del:a"),
        ("XADD c 1 f v", "new:c xadd:c"),
        ("XDELEX c IDS 1 2", ""),
        ("XDELEX c IDS 1 1", "xdel:c"),
    ]);
}
