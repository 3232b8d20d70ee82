use proptest::prelude::*;

use crate::testing::{check, command, run};
use crate::{Keys, Refusal, Reply, Rules};

const SYNTAX: &str = "ERR syntax error";
const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const FOUR: (&str, &str) = ("ZADD z 1 a 2 c 2 b 3.5 d", "4");

#[test]
fn zadd_follows_its_conditions() {
    check(&[
        ("ZADD z XX 1 a", "0"),
        ("EXISTS z", "0"),
        ("ZADD z 1 a 2 b 3 a", "2"),
        ("ZADD z NX CH 9 a 4 c", "1"),
        ("ZADD z XX CH 3 a 5 c 1 d", "1"),
        ("ZADD z GT CH 1 a 6 c 0 d", "2"),
        ("ZADD z LT XX 1 a 7 c", "0"),
        ("ZRANGE z 0 -1 WITHSCORES", "[d=0, a=1, b=2, c=6]"),
        ("ZADD z INCR 0.5 a", "1.5"),
        ("ZADD z INCR GT 0 a", "nil"),
        ("ZADD z INCR NX 1 a", "nil"),
        ("ZINCRBY z -2 new", "-2"),
        ("ZADD z -0 e 0 da", "2"),
        ("ZRANGE z 0 0 BYSCORE WITHSCORES", "[d=0, da=0, e=0]"),
    ]);
}

#[test]
fn a_rejected_zadd_changes_nothing() {
    check(&[
        ("ZADD z inf a", "1"),
        ("ZADD z 1 b x c", "ERR value is not a valid float"),
        ("ZADD z 1 b nan c", "ERR value is not a valid float"),
        ("ZADD z 1 b 2", SYNTAX),
        ("ZADD z NX CH", SYNTAX),
        ("ZADD z NX XX 1 b", "ERR XX and NX options at the same time are not compatible"),
        ("ZADD z GT LT 1 b", "ERR GT, LT, and/or NX options at the same time are not compatible"),
        ("ZADD z INCR 1 b 2 c", "ERR INCR option supports a single increment-element pair"),
        ("ZINCRBY z -inf a", "ERR resulting score is not a number (NaN)"),
        ("ZRANGE z 0 -1 WITHSCORES", "[a=inf]"),
    ]);
}

#[test]
fn members_are_found_by_name() {
    check(&[
        FOUR,
        ("ZCARD z", "4"),
        ("ZSCORE z d", "3.5"),
        ("ZMSCORE z a x d", "[1, nil, 3.5]"),
        ("ZRANK z c", "2"),
        ("ZREVRANK z c WITHSCORE", "[1, 2]"),
        ("ZRANK z x WITHSCORE", "nil"),
        ("ZRANK z c WITHSCORES", SYNTAX),
        ("ZRANK z c WITHSCORE x", "ERR wrong number of arguments for 'zrank' command"),
        ("ZSCAN z 0 MATCH [ad]", "[0, [a, 1, d, 3.5]]"),
        ("ZSCAN missing 0 NOTHING", "[0, []]"),
        ("ZRANDMEMBER z 9 WITHSCORES", "[a=1, b=2, c=2, d=3.5]"),
        ("ZREM z a a b c x", "3"),
        ("ZRANDMEMBER z", "d"),
        ("ZRANDMEMBER z -3", "[d, d, d]"),
        ("ZREM z d", "1"),
        ("EXISTS z", "0"),
        ("ZRANDMEMBER z", "nil"),
    ]);
}

#[test]
fn ranges_select_by_rank_score_or_name() {
    check(&[
        FOUR,
        ("ZRANGE z -3 99", "[b, c, d]"),
        ("ZRANGE z 0 1 REV", "[d, c]"),
        ("ZREVRANGE z -2 -1 LIMIT 1 -1", "[b, a]"),
        ("ZRANGE z (1 +inf BYSCORE LIMIT 1 5", "[c, d]"),
        ("ZREVRANGEBYSCORE z (3.5 -inf LIMIT 1 -7", "[b, a]"),
        ("ZRANGEBYSCORE z -inf inf LIMIT -1 1", "[]"),
        ("ZRANGEBYSCORE z 3 1", "[]"),
        ("ZCOUNT z 2 2", "2"),
        ("ZCOUNT z (2 2", "0"),
        ("ZRANGEBYLEX z (a [c", "[b, c]"),
        ("ZREVRANGEBYLEX z + (b", "[d, c]"),
        ("ZLEXCOUNT z + -", "0"),
        ("ZRANGESTORE to z 9 2 BYSCORE REV LIMIT 0 2", "2"),
        ("ZRANGE to 0 -1 WITHSCORES", "[c=2, d=3.5]"),
        ("ZRANGESTORE to missing 0 -1", "0"),
        ("EXISTS to", "0"),
        ("ZREMRANGEBYRANK z -1 -1", "1"),
        ("ZREMRANGEBYSCORE z -inf (2", "1"),
        ("ZREMRANGEBYLEX z [c +", "1"),
        ("ZRANGE z 0 -1", "[b]"),
    ]);
}

#[test]
fn invalid_ranges_are_rejected_before_the_key_is_read() {
    check(&[
        ("SET s x", "OK"),
        ("ZRANGE s 0 1", WRONG_TYPE),
        ("ZRANGE s 0 x", "ERR value is not an integer or out of range"),
        ("ZCOUNT s nan 1", "ERR min or max is not a float"),
        ("ZREMRANGEBYLEX s a +", "ERR min or max not valid string range item"),
        ("ZRANGE s 0 1 BYSCORE BYLEX", SYNTAX),
        ("ZRANGEBYSCORE s 0 1 REV", SYNTAX),
        ("ZRANGESTORE to s 0 1 WITHSCORES", SYNTAX),
        (
            "ZRANGE s 0 1 LIMIT 0 1",
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ),
        (
            "ZRANGEBYLEX s - + WITHSCORES",
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ),
    ]);
}

#[test]
fn pops_take_from_the_first_key_with_members() {
    check(&[
        ("ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g", "7"),
        ("ZPOPMIN z", "[a, 1]"),
        ("ZPOPMAX z 2", "[g=7, f=6]"),
        ("ZPOPMIN z 0", "[]"),
        ("ZPOPMIN z -1", "ERR value is out of range, must be positive"),
        ("BZPOPMIN z -1", "ERR timeout is negative"),
        ("BZPOPMIN z x", "ERR timeout is not a float or out of range"),
        ("BZPOPMAX missing z 0.5", "[z, e, 5]"),
        ("ZMPOP 2 missing z MIN", "[z, [[b, 2]]]"),
        ("BZMPOP 0 1 z MAX COUNT 9", "[z, [[d, 4], [c, 3]]]"),
        ("BZPOPMIN z 0", "nil"),
        ("ZPOPMAX z", "[]"),
    ]);
}

#[test]
fn sets_are_combined_with_weights() {
    check(&[
        FOUR,
        ("ZADD y 10 b inf d 5 e", "3"),
        ("ZUNION 3 z y missing WITHSCORES", "[a=1, c=2, e=5, b=12, d=inf]"),
        ("ZINTER 2 z y WEIGHTS 2 0 WITHSCORES", "[b=4, d=7]"),
        ("ZINTER 2 z y AGGREGATE MIN WITHSCORES", "[b=2, d=3.5]"),
        ("ZUNION 2 y y WEIGHTS 1 -1 WITHSCORES", "[b=0, d=0, e=0]"),
        ("ZDIFF 2 z y WITHSCORES", "[a=1, c=2]"),
        ("ZDIFF 2 y z", "[e]"),
        ("ZINTERCARD 2 z y LIMIT 0", "2"),
        ("ZINTERCARD 2 z y LIMIT 1", "1"),
        ("SET to x EX 100", "OK"),
        ("ZINTER 2 z to NOTHING", WRONG_TYPE),
        ("ZUNIONSTORE to 2 z y AGGREGATE MAX", "5"),
        ("TTL to", "-1"),
        ("ZDIFFSTORE to 2 to z", "1"),
        ("ZINTERSTORE to 2 to z", "0"),
        ("EXISTS to", "0"),
        ("ZUNION 0 z", "ERR at least 1 input key is needed for 'zunion' command"),
        ("ZUNION 2 z", SYNTAX),
        ("ZUNION 1 z WEIGHTS x", "ERR weight value is not a float"),
        ("ZDIFF 1 z WEIGHTS 1", SYNTAX),
        ("ZINTERCARD 1 z LIMIT -1", "ERR LIMIT can't be negative"),
    ]);
}

fn with_members(count: usize) -> Keys {
    let mut keys = Keys::new(Rules::default());
    let pairs: Vec<_> = (0..count).map(|at| format!("{at} m{at:05}")).collect();
    run(&mut keys, &command(&format!("ZADD z {}", pairs.join(" ")))).unwrap();
    keys
}

#[test]
fn the_work_of_a_range_does_not_depend_on_the_size_of_the_set() {
    let (mut small, mut large) = (with_members(100), with_members(5_000));
    for line in [
        "ZRANGE z 90 92",
        "ZRANGEBYSCORE z -inf inf LIMIT 90 3",
        "ZREVRANGEBYLEX z + - LIMIT 90 3",
        "ZCOUNT z -inf inf",
        "ZREVRANK z m00050",
        "ZPOPMAX z 2",
    ] {
        let [small, large] = [&mut small, &mut large].map(|keys| {
            assert!(!run(keys, &command(line)).unwrap().is_error(), "{line}");
            keys.spent_ns()
        });
        assert_eq!(small, large, "{line}");
    }
}

#[test]
fn a_union_of_very_many_large_sets_is_refused() {
    let mut keys = Keys::new(Rules::default());
    run(&mut keys, &command(&format!("ZADD z 1 {}", "m".repeat(500_000)))).unwrap();
    let union = command(&format!("ZUNIONSTORE to 10000{}", " z".repeat(10_000)));
    assert!(matches!(run(&mut keys, &union), Err(Refusal::Other(_))));
    assert_eq!(run(&mut keys, &command("EXISTS to")), Ok(Reply::Integer(0)));
}

proptest! {
    #[test]
    fn a_range_of_scores_equals_a_filter_of_all_members(
        scores in prop::collection::vec(-3..4_i32, 1..40),
        (min, max) in (-4..5_i32, -4..5_i32),
        (excludes_min, excludes_max, is_reversed) in any::<(bool, bool, bool)>(),
        (offset, count) in (0..6_usize, 0..20_usize),
    ) {
        let mut keys = Keys::new(Rules::default());
        let mut members: Vec<_> =
            scores.iter().enumerate().map(|(at, score)| (*score, format!("m{at}"))).collect();
        for (score, name) in &members {
            run(&mut keys, &command(&format!("ZADD z {score} {name}"))).unwrap();
        }
        members.sort();
        let scores = min + i32::from(excludes_min)..=max - i32::from(excludes_max);
        members.retain(|(score, _)| scores.contains(score));
        let bound = |score, excludes| format!("{}{score}", if excludes { "(" } else { "" });
        let (min, max) = (bound(min, excludes_min), bound(max, excludes_max));
        let range = if is_reversed {
            members.reverse();
            format!("{max} {min} REV")
        } else {
            format!("{min} {max}")
        };
        let line = format!("ZRANGE z {range} BYSCORE LIMIT {offset} {count}");
        let expected = members.into_iter().skip(offset).take(count).map(|(_, name)| Reply::text(name));
        prop_assert_eq!(run(&mut keys, &command(&line)), Ok(Reply::Array(expected.collect())));
    }
}
