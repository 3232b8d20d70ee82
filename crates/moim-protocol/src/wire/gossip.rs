//! Encodes and decodes gossip lists.

use moim_core::codec::{DecodeError, Put, Reader};

use super::codec::{AtMost, Codec, Field, Varint};
use super::layout::{hand_written, structs};
use crate::api::BatchId;
use crate::membership::MemberInfo;
use crate::message::gossip::{GossipEntry, Heartbeat, PublishedState, Suspicion};
use crate::options::Options;

/// The maximum number of entries in one message. It exceeds what any sensible message size can
/// hold.
const ENTRIES_MAX: usize = 4_096;

/// The maximum number of suspicions in one state. It must exceed any `gossip_suspects_max`.
const SUSPECTS_MAX: usize = 1_000;

const _: () =
    assert!(Options::DEFAULT.gossip_suspects_max <= SUSPECTS_MAX, "peers would reject it");

/// The maximum total size of the texts in a profile.
const PROFILE_BYTES_MAX: usize = 8 * 1024;

const STOPPING: u8 = 1;
const PROFILE: u8 = 2;
/// Releases 1 and 2 ignore this flag.
const REFILLING: u8 = 4;

pub(super) type Entries = AtMost<ENTRIES_MAX>;

type Suspects = AtMost<SUSPECTS_MAX>;

structs! {
    Heartbeat { generation, counter: Varint };
    Suspicion { member, heartbeat };
}

hand_written! {
    GossipEntry: put_entry, entry;
}

fn put_entry(out: &mut Vec<u8>, entry: &GossipEntry) {
    let published = &entry.published;
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    entry.member.put(out);
    let state = flag(published.stopping, STOPPING) | flag(published.refilling, REFILLING);
    out.push(state | flag(entry.profile.is_some(), PROFILE));
    published.heartbeat.put(out);
    published.run.put(out);
    out.put_varint(published.raised);
    out.put_varint(u64::from(published.load));
    published.low_watermark.put(out);
    out.put_varint(entry.durable.0);
    Suspects::put(out, &published.suspects);
    if let Some(info) = &entry.profile {
        info.put(out);
    }
}

fn entry(reader: &mut Reader) -> Result<GossipEntry, DecodeError> {
    let member = Field::take(reader, "member")?;
    let flags = reader.u8("flags")?;
    let (heartbeat, run) = (Field::take(reader, "heartbeat")?, reader.u32("run")?);
    let raised = reader.varint("raised generations")?;
    let load = u32::try_from(reader.varint("load")?).or(Err(DecodeError::Invalid("load")))?;
    let low_watermark = Field::take(reader, "floor")?;
    let durable = BatchId(reader.varint("durable batch")?);
    let published = PublishedState {
        heartbeat,
        run,
        raised,
        stopping: flags & STOPPING != 0,
        refilling: flags & REFILLING != 0,
        load,
        low_watermark,
        suspects: Suspects::take(reader, "suspicions")?,
    };
    let profile = if flags & PROFILE == 0 { None } else { Some(Box::new(profile(reader)?)) };
    Ok(GossipEntry { member, published, durable, profile })
}

fn profile(reader: &mut Reader) -> Result<MemberInfo, DecodeError> {
    let before = reader.remaining();
    let info = MemberInfo::take(reader, "profile")?;
    if before - reader.remaining() > PROFILE_BYTES_MAX {
        return Err(DecodeError::Invalid("profile (too long)"));
    }
    Ok(info)
}
