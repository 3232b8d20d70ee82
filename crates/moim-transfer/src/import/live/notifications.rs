//! Learns which keys have changed from keyspace notifications, for a source that forbids replication.

use std::convert::Infallible;
use std::time::Instant;

use super::connection::{Connection, Reply, SILENCE_MAX};
use super::feed::{Feed, Shared};
use crate::Result;

/// The source may publish on either kind of channel, or on both.
const PATTERNS: [&[u8]; 2] = [b"__keyspace@*__:*", b"__keyevent@*__:*"];

/// Collects changes until the connection fails. `refusal` is the reason why replication is not used.
pub(super) fn listen(shared: &Shared, feed: &Feed, refusal: &str) -> Result<Infallible> {
    let mut connection = shared.connect(feed)?;
    let advice = match are_enabled(&mut connection)? {
        Some(true) => "",
        Some(false) => {
            "; its notify-keyspace-events is not EA, so changes may arrive only at the cut-over"
        }
        None => "; set its notify-keyspace-events to EA, or changes arrive only at the cut-over",
    };
    for pattern in PATTERNS {
        connection.queue(&[b"PSUBSCRIBE", pattern]);
    }
    connection.flush()?;
    let mut subscriptions = 0;
    let mut pinged = Instant::now();
    loop {
        // The answer shows that a quiet connection still works.
        if pinged.elapsed() > SILENCE_MAX / 4 {
            connection.queue(&[b"PING"]);
            connection.flush()?;
            pinged = Instant::now();
        }
        if !connection.poll()? {
            continue;
        }
        match &connection.receive()? {
            Reply::Error(error) if subscriptions < PATTERNS.len() => {
                let error = connection.rejected(b"PSUBSCRIBE", error);
                return Err(
                    error.with_remedy("--follow needs either PSYNC or keyspace notifications")
                );
            }
            reply => match reply.items() {
                [_, _pattern, channel, message] => {
                    if let Some((database, key, event)) = change(channel.bytes(), message.bytes()) {
                        shared.add_key(
                            database,
                            key,
                            matches!(event, b"expired" | b"hexpired" | b"del"),
                        )?;
                    }
                }
                [kind, ..] if kind.bytes() == b"psubscribe" => subscriptions += 1,
                _ => {}
            },
        }
        if subscriptions == PATTERNS.len() && feed.set_started(false) {
            shared.progress.note(&format!(
                "{} forbids replication ({refusal}), so the import follows its keyspace notifications{advice}",
                feed.master
            ));
        }
    }
}

/// Whether the source publishes all changes, or `None` if it does not tell.
fn are_enabled(connection: &mut Connection) -> Result<Option<bool>> {
    let reply = connection.call(&[b"CONFIG", b"GET", b"notify-keyspace-events"])?;
    let flags = reply.items().get(1).map(Reply::bytes);
    Ok(flags.map(|it| it.contains(&b'A') && (it.contains(&b'K') || it.contains(&b'E'))))
}

/// The database, the key and the event of a notification.
fn change<'a>(channel: &'a [u8], message: &'a [u8]) -> Option<(u32, &'a [u8], &'a [u8])> {
    let (kind, rest) = channel.split_at_checked("__keyspace@".len())?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let database = str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
    let name = rest[digits..].strip_prefix(b"__:")?;
    let (key, event) = if kind == b"__keyspace@" { (name, message) } else { (message, name) };
    (event != b"keymiss").then_some((database, key, event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_channel_name_the_key() {
        let expected = Some((12, &b"a__:b"[..], &b"set"[..]));
        assert_eq!(change(b"__keyspace@12__:a__:b", b"set"), expected);
        assert_eq!(change(b"__keyevent@12__:set", b"a__:b"), expected);
        assert_eq!(change(b"__keyevent@x__:set", b"a"), None);
    }
}
