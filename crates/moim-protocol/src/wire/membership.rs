//! The encoding of the messages about the cluster's members and its record. Their tags are the kinds of their frames.

use moim_core::codec::{DecodeError, Reader};

use super::codec::{Codec, Field};
use super::kind::{
    ADOPTED, CHECKED, DRAIN_HEARD, DRAINING, DUPLICATE, FOUNDING, JOIN, LIFETIMES, MOVING, RECORD,
    RECOVERY, SETTINGS, VOTE, WITHDRAW,
};
use super::layout::{enums, hand_written, structs};
use super::namespace::ByNamespace;
use super::{cluster, namespace, recovery};
use crate::membership::{ClusterRecord, LifetimeFinding, LifetimeReport, Settings};
use crate::message::MembershipMessage;
use crate::recovery::RecoveryMessage;
use crate::status::MoveProgress;

enums! {
    MembershipMessage {
        FOUNDING => Founding { digest },
        RECORD => Record(record),
        DRAINING => Draining,
        DRAIN_HEARD => DrainHeard,
        ADOPTED => Adopted { version },
        MOVING => Moving { version, progress },
        VOTE => Vote { version, ballot, vote },
        JOIN => Join,
        CHECKED => Checked { version, namespace, is_empty: ExactlyOne },
        LIFETIMES => Lifetimes(report),
        WITHDRAW => Withdraw,
        SETTINGS => Settings(settings),
        DUPLICATE => Duplicate { peer_address, known_ms },
        RECOVERY => Recovery(message),
    }
}

structs! {
    LifetimeReport { version, unchanged_ms, stable, findings: ByNamespace };
    LifetimeFinding { since, until_ms };
}

hand_written! {
    ClusterRecord: cluster::put_record, cluster::record;
    Settings: namespace::put_settings, namespace::settings;
    RecoveryMessage: recovery::put, recovery::take;
}

impl Field for MoveProgress {
    fn put(&self, out: &mut Vec<u8>) {
        [self.left, self.total, self.bytes].put(out);
        out.push(u8::from(self.is_disk_full) | u8::from(self.is_refilling) << 1);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<Self, DecodeError> {
        let [left, total, bytes] = Field::take(reader, name)?;
        let flags = reader.u8("flags")?;
        Ok(Self { left, total, bytes, is_disk_full: flags & 1 != 0, is_refilling: flags & 2 != 0 })
    }
}

/// A boolean for which every byte except 1 means false.
enum ExactlyOne {}

impl Codec<bool> for ExactlyOne {
    fn put(out: &mut Vec<u8>, value: &bool) {
        value.put(out);
    }

    fn take(reader: &mut Reader, name: &'static str) -> Result<bool, DecodeError> {
        Ok(reader.u8(name)? == 1)
    }
}
