use bytes::Bytes;

use crate::testing::{WRONG_TYPE, check, command, run};
use crate::{Content, Keys, OwnedArguments, Reply, Rules, payload};

#[test]
fn renames_and_copies_carry_the_expiry() {
    check(&[
        ("RENAME a a", "ERR no such key"),
        ("PSETEX a 5000 1", "OK"),
        ("RENAMENX a a", "0"),
        ("COPY a b", "1"),
        ("COPY a b", "0"),
        ("RENAMENX a b", "0"),
        ("RENAME a c", "OK"),
        ("MGET a b c", "[nil, 1, 1]"),
        ("PTTL c", "5000"),
        ("DEL a b b c", "2"),
    ]);
}

#[test]
fn restore_checks_its_options_as_redis_does() {
    check(&[
        ("RESTORE k 0 x IDLETIME -1", "ERR Invalid IDLETIME value, must be >= 0"),
        ("RESTORE k 0 x FREQ 300", "ERR Invalid FREQ value, must be >= 0 and <= 255"),
        ("RESTORE k 0 x IDLETIME 1 FREQ 1", "ERR syntax error"),
        ("RESTORE k -1 x", "ERR Invalid TTL value, must be >= 0"),
        ("RESTORE k 0 x", "ERR DUMP payload version or checksum are wrong"),
        ("SET k v", "OK"),
        ("RESTORE k -1 x", "BUSYKEY Target key name already exists."),
    ]);
}

/// One collection of each type, with the name of its type.
fn collections() -> [(&'static str, Content); 4] {
    let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"\xff\0"));
    [
        ("hash", Content::Hash(vec![(b.clone(), Bytes::new()), (a.clone(), b.clone())])),
        ("list", Content::List(vec![b.clone(), a.clone(), b.clone()])),
        ("set", Content::Set(vec![a.clone(), b.clone()])),
        ("zset", Content::SortedSet(vec![(b, f64::NEG_INFINITY), (a, 0.1)])),
    ]
}

/// Keys in which `k` has this value and expires in five seconds.
fn holding(content: &Content) -> Keys {
    let mut keys = Keys::default();
    let restore = OwnedArguments::of(&[b"RESTORE", &b"k"[..], b"5000", &payload::encode(content)]);
    assert_eq!(run(&mut keys, &restore), Ok(Reply::OK));
    keys
}

fn reply(keys: &mut Keys, line: &str) -> Reply {
    run(keys, &command(line)).unwrap()
}

#[test]
fn generic_commands_work_on_every_type() {
    for (name, content) in collections() {
        let (mut keys, dump) = (holding(&content), Reply::Bulk(payload::encode(&content)));
        for (line, expected) in [
            ("TYPE k", Reply::Simple(name.into())),
            ("DUMP k", dump.clone()),
            ("SET text v", Reply::OK),
            ("COPY k text", Reply::Integer(0)),
            ("COPY k text REPLACE", Reply::Integer(1)),
            ("RENAMENX k text", Reply::Integer(0)),
            ("RENAME text new", Reply::OK),
            ("EXISTS text", Reply::Integer(0)),
            ("DUMP new", dump.clone()),
            ("PTTL new", Reply::Integer(5_000)),
            ("PEXPIRE new 9000 GT", Reply::Integer(1)),
            ("PERSIST k", Reply::Integer(1)),
            ("PTTL k", Reply::Integer(-1)),
            ("PTTL new", Reply::Integer(9_000)),
            ("DUMP k", dump.clone()),
            ("OBJECT REFCOUNT k", Reply::Integer(1)),
            ("EXPIRE new 0", Reply::Integer(1)),
            ("DEL k new", Reply::Integer(1)),
            ("TYPE k", Reply::Simple("none".into())),
        ] {
            assert_eq!(reply(&mut keys, line), expected, "{line} on a {name}");
        }
    }
}

#[test]
fn restore_accepts_a_collection_up_to_its_memory_limit() {
    for (name, content) in collections() {
        let bytes = holding(&content).collection(b"k").unwrap().unwrap().size().memory_bytes();
        let words = [b"RESTORE", &b"k"[..], b"0", &payload::encode(&content)];
        let restore = |collection_bytes_max| {
            let mut keys = Keys::new(Rules { collection_bytes_max, ..Rules::default() });
            run(&mut keys, &OwnedArguments::of(&words))
        };
        assert_eq!(restore(bytes), Ok(Reply::OK), "{name}");
        assert!(format!("{:?}", restore(bytes - 1)).contains("OOM the collection"), "{name}");
    }
}

#[test]
fn a_copy_is_independent_of_its_source() {
    check(&[
        ("RPUSH a 1 2", "2"),
        ("COPY a b", "1"),
        ("LPOP a", "1"),
        ("RPUSH b 3", "3"),
        ("LRANGE a 0 -1", "[2]"),
        ("LRANGE b 0 -1", "[1, 2, 3]"),
    ]);
}

#[test]
fn commands_of_other_types_get_wrongtype_and_change_nothing() {
    let strings = "GET k,GETSET k v,GETDEL k,GETEX k PERSIST,SET k v GET,APPEND k v,STRLEN k,GETRANGE k 0 1,\
        SETRANGE k 0 v,SETRANGE k 0 ,SETRANGE k 536870912 v,INCR k,DECRBY k 1,INCRBYFLOAT k x,GETBIT k 0,SETBIT k 0 0,\
        BITCOUNT k,BITPOS k 1,BITOP OR k k,BITFIELD k,BITFIELD k SET u1 0 1,BITFIELD_RO k GET u1 0,PFADD k,PFCOUNT k,\
        PFCOUNT x k,PFMERGE k,PFMERGE x k";
    let hashes = "HSET k f v,HMSET k f v,HSETNX k f v,HDEL k f,HINCRBY k f 1,HINCRBYFLOAT k f 1,HGET k f,HMGET k f,\
        HEXISTS k f,HSTRLEN k f,HLEN k,HGETALL k,HKEYS k,HVALS k,HRANDFIELD k 0,HSCAN k 0";
    let sets = "SADD k a,SREM k a,SPOP k 0,SMOVE k x a,SCARD k,SISMEMBER k a,SMISMEMBER k a,SMEMBERS k,\
        SRANDMEMBER k 0,SSCAN k 0,SINTER x k,SINTERCARD 2 x k,SINTERSTORE k k,SUNION x k,SUNIONSTORE k k,SDIFF x k,\
        SDIFFSTORE k k";
    let lists = "LPUSH k a,RPUSH k a,LPUSHX k a,RPUSHX k a,LPOP k 0,RPOP k,LMPOP 2 x k LEFT,LMOVE k x LEFT LEFT,\
        RPOPLPUSH k x,BLPOP x k 0,BRPOP k 0,BLMPOP 0 1 k LEFT,BLMOVE k x LEFT LEFT 0,BRPOPLPUSH k x 0,LLEN k,\
        LINDEX k x,LRANGE k 0 1,LPOS k a,LSET k x a,LINSERT k AFTER a b,LREM k 0 a,LTRIM k 1 0";
    let commands = [("string", strings), ("hash", hashes), ("set", sets), ("list", lists)];
    for (name, content) in
        collections().into_iter().chain([("string", Content::String("v".into()))])
    {
        let mut keys = holding(&content);
        let foreign = commands.iter().filter(|(group, _)| *group != name);
        for line in foreign.flat_map(|(_, lines)| lines.split(',')) {
            assert_eq!(reply(&mut keys, line), Reply::error(WRONG_TYPE), "{line} on a {name}");
        }
        assert_eq!(reply(&mut keys, "DUMP k"), Reply::Bulk(payload::encode(&content)));
        assert_eq!(reply(&mut keys, "PTTL k"), Reply::Integer(5_000));
    }
}

#[test]
fn some_string_commands_accept_a_key_of_any_type() {
    check(&[
        ("SADD k a", "1"),
        ("PEXPIRE k 5000", "1"),
        ("MGET k", "[nil]"),
        ("LCS x k BAD", "ERR The specified keys must contain string values"),
        ("SETNX k v", "0"),
        ("MSETNX k v", "0"),
        ("SET k v XX KEEPTTL", "OK"),
        ("PTTL k", "5000"),
        ("SADD s a", "1"),
        ("BITOP OR s k", "1"),
        ("GET s", "v"),
    ]);
}

#[test]
fn encodings_change_at_the_thresholds_of_redis() {
    let names = |count: usize| (0..count).map(|number| Bytes::from(number.to_string()));
    let long = |bytes: usize| Bytes::from("x".repeat(bytes));
    let hash = |count| Content::Hash(names(count).map(|name| (name, long(64))).collect());
    let sorted_set = |count| Content::SortedSet(names(count).map(|name| (name, 1.0)).collect());
    for (content, encoding) in [
        (hash(512), "listpack"),
        (hash(513), "hashtable"),
        (Content::Hash(vec![(long(1), long(65))]), "hashtable"),
        (Content::Set(names(512).collect()), "intset"),
        (Content::Set(names(513).collect()), "hashtable"),
        (Content::Set(vec!["01".into()]), "listpack"),
        (Content::Set(vec![long(65)]), "hashtable"),
        (sorted_set(128), "listpack"),
        (sorted_set(129), "skiplist"),
        (Content::SortedSet(vec![(long(65), 1.0)]), "skiplist"),
        (Content::List(vec![long(1)]), "listpack"),
        (Content::List(vec![long(5_000); 2]), "quicklist"),
        (Content::String(long(44)), "embstr"),
        (Content::String(long(45)), "raw"),
    ] {
        let mut keys = holding(&content);
        assert_eq!(reply(&mut keys, "OBJECT ENCODING k"), Reply::word(encoding));
        let Reply::Integer(bytes) = reply(&mut keys, "MEMORY USAGE k") else { panic!("no number") };
        assert!(usize::try_from(bytes).unwrap() > content.bytes());
    }
}
