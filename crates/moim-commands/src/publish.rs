//! `PUBLISH` and `SPUBLISH` in scripts and transactions.
//!
//! A program may be undone or run again, so it only collects its messages. They are part of its result, and are published
//! once its step has taken effect.

use bytes::{BufMut as _, Bytes};
use moim_core::codec::{DecodeError, Put as _, Reader};

use crate::program::{Channel, Need, StepLimit};
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Refusal, Reply};

/// The longest name of a channel, in bytes. Matching a pattern takes time in proportion to it.
pub const CHANNEL_BYTES_MAX: usize = 4_096;

/// The most bytes that one program may publish.
const PROGRAM_BYTES_MAX: usize = 8 << 20;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "publish" 3 [PUBSUB LOADING STALE FAST] (0 0 0) PubSub "2.0.0" publish, "Sends a message to the subscribers of a channel on all nodes.";
    "spublish" 3 [PUBSUB LOADING STALE FAST] (1 1 1 [not_key]) PubSub "7.0.0" publish, "Sends a message to the subscribers of a shard channel on all nodes.";
};

/// A message and its channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// Whether the channel is a shard channel. These have names of their own, and patterns do not match them.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub payload: Bytes,
}

impl Publication {
    /// Parses the arguments of `PUBLISH` or `SPUBLISH`.
    pub fn parse(arguments: Arguments<'_>) -> Result<Self, Reply> {
        check_name(arguments.get(1))?;
        let is_sharded = arguments.is(0, "spublish");
        Ok(Self { is_sharded, channel: arguments.bytes(1), payload: arguments.bytes(2) })
    }

    /// The bytes of memory that it takes.
    pub fn weight(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.payload.len()
    }

    /// Appends the bytes that [`Self::decode_all`] reads.
    pub fn encode_all(publications: &[Self], out: &mut Vec<u8>) {
        out.put_varint(publications.len() as u64);
        for publication in publications {
            out.put_u8(u8::from(publication.is_sharded));
            out.put_length_prefixed(&publication.channel);
            out.put_length_prefixed(&publication.payload);
        }
    }

    /// Reads a list of messages.
    pub fn decode_all(reader: &mut Reader) -> Result<Vec<Self>, DecodeError> {
        let count = reader.count("number of messages", reader.remaining())?;
        let decode = |_| {
            let is_sharded = reader.u8("is sharded")? == 1;
            let length = reader.count("channel length", CHANNEL_BYTES_MAX)?;
            let channel = reader.take("channel", length)?;
            Ok(Self { is_sharded, channel, payload: reader.slice("message")? })
        };
        (0..count).map(decode).collect()
    }
}

/// Rejects a channel name or a pattern that is too long.
pub fn check_name(name: &[u8]) -> Result<(), Reply> {
    if name.len() <= CHANNEL_BYTES_MAX {
        return Ok(());
    }
    Err(Reply::error(format!(
        "TOOLARGE the channel name or pattern has {} bytes, the limit is {CHANNEL_BYTES_MAX}; use a shorter one",
        name.len()
    )))
}

/// The messages of the program that is running.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    counts_subscribers: bool,
    pub(crate) publications: Vec<Publication>,
    bytes: usize,
}

impl Outbox {
    /// Removes and returns all messages.
    pub(crate) fn take(&mut self) -> Vec<Publication> {
        self.bytes = 0;
        std::mem::take(&mut self.publications)
    }
}

impl Keys {
    /// Says whether the script that is about to run may use the reply of `PUBLISH`. Otherwise that reply is 0.
    pub fn count_subscribers(&mut self, is_needed: bool) {
        self.outbox.counts_subscribers = is_needed;
    }
}

/// The reply counts the subscribers that the client's node found just before the script ran.
fn publish(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let publication = Publication::parse(arguments)?;
    keys.outbox.bytes += publication.weight();
    if keys.outbox.bytes > PROGRAM_BYTES_MAX {
        return Err(keys.refuse_with(format!(
            "{} {PROGRAM_BYTES_MAX} bytes; nothing was changed or published. Send the \
             messages with PUBLISH commands of their own",
            StepLimit::Messages
        )));
    }
    let channel = Channel { is_sharded: publication.is_sharded, name: publication.channel.clone() };
    keys.outbox.publications.push(publication);
    let Some(answers) = keys.answers().filter(|_| keys.outbox.counts_subscribers) else {
        return Ok(Reply::Integer(0));
    };
    let pattern_bytes: usize =
        answers.subscribers.patterns.iter().map(|(it, _)| it.len() + 64).sum();
    keys.spend((pattern_bytes * (2 + channel.name.len() / 32)) as u64)?;
    let count = answers.subscribers.deliveries(&channel).map(Reply::count);
    count.ok_or_else(|| keys.refuse(Refusal::Needs(Need::Subscribers(channel))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::{Code, NoScripts, ProgramResult, Unfinished};
    use crate::testing::{NOW_MS, command};
    use crate::{Held, OwnedArguments};

    fn run(keys: &mut Keys, commands: Vec<OwnedArguments>) -> Result<ProgramResult, Unfinished> {
        keys.begin(NOW_MS);
        let reply = Code::transaction(commands).run(keys, &mut NoScripts);
        keys.end().map(|()| reply)
    }

    #[test]
    fn a_program_that_runs_again_publishes_its_messages_once() {
        let commands = || ["publish a 1", "incr n", "spublish b 2"].map(command).to_vec();
        let mut keys = Keys::default();
        assert!(matches!(run(&mut keys, commands()), Err(Unfinished::Unread(_))));
        keys.load("n".into(), Held::Missing);
        let mut result = run(&mut keys, commands()).unwrap();
        let expected = [
            Publication { is_sharded: false, channel: "a".into(), payload: "1".into() },
            Publication { is_sharded: true, channel: "b".into(), payload: "2".into() },
        ];
        assert_eq!(result.take_published(), expected);
        assert_eq!(result, ProgramResult::of("*3\r\n:0\r\n:1\r\n:0\r\n"));
    }

    #[test]
    fn publishing_too_much_refuses_the_program() {
        let large = OwnedArguments::of(&["publish", "a", &"x".repeat(PROGRAM_BYTES_MAX / 2)]);
        let mut keys = Keys::default();
        let too_much = run(&mut keys, vec![large.clone(), large.clone()]);
        assert!(matches!(too_much, Err(Unfinished::Refused(_))));
        assert!(run(&mut keys, vec![large]).is_ok(), "each program has the whole limit");
    }
}
