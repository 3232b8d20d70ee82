//! Explains the problems of a data directory whose files belong to another user, as after a start with `sudo`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;
use tracing::warn;

use super::directory::{LOCK_FILE, bad};
use super::error::ServerError;

/// The depth of a table below the directory of a server with shards.
const DEPTH_MAX: u32 = 4;

/// Warns if root is about to add files to the data of another user.
pub(super) fn warn_of_root(directory: &Path) {
    if geteuid().is_root()
        && let Ok(lock) = fs::metadata(directory.join(LOCK_FILE))
        && lock.uid() != 0
    {
        warn!(
            "this server runs as root, but its data belongs to user {0}: run `chown -R {0} {1}` before that user starts it again",
            lock.uid(),
            directory.display()
        );
    }
}

/// Replaces the error of a start if the owner of a file has caused it.
pub(super) fn explain(error: ServerError, directory: &Path) -> ServerError {
    // The storage engine reports the operating system's error only as text.
    if matches!(error, ServerError::Storage(_) | ServerError::Directory { .. })
        && error.to_string().contains(&std::io::Error::from(Errno::ACCESS).to_string())
        && let Some((path, owner)) = find_foreign(directory, DEPTH_MAX)
    {
        let user = geteuid().as_raw();
        let remedy = format!("run `chown -R {user} {}` as root", directory.display());
        return bad(
            &path,
            format!(
                "Permission denied, because it belongs to user {owner} and this server runs as user {user}: {remedy}"
            ),
        );
    }
    error
}

/// Returns a file of another user that this process cannot use, and its owner.
fn find_foreign(path: &Path, depth: u32) -> Option<(PathBuf, u32)> {
    let owner = fs::metadata(path).ok()?.uid();
    if owner != geteuid().as_raw() && access(path, Access::READ_OK | Access::WRITE_OK).is_err() {
        return Some((path.to_owned(), owner));
    }
    let depth = depth.checked_sub(1)?;
    let mut entries =
        fs::read_dir(path).ok()?.flatten().filter(|it| it.file_name() != "lost+found");
    entries.find_map(|entry| find_foreign(&entry.path(), depth))
}
