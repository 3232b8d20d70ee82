//! Encodes and decodes gossip lists.

use bytes::BufMut;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::codec::{DecodeError, Put, Reader};

use super::cluster;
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

pub(super) fn put_entries(out: &mut Vec<u8>, entries: &[GossipEntry]) {
    debug_assert!(entries.len() <= ENTRIES_MAX, "list exceeds the length that peers accept");
    out.put_varint(entries.len() as u64);
    for entry in entries {
        put_entry(out, entry);
    }
}

pub(super) fn entries(reader: &mut Reader) -> Result<Vec<GossipEntry>, DecodeError> {
    let count = reader.count("gossip lines", ENTRIES_MAX)?;
    (0..count).map(|_| entry(reader)).collect()
}

fn put_entry(out: &mut Vec<u8>, entry: &GossipEntry) {
    let PublishedState {
        heartbeat,
        run,
        raised,
        stopping,
        refilling,
        load,
        low_watermark,
        suspects,
    } = &entry.published;
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    out.put_u64(entry.member.0);
    let state = flag(*stopping, STOPPING) | flag(*refilling, REFILLING);
    out.put_u8(state | flag(entry.profile.is_some(), PROFILE));
    put_heartbeat(out, *heartbeat);
    out.put_u32(*run);
    out.put_varint(*raised);
    out.put_varint(u64::from(*load));
    out.put_u64(low_watermark.as_u64());
    out.put_varint(entry.durable.0);
    out.put_varint(suspects.len() as u64);
    for suspicion in suspects {
        out.put_u64(suspicion.member.0);
        put_heartbeat(out, suspicion.heartbeat);
    }
    if let Some(info) = &entry.profile {
        cluster::put_member(out, info);
    }
}

fn entry(reader: &mut Reader) -> Result<GossipEntry, DecodeError> {
    let member = NodeId(reader.u64("member")?);
    let flags = reader.u8("flags")?;
    let (heartbeat, run) = (heartbeat(reader)?, reader.u32("run")?);
    let raised = reader.varint("raised generations")?;
    let load = u32::try_from(reader.varint("load")?).or(Err(DecodeError::Invalid("load")))?;
    let low_watermark = Hlc::from_u64(reader.u64("floor")?);
    let durable = BatchId(reader.varint("durable batch")?);
    let count = reader.count("suspicions", SUSPECTS_MAX)?;
    let suspects = (0..count).map(|_| suspicion(reader)).collect::<Result<Vec<_>, _>>()?;
    let profile = if flags & PROFILE == 0 { None } else { Some(Box::new(profile(reader)?)) };
    let (stopping, refilling) = (flags & STOPPING != 0, flags & REFILLING != 0);
    let published = PublishedState {
        heartbeat,
        run,
        raised,
        stopping,
        refilling,
        load,
        low_watermark,
        suspects,
    };
    Ok(GossipEntry { member, published, durable, profile })
}

fn put_heartbeat(out: &mut Vec<u8>, heartbeat: Heartbeat) {
    out.put_u64(heartbeat.generation);
    out.put_varint(heartbeat.counter);
}

fn heartbeat(reader: &mut Reader) -> Result<Heartbeat, DecodeError> {
    Ok(Heartbeat {
        generation: reader.u64("generation")?,
        counter: reader.varint("heartbeat counter")?,
    })
}

fn suspicion(reader: &mut Reader) -> Result<Suspicion, DecodeError> {
    Ok(Suspicion { member: NodeId(reader.u64("suspect")?), heartbeat: heartbeat(reader)? })
}

fn profile(reader: &mut Reader) -> Result<MemberInfo, DecodeError> {
    let before = reader.remaining();
    let info = cluster::member(reader)?;
    if before - reader.remaining() > PROFILE_BYTES_MAX {
        return Err(DecodeError::Invalid("profile (too long)"));
    }
    Ok(info)
}
