use proptest::prelude::*;

use super::*;
use crate::program::{Code, NoScripts};
use crate::{Held, Keys, NewValue, Rules};

const NOW_MS: u64 = 1_000;

/// The key `k` during one step.
struct Step {
    keys: Keys,
    seed: u64,
}

impl Step {
    fn on(held: Option<&'static str>, flags: u32) -> Self {
        let mut keys = Keys::new(Rules::default());
        let value = held.map(|text| Value {
            item: ItemMeta::of_flags(flags),
            implied_nonce: 77,
            ..Value::new(text.into(), 9_000)
        });
        keys.load("k".into(), value.map_or(Held::Missing, Held::Value));
        keys.load("other".into(), Held::Missing);
        Self { keys, seed: 0 }
    }

    fn run(&mut self, command: OwnedArguments) -> Bytes {
        self.seed += 1;
        self.keys.begin(NOW_MS);
        let code = Code { seed: self.seed, ..Code::single(command) };
        let reply = code.run(&mut self.keys, &mut NoScripts).reply().unwrap().as_bytes().clone();
        self.keys.end().unwrap();
        reply
    }

    fn redis(&mut self, command: &str) -> Bytes {
        self.run(OwnedArguments::gather(command.split(' ').map(str::as_bytes)))
    }

    fn apply(&mut self, operation: Operation, data: &str) -> Answer {
        Answer::of_reply(&self.run(operation.command(b"k", data.as_bytes()))).unwrap()
    }

    fn item(&mut self) -> Item {
        let get = Operation { wants_value: true, wants_cas: true, ..Operation::new(Kind::Get) };
        match self.apply(get, "") {
            Answer::Done(item) => item,
            other => panic!("{other:?}"),
        }
    }

    /// The string that is stored for the last edited key, and whether it may become a counter.
    fn stored(self) -> (Value, bool) {
        let edit = self.keys.into_edits().last().unwrap();
        let NewValue::String(value) = edit.value else { panic!("{edit:?}") };
        (value, edit.increments.is_some())
    }
}

fn is_done(answer: &Answer) -> bool {
    matches!(answer, Answer::Done(_))
}

#[test]
fn a_token_matches_until_the_value_is_written_again() {
    for kind in [Kind::Set, Kind::Replace, Kind::Append, Kind::Prepend, Kind::Increment] {
        let mut step = Step::on(Some("5"), 0);
        let operation = Operation { cas: Some(step.item().cas), delta: 0, ..Operation::new(kind) };
        let same_value = if matches!(kind, Kind::Set | Kind::Replace) { "5" } else { "" };
        assert!(is_done(&step.apply(operation, same_value)), "{kind:?}");
        assert_eq!(step.item().value, "5");
        assert_eq!(step.apply(operation, same_value), Answer::Exists, "{kind:?}");
    }
}

#[test]
fn touching_stores_the_nonce_so_that_the_next_version_has_the_same_token() {
    let mut step = Step::on(Some("v"), 3);
    let token = step.item().cas;
    let touch = Operation { expiry: Some(Expiry::At(5_000)), ..Operation::new(Kind::Get) };
    assert!(is_done(&step.apply(touch, "")));
    let reloaded = Value { implied_nonce: 78, ..step.stored().0 };
    assert_eq!((reloaded.cas_token(), reloaded.expires_ms), (token, 5_000));
}

#[test]
fn redis_commands_that_change_a_string_keep_its_flags_and_those_that_replace_it_do_not() {
    for (command, flags) in [
        ("APPEND k 0", 3),
        ("SETRANGE k 0 7", 3),
        ("SETBIT k 7 0", 3),
        ("INCR k", 3),
        ("INCRBYFLOAT k 1e400", 3),
        ("EXPIRE k 99", 3),
        ("PERSIST k", 3),
        ("RENAME k other", 3),
        ("COPY k other", 3),
        ("SET k 5", 0),
        ("SET k 5 KEEPTTL", 0),
        ("SET k 5 XX", 0),
        ("GETSET k 5", 0),
    ] {
        let mut step = Step::on(Some("5"), 3);
        step.redis(command);
        let (value, may_be_counter) = step.stored();
        assert_eq!((value.item, may_be_counter), (ItemMeta::of_flags(flags), false), "{command}");
    }
}

#[test]
fn a_redis_write_invalidates_a_stored_token() {
    let mut step = Step::on(None, 0);
    step.apply(Operation::new(Kind::Set), "5");
    let cas = Operation { cas: Some(step.item().cas), ..Operation::new(Kind::Set) };
    step.redis("INCRBY k 0");
    assert_eq!(step.apply(cas, "6"), Answer::Exists);
}

#[test]
fn redis_commands_store_neither_flags_nor_nonce_for_a_plain_string() {
    for command in ["EXPIRE k 99", "APPEND k 0", "INCR k", "RENAME k other"] {
        let mut step = Step::on(Some("5"), 0);
        step.redis(command);
        assert_eq!(step.stored().0.item, ItemMeta::NONE, "{command}");
    }
}

#[test]
fn only_set_and_delete_change_a_key_of_another_type() {
    let creating = |kind| Operation { create: Some(Expiry::Default), ..Operation::new(kind) };
    let comparing = |kind| Operation { cas: Some(1), ..Operation::new(kind) };
    let touch = Operation { expiry: Some(Expiry::At(1)), ..Operation::new(Kind::Get) };
    let mut step = Step::on(None, 0);
    step.redis("HSET k f v");
    for (operation, expected) in [
        (Operation::new(Kind::Get), Answer::NotFound),
        (touch, Answer::NotFound),
        (Operation::new(Kind::Add), Answer::NotStored),
        (Operation::new(Kind::Replace), Answer::NotStored),
        (Operation::new(Kind::Append), Answer::NotStored),
        (Operation::new(Kind::Increment), Answer::NotFound),
        (creating(Kind::Increment), Answer::NotStored),
        (creating(Kind::Prepend), Answer::NotStored),
        (comparing(Kind::Set), Answer::NotFound),
        (comparing(Kind::Delete), Answer::NotFound),
    ] {
        assert_eq!(step.apply(operation, "x"), expected, "{operation:?}");
        assert_eq!(step.redis("HLEN k"), ":1\r\n", "{operation:?}");
    }
    assert!(is_done(&step.apply(Operation::new(Kind::Delete), "")));
    step.redis("HSET k f v");
    assert!(is_done(&step.apply(Operation::new(Kind::Set), "x")));
    assert_eq!(step.redis("GET k"), "$1\r\nx\r\n");
}

#[test]
fn counting_wraps_upwards_and_stops_at_zero() {
    for (held, kind, delta, expected) in [
        ("18446744073709551615", Kind::Increment, 2, Some("1")),
        ("10", Kind::Decrement, 11, Some("0")),
        (" +007 apples", Kind::Increment, 1, Some("8")),
        ("-0", Kind::Increment, 1, Some("1")),
        ("-1", Kind::Increment, 1, None),
        ("18446744073709551616", Kind::Decrement, 1, None),
        ("1.5", Kind::Increment, 1, None),
        ("", Kind::Increment, 1, None),
    ] {
        let mut step = Step::on(Some(held), 2);
        let answer = step.apply(Operation { delta, ..Operation::new(kind) }, "");
        assert_eq!(answer == Answer::NotANumber, expected.is_none(), "{held}");
        let item = step.item();
        assert_eq!(
            (item.value, item.flags, item.expires_ms),
            (expected.unwrap_or(held).into(), 2, 9_000)
        );
    }
}

proptest! {
    #[test]
    fn an_operation_survives_encoding(
        (flags, cas, delta, initial) in any::<(u32, Option<u64>, u64, u64)>(),
        (at_ms, wants_value, wants_cas, has_durations) in any::<(Option<u64>, bool, bool, bool)>(),
    ) {
        let (expiry, create) = (at_ms.map(Expiry::At), Some(Expiry::Never));
        let operation =
            Operation { kind: Kind::Delete, flags, expiry, cas, delta, create, initial, wants_value, wants_cas, has_durations };
        prop_assert_eq!(Operation::of(operation.command(b"k", b"v").borrow()), Some(operation));
    }

    #[test]
    fn arbitrary_bytes_from_a_peer_do_not_panic(bytes in proptest::collection::vec(0_u8..6, 0..16)) {
        let mut step = Step::on(Some("5"), 0);
        step.keys.begin(NOW_MS);
        run(&mut step.keys, OwnedArguments::of(&[NAME, b"k", &bytes, b"v"]).borrow());
        Answer::of_reply(&[b"$1\r\n", &bytes[..]].concat().into());
        Answer::of_reply(&bytes.into());
    }
}

#[test]
fn durations_start_when_the_operation_runs() {
    let now_ms = 1_700_000_000_000;
    let month_ms = RELATIVE_SECONDS_MAX * 1_000;
    for (given_ms, deadline_ms) in [
        (1_000, Some(now_ms + 1_000)),
        (month_ms, Some(now_ms + month_ms)),
        (now_ms + 5, Some(now_ms + 5)),
        (month_ms + 1_000, None),
        (1, None),
    ] {
        let expiry = Some(Expiry::At(given_ms));
        let set = Operation { expiry, has_durations: true, ..Operation::new(Kind::Set) };
        let mut keys = Keys::default();
        keys.load("k".into(), Held::Missing);
        keys.begin(now_ms);
        run(&mut keys, set.command(b"k", b"v").borrow());
        assert_eq!(keys.expires_ms(b"k"), Ok(deadline_ms), "{given_ms}");
    }
}
