//! Encodes the hello, the proof that follows it, and the cluster record.

use std::collections::BTreeSet;

use bytes::BufMut;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::ring::{MEMBERS_MAX, Member, PartitionCount, Ring};

use super::codec::{AtMost, Codec, Copied, Field, Varint};
use super::layout::{enums, structs};
use super::legacy;
use super::namespace::{self, ByNamespace};
use crate::membership::{
    ClusterRecord, FeatureLevel, Generation, Generations, Hello, LOSSES_MAX, Libraries, Lifetime,
    MemberInfo, PROTOCOL_MIN, Proof, REPLACEMENTS_MAX, Replacement, Replacements, SECRETS_MAX,
    SeenRuns, USERS_MAX, UserEntry, Users,
};

/// The format of a record. Its feature level follows the format byte.
const RECORD_FORMAT: u8 = 3;

/// The record lists the members of two rings.
type Members = AtMost<{ 2 * MEMBERS_MAX }>;
type Disks = AtMost<{ 2 * MEMBERS_MAX }>;
type Gone = AtMost<MEMBERS_MAX>;
type Losses = AtMost<LOSSES_MAX>;

structs! {
    MemberInfo { member, peer_address, redis_address, cluster_address, http_address };
    Member { node, machine, weight, zone, dc };
    UserEntry { created: Varint, rules: Copied };
    Libraries { revision: Varint, encoded };
    Lifetime { longest_ms, older_until_ms, forgotten_until_ms };
    Generation { id, swap };
    Generations { by_origin: ByNamespace };
    Replacement { until_ms, is_committed, spares: ByNamespace };
    Replacements { current, open: AtMost<REPLACEMENTS_MAX>, dropped: ByNamespace };
}

enums! {
    Proof {
        1 => NoSecret,
        2 => OtherSecret,
        3 => Shares(shares: AtMost<SECRETS_MAX>),
        4 => Codes(codes: AtMost<SECRETS_MAX>),
    }
}

pub(super) fn put_hello(out: &mut Vec<u8>, hello: &Hello) {
    out.put_u16(hello.protocol);
    out.put_u8(u8::from(hello.cluster.is_some()));
    out.put_u64(hello.cluster.unwrap_or(0));
    out.put_u64(hello.settings);
    out.put_u64(hello.run);
    hello.info.put(out);
    if let Some(agreed) = hello.agreed {
        out.put_u64(agreed);
        out.put_u64(hello.record);
        out.put_u8(u8::from(hello.joins));
        out.put_u8(u8::from(hello.challenge.is_some()));
        out.put_slice(hello.challenge.as_ref().map_or(&[], |challenge| &challenge[..]));
        ByNamespace::put(out, &hello.one_slot);
    }
}

pub(super) fn hello(reader: &mut Reader) -> Result<Hello, DecodeError> {
    let protocol = reader.u16("protocol")?;
    let has_cluster = reader.u8("cluster")? != 0;
    let cluster = reader.u64("cluster")?;
    let (settings, run) = (reader.u64("settings")?, reader.u64("run")?);
    let info = Field::take(reader, "member")?;
    // The seen runs follow the offer of TLS, so the caller decodes them.
    let mut hello = Hello {
        protocol,
        cluster: has_cluster.then_some(cluster),
        settings,
        agreed: None,
        run,
        info,
        record: 0,
        joins: false,
        challenge: None,
        one_slot: BTreeSet::new(),
        seen: SeenRuns::default(),
    };
    // The hellos of all versions begin alike. That is enough to reject an older one and name the remedy.
    if protocol < PROTOCOL_MIN {
        reader.take("old hello", reader.remaining())?;
        return Ok(hello);
    }
    hello.agreed = Some(reader.u64("agreed settings")?);
    hello.record = reader.u64("record")?;
    hello.joins = reader.u8("joins")? != 0;
    let asks = reader.u8("challenge")? != 0;
    hello.challenge = asks.then(|| Field::take(reader, "challenge")).transpose()?;
    hello.one_slot = ByNamespace::take(reader, "namespaces")?;
    Ok(hello)
}

pub(super) fn put_record(out: &mut Vec<u8>, record: &ClusterRecord) {
    if record.level == FeatureLevel::FIRST {
        return legacy::put_first_level_record(out, record);
    }
    out.put_u8(RECORD_FORMAT);
    out.put_u8(record.level.get());
    put_head(out, record);
    put_placement(out, record);
    ByNamespace::put(out, &record.one_slot);
    ByNamespace::put(out, &record.switching);
    Losses::put(out, &record.losses);
    put_users(out, &record.users);
    record.backups.last_ms.put(out);
    ByNamespace::put(out, &record.backups.restores);
    if legacy::has_generations(record.level) {
        record.backups.has_failed.put(out);
        record.replacements.put(out);
    }
    ByNamespace::put(out, &record.events);
    record.libraries.put(out);
    if legacy::has_lifetimes(record.level) {
        ByNamespace::put(out, &record.lifetimes);
        namespace::put_conversions(out, &record.conversions);
    }
    if record.level >= FeatureLevel::SEVEN {
        ByNamespace::put(out, &record.strict);
    }
}

pub(super) fn put_head(out: &mut Vec<u8>, record: &ClusterRecord) {
    out.put_u64(record.cluster);
    out.put_u64(record.version);
    out.put_u16(record.ring.partitions().get());
    Members::put(out, &record.members);
}

/// Encodes the rings, the members' disks and the namespaces.
pub(super) fn put_placement(out: &mut Vec<u8>, record: &ClusterRecord) {
    put_ring(out, &record.ring, &record.members);
    out.put_u8(u8::from(record.next.is_some()));
    if let Some(next) = &record.next {
        put_ring(out, next, &record.members);
    }
    Disks::put(out, &record.disks);
    Gone::put(out, &record.gone);
    namespace::put_agreed(out, &record.namespaces);
}

fn put_users(out: &mut Vec<u8>, users: &Users) {
    out.put_varint(users.all().len() as u64);
    for (name, entry) in users.all() {
        out.put_length_prefixed(name.as_bytes());
        entry.put(out);
    }
}

fn users(reader: &mut Reader) -> Result<Users, DecodeError> {
    let users: Vec<(String, UserEntry)> = <AtMost<USERS_MAX>>::take(reader, "users")?;
    Ok(users.into_iter().collect())
}

pub(super) fn put_owners(out: &mut Vec<u8>, ring: &Ring) {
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
    if format != RECORD_FORMAT {
        return legacy::first_level_record(format, reader);
    }
    let level = FeatureLevel::new(reader.u8("feature level")?)
        .filter(|&level| level != FeatureLevel::FIRST)
        .ok_or(DecodeError::Invalid("feature level"))?;
    let mut record = placement(head(reader)?, level, reader)?;
    record.one_slot = ByNamespace::take(reader, "namespaces with one slot")?;
    record.switching = ByNamespace::take(reader, "switching namespaces")?;
    record.losses = Losses::take(reader, "losses")?;
    record.users = users(reader)?;
    record.backups.last_ms = Field::take(reader, "last backup")?;
    record.backups.restores = ByNamespace::take(reader, "restores")?;
    if legacy::has_generations(level) {
        record.backups.has_failed = Field::take(reader, "failed backup")?;
        record.replacements = Field::take(reader, "generations")?;
    }
    record.events = ByNamespace::take(reader, "event classes")?;
    record.libraries = Field::take(reader, "libraries")?;
    if legacy::has_lifetimes(level) {
        record.lifetimes = ByNamespace::take(reader, "lifetimes")?;
        record.conversions = namespace::conversions(reader)?;
    }
    if level >= FeatureLevel::SEVEN {
        record.strict = ByNamespace::take(reader, "strict databases")?;
    }
    Ok(record)
}

/// The first fields of a record.
pub(super) struct Head {
    pub(super) cluster: u64,
    pub(super) version: u64,
    pub(super) partitions: PartitionCount,
    pub(super) members: Vec<MemberInfo>,
}

pub(super) fn head(reader: &mut Reader) -> Result<Head, DecodeError> {
    let cluster = reader.u64("cluster")?;
    let version = reader.u64("record version")?;
    if version == 0 {
        return Err(DecodeError::Invalid("record version"));
    }
    let partitions = PartitionCount::new(u64::from(reader.u16("partitions")?));
    let partitions = partitions.or(Err(DecodeError::Invalid("partitions")))?;
    Ok(Head { cluster, version, partitions, members: Members::take(reader, "members")? })
}

/// Decodes the fields of [`put_placement`], and returns a record that has no others.
pub(super) fn placement(
    Head { cluster, version, partitions, members }: Head,
    level: FeatureLevel,
    reader: &mut Reader,
) -> Result<ClusterRecord, DecodeError> {
    let current = ring(reader, partitions, &members)?;
    let next = reader.u8("next ring")? != 0;
    let next = next.then(|| ring(reader, partitions, &members)).transpose()?;
    if [Some(&current), next.as_ref()].into_iter().flatten().any(|ring| ring.version() > version) {
        return Err(DecodeError::Invalid("ring version"));
    }
    let disks = Disks::take(reader, "disks")?;
    let gone = Gone::take(reader, "members that are gone")?;
    let namespaces = namespace::agreed(reader)?;
    let first = ClusterRecord::new(cluster, current, members);
    Ok(ClusterRecord { version, next, disks, gone, namespaces, level, ..first })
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

pub(super) fn owners(
    reader: &mut Reader,
    version: u64,
    partitions: PartitionCount,
    members: Vec<Member>,
) -> Result<Ring, DecodeError> {
    let owners =
        (0..partitions.get()).map(|_| reader.u16("owner")).collect::<Result<Vec<_>, _>>()?;
    Ring::from_parts(version, partitions, members, owners).or(Err(DecodeError::Invalid("ring")))
}
