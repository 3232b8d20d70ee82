use moim_core::object::Size;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::program::{self, Code, NoScripts};
use crate::testing::{NOW_MS, command};
use crate::{Content, Held, Rules};

const TWO: Size = Size { elements: 2, bytes: u64::MAX };

fn new_keys(rules: Rules) -> Keys {
    let mut keys = Keys::new(rules);
    keys.load("k".into(), Held::Missing);
    keys
}

/// Runs a command, and returns the first line of its reply.
fn send(keys: &mut Keys, command: OwnedArguments) -> String {
    send_at(keys, command, NOW_MS)
}

fn send_at(keys: &mut Keys, command: OwnedArguments, now_ms: u64) -> String {
    keys.begin(now_ms);
    let reply =
        Code::single(command.clone()).run(keys, &mut NoScripts).reply().unwrap().as_bytes().clone();
    match keys.end() {
        Ok(()) => String::from_utf8_lossy(&reply).lines().next().unwrap().to_owned(),
        Err(program::Unfinished::Refused(crate::Refusal::Other(error))) => {
            format!("-{}", crate::testing::show(&error))
        }
        Err(program::Unfinished::Unread(unread)) => {
            for key in unread {
                keys.load(key, Held::Missing);
            }
            send_at(keys, command, now_ms)
        }
        Err(other) => panic!("{other:?}"),
    }
}

fn list(items: &[u8]) -> Content {
    Content::List(items.iter().map(|item| vec![*item].into()).collect())
}

fn part(items: &[u8], index: usize) -> OwnedArguments {
    part_for(Destination::Key, items, index)
}

fn staged(items: &[u8], index: usize) -> OwnedArguments {
    part_for(Destination::Staging, items, index)
}

fn part_for(destination: Destination, items: &[u8], index: usize) -> OwnedArguments {
    let elements = Elements::of(list(items)).unwrap();
    elements.part(b"k", &elements.parts(TWO), index, 0, destination)
}

fn stored(keys: &mut Keys) -> Contents {
    keys.begin(NOW_MS);
    keys.collection(b"k").unwrap().unwrap()
}

/// Writes `old` in parts, and then the changes that lead to `new`. Returns the result, if the changes fit.
fn change(old: Content, new: Content, edits_max: u64) -> Option<Content> {
    let (mut keys, old) = (new_keys(Rules::default()), Elements::of(old).unwrap());
    let parts = old.parts(TWO);
    for index in 0..parts.count() {
        send(&mut keys, old.part(b"k", &parts, index, 0, Destination::Staging));
    }
    let limit = Size { elements: edits_max, bytes: u64::MAX };
    let changes = Elements::of(new).unwrap().changes(b"k", &stored(&mut keys), limit, 0)?;
    assert_eq!(send(&mut keys, changes), ":1");
    Some(Content::of(&stored(&mut keys)))
}

#[test]
fn a_part_that_is_sent_twice_applies_once() {
    for part in [part, staged] {
        let mut keys = new_keys(Rules::default());
        let replies = [0, 0, 2, 1, 0, 1, 2, 2].map(|index| send(&mut keys, part(b"abcde", index)));
        assert_eq!(replies, [":1", ":1", ":1", ":2", ":2", ":2", ":3", ":-1"]);
        assert_eq!(Content::of(&stored(&mut keys)), list(b"abcde"));
        assert_eq!(send(&mut keys, command("ttl k")), ":-1");
    }
}

#[test]
fn another_value_or_a_client_stops_the_earlier_writer() {
    for other in [part(b"vwxyz", 0), command("del k"), command("rpush k x"), command("set k x")] {
        let mut keys = new_keys(Rules::default());
        send(&mut keys, part(b"abcde", 0));
        send(&mut keys, other);
        assert_eq!(send(&mut keys, part(b"abcde", 1)), ":-1");
    }
}

#[test]
fn a_new_key_is_missing_until_its_last_part() {
    let mut keys = new_keys(Rules::default());
    send(&mut keys, part(b"abcde", 0));
    let replies = ["llen k", "exists k", "ttl k", "persist k", "lpop k", "rpush k x"];
    let replies = replies.map(|line| send(&mut keys, command(line)));
    assert_eq!(replies, [":0", ":0", ":-2", ":0", "$-1", ":1"]);
}

#[test]
fn clients_use_the_old_value_until_the_last_staged_part() {
    let mut keys = new_keys(Rules::default());
    for index in 0..3 {
        assert_eq!(send(&mut keys, command("rpush k old")), format!(":{}", index + 1));
        send(&mut keys, staged(b"tuvwxyz", index));
        send(&mut keys, staged(b"abcde", index));
    }
    assert_eq!(Content::of(&stored(&mut keys)), list(b"abcde"));
}

#[test]
fn staged_parts_expire_unless_the_next_one_arrives() {
    let mut keys = new_keys(Rules::default());
    send(&mut keys, command("rpush k x"));
    let replies = [(0, 0), (1, 59), (2, 118), (3, 198), (0, 198)].map(|(index, minutes)| {
        send_at(&mut keys, staged(b"abcdefg", index), NOW_MS + minutes * 60_000)
    });
    assert_eq!(replies, [":1", ":2", ":3", ":-1", ":1"]);
    assert_eq!(Content::of(&stored(&mut keys)), list(b"x"));
}

#[test]
fn the_name_of_the_staging_key_does_not_count_against_the_pair_limit() {
    let pair_bytes_max = 1 + Elements::of(list(b"a")).unwrap().largest_bytes();
    let mut keys = new_keys(Rules { pair_bytes_max, ..Rules::default() });
    assert_eq!([0, 1].map(|index| send(&mut keys, staged(b"abc", index))), [":1", ":2"]);
}

#[test]
fn a_part_for_a_missing_key_does_not_remove_a_value() {
    let mut keys = new_keys(Rules::default());
    let first = || part_for(Destination::MissingKey, b"abcde", 0);
    let replies = [first(), command("rpush k x"), first()].map(|it| send(&mut keys, it));
    assert_eq!(replies, [":1", ":1", ":-1"]);
    assert_eq!(Content::of(&stored(&mut keys)), list(b"x"));
}

#[test]
fn parts_ignore_the_memory_limit_and_only_the_last_gets_the_maximum_ttl() {
    for part in [part, staged] {
        let ttl = crate::TtlPolicy { default_ms: 0, max_ms: 5_000 };
        let mut keys = new_keys(Rules { collection_bytes_max: 1, ttl, ..Rules::default() });
        let replies = [0, 1].map(|index| send(&mut keys, part(b"abc", index)));
        assert_eq!(replies, [":1", ":2"]);
        assert_eq!(send(&mut keys, command("ttl k")), ":5");
    }
}

#[test]
fn the_changes_of_a_queue_do_not_depend_on_its_length() {
    for new in ["cdefghijXY", "XYabcdefgh", "abcdXYghij", "abcdefghij"] {
        let new = list(new.as_bytes());
        assert_eq!(change(list(b"abcdefghij"), new.clone(), 4), Some(new));
    }
    assert_eq!(change(list(b"abcdefghij"), list(b"jihgfedcba"), 4), None);
}

proptest! {
    #[test]
    fn changes_turn_any_list_into_any_other(old in vec(0_u8..3, 1..12), new in vec(0_u8..3, 1..12)) {
        prop_assert_eq!(change(list(&old), list(&new), 100), Some(list(&new)));
    }

    #[test]
    fn changes_turn_any_sorted_set_into_any_other(
        old in btree_map(0_u8..8, 0_u8..2, 1..8),
        new in btree_map(0_u8..8, 0_u8..2, 1..8),
    ) {
        let [old, new] = [old, new].map(|members| {
            let mut members: Vec<_> = members.into_iter().collect();
            members.sort_by_key(|member| member.1);
            Content::SortedSet(members.iter().map(|it| (vec![it.0].into(), it.1.into())).collect())
        });
        prop_assert_eq!(change(old, new.clone(), 100), Some(new));
    }

    #[test]
    fn a_malformed_operation_does_not_panic(bytes in vec(0_u8..6, 0..24)) {
        let mut keys = new_keys(Rules::default());
        send(&mut keys, command("rpush k old"));
        send(&mut keys, OwnedArguments::of(&[NAME.as_bytes(), b"k", &bytes]));
    }
}
