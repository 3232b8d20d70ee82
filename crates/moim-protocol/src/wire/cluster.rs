//! Encodes the hello, the proof that follows it, and the cluster record.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes};
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::{MEMBERS_MAX, Member, PartitionCount, Ring};
use moim_core::{MachineId, NodeId};

use super::{namespace, recovery};
use crate::membership::{
    ClusterRecord, FeatureLevel, Hello, MemberInfo, Proof, SECRETS_MAX, USERS_MAX, UserEntry, Users,
};

/// The format of a record that has never changed. Release 1 knows no other.
const RECORD_FORMAT: u8 = 1;

/// The format of a record that has changed, or that describes a change.
const RECORD_FORMAT_CHANGED: u8 = 2;

/// The format of a record above feature level 1. The level follows the format byte.
/// Releases 1 and 2 cannot read this format.
const RECORD_FORMAT_LEVELLED: u8 = 3;

pub(super) fn put_hello(out: &mut Vec<u8>, hello: &Hello) {
    out.put_u16(hello.protocol);
    out.put_u8(u8::from(hello.cluster.is_some()));
    out.put_u64(hello.cluster.unwrap_or(0));
    out.put_u64(hello.settings);
    out.put_u64(hello.run);
    put_member(out, &hello.info);
    if let Some(agreed) = hello.agreed {
        out.put_u64(agreed);
        out.put_u64(hello.record);
        out.put_u8(u8::from(hello.joins));
        out.put_u8(u8::from(hello.challenge.is_some()));
        out.put_slice(hello.challenge.as_ref().map_or(&[], |challenge| &challenge[..]));
        namespace::put_ids(out, &hello.one_slot);
    }
}

pub(super) fn hello(reader: &mut Reader) -> Result<Hello, DecodeError> {
    let protocol = reader.u16("protocol")?;
    let has_cluster = reader.u8("cluster")? != 0;
    let cluster = reader.u64("cluster")?;
    let (settings, run) = (reader.u64("settings")?, reader.u64("run")?);
    let info = member(reader)?;
    // The hellos of old versions are decoded so that the rejection can name the remedy. That of release 1 ends here.
    let agreed = (reader.remaining() > 0).then(|| reader.u64("agreed settings")).transpose()?;
    let cluster = has_cluster.then_some(cluster);
    // Hellos of versions up to 0x0102 end here. Those versions know only the first record.
    let says_more = reader.remaining() > 0;
    let record = if says_more { reader.u64("record")? } else { u64::from(has_cluster) };
    let joins = says_more && reader.u8("joins")? != 0;
    // Versions up to 0x0104 end here.
    let asks = reader.remaining() > 0 && reader.u8("challenge")? != 0;
    let challenge = asks.then(|| code(reader, "challenge")).transpose()?;
    // Version 0x0105 ends here.
    let one_slot = if reader.remaining() > 0 { namespace::ids(reader)? } else { BTreeSet::new() };
    Ok(Hello { protocol, cluster, settings, agreed, run, info, record, joins, challenge, one_slot })
}

pub(super) fn put_proof(out: &mut Vec<u8>, proof: &Proof) {
    match proof {
        Proof::NoSecret => out.put_u8(1),
        Proof::OtherSecret => out.put_u8(2),
        Proof::Shares(items) | Proof::Codes(items) => {
            out.put_u8(if matches!(proof, Proof::Shares(_)) { 3 } else { 4 });
            out.put_varint(items.len() as u64);
            out.put_slice(items.as_flattened());
        }
    }
}

pub(super) fn proof(reader: &mut Reader) -> Result<Proof, DecodeError> {
    match reader.u8("proof")? {
        1 => Ok(Proof::NoSecret),
        2 => Ok(Proof::OtherSecret),
        3 => codes(reader, "shares").map(Proof::Shares),
        4 => codes(reader, "codes").map(Proof::Codes),
        _ => Err(DecodeError::Invalid("proof")),
    }
}

fn codes(reader: &mut Reader, field: &'static str) -> Result<Vec<[u8; 32]>, DecodeError> {
    let count = reader.count(field, SECRETS_MAX)?;
    (0..count).map(|_| code(reader, field)).collect()
}

fn code(reader: &mut Reader, field: &'static str) -> Result<[u8; 32], DecodeError> {
    let bytes = reader.take(field, 32)?;
    bytes[..].try_into().or(Err(DecodeError::Invalid(field)))
}

pub(super) fn put_record(out: &mut Vec<u8>, record: &ClusterRecord) {
    let is_first = record.level == FeatureLevel::FIRST
        && record.next.is_none()
        && record.disks.is_empty()
        && record.namespaces.is_empty()
        && record.version == record.ring.version();
    if record.level == FeatureLevel::FIRST {
        out.put_u8(if is_first { RECORD_FORMAT } else { RECORD_FORMAT_CHANGED });
    } else {
        out.put_u8(RECORD_FORMAT_LEVELLED);
        out.put_u8(record.level.get());
    }
    out.put_u64(record.cluster);
    out.put_u64(record.version);
    out.put_u16(record.ring.partitions().get());
    out.put_varint(record.members.len() as u64);
    for info in &record.members {
        put_member(out, info);
    }
    if is_first {
        return put_owners(out, &record.ring);
    }
    put_ring(out, &record.ring, &record.members);
    out.put_u8(u8::from(record.next.is_some()));
    if let Some(next) = &record.next {
        put_ring(out, next, &record.members);
    }
    out.put_varint(record.disks.len() as u64);
    for (node, disk) in &record.disks {
        out.put_u64(node.0);
        out.put_u64(*disk);
    }
    out.put_varint(record.gone.len() as u64);
    for node in &record.gone {
        out.put_u64(node.0);
    }
    namespace::put_agreed(out, &record.namespaces);
    if record.level > FeatureLevel::FIRST {
        namespace::put_ids(out, &record.one_slot);
        namespace::put_ids(out, &record.switching);
        recovery::put_losses(out, &record.losses);
        put_users(out, &record.users);
        namespace::put_backups(out, &record.backups);
        namespace::put_events(out, &record.events);
        out.put_varint(record.libraries.revision);
        out.put_length_prefixed(&record.libraries.encoded);
    }
}

fn put_users(out: &mut Vec<u8>, users: &Users) {
    out.put_varint(users.all().len() as u64);
    for (name, entry) in users.all() {
        out.put_length_prefixed(name.as_bytes());
        out.put_varint(entry.created);
        out.put_length_prefixed(&entry.rules);
    }
}

fn users(reader: &mut Reader) -> Result<Users, DecodeError> {
    let count = reader.count("users", USERS_MAX)?;
    let user = |_| {
        let (name, created) = (reader.text("user name")?, reader.varint("user's creation")?);
        // A copy, because a slice would keep the whole frame in memory.
        let rules = Bytes::copy_from_slice(&reader.slice("user's rules")?);
        Ok((name, UserEntry { created, rules }))
    };
    (0..count).map(user).collect()
}

fn put_owners(out: &mut Vec<u8>, ring: &Ring) {
    for &owner in ring.owners() {
        out.put_u16(owner);
    }
}

/// Encodes a ring as indexes into `members`, their weights in this ring, and its owner table.
fn put_ring(out: &mut Vec<u8>, ring: &Ring, members: &[MemberInfo]) {
    out.put_u64(ring.version());
    out.put_varint(ring.members().len() as u64);
    for member in ring.members() {
        let at = members.iter().position(|info| info.member.node == member.node);
        let at = at.expect("a record has all members of its rings");
        out.put_u16(u16::try_from(at).expect("a ring has at most MEMBERS_MAX members"));
        out.put_u32(member.weight);
    }
    put_owners(out, ring);
    out.put_varint(ring.centres().len() as u64);
    for centre in ring.centres() {
        put_ring(out, centre, members);
    }
}

pub(super) fn record(reader: &mut Reader) -> Result<ClusterRecord, DecodeError> {
    let format = reader.u8("record format")?;
    let level = match format {
        RECORD_FORMAT | RECORD_FORMAT_CHANGED => FeatureLevel::FIRST,
        RECORD_FORMAT_LEVELLED => FeatureLevel::new(reader.u8("feature level")?)
            .filter(|&level| level > FeatureLevel::FIRST)
            .ok_or(DecodeError::Invalid("feature level"))?,
        _ => return Err(DecodeError::Invalid("record format")),
    };
    let cluster = reader.u64("cluster")?;
    let version = reader.u64("record version")?;
    if version == 0 {
        return Err(DecodeError::Invalid("record version"));
    }
    let partitions = PartitionCount::new(u64::from(reader.u16("partitions")?));
    let partitions = partitions.or(Err(DecodeError::Invalid("partitions")))?;
    // The record lists the members of two rings.
    let count = reader.count("members", 2 * MEMBERS_MAX)?;
    let members = (0..count).map(|_| member(reader)).collect::<Result<Vec<_>, _>>()?;
    if format == RECORD_FORMAT {
        let placed = members.iter().map(|info| info.member.clone()).collect();
        let ring = owners(reader, version, partitions, placed)?;
        let ring = ring.as_founded().or(Err(DecodeError::Invalid("ring")))?;
        return Ok(ClusterRecord { version, level, ..ClusterRecord::new(cluster, ring, members) });
    }
    let current = ring(reader, partitions, &members)?;
    let next = reader.u8("next ring")? != 0;
    let next = next.then(|| ring(reader, partitions, &members)).transpose()?;
    if [Some(&current), next.as_ref()].into_iter().flatten().any(|ring| ring.version() > version) {
        return Err(DecodeError::Invalid("ring version"));
    }
    let count = reader.count("disks", 2 * MEMBERS_MAX)?;
    let disk = |_| Ok((NodeId(reader.u64("node id")?), reader.u64("disk")?));
    let disks = (0..count).map(disk).collect::<Result<_, DecodeError>>()?;
    let count = reader.count("members that are gone", MEMBERS_MAX)?;
    let gone = (0..count).map(|_| reader.u64("node id").map(NodeId)).collect::<Result<_, _>>()?;
    let namespaces = namespace::agreed(reader)?;
    let first = ClusterRecord::new(cluster, current, members);
    let mut record = ClusterRecord { version, next, disks, gone, namespaces, level, ..first };
    if level > FeatureLevel::FIRST {
        (record.one_slot, record.switching) = (namespace::ids(reader)?, namespace::ids(reader)?);
        record.losses = recovery::losses(reader)?;
        record.users = users(reader)?;
        record.backups = namespace::backups(reader)?;
        record.events = namespace::events(reader)?;
        record.libraries.revision = reader.varint("revision of the libraries")?;
        record.libraries.encoded = reader.slice("libraries")?;
    }
    Ok(record)
}

/// Decodes a ring and the rings of its data centres.
fn ring(
    reader: &mut Reader,
    partitions: PartitionCount,
    members: &[MemberInfo],
) -> Result<Ring, DecodeError> {
    let whole = one_ring(reader, partitions, members)?;
    let count = reader.count("data centres", MEMBERS_MAX)?;
    let centre = |_| {
        let centre = one_ring(reader, partitions, members)?;
        reader.count("data centres of a data centre", 0).map(|_| centre)
    };
    let centres = (0..count).map(centre).collect::<Result<_, _>>()?;
    whole.with_centres(centres).or(Err(DecodeError::Invalid("data centres")))
}

fn one_ring(
    reader: &mut Reader,
    partitions: PartitionCount,
    members: &[MemberInfo],
) -> Result<Ring, DecodeError> {
    let version = reader.u64("ring version")?;
    let count = reader.count("members", MEMBERS_MAX)?;
    let mut placed = Vec::with_capacity(count);
    for _ in 0..count {
        let at = usize::from(reader.u16("member")?);
        let info = members.get(at).ok_or(DecodeError::Invalid("member"))?;
        placed.push(Member { weight: reader.u32("weight")?, ..info.member.clone() });
    }
    owners(reader, version, partitions, placed)
}

fn owners(
    reader: &mut Reader,
    version: u64,
    partitions: PartitionCount,
    members: Vec<Member>,
) -> Result<Ring, DecodeError> {
    let owners =
        (0..partitions.get()).map(|_| reader.u16("owner")).collect::<Result<Vec<_>, _>>()?;
    Ring::from_parts(version, partitions, members, owners).or(Err(DecodeError::Invalid("ring")))
}

pub(super) fn put_member(out: &mut Vec<u8>, info: &MemberInfo) {
    let Member { node, machine, zone, dc, weight } = &info.member;
    out.put_u64(node.0);
    out.put_u64(machine.0);
    out.put_u32(*weight);
    let texts = [
        zone,
        dc,
        &info.peer_address,
        &info.redis_address,
        &info.cluster_address,
        &info.http_address,
    ];
    for text in texts {
        out.put_length_prefixed(text.as_bytes());
    }
}

pub(super) fn member(reader: &mut Reader) -> Result<MemberInfo, DecodeError> {
    let node = NodeId(reader.u64("node id")?);
    let machine = MachineId(reader.u64("machine id")?);
    let weight = reader.u32("weight")?;
    let (zone, dc) = (reader.text("zone")?, reader.text("dc")?);
    Ok(MemberInfo {
        member: Member { node, machine, zone, dc, weight },
        peer_address: reader.text("peer address")?,
        redis_address: reader.text("redis address")?,
        cluster_address: reader.text("cluster address")?,
        http_address: reader.text("http address")?,
    })
}
