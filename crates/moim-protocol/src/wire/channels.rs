//! The encoding of the messages of pub/sub.

use bytes::Bytes;
use moim_commands::glob::PATTERN_BYTES_MAX;
use moim_core::codec::{DecodeError, Reader};

use super::codec::{Codec, Field, List, Usual, Variants as _, Varint};
use super::layout::{enums, hand_written, structs};
use crate::pubsub::{
    Batch, CensusUpdate, ChannelMessage, ExpiryReport, Item, Kind, MessageTicket, Publication,
    Selection, Survey, Topic,
};

const DETOUR: u8 = 10;

enums! {
    ChannelMessage {
        0 => Published { run, first, publications },
        1 => Position { run, next, quiet_ms },
        2 => Delivered { run, first, counts: List<Varint> },
        3 => Survey { id, survey },
        4 => Surveyed { id } as { id, result: None },
        5 => Surveyed { id, counts: List<(Usual, Varint)> } as { id, result: Some(counts) },
        6 => WakeUp(keys),
        7 => Mute { serial, run, until_mono_ms },
        8 => Unmute { serial },
        9 => Resumed { serial, run, withheld_before },
        DETOUR => Detour { from, to, message: Carried },
        11 => Batch(batch),
        12 => Census(topics),
        13 => Order(batches: List<(Usual, Varint)>),
        16 => Relayed(bytes),
        17 => Expiries(report),
        18 => CensusUpdate(update),
        19 => CensusWanted,
    }
    Item {
        0 => Plain(publication: Single),
        1 => Program(ticket, publications),
        2 => Receipt(serial: Varint),
    }
    Kind {
        0 => Channel,
        1 => Pattern,
        2 => Shard,
    }
    Selection {
        0 => All,
        1 => Matching(pattern: Pattern),
        2 => Named(names),
    }
}

structs! {
    ExpiryReport { until_ms, handled, overdue };
    Survey { kind, selection };
    CensusUpdate { run, base: Varint, version: Varint, topics };
    Batch { run, first: Varint, after: List<(Usual, Varint)>, items };
    Topic { kind, name: Pattern, subscribers: Varint };
}

hand_written! {
    Vec<Publication>: |out, all| Publication::encode_all(all, out), Publication::decode_all;
    MessageTicket: |out, ticket| MessageTicket::encode(ticket, out), MessageTicket::decode;
}

/// A list of one publication.
enum Single {}

impl Codec<Publication> for Single {
    fn put(out: &mut Vec<u8>, publication: &Publication) {
        Publication::encode_all(std::slice::from_ref(publication), out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Publication, DecodeError> {
        let list = <[Publication; 1]>::try_from(Publication::decode_all(reader)?);
        list.map(|[only]| only).or(Err(DecodeError::Invalid(name)))
    }
}

/// A length of at most [`PATTERN_BYTES_MAX`], and the bytes.
enum Pattern {}

impl Codec<Bytes> for Pattern {
    fn put(out: &mut Vec<u8>, pattern: &Bytes) {
        pattern.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Bytes, DecodeError> {
        let length = reader.count(name, PATTERN_BYTES_MAX)?;
        reader.take(name, length)
    }
}

/// Any message but a detour, so that a peer cannot nest messages without a limit.
enum Carried {}

impl Codec<Box<ChannelMessage>> for Carried {
    fn put(out: &mut Vec<u8>, message: &Box<ChannelMessage>) {
        message.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Box<ChannelMessage>, DecodeError> {
        let message = match reader.u8(name)? {
            DETOUR => None,
            tag => ChannelMessage::take_variant(tag, reader)?,
        };
        message.map(Box::new).ok_or(DecodeError::Invalid(name))
    }
}
