use crate::testing::{WRONG_TYPE, check, command, run};
use crate::{Keys, OwnedArguments, Refusal, Reply};

#[test]
fn members_are_added_tested_and_removed() {
    check(&[
        ("SADD s b a b", "2"),
        ("SADD s a c", "1"),
        ("SMEMBERS s", "[a, b, c]"),
        ("SISMEMBER s a", "1"),
        ("SMISMEMBER s c x", "[1, 0]"),
        ("SREM s a a x", "1"),
        ("SCARD s", "2"),
        ("SREM s b c", "2"),
        ("EXISTS s", "0"),
        ("SMEMBERS s", "[]"),
    ]);
}

#[test]
fn a_small_set_of_integers_is_listed_in_numeric_order() {
    check(&[
        ("SADD s 10 9 -1", "3"),
        ("SMEMBERS s", "[-1, 9, 10]"),
        ("SUNION s none", "[-1, 9, 10]"),
        ("SSCAN s 0 MATCH ??", "[0, [-1, 10]]"),
    ]);
}

#[test]
fn random_members_have_a_shape_for_each_form() {
    check(&[
        ("SPOP s", "nil"),
        ("SPOP s 1", "[]"),
        ("SRANDMEMBER s", "nil"),
        ("SRANDMEMBER s -9223372036854775807", "[]"),
        ("SADD s a", "1"),
        ("SRANDMEMBER s", "a"),
        ("SRANDMEMBER s -3", "[a, a, a]"),
        ("SRANDMEMBER s 1 1", "ERR syntax error"),
        ("SPOP s -1", "ERR value is out of range, must be positive"),
        ("SPOP s 0", "[]"),
        ("SPOP s", "a"),
        ("SADD s a b", "2"),
        ("SPOP s 9223372036854775807", "[a, b]"),
        ("EXISTS s", "0"),
    ]);
}

#[test]
fn spop_removes_exactly_the_members_that_it_returns() {
    let mut keys = Keys::default();
    run(&mut keys, &command("SADD s a b c d e f g")).unwrap();
    let mut members = |line| match run(&mut keys, &command(line)) {
        Ok(Reply::Set(members)) => members,
        other => panic!("{other:?}"),
    };
    let (all, popped, left) = (members("SMEMBERS s"), members("SPOP s 3"), members("SMEMBERS s"));
    assert_eq!((popped.len(), left.len()), (3, 4));
    assert!(all.iter().all(|member| popped.contains(member) != left.contains(member)));
}

#[test]
fn smove_checks_the_target_only_if_the_source_exists() {
    check(&[
        ("SET text v", "OK"),
        ("SMOVE s text a", "0"),
        ("SADD s a b", "2"),
        ("SMOVE s text x", WRONG_TYPE),
        ("SMOVE s s a", "1"),
        ("SMOVE s t x", "0"),
        ("SMOVE s t a", "1"),
        ("SMEMBERS s", "[b]"),
        ("SMEMBERS t", "[a]"),
    ]);
}

#[test]
fn sets_are_combined() {
    check(&[
        ("SADD x a b c d", "4"),
        ("SADD y b c e", "3"),
        ("SINTER x y x", "[b, c]"),
        ("SINTER x none", "[]"),
        ("SUNION y none x", "[a, b, c, d, e]"),
        ("SDIFF x none y", "[a, d]"),
        ("SDIFF y x", "[e]"),
        ("SDIFF x x", "[]"),
        ("SINTERCARD 2 x y", "2"),
        ("SINTERCARD 1 x LIMIT 0 LIMIT 3", "3"),
        ("SINTERCARD 0 x", "ERR numkeys should be greater than 0"),
        ("SINTERCARD 2 x", "ERR Number of keys can't be greater than number of args"),
        ("SINTERCARD 1 x LIMIT", "ERR syntax error"),
        ("SINTERCARD 1 x LIMIT -1", "ERR LIMIT can't be negative"),
    ]);
}

#[test]
fn a_stored_result_replaces_any_value_and_its_expiry() {
    check(&[
        ("SADD x a b", "2"),
        ("PSETEX target 5000 v", "OK"),
        ("SINTERSTORE x none target", WRONG_TYPE),
        ("SUNIONSTORE target x", "2"),
        ("PTTL target", "-1"),
        ("SREM target a", "1"),
        ("SDIFFSTORE x x target", "1"),
        ("SMEMBERS x", "[a]"),
        ("SINTERSTORE x x target", "0"),
        ("EXISTS x", "0"),
    ]);
}

#[test]
fn naming_a_set_many_times_is_charged_each_time() {
    let mut keys = Keys::default();
    let member = "m".repeat(500_000);
    run(&mut keys, &OwnedArguments::of(&["SADD", "s", &member])).unwrap();
    for name in ["SUNION", "SINTER"] {
        let refused = run(&mut keys, &command(&format!("{name}{}", " s".repeat(10_000))));
        assert!(matches!(refused, Err(Refusal::Other(_))), "{name}");
    }
}
