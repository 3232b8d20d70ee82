use crate::testing::{WRONG_TYPE, check};

#[test]
fn fields_are_set_read_and_removed() {
    check(&[
        ("HSET h a 1 b two a 3", "2"),
        ("HMSET h c 4", "OK"),
        ("HSETNX h c 5", "0"),
        ("HSETNX h d 5", "1"),
        ("HGETALL h", "[a=3, b=two, c=4, d=5]"),
        ("HKEYS h", "[a, b, c, d]"),
        ("HVALS h", "[3, two, 4, 5]"),
        ("HMGET h b x a", "[two, nil, 3]"),
        ("HGET h x", "nil"),
        ("HSTRLEN h b", "3"),
        ("HEXISTS h b", "1"),
        ("HDEL h a a x", "1"),
        ("HLEN h", "3"),
        ("HSET h a 1 b", "ERR wrong number of arguments for 'hset' command"),
        ("HMSET h a 1 b", "ERR wrong number of arguments for 'hmset' command"),
    ]);
}

#[test]
fn the_expiry_lasts_until_the_last_field_is_removed() {
    check(&[
        ("HSET h a 1", "1"),
        ("PEXPIRE h 5000", "1"),
        ("HINCRBY h b 1", "1"),
        ("HDEL h a", "1"),
        ("PTTL h", "5000"),
        ("HDEL h b", "1"),
        ("EXISTS h", "0"),
        ("HGETALL h", "[]"),
        ("HSET h a 1", "1"),
        ("PTTL h", "-1"),
    ]);
}

#[test]
fn a_failed_increment_changes_nothing() {
    check(&[
        ("HINCRBY h n x", "ERR value is not an integer or out of range"),
        ("HINCRBYFLOAT h n x", "ERR value is not a valid float"),
        ("HINCRBYFLOAT h n inf", "ERR value is NaN or Infinity"),
        ("EXISTS h", "0"),
        ("HSET h text 1x huge inf", "2"),
        ("HINCRBY h text 1", "ERR hash value is not an integer"),
        ("HINCRBYFLOAT h text 1", "ERR hash value is not a float"),
        ("HINCRBYFLOAT h huge 1", "ERR increment would produce NaN or Infinity"),
        ("HINCRBY h n -9223372036854775808", "-9223372036854775808"),
        ("HINCRBY h n -1", "ERR increment or decrement would overflow"),
        ("HGET h n", "-9223372036854775808"),
    ]);
}

#[test]
fn decimal_increments_are_exact() {
    let huge = format!("1{}.3", "0".repeat(400));
    check(&[
        ("HINCRBYFLOAT h n 0.1", "0.1"),
        ("HINCRBYFLOAT h n 0.2", "0.3"),
        ("HINCRBYFLOAT h n 1e400", &huge),
        ("HINCRBYFLOAT h n -1e400", "0.3"),
        ("HINCRBYFLOAT h n 0.7", "1"),
        ("HINCRBY h n 1", "2"),
    ]);
}

#[test]
fn hrandfield_has_a_shape_for_each_form() {
    check(&[
        ("HRANDFIELD h", "nil"),
        ("HRANDFIELD h -5", "[]"),
        ("HSET h a 1", "1"),
        ("HRANDFIELD h", "a"),
        ("HRANDFIELD h 0", "[]"),
        ("HRANDFIELD h 5", "[a]"),
        ("HRANDFIELD h -2 WITHVALUES", "[a=1, a=1]"),
        ("HRANDFIELD h 1 WITHSCORES", "ERR syntax error"),
        ("HRANDFIELD h 4611686018427387904 WITHVALUES", "ERR value is out of range"),
    ]);
}

#[test]
fn hscan_checks_the_cursor_then_the_key_then_the_options() {
    check(&[
        ("HSCAN h x", "ERR invalid cursor"),
        ("HSCAN h 0 COUNT 0", "[0, []]"),
        ("HSET h ab 1 ac 2 b 3", "3"),
        ("HSCAN h 0 COUNT 0", "ERR syntax error"),
        ("HSCAN h 0 TYPE hash", "ERR syntax error"),
        ("HSCAN h 0 MATCH a* COUNT 1", "[0, [ab, 1, ac, 2]]"),
        ("HSCAN h 0 NOVALUES", "[0, [ab, ac, b]]"),
        ("SET s v", "OK"),
        ("HSCAN s 0 COUNT 0", WRONG_TYPE),
    ]);
}
