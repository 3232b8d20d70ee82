use crate::testing::{WRONG_TYPE, check};

#[test]
fn items_are_pushed_and_popped_at_both_ends() {
    check(&[
        ("LPUSHX l a", "0"),
        ("LPOP l", "nil"),
        ("LPOP l 0", "nil"),
        ("LPUSH l c b", "2"),
        ("RPUSH l d e", "4"),
        ("LPUSHX l a", "5"),
        ("RPUSHX l f", "6"),
        ("LRANGE l 0 -1", "[a, b, c, d, e, f]"),
        ("LPOP l", "a"),
        ("RPOP l 2", "[f, e]"),
        ("LPOP l 0", "[]"),
        ("LPOP l x", "ERR value is out of range, must be positive"),
        ("RPOP l 1 1", "ERR wrong number of arguments for 'rpop' command"),
        ("LPOP l 9223372036854775807", "[b, c, d]"),
        ("EXISTS l", "0"),
    ]);
}

#[test]
fn negative_indexes_count_from_the_right() {
    check(&[
        ("LINDEX l x", "nil"),
        ("LSET l x v", "ERR no such key"),
        ("LRANGE l x 1", "ERR value is not an integer or out of range"),
        ("RPUSH l a b c d e", "5"),
        ("LINDEX l -2", "d"),
        ("LINDEX l -6", "nil"),
        ("LSET l -1 z", "OK"),
        ("LSET l 5 z", "ERR index out of range"),
        ("LRANGE l -2 100", "[d, z]"),
        ("LTRIM l 1 -2", "OK"),
        ("LRANGE l -100 100", "[b, c, d]"),
        ("LTRIM l 2 1", "OK"),
        ("LLEN l", "0"),
    ]);
}

#[test]
fn linsert_and_lrem_find_items_by_value() {
    check(&[
        ("LINSERT l BEFORE a x", "0"),
        ("RPUSH l a b a c a", "5"),
        ("LINSERT l BESIDE a x", "ERR syntax error"),
        ("LINSERT l AFTER z x", "-1"),
        ("LINSERT l AFTER a x", "6"),
        ("LINSERT l BEFORE a x", "7"),
        ("LRANGE l 0 -1", "[x, a, x, b, a, c, a]"),
        ("LREM l -2 a", "2"),
        ("LREM l 1 x", "1"),
        ("LRANGE l 0 -1", "[a, x, b, c]"),
        ("LREM l 0 x", "1"),
        ("LREM l -9223372036854775808 a", "1"),
    ]);
}

#[test]
fn lpos_follows_its_rank_count_and_length() {
    check(&[
        ("LPOS l c", "nil"),
        ("LPOS l c COUNT 1", "[]"),
        ("RPUSH l a b c 1 2 3 c c", "8"),
        ("LPOS l c", "2"),
        ("LPOS l c RANK 2", "6"),
        ("LPOS l c RANK 9223372036854775807 COUNT 0", "[]"),
        ("LPOS l c RANK -2 COUNT 0", "[6, 2]"),
        ("LPOS l c COUNT 2", "[2, 6]"),
        ("LPOS l c COUNT 0 MAXLEN 7", "[2, 6]"),
        ("LPOS l a RANK -1 MAXLEN 7", "nil"),
        ("LPOS l c COUNT -1", "ERR COUNT can't be negative"),
        ("LPOS l c MAXLEN x", "ERR MAXLEN can't be negative"),
        ("LPOS l c RANK", "ERR syntax error"),
    ]);
}

#[test]
fn a_move_to_a_key_of_another_type_keeps_the_item() {
    check(&[
        ("SET text v", "OK"),
        ("RPOPLPUSH l text", "nil"),
        ("RPUSH l a b c", "3"),
        ("RPOPLPUSH l text", WRONG_TYPE),
        ("LMOVE l m UP LEFT", "ERR syntax error"),
        ("LMOVE l m LEFT RIGHT", "a"),
        ("RPOPLPUSH l m", "c"),
        ("LMOVE m m LEFT RIGHT", "c"),
        ("LRANGE m 0 -1", "[a, c]"),
        ("PEXPIRE l 5000", "1"),
        ("RPOPLPUSH l l", "b"),
        ("PTTL l", "5000"),
    ]);
}

#[test]
fn lmpop_takes_from_the_first_list_that_exists() {
    check(&[
        ("LMPOP 2 k l LEFT", "nil"),
        ("RPUSH l a b c", "3"),
        ("SET text v", "OK"),
        ("LMPOP 3 k l text RIGHT COUNT 2", "[l, [c, b]]"),
        ("LMPOP 2 text l LEFT", WRONG_TYPE),
        ("LMPOP 0 l LEFT", "ERR numkeys should be greater than 0"),
        ("LMPOP 9223372036854775807 l LEFT", "ERR syntax error"),
        ("LMPOP 1 l LEFT COUNT 0", "ERR count should be greater than 0"),
        ("LMPOP 1 l LEFT COUNT 1 COUNT 1", "ERR syntax error"),
    ]);
}

#[test]
fn blocking_commands_check_their_timeout_and_do_not_wait() {
    check(&[
        ("BLPOP k l 0", "nil"),
        ("BLMPOP 0 1 l LEFT", "nil"),
        ("BRPOPLPUSH l m 0", "nil"),
        ("RPUSH l a b c d e", "5"),
        ("BLPOP l -1", "ERR timeout is negative"),
        ("BLMOVE l m LEFT LEFT x", "ERR timeout is not a float or out of range"),
        ("BLMPOP x 1 l UP", "ERR syntax error"),
        ("BLPOP k l 0.5", "[l, a]"),
        ("BRPOP l 0", "[l, e]"),
        ("BLMPOP 1 1 l LEFT", "[l, [b]]"),
        ("BRPOPLPUSH l m 1", "d"),
        ("BLMOVE l m LEFT RIGHT 1", "c"),
        ("LRANGE m 0 -1", "[d, c]"),
    ]);
}
