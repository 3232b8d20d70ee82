use moim_core::ring::Slot;
use proptest::prelude::*;

use super::*;
use crate::testing::{NOW_MS, command};
use crate::{Edit, Held, Rules, Value};

fn transaction(lines: &[&str]) -> Code {
    Code::transaction(lines.iter().map(|line| command(line)).collect())
}

fn value(text: &'static str) -> Held {
    Held::Value(Value::new(text.into(), 0))
}

fn loaded(rules: Rules) -> Keys {
    let mut keys = Keys::new(rules);
    keys.load("a".into(), value("1"));
    keys.load("b".into(), Held::Missing);
    keys
}

fn run(code: &Code, keys: &mut Keys) -> Result<String, Unfinished> {
    keys.begin(NOW_MS);
    let reply = code.run(keys, &mut NoScripts).reply().unwrap().as_bytes().clone();
    keys.end().map(|()| String::from_utf8_lossy(&reply).replace("\r\n", " "))
}

/// Each edit as `key=value`, with `!` if it is independent and `?` if it changed nothing.
fn edits(keys: Keys) -> Vec<String> {
    let show = |Edit { key, value, independent, changed, .. }| {
        let value = value.into_string().map_or_default(|value| value.bytes);
        let marks =
            [(independent, "!"), (!changed, "?")].map(|(on, mark)| if on { mark } else { "" });
        format!("{}={}{}", shown(&key), shown(&value), marks.concat())
    };
    keys.into_edits().map(show).collect()
}

#[test]
fn an_error_of_one_command_keeps_the_others() {
    let mut keys = loaded(Rules::default());
    let reply = run(&transaction(&["INCR a", "SET b x", "INCR b"]), &mut keys).unwrap();
    assert_eq!(reply, "*3 :2 +OK -ERR value is not an integer or out of range ");
    assert_eq!(edits(keys), ["a=2", "b=x!"]);
}

#[test]
fn a_refusal_undoes_its_program_and_no_other() {
    let slot = Some(Slot::of_key(b"a"));
    for refused in ["SETRANGE a 99 x", "SET {a}new 0123456789", "GET elsewhere", "KEYS *", "NOSUCH"]
    {
        let mut keys = loaded(Rules { pair_bytes_max: 10, slot, ..Rules::default() });
        run(&transaction(&["INCR a"]), &mut keys).unwrap();
        let ended = run(&transaction(&["APPEND a 0", "SET {a}x 1", "DEL b", refused]), &mut keys);
        assert!(matches!(ended, Err(Unfinished::Refused(_))), "{refused}: {ended:?}");
        assert_eq!(edits(keys), ["a=2"], "{refused}");
    }
}

#[test]
fn a_run_that_meets_unread_keys_is_undone_and_names_them_all() {
    let mut keys = loaded(Rules::default());
    let code = transaction(&["INCR a", "INCR x", "DEL y", "SET z 1"]);
    assert_eq!(run(&code, &mut keys), Err(Unfinished::Unread(vec!["x".into(), "y".into()])));
    keys.load("x".into(), value("7"));
    keys.load("y".into(), Held::Missing);
    assert_eq!(run(&code, &mut keys).unwrap(), "*4 :2 :8 :0 +OK ");
    assert_eq!(edits(keys), ["a=2", "x=8", "y=!?", "z=1!"]);
}

#[test]
fn a_write_is_a_revision_if_its_program_looked_at_the_key_first() {
    for (lines, expected) in [
        (&["GET a", "SET a 5"][..], "a=5"),
        (&["SET a 5", "INCR a"], "a=6!"),
        (&["GETDEL a"], "a="),
        (&["DEL a"], "a=!"),
        (&["SET b 1", "DEL b"], "b=!"),
    ] {
        let mut keys = loaded(Rules::default());
        run(&transaction(lines), &mut keys).unwrap();
        assert_eq!(edits(keys), [expected], "{lines:?}");
    }
}

#[test]
fn commands_that_change_nothing_write_nothing() {
    let mut keys = loaded(Rules::default());
    let lines =
        ["GETDEL b", "SETNX a 2", "PERSIST a", "GETEX a PERSIST", "EXPIRE b 5", "RENAME a a"];
    run(&transaction(&lines), &mut keys).unwrap();
    assert_eq!(edits(keys), [""; 0]);
}

#[test]
fn siblings_and_omitted_values_exist_but_cannot_be_read() {
    let mut keys = Keys::new(Rules::default());
    keys.load("s".into(), Held::Siblings(2));
    keys.load("o".into(), Held::Omitted { expires_ms: 0 });
    let conflict = Err(Unfinished::Refused(Refusal::Conflict { siblings: 2 }));
    assert_eq!(run(&transaction(&["GET s"]), &mut keys), conflict);
    assert_eq!(run(&transaction(&["SET s 1"]), &mut keys), conflict);
    assert_eq!(
        run(&transaction(&["GET o"]), &mut keys),
        Err(Unfinished::Refused(Refusal::Omitted))
    );
    assert_eq!(run(&transaction(&["EXISTS s o", "DEL o"]), &mut keys).unwrap(), "*2 :2 :1 ");
}

#[test]
fn listings_show_the_writes_of_their_program() {
    let mut keys = loaded(Rules::default());
    let mut code = transaction(&["DEL a", "SET b 1", "KEYS *", "DBSIZE"]);
    code.listings = Some(Listings::default());
    let needs = |need| Err(Unfinished::Refused(Refusal::Needs(need)));
    let query = KeyQuery { pattern: "*".into(), only: None };
    assert_eq!(run(&code, &mut keys), needs(Need::Listing(query.clone())));
    assert_eq!(
        run(&Code { commands: code.commands[3..].to_vec(), ..code.clone() }, &mut keys),
        needs(Need::Count)
    );
    let patterns = vec![(query, ["a".into(), "c".into(), "expired".into()].into())];
    let deadlines = [("c".into(), NOW_MS + 1), ("expired".into(), NOW_MS)].into();
    let order = crate::KeyOrder {
        partitions: moim_core::ring::PartitionCount::DEFAULT,
        only_slot: Slot::new(0),
    };
    let (query, listed) = patterns[0].clone();
    let extent = crate::Extent { order, from: 1, next: 2 };
    let scans = Some(vec![crate::ScanListing { query, extent, keys: listed }]);
    code.listings = Some(Listings { count: Some(3), patterns, scans, answers: None, deadlines });
    assert_eq!(run(&code, &mut keys).unwrap(), "*4 :1 +OK *2 $1 b $1 c :2 ");
    let mut bytes = Vec::new();
    code.encode(&mut bytes);
    assert_eq!(Code::decode(bytes.into()), Ok(code));
}

#[test]
fn a_program_may_write_only_so_many_bytes() {
    let lines: Vec<String> = (0..70).map(|key| format!("SETRANGE {key} 1000000 x")).collect();
    let mut keys = Keys::new(Rules::default());
    for key in 0..70 {
        keys.load(key.to_string().into(), Held::Missing);
    }
    let code = Code::transaction(lines.iter().map(|line| command(line)).collect());
    let Err(Unfinished::Refused(Refusal::Other(error))) = run(&code, &mut keys) else { panic!() };
    assert!(error.error_text().unwrap().starts_with(b"TOOLARGE"));
    assert_eq!(edits(keys), [""; 0]);
}

#[test]
fn access_follows_from_the_commands() {
    for (lines, access) in [
        (&["MGET a b", "TTL a", "EVAL_RO x 0"][..], Access::Read),
        (&["MSET a 1", "SET a 1 EX 5"], Access::Overwrite),
        (&["SET a 1 NX"], Access::Update),
        (&["SET a 1", "GET a"], Access::Update),
        (&["EVAL x 0"], Access::Update),
    ] {
        assert_eq!(transaction(lines).access(), access, "{lines:?}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_or_rejected(rest in proptest::collection::vec(0_u8..6, 0..40)) {
        if let Ok(code) = Code::decode([&[1], &*rest].concat().into()) {
            let mut bytes = Vec::new();
            code.encode(&mut bytes);
            prop_assert_eq!(Code::decode(bytes.into()), Ok(code));
        }
    }
}

#[test]
fn a_full_namespace_refuses_only_the_programs_that_add_data() {
    let fullness =
        Some(crate::Fullness { namespace: moim_core::NamespaceId(0), bytes: 2, max_bytes: 1 });
    let mut keys = loaded(Rules { fullness, ..Rules::default() });
    let adding = transaction(&["DEL a", "SET b x"]);
    assert!(run(&adding, &mut keys).is_err());
    assert_eq!(run(&transaction(&["DEL a"]), &mut keys).unwrap(), "*1 :1 ");
    assert!(run(&Code { ignores_limit: true, ..adding }, &mut keys).is_ok());
}
