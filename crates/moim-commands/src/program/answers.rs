//! [`Answers`]: facts about the server that a script needs, and that only the client's node can collect.
//!
//! A script that calls a command such as `INFO`, or that uses the reply of `PUBLISH`, is undone with a [`Need`]. The
//! client's node then sends the script again with the answer, so that a run remains a pure function.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Need;
use crate::{Arguments, EncodedReply, Keys, OwnedArguments, Refusal, Reply, glob};

/// The answers to a program's earlier needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    /// Commands about the server, each with its reply in RESP3.
    pub replies: Vec<(OwnedArguments, EncodedReply)>,
    /// The subscribers in the cluster.
    pub subscribers: SubscriberCounts,
}

/// A channel or a shard channel.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// Whether it is a shard channel.
    pub is_sharded: bool,
    /// Its name.
    pub name: Bytes,
}

/// The numbers of subscribers of some channels, or of all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubscriberCounts {
    /// The subscribers of each channel.
    pub channels: BTreeMap<Channel, u64>,
    /// The subscribers of each pattern.
    pub patterns: Vec<(Bytes, u64)>,
    /// Whether `channels` lists every channel that has subscribers.
    pub is_complete: bool,
}

impl SubscriberCounts {
    /// The number of deliveries of a message on this channel, if it is known.
    pub fn deliveries(&self, channel: &Channel) -> Option<u64> {
        let direct = self.channels.get(channel).copied();
        if direct.is_none() && !self.is_complete {
            return None;
        }
        // As in Redis, not even `*` matches the empty name.
        let matches = |pattern: &[u8]| match &*channel.name {
            _ if channel.is_sharded => false,
            [] => pattern.is_empty(),
            name => glob::matches(pattern, name),
        };
        let matching = self.patterns.iter().filter(|(pattern, _)| matches(pattern));
        Some(matching.fold(direct.unwrap_or(0), |sum, (_, count)| sum.saturating_add(*count)))
    }
}

impl Keys {
    /// The supplied answers, or `None` if the client's node cannot supply any.
    pub(crate) fn answers(&self) -> Option<Arc<Answers>> {
        self.listings()?.answers
    }

    /// Returns the reply of a command that the client's node runs. Refuses the program if the reply is missing.
    pub fn ask_client_node(&mut self, arguments: Arguments<'_>) -> Reply {
        let Some(answers) = self.answers() else {
            return self.refuse_with("ERR This Redis command is not allowed from script");
        };
        let is_same = |command: &OwnedArguments| command.borrow().skip(0).eq(arguments.skip(0));
        match answers.replies.iter().find(|(command, _)| is_same(command)) {
            Some((_, reply)) => reply.decode().unwrap_or_else(|| {
                self.refuse_with("ERR the client's node sent a malformed reply")
            }),
            None => self.refuse(Refusal::Needs(Need::Reply(OwnedArguments::copy(arguments)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Listings;
    use crate::program::{Code, ProgramResult};
    use crate::testing::command;

    fn channel(is_sharded: bool, name: &'static str) -> Channel {
        Channel { is_sharded, name: name.into() }
    }

    fn counts(is_complete: bool) -> SubscriberCounts {
        let channels = [(channel(false, "ab"), 1), (channel(true, "ab"), 2)].into();
        SubscriberCounts { channels, patterns: vec![("a*".into(), 10)], is_complete }
    }

    #[test]
    fn deliveries_include_patterns_except_for_shard_channels() {
        assert_eq!(counts(false).deliveries(&channel(false, "ab")), Some(11));
        assert_eq!(counts(false).deliveries(&channel(true, "ab")), Some(2));
        assert_eq!(counts(false).deliveries(&channel(false, "ac")), None);
        assert_eq!(counts(true).deliveries(&channel(false, "ac")), Some(10));
    }

    #[test]
    fn needs_and_answers_round_trip() {
        for need in [Need::Reply(command("info server")), Need::Subscribers(channel(true, "a"))] {
            let result = ProgramResult::Needs(need);
            assert_eq!(ProgramResult::decode(result.encode()), result);
        }
        let replies = vec![(command("lastsave"), ":1\r\n".into())];
        let answers = Some(Arc::new(Answers { replies, subscribers: counts(true) }));
        for count in [None, Some(3)] {
            let listings =
                Some(Listings { count, answers: answers.clone(), ..Listings::default() });
            let (code, mut bytes) =
                (Code { listings, ..Code::single(command("ping")) }, Vec::new());
            code.encode(&mut bytes);
            assert_eq!(Code::decode(bytes.into()), Ok(code));
        }
    }
}
