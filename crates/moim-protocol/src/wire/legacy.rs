//! The cluster records of retired feature levels.
//!
//! A node finds such a record on its disk, and keeps its format until a majority has raised it. So there are encoders too.

use bytes::BufMut as _;
use moim_core::codec::{DecodeError, Reader};

use super::cluster::{self, Head};
use crate::membership::{ClusterRecord, FeatureLevel};

/// The format of a record of level 1 that has never changed. Release 1 knows no other.
const FOUNDED: u8 = 1;

/// The format of the other records of level 1.
const CHANGED: u8 = 2;

/// Whether a record of this level lists generations and failed backups.
pub(super) fn has_generations(level: FeatureLevel) -> bool {
    level.get() >= 4
}

/// Whether a record of this level lists lifetimes and conversions.
pub(super) fn has_lifetimes(level: FeatureLevel) -> bool {
    level.get() >= 5
}

pub(super) fn put_first_level_record(out: &mut Vec<u8>, record: &ClusterRecord) {
    let is_founded = record.next.is_none()
        && record.disks.is_empty()
        && record.namespaces.is_empty()
        && record.version == record.ring.version();
    out.put_u8(if is_founded { FOUNDED } else { CHANGED });
    cluster::put_head(out, record);
    if is_founded {
        cluster::put_owners(out, &record.ring);
    } else {
        cluster::put_placement(out, record);
    }
}

pub(super) fn first_level_record(
    format: u8,
    reader: &mut Reader,
) -> Result<ClusterRecord, DecodeError> {
    let level = FeatureLevel::FIRST;
    match format {
        CHANGED => cluster::placement(cluster::head(reader)?, level, reader),
        FOUNDED => {
            let Head { cluster, version, partitions, members } = cluster::head(reader)?;
            let placed = members.iter().map(|info| info.member.clone()).collect();
            let ring = cluster::owners(reader, version, partitions, placed)?;
            let ring = ring.as_founded().or(Err(DecodeError::Invalid("ring")))?;
            Ok(ClusterRecord { version, level, ..ClusterRecord::new(cluster, ring, members) })
        }
        _ => Err(DecodeError::Invalid("record format")),
    }
}
