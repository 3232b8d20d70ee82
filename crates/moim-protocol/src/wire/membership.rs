//! Encodes and decodes the messages about the cluster's members and its record.

use bytes::BufMut;
use moim_core::NamespaceId;
use moim_core::codec::{DecodeError, Put, Reader};

use super::{cluster, kind, namespace, recovery, vote};
use crate::message::MembershipMessage;

pub(super) fn put(out: &mut Vec<u8>, message: &MembershipMessage) {
    match message {
        MembershipMessage::Draining => out.put_u8(kind::DRAINING),
        MembershipMessage::DrainHeard => out.put_u8(kind::DRAIN_HEARD),
        MembershipMessage::Join => out.put_u8(kind::JOIN),
        MembershipMessage::Withdraw => out.put_u8(kind::WITHDRAW),
        MembershipMessage::Founding { digest } => {
            out.put_u8(kind::FOUNDING);
            out.put_u64(*digest);
        }
        MembershipMessage::Record(record) => {
            out.put_u8(kind::RECORD);
            cluster::put_record(out, record);
        }
        MembershipMessage::Settings(settings) => {
            out.put_u8(kind::SETTINGS);
            namespace::put_settings(out, settings);
        }
        MembershipMessage::Duplicate { peer_address, known_ms } => {
            out.put_u8(kind::DUPLICATE);
            out.put_length_prefixed(peer_address.as_bytes());
            out.put_u64(*known_ms);
        }
        MembershipMessage::Adopted { version } => {
            out.put_u8(kind::ADOPTED);
            out.put_u64(*version);
        }
        MembershipMessage::Moving { version, progress } => {
            out.put_u8(kind::MOVING);
            out.put_u64(*version);
            vote::put_progress(out, *progress);
        }
        MembershipMessage::Checked { version, namespace, is_empty } => {
            out.put_u8(kind::CHECKED);
            out.put_u64(*version);
            out.put_u32(namespace.0);
            out.put_u8(u8::from(*is_empty));
        }
        MembershipMessage::Vote { version, ballot, vote } => {
            out.put_u8(kind::VOTE);
            vote::put(out, *version, *ballot, vote);
        }
        MembershipMessage::Recovery(message) => {
            out.put_u8(kind::RECOVERY);
            recovery::put(out, message);
        }
    }
}

/// Returns `None` if `kind` is not one of these messages.
pub(super) fn take(kind: u8, mut reader: Reader) -> Result<Option<MembershipMessage>, DecodeError> {
    Ok(Some(match kind {
        kind::DRAINING => MembershipMessage::Draining,
        kind::DRAIN_HEARD => MembershipMessage::DrainHeard,
        kind::JOIN => MembershipMessage::Join,
        kind::WITHDRAW => MembershipMessage::Withdraw,
        kind::FOUNDING => MembershipMessage::Founding { digest: reader.u64("digest")? },
        kind::RECORD => MembershipMessage::Record(Box::new(cluster::record(&mut reader)?)),
        kind::SETTINGS => MembershipMessage::Settings(Box::new(namespace::settings(&mut reader)?)),
        kind::DUPLICATE => MembershipMessage::Duplicate {
            peer_address: reader.text("peer address")?,
            known_ms: reader.u64("known since")?,
        },
        kind::ADOPTED => MembershipMessage::Adopted { version: reader.u64("version")? },
        kind::MOVING => {
            let version = reader.u64("version")?;
            MembershipMessage::Moving { version, progress: vote::progress(&mut reader)? }
        }
        kind::CHECKED => MembershipMessage::Checked {
            version: reader.u64("version")?,
            namespace: NamespaceId(reader.u32("namespace")?),
            is_empty: reader.u8("is empty")? == 1,
        },
        kind::VOTE => vote::take(reader)?,
        kind::RECOVERY => MembershipMessage::Recovery(Box::new(recovery::take(&mut reader)?)),
        _ => return Ok(None),
    }))
}
