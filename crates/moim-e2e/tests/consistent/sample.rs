//! Keys of every type, which scenarios write before an event and verify after it.

use anyhow::{Result, ensure};
use moim_e2e::{Connection, Reply};

use crate::consistent::check;

/// A write, a read, and the reply to the read.
const KEYS: [(&str, &str, &str); 10] = [
    ("SET string text", "GET string", r#""text""#),
    ("INCRBY counter 7", "GET counter", r#""7""#),
    ("HSET hash a 1 b 2", "HMGET hash a b", r#"["1", "2"]"#),
    ("RPUSH list a b a", "LRANGE list 0 -1", r#"["a", "b", "a"]"#),
    ("SADD set a b", "SMISMEMBER set a b c", "[(integer) 1, (integer) 1, (integer) 0]"),
    ("ZADD sorted 2 a 1 b", "ZRANGE sorted 0 -1 WITHSCORES", r#"["b", "1", "a", "2"]"#),
    ("XADD stream 1-1 a 1", "XRANGE stream - +", r#"[["1-1", ["a", "1"]]]"#),
    ("SETBIT bits 9 1", "BITPOS bits 1", "(integer) 9"),
    ("PFADD visitors a b c", "PFCOUNT visitors", "(integer) 3"),
    ("SET lasting text EXAT 4102444800", "EXPIRETIME lasting", "(integer) 4102444800"),
];

/// The large list is far above the 16 KiB up to which a collection is stored whole.
const LARGE_ELEMENTS: usize = 2_000;

fn large_elements() -> Vec<String> {
    (0..LARGE_ELEMENTS).map(|number| format!("{number:064}")).collect()
}

/// Writes the keys into the connection's namespace.
pub(crate) fn write(connection: &mut Connection) -> Result<()> {
    for line in KEYS.iter().map(|key| key.0).chain(["SET deleted text", "DEL deleted"]) {
        connection.expect(&line.split(' ').collect::<Vec<_>>())?;
    }
    for chunk in large_elements().chunks(500) {
        let elements = chunk.iter().map(String::as_str);
        connection.expect(&["RPUSH", "large"].into_iter().chain(elements).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Fails unless the connection's namespace has the keys as they were written.
pub(crate) fn verify(connection: &mut Connection) -> Result<()> {
    KEYS.iter().try_for_each(|(_, read, expected)| check(connection, read, expected))?;
    check(connection, "EXISTS deleted", "(integer) 0")?;
    let expected = large_elements().iter().map(|it| Reply::from(it.as_str())).collect();
    let found = connection.expect(&["LRANGE", "large", "0", "-1"])?;
    ensure!(found == Reply::Array(expected), "the large list differs");
    Ok(())
}
