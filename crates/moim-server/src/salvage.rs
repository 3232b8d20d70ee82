//! Replaces a damaged engine directory with a copy of its undamaged records.
//!
//! [`moim_storage::salvage`] makes the copy, and [`moim_node::salvage`] marks what the node must refill. The damaged
//! directory is set aside only when the copy is complete, and is never deleted. An interrupted salvage starts again.
//!
//! If the error names a table, the salvage reads the blocks of only that table, and a scrub checks
//! the others while the node serves. Any sign of further damage makes the salvage read all tables.

use std::time::{Duration, Instant};

use moim_node::salvage::{Repaired, Salvage};
use moim_protocol::namespace::Namespaces;
use moim_runtime::clock;
use moim_storage::lsm::{DiskLsm, LsmOptions};
use moim_storage::salvage::{Ending, Report, table_named_in};
use moim_storage::tables::TableOptions;
use moim_storage::{StorageError, format1};
use tracing::{error, info, warn};

use super::directory::Directory;
use super::error::ServerError;

/// How often data may be set aside within [`OFTEN`]. More damage means that the machine is faulty.
const SET_ASIDE_MAX: usize = 3;
const OFTEN: Duration = Duration::from_hours(1);

/// The interval at which the progress is logged.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// Salvages the closed engine of a directory, which has reported the damage `what`. `has_others` says whether the
/// configuration names other servers. Returns whether it has read all tables.
pub(super) fn replace(
    directory: &Directory,
    sizes: (&TableOptions, LsmOptions),
    namespaces: &Namespaces,
    what: String,
    ending: Ending,
    has_others: bool,
) -> Result<bool, ServerError> {
    let named_table = table_named_in(&what);
    let (error, data) = (StorageError::Corruption(what).to_string(), directory.engine());
    let now_s = clock::machine_ms() / 1_000;
    let recently = |second: &&u64| now_s.saturating_sub(**second) < OFTEN.as_secs();
    let earlier = directory.set_aside();
    let times = earlier.iter().filter(recently).count();
    if times >= SET_ASIDE_MAX {
        return Err(ServerError::DamagedAgain { error, times });
    }
    error!("{error}; salvaging the undamaged data. This node does not serve meanwhile");
    let random = super::node::random()?;
    let mut only_table = if earlier.is_empty() { named_table } else { None };
    let mut copied = copy(directory, sizes.clone(), namespaces, ending, only_table, random);
    if only_table.is_some()
        && let Err(StorageError::Corruption(what)) = &copied
    {
        warn!("{what}; checking all tables");
        directory.discard_salvage()?;
        only_table = None;
        copied = copy(directory, sizes, namespaces, ending, only_table, random);
    }
    let (report, repaired) = match copied {
        Ok(salvaged) => salvaged,
        Err(cause) => {
            directory.discard_salvage()?;
            return Err(ServerError::Salvage { error, cause, data });
        }
    };
    if repaired.is_some_and(|repaired| !repaired.has_record) {
        if !has_others {
            directory.discard_salvage()?;
            return Err(ServerError::Damaged { error, data });
        }
        directory.notes().was_member()?;
    }
    let aside = directory.adopt_salvage(now_s)?;
    for finding in &report.findings {
        warn!("damage: {finding}");
    }
    warn!(
        "{}. The damaged files were set aside as {}. Check the disk and the memory (docs/runbooks/damaged-data.md)",
        describe(repaired),
        aside.display()
    );
    Ok(only_table.is_none())
}

/// Builds the new engine. Returns the damage, and the repair if any data is lost.
fn copy(
    directory: &Directory,
    sizes: (&TableOptions, LsmOptions),
    namespaces: &Namespaces,
    ending: Ending,
    only_table: Option<u64>,
    random: u64,
) -> Result<(Report, Option<Repaired>), StorageError> {
    let (mut read_bytes, mut logged_at) = (0, Instant::now());
    let mut progress = |bytes| {
        read_bytes += bytes;
        if logged_at.elapsed() >= LOG_EVERY {
            logged_at = Instant::now();
            info!("salvaging: {} MiB were read; the data is read up to twice", read_bytes >> 20);
        }
    };
    let mut salvage = Salvage::new(directory.identity.node, &mut progress).suspecting(only_table);
    let (from, to) = (directory.engine(), directory.salvaging());
    let (engine, report) = if format1::is_in(&from) {
        // Only the release that wrote these tables can read their undamaged part.
        (DiskLsm::open_directory(&to, sizes.0, sizes.1, None)?, Report::default())
    } else {
        moim_storage::salvage::salvage((&from, &to), sizes, ending, &mut salvage)?
    };
    if let Some(table) = only_table
        && report.findings.is_empty()
    {
        return Err(StorageError::Corruption(format!("the damage is not in table {table}")));
    }
    let repaired = salvage.repair(&engine, &report, namespaces, random)?;
    Ok((report, repaired))
}

fn describe(repaired: Option<Repaired>) -> String {
    let Some(Repaired { objects, has_lost_votes, .. }) = repaired else {
        return "the damage was corrected, and no data is lost".to_owned();
    };
    let scope = if has_lost_votes {
        "any partition may lack writes, and this node has lost its votes"
    } else {
        "some partitions may lack writes"
    };
    format!(
        "the salvage checked and kept {objects} objects, but {scope}. This node serves those \
         partitions once it has refilled them from the other owners"
    )
}
