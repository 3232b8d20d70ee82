//! Encodes and decodes the messages of pub/sub.

use bytes::BufMut;
use moim_commands::glob::PATTERN_BYTES_MAX;
use moim_core::codec::{DecodeError, Put, Reader};

use crate::pubsub::{ChannelMessage, Kind, Publication, Selection, Survey, WaitedKeyHash};

pub(super) fn put(out: &mut Vec<u8>, message: &ChannelMessage) {
    let mut head = |tag: u8, numbers: &[u64]| {
        out.put_slice(&[super::kind::CHANNELS, tag]);
        for number in numbers {
            out.put_u64(*number);
        }
    };
    match message {
        ChannelMessage::Published { run, first, publications } => {
            head(0, &[*run, *first]);
            Publication::encode_all(publications, out);
        }
        ChannelMessage::Position { run, next, quiet_ms } => head(1, &[*run, *next, *quiet_ms]),
        ChannelMessage::Delivered { run, first, counts } => {
            head(2, &[*run, *first]);
            put_list(out, counts, |out, count| out.put_varint(*count));
        }
        ChannelMessage::Survey { id, survey } => {
            head(3, &[*id]);
            put_survey(out, survey);
        }
        ChannelMessage::Mute { serial, run, until_mono_ms } => {
            head(7, &[*serial, *run, *until_mono_ms]);
        }
        ChannelMessage::Unmute { serial } => head(8, &[*serial]),
        ChannelMessage::Resumed { serial, run, withheld_before } => {
            head(9, &[*serial, *run, *withheld_before]);
        }
        ChannelMessage::Relayed(bytes) => {
            head(16, &[]);
            out.put_length_prefixed(bytes);
        }
        ChannelMessage::WakeUp(keys) => {
            head(6, &[]);
            put_list(out, keys, |out, key| out.put_u64(key.0));
        }
        ChannelMessage::Surveyed { id, result: None } => head(4, &[*id]),
        ChannelMessage::Surveyed { id, result: Some(counts) } => {
            head(5, &[*id]);
            put_list(out, counts, |out, (name, count)| {
                out.put_length_prefixed(name);
                out.put_varint(*count);
            });
        }
    }
}

/// Returns `None` for a message of a newer version.
pub(super) fn take(reader: &mut Reader) -> Result<Option<ChannelMessage>, DecodeError> {
    Ok(Some(match reader.u8("kind")? {
        0 => ChannelMessage::Published {
            run: reader.u64("run")?,
            first: reader.u64("number")?,
            publications: Publication::decode_all(reader)?,
        },
        1 => ChannelMessage::Position {
            run: reader.u64("run")?,
            next: reader.u64("number")?,
            quiet_ms: reader.u64("quiet time")?,
        },
        2 => ChannelMessage::Delivered {
            run: reader.u64("run")?,
            first: reader.u64("number")?,
            counts: list(reader, |reader| reader.varint("count"))?,
        },
        3 => ChannelMessage::Survey { id: reader.u64("survey")?, survey: survey(reader)? },
        4 => ChannelMessage::Surveyed { id: reader.u64("survey")?, result: None },
        5 => ChannelMessage::Surveyed {
            id: reader.u64("survey")?,
            result: Some(list(reader, |it| Ok((it.slice("name")?, it.varint("count")?)))?),
        },
        6 => ChannelMessage::WakeUp(list(reader, |it| it.u64("key").map(WaitedKeyHash))?),
        7 => ChannelMessage::Mute {
            serial: reader.u64("serial")?,
            run: reader.u64("run")?,
            until_mono_ms: reader.u64("time")?,
        },
        8 => ChannelMessage::Unmute { serial: reader.u64("serial")? },
        9 => ChannelMessage::Resumed {
            serial: reader.u64("serial")?,
            run: reader.u64("run")?,
            withheld_before: reader.u64("number")?,
        },
        16 => ChannelMessage::Relayed(reader.slice("relayed bytes")?),
        _ => return Ok(None),
    }))
}

fn put_survey(out: &mut Vec<u8>, survey: &Survey) {
    out.put_u8(survey.kind as u8);
    match &survey.selection {
        Selection::All => out.put_u8(0),
        Selection::Matching(pattern) => {
            out.put_u8(1);
            out.put_length_prefixed(pattern);
        }
        Selection::Named(names) => {
            out.put_u8(2);
            put_list(out, names, |out, name| out.put_length_prefixed(name));
        }
    }
}

fn survey(reader: &mut Reader) -> Result<Survey, DecodeError> {
    let kind = Kind::ALL.get(usize::from(reader.u8("kind of subscription")?));
    let kind = *kind.ok_or(DecodeError::Invalid("kind of subscription"))?;
    let selection = match reader.u8("selection")? {
        0 => Selection::All,
        1 => {
            let length = reader.count("pattern length", PATTERN_BYTES_MAX)?;
            Selection::Matching(reader.take("pattern", length)?)
        }
        2 => Selection::Named(list(reader, |reader| reader.slice("name"))?),
        _ => return Err(DecodeError::Invalid("selection")),
    };
    Ok(Survey { kind, selection })
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put_item: impl Fn(&mut Vec<u8>, &T)) {
    out.put_varint(items.len() as u64);
    for item in items {
        put_item(out, item);
    }
}

fn list<T>(
    reader: &mut Reader,
    item: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.count("list length", reader.remaining())?).map(|_| item(reader)).collect()
}
