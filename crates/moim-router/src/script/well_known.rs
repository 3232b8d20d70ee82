//! The scripts that client libraries use to release and extend locks. They are built in, so that `EVALSHA` finds them
//! even on a node that has just started.

use crate::script::NamedText;

/// The SHA-1 and the exact text of each script.
pub(crate) const WELL_KNOWN: [NamedText; 6] = [
    // The usual script that deletes a key if it has a given value.
    (
        "b70c2384248f88e6b75b9f89241a180f856ad852",
        r#"if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#,
    ),
    // redis-py releases a lock.
    (
        "c3f8721cbb97f72bc19e972846bd7aaf91901658",
        r"
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('del', KEYS[1])
        return 1
    ",
    ),
    // redis-py up to 8.1 extends a lock.
    (
        "a4e8783852e6b949f9ef3a97212805108459a890",
        r#"
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        local expiration = redis.call('pttl', KEYS[1])
        if not expiration then
            expiration = 0
        end
        if expiration < 0 then
            return 0
        end

        local newttl = ARGV[2]
        if ARGV[3] == "0" then
            newttl = ARGV[2] + expiration
        end
        redis.call('pexpire', KEYS[1], newttl)
        return 1
    "#,
    ),
    // redis-py up to 8.1 reacquires a lock.
    (
        "1cac51482acf5858da00f6d685d68f886cd6b6b2",
        r"
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        redis.call('pexpire', KEYS[1], ARGV[2])
        return 1
    ",
    ),
    // Later versions of redis-py extend a lock.
    (
        "f335028e570b0f7f958d558097d9857b8dd9b09b",
        r#"
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        local expiration = redis.call('pttl', KEYS[1])
        if not expiration then
            expiration = 0
        end
        if expiration < 0 then
            return 0
        end

        local newttl = ARGV[2]
        if ARGV[3] == "0" then
            newttl = ARGV[2] + expiration
        end
        if tonumber(newttl) <= 0 then
            return 1
        end
        redis.call('pexpire', KEYS[1], newttl)
        return 1
    "#,
    ),
    // Later versions of redis-py reacquire a lock.
    (
        "86adac77e1e4eac7090cbbe12386ad98a2b4124c",
        r"
        local token = redis.call('get', KEYS[1])
        if not token or token ~= ARGV[1] then
            return 0
        end
        if tonumber(ARGV[2]) > 0 then
            redis.call('pexpire', KEYS[1], ARGV[2])
        end
        return 1
    ",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use moim_commands::program::sha1_hex;

    #[test]
    fn texts_have_the_names_that_clients_ask_for() {
        for (sha, text) in WELL_KNOWN {
            assert_eq!(sha1_hex(text.as_bytes()), sha);
        }
    }
}
