//! The commands that are sent for each hash tag, and what their replies and keys must be afterwards.

use std::time::Instant;

use anyhow::{Result, bail};
use moim_e2e::redis::{Connection, Reply, command};

/// Two commands for each of four keys. Each pair leaves another result if one is lost or if they are swapped.
pub(super) fn commands(tag: &str) -> [String; 8] {
    [
        format!("SET {{{tag}}}value old"),
        format!("SET {{{tag}}}value new"),
        format!("SET {{{tag}}}expiring x"),
        format!("EXPIRE {{{tag}}}expiring 3600"),
        format!("SET {{{tag}}}deleted x"),
        format!("DEL {{{tag}}}deleted"),
        format!("INCR {{{tag}}}counter"),
        format!("INCR {{{tag}}}counter"),
    ]
}

/// A pipeline as its client saw it.
pub(super) struct Pipeline {
    pub(super) began: Instant,
    pub(super) ended: Instant,
    /// Each hash tag with the replies to its [`commands`].
    pub(super) groups: Vec<(String, Vec<String>)>,
}

/// What the four keys of a hash tag hold.
#[derive(Debug)]
pub(super) struct Stored {
    value: Option<String>,
    /// The reply to `TTL`.
    ttl: i64,
    deleted_exists: bool,
    counter: usize,
}

impl Stored {
    pub(super) fn read(connection: &mut Connection, tag: &str) -> Result<Self> {
        let reads = [("GET", "value"), ("TTL", "expiring"), ("GET", "deleted"), ("GET", "counter")];
        let reads = reads.map(|(name, key)| command(&[name, &format!("{{{tag}}}{key}")]));
        connection.send(&reads.concat())?;
        let mut next = || match connection.receive()? {
            Reply::Nil => Ok(None),
            Reply::Bulk(bytes) => Ok(Some(String::from_utf8(bytes)?)),
            Reply::Integer(number) => Ok(Some(number.to_string())),
            other => bail!("reading {{{tag}}}: {other}"),
        };
        Ok(Self {
            value: next()?,
            ttl: next()?.unwrap_or_default().parse()?,
            deleted_exists: next()?.is_some(),
            counter: next()?.map_or(Ok(0), |count| count.parse())?,
        })
    }
}

/// What happened to the commands of one hash tag.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Each acknowledged command took effect once, and in order.
    Exact,
    /// The same, but `INCR` was counted more often than it was sent.
    Repeated,
    LostOrReordered,
}

/// A command that got an error may have taken effect or not, so a key is only held to its acknowledged commands.
pub(super) fn judge(replies: &[String], stored: &Stored) -> Finding {
    let acked: Vec<bool> = replies.iter().map(|reply| !reply.starts_with('!')).collect();
    let value_holds = match (acked[0], acked[1]) {
        (true, true) => stored.value.as_deref() == Some("new"),
        (false, false) => true,
        _ => stored.value.is_some(),
    };
    let expiry_holds = !acked[2] || if acked[3] { stored.ttl > 0 } else { stored.ttl != -2 };
    let delete_holds = !(acked[4] && acked[5] && stored.deleted_exists);
    let counts: Vec<usize> = replies[6..].iter().filter_map(|reply| reply.parse().ok()).collect();
    let counter_holds = counts.len() == usize::from(acked[6]) + usize::from(acked[7])
        && counts.is_sorted_by(|first, second| first < second)
        && counts.iter().all(|count| *count <= stored.counter);
    if !(value_holds && expiry_holds && delete_holds && counter_holds) {
        Finding::LostOrReordered
    } else if stored.counter > 2 {
        Finding::Repeated
    } else {
        Finding::Exact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn right() -> Stored {
        Stored { value: Some("new".to_owned()), ttl: 3_000, deleted_exists: false, counter: 2 }
    }

    fn finding(replies: &str, stored: &Stored) -> Finding {
        judge(&replies.split(' ').map(str::to_owned).collect::<Vec<_>>(), stored)
    }

    #[test]
    fn each_lost_swapped_or_repeated_command_is_found() {
        let replies = "OK OK OK 1 OK 1 1 2";
        assert_eq!(finding(replies, &right()), Finding::Exact);
        for wrong in [
            Stored { value: Some("old".to_owned()), ..right() },
            Stored { ttl: -1, ..right() },
            Stored { deleted_exists: true, ..right() },
            Stored { counter: 1, ..right() },
        ] {
            assert_eq!(finding(replies, &wrong), Finding::LostOrReordered, "{wrong:?}");
        }
        assert_eq!(finding("OK OK OK 1 OK 1 2 1", &right()), Finding::LostOrReordered);
        let twice = Stored { counter: 4, ..right() };
        assert_eq!(finding("OK OK OK 1 OK 1 3 4", &twice), Finding::Repeated);
    }

    #[test]
    fn only_acknowledged_commands_must_have_taken_effect() {
        let nothing = Stored { value: None, ttl: -2, deleted_exists: false, counter: 0 };
        assert_eq!(finding("! ! ! ! ! ! ! !", &nothing), Finding::Exact);
        assert_eq!(finding("! ! ! ! ! ! ! !", &right()), Finding::Exact);
        for replies in ["OK ! ! ! ! ! ! !", "! ! OK ! ! ! ! !", "! ! ! ! ! ! 1 !"] {
            assert_eq!(finding(replies, &nothing), Finding::LostOrReordered, "{replies}");
        }
    }
}
