//! Syncs the files of backups, exports and imports, which are often on network shares.

use std::fs::File;
use std::io;

use rustix::io::Errno;

/// Syncs a file or a directory. On macOS the standard library uses `F_FULLFSYNC`, which SMB shares reject.
pub(crate) fn sync(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fall_back(file, error))
}

/// Calls `fsync` if the first call is not supported. After a real failure, a second sync could hide the lost data.
fn fall_back(file: &File, error: io::Error) -> io::Result<()> {
    let unsupported = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];
    if Errno::from_io_error(&error).is_some_and(|it| unsupported.contains(&it)) {
        return Ok(rustix::fs::fsync(file)?);
    }
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unsupported_sync_is_repeated() {
        let file = tempfile::tempfile().unwrap();
        let recovers = |errno: Errno| fall_back(&file, errno.into()).is_ok();
        assert_eq!([Errno::NOTSUP, Errno::IO, Errno::NOSPC].map(recovers), [true, false, false]);
    }
}
