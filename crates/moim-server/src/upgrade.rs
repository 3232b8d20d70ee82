//! Converts the data of earlier versions to the current disk format.
//!
//! Format 1 stores its tables in the format of `RocksDB`. The new tables are written beside the old
//! ones, which remain valid until all new ones are durable. Until then the earlier version can
//! still use the data, and an interrupted conversion resumes.

use std::time::{Duration, Instant};

use moim_runtime::config::NodeConfig;
use moim_storage::StorageError;
use moim_storage::format1::{self, Conversion};
use moim_storage::tables::TableOptions;
use tracing::info;

use super::directory::{CONVERTED_DISK_FORMAT, Directory, ENGINE_DIRECTORY};
use super::error::ServerError;
use super::space::Space;

/// The new tables are larger by up to this fraction, because their blocks are smaller.
const MORE_PART: u64 = 8;

/// How often the upgrade reports its progress.
const SAY_EVERY: Duration = Duration::from_secs(5);

/// Whether [`run`] has something to do for any node of a server.
pub(super) fn is_needed(node: &NodeConfig) -> bool {
    let data = |shard| node.of_shard(shard).data_dir.join(ENGINE_DIRECTORY);
    (0..node.shards).any(|shard| format1::is_in(&data(shard)))
}

/// Converts a directory to the current format. Returns at once if it is already converted.
pub(super) fn run(directory: &Directory, tables: &TableOptions) -> Result<(), ServerError> {
    let data = directory.engine();
    if directory.disk_format()? < CONVERTED_DISK_FORMAT {
        if let Some(conversion) = Conversion::find(&data)? {
            convert(&conversion, directory, tables).map_err(of_conversion)?;
        }
        directory.note_disk_format()?;
    }
    Ok(format1::remove_old(&data)?)
}

/// Adds to a corruption error that the earlier version can still read the undamaged data.
fn of_conversion(error: ServerError) -> ServerError {
    match error {
        ServerError::Storage(StorageError::Corruption(what)) => {
            ServerError::Storage(StorageError::Corruption(format!(
                "{what} (found while converting the data of an earlier version; that version can still read the \
                 undamaged part)"
            )))
        }
        other => other,
    }
}

fn convert(
    conversion: &Conversion,
    directory: &Directory,
    tables: &TableOptions,
) -> Result<(), ServerError> {
    let data = directory.engine();
    let (bytes, converted_bytes) = (conversion.bytes()?, conversion.converted_bytes()?);
    let needed_bytes = (bytes + bytes / MORE_PART).saturating_sub(converted_bytes);
    let free_bytes = Space::of(&data).map_err(|error| super::directory::fault(&data, &error))?;
    let free_bytes = free_bytes.available_bytes;
    if free_bytes < needed_bytes {
        return Err(ServerError::NoRoomToUpgrade { data, needed_bytes, free_bytes });
    }
    info!(
        "{} was written by an earlier version: converting its {} MiB once. The node does not serve meanwhile. If interrupted, \
         the conversion resumes at the next start",
        data.display(),
        bytes.div_ceil(1 << 20)
    );
    let begun = Instant::now();
    let mut said = begun;
    conversion.run(tables, |done_bytes| {
        if said.elapsed() >= SAY_EVERY {
            said = Instant::now();
            info!("converted {} % of the data", done_bytes * 100 / bytes.max(1));
        }
    })?;
    info!("converted all data in {} s", begun.elapsed().as_secs());
    Ok(())
}
