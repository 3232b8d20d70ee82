//! Encodes and decodes the namespace changes in the cluster record.

use std::collections::BTreeMap;

use bytes::BufMut;
use moim_commands::events::Classes;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};
use moim_core::quorum::{COPIES_MAX, Level};
use moim_core::ring::{Copies, PartitionCount};

use super::codec::{AtMost, Varint};
use super::layout::{hand_written, structs};
use super::request::{level, level_code};
use crate::membership::{RestoreMark, Settings};
use crate::namespace::{
    ClientEviction, Conflict, DELETED_MAX, Mode, NAMESPACES_MAX, Namespace, NamespaceEntry,
    NamespaceOrder, Namespaces, REFRESH_SLACK_PERCENT_MAX, Slots, WhenFull,
};

/// The maximum number of entries. It exceeds the limits on defined and deleted namespaces together.
const AGREED_MAX: usize = 10_000;

const _: () =
    assert!(AGREED_MAX > 2 * NAMESPACES_MAX + DELETED_MAX, "a full record could not be decoded");

/// Flags in the byte of `sloppy`. They say that `key_by_key` is set, and that it is true.
const HAS_KEY_BY_KEY: u8 = 2;
const KEY_BY_KEY: u8 = 4;

const DELETED: u8 = 0;
const DEFINED: u8 = 1;
/// A flag in the byte of the conflict policy. If it is set, the policy ends with `max_bytes` and `when_full`.
const BOUNDED: u8 = 0x80;
/// Another flag in that byte. If it is set, the next two bytes are a [`ClientEviction`].
const CLIENT_EVICTION: u8 = 0x20;
/// A third flag. If it is set, `refresh_slack_percent` precedes the copies.
const REFRESH_SLACK: u8 = 0x40;

/// The flags of a policy.
const SLOPPY: u8 = 0x01;
const SLOT_ORDER: u8 = 0x08;
const FULL_ORDER: u8 = 0x10;
const READ_LEASES: u8 = 0x40;

/// A set of namespaces, or a map with an entry for some of them.
pub(super) type ByNamespace = AtMost<AGREED_MAX>;

structs! {
    RestoreMark { backup, position: Varint };
}

hand_written! {
    Classes: |out, classes| out.put_u16(classes.bits()), classes;
}

fn classes(reader: &mut Reader) -> Result<Classes, DecodeError> {
    Classes::from_bits(reader.u16("event classes")?).ok_or(DecodeError::Invalid("event classes"))
}

pub(super) fn put_agreed(out: &mut Vec<u8>, namespaces: &BTreeMap<NamespaceId, NamespaceEntry>) {
    out.put_varint(namespaces.len() as u64);
    for (id, agreed) in namespaces {
        match agreed {
            NamespaceEntry::Deleted(since) => {
                out.put_u8(DELETED);
                out.put_u32(id.0);
                out.put_u64(*since);
            }
            NamespaceEntry::Defined(policy) => {
                out.put_u8(DEFINED);
                put_policy(out, policy);
            }
        }
    }
}

pub(super) fn put_conversions(out: &mut Vec<u8>, conversions: &BTreeMap<NamespaceId, Namespace>) {
    out.put_varint(conversions.len() as u64);
    for (id, policy) in conversions {
        out.put_u32(id.0);
        out.put_u8(u8::from(policy.slots == Slots::One));
        put_policy(out, policy);
    }
}

pub(super) fn conversions(
    reader: &mut Reader,
) -> Result<BTreeMap<NamespaceId, Namespace>, DecodeError> {
    let count = reader.count("conversions", NamespaceId::NUMBERED as usize)?;
    let one = |_| {
        let id = NamespaceId(reader.u32("namespace id")?);
        let slots = if reader.u8("slots")? == 0 { Slots::ByKey } else { Slots::One };
        Ok((id, Namespace { slots, ..configured_policy(reader)? }))
    };
    (0..count).map(one).collect()
}

pub(super) fn put_settings(out: &mut Vec<u8>, settings: &Settings) {
    out.put_u16(settings.partitions.get());
    out.put_u64(settings.max_clock_skew_ms);
    put_policy(out, settings.namespaces.usual());
    out.put_varint(settings.namespaces.defined().count() as u64);
    for policy in settings.namespaces.defined() {
        put_policy(out, policy);
    }
}

pub(super) fn settings(reader: &mut Reader) -> Result<Settings, DecodeError> {
    let partitions = PartitionCount::new(u64::from(reader.u16("partitions")?));
    let partitions = partitions.or(Err(DecodeError::Invalid("partitions")))?;
    let max_clock_skew_ms = reader.u64("clock skew")?;
    // A configuration cannot express a larger number, and sums with it must not overflow.
    if !(1..=i64::MAX.unsigned_abs()).contains(&max_clock_skew_ms) {
        return Err(DecodeError::Invalid("clock skew"));
    }
    let usual = configured_policy(reader)?;
    let count = reader.count("namespaces", NAMESPACES_MAX)?;
    let defined = (0..count).map(|_| configured_policy(reader)).collect::<Result<Vec<_>, _>>()?;
    let namespaces =
        Namespaces::new(&usual, defined).or(Err(DecodeError::Invalid("namespaces")))?;
    Ok(Settings { partitions, max_clock_skew_ms, namespaces })
}

/// Reads a policy that a configuration can express.
fn configured_policy(reader: &mut Reader) -> Result<Namespace, DecodeError> {
    let policy = policy(reader)?;
    let is_configured = policy.made == 0 && policy.next_n.is_none() && !policy.is_ending_eviction();
    is_configured.then_some(policy).ok_or(DecodeError::Invalid("configured namespace"))
}

fn put_policy(out: &mut Vec<u8>, policy: &Namespace) {
    out.put_length_prefixed(policy.name.as_bytes());
    out.put_u64(policy.made);
    let kind = match policy.conflict {
        _ if policy.is_consistent() => 2,
        Conflict::Lww => 0,
        Conflict::Siblings => 1,
    };
    let kind = if policy.client_eviction.is_some() { kind | CLIENT_EVICTION } else { kind };
    let kind = if policy.refresh_slack_percent > 0 { kind | REFRESH_SLACK } else { kind };
    out.put_u8(if policy.is_bounded() { kind | BOUNDED } else { kind });
    if let Some(eviction) = policy.client_eviction {
        out.extend([eviction.policy, eviction.made_cache.into()]);
    }
    if policy.refresh_slack_percent > 0 {
        out.put_u8(policy.refresh_slack_percent);
    }
    put_copies(out, &policy.n);
    out.put_u8(u8::from(policy.next_n.is_some()));
    if let Some(next) = &policy.next_n {
        put_copies(out, next);
    }
    out.put_u8(level_code(policy.r));
    out.put_u8(level_code(policy.w));
    let key_by_key =
        policy.key_by_key.map_or(0, |it| HAS_KEY_BY_KEY | if it { KEY_BY_KEY } else { 0 });
    out.put_u8(
        (u8::from(policy.sloppy) * SLOPPY)
            | (u8::from(policy.read_leases) * READ_LEASES)
            | (u8::from(policy.pipeline_order == NamespaceOrder::Slot) * SLOT_ORDER)
            | (u8::from(policy.pipeline_order == NamespaceOrder::Full) * FULL_ORDER)
            | key_by_key,
    );
    for limit in [policy.ttl_ms, policy.max_ttl_ms, policy.max_pair_bytes] {
        out.put_u64(limit.unwrap_or(0));
    }
    if policy.is_bounded() {
        out.put_u64(policy.max_bytes.unwrap_or(0));
        out.put_u8(u8::from(policy.is_cache()) + policy.ending_rounds);
    }
}

fn put_copies(out: &mut Vec<u8>, copies: &Copies) {
    match copies {
        Copies::Anywhere(n) => {
            out.put_u8(0);
            out.put_u8(*n);
        }
        Copies::Within(centres) => {
            out.put_u8(u8::try_from(centres.len()).expect("data centres are at most COPIES_MAX"));
            for (centre, n) in centres {
                out.put_length_prefixed(centre.as_bytes());
                out.put_u8(*n);
            }
        }
    }
}

pub(super) fn agreed(
    reader: &mut Reader,
) -> Result<BTreeMap<NamespaceId, NamespaceEntry>, DecodeError> {
    let count = reader.count("namespaces", AGREED_MAX)?;
    let one = |_| match reader.u8("namespace")? {
        DELETED => {
            let id = NamespaceId(reader.u32("namespace id")?);
            Ok((id, NamespaceEntry::Deleted(reader.u64("record version")?)))
        }
        DEFINED => policy(reader).map(|policy| (policy.id(), NamespaceEntry::Defined(policy))),
        _ => Err(DecodeError::Invalid("namespace")),
    };
    (0..count).map(one).collect()
}

fn policy(reader: &mut Reader) -> Result<Namespace, DecodeError> {
    let (name, made) = (reader.text("namespace name")?, reader.u64("record version")?);
    let kind = reader.u8("conflict policy")?;
    let (mode, conflict) = match kind & !(BOUNDED | CLIENT_EVICTION | REFRESH_SLACK) {
        0 => (Mode::Available, Conflict::Lww),
        1 => (Mode::Available, Conflict::Siblings),
        2 => (Mode::Consistent, Conflict::Lww),
        _ => return Err(DecodeError::Invalid("conflict policy")),
    };
    let client_eviction = (kind & CLIENT_EVICTION != 0).then(|| eviction(reader)).transpose()?;
    let refresh_slack_percent = if kind & REFRESH_SLACK == 0 { 0 } else { refresh_slack(reader)? };
    let n = copies(reader)?;
    let has_next = reader.u8("next copies")? != 0;
    let next_n = has_next.then(|| copies(reader)).transpose()?;
    let mut some_level =
        || -> Result<Level, DecodeError> { level(reader)?.ok_or(DecodeError::Invalid("level")) };
    let (r, w) = (some_level()?, some_level()?);
    let flags = reader.u8("sloppy")?;
    let key_by_key = (flags & HAS_KEY_BY_KEY != 0).then_some(flags & KEY_BY_KEY != 0);
    let mut limit = || reader.u64("limit").map(|limit| (limit > 0).then_some(limit));
    let (ttl_ms, max_ttl_ms, max_pair_bytes) = (limit()?, limit()?, limit()?);
    let (max_bytes, code) =
        if kind & BOUNDED == 0 { (None, 0) } else { (limit()?, reader.u8("when full")?) };
    let ending_rounds = code.saturating_sub(1);
    if ending_rounds > crate::namespace::ENDING_ROUNDS {
        return Err(DecodeError::Invalid("when full"));
    }
    let when_full = if code == 1 { WhenFull::Evict } else { WhenFull::Reject };
    let usual = Namespace::new(name);
    let policy = Namespace {
        mode,
        conflict,
        key_by_key,
        pipeline_order: match flags & (SLOT_ORDER | FULL_ORDER) {
            0 => NamespaceOrder::Default,
            SLOT_ORDER => NamespaceOrder::Slot,
            _ => NamespaceOrder::Full,
        },
        n,
        next_n,
        r,
        w,
        sloppy: flags & SLOPPY != 0,
        read_leases: flags & READ_LEASES != 0,
        ttl_ms,
        max_ttl_ms,
        refresh_slack_percent,
        max_pair_bytes,
        max_bytes,
        when_full,
        client_eviction,
        ending_rounds,
        made,
        ..usual
    };
    policy.check_eviction().map(|()| policy).or(Err(DecodeError::Invalid("when full")))
}

fn refresh_slack(reader: &mut Reader) -> Result<u8, DecodeError> {
    match reader.u8("refresh slack")? {
        percent @ 1..=REFRESH_SLACK_PERCENT_MAX => Ok(percent),
        _ => Err(DecodeError::Invalid("refresh slack")),
    }
}

fn eviction(reader: &mut Reader) -> Result<ClientEviction, DecodeError> {
    let policy = reader.u8("eviction policy")?;
    if usize::from(policy) >= ClientEviction::POLICIES.len() {
        return Err(DecodeError::Invalid("eviction policy"));
    }
    Ok(ClientEviction { policy, made_cache: reader.u8("made cache")? != 0 })
}

fn copies(reader: &mut Reader) -> Result<Copies, DecodeError> {
    let invalid = DecodeError::Invalid("copies");
    let copies = match reader.count("data centres", usize::from(COPIES_MAX))? {
        0 => Copies::anywhere(u64::from(reader.u8("copies")?)),
        count => {
            let centre = |_| Ok((reader.text("data centre")?, u64::from(reader.u8("copies")?)));
            Copies::within((0..count).map(centre).collect::<Result<Vec<_>, DecodeError>>()?)
        }
    };
    copies.or(Err(invalid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refresh_slack_is_decoded_only_within_its_range() {
        for (refresh_slack_percent, is_valid) in [(0, true), (1, true), (50, true), (51, false)] {
            let written = Namespace { refresh_slack_percent, ..Namespace::new("sessions") };
            let mut bytes = Vec::new();
            put_policy(&mut bytes, &written);
            assert_eq!(policy(&mut Reader::new(bytes.into())).ok(), is_valid.then_some(written));
        }
    }
}
