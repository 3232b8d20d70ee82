//! Retries system calls that a signal has interrupted (`EINTR`).
//!
//! An interrupted call has not failed, and must not stop the node as a disk error would. Any file operation can be
//! interrupted on network and FUSE file systems, and `fallocate` also on tmpfs. The standard library retries `open`,
//! `fsync`, `ftruncate` and whole reads and writes by itself. All other calls go through [`retried`].

use std::fs::Metadata;
use std::io::{ErrorKind, Result};
use std::path::Path;

/// Repeats `call` until it is not interrupted.
pub(crate) fn retried<T>(mut call: impl FnMut() -> Result<T>) -> Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

/// Like [`Path::exists`], which would report a file as missing if the call is interrupted.
pub(crate) fn exists(path: &Path) -> bool {
    metadata(path).is_some()
}

/// Like [`Path::is_file`].
pub(crate) fn is_file(path: &Path) -> bool {
    metadata(path).is_some_and(|metadata| metadata.is_file())
}

/// Like [`Path::is_dir`].
pub(crate) fn is_dir(path: &Path) -> bool {
    metadata(path).is_some_and(|metadata| metadata.is_dir())
}

fn metadata(path: &Path) -> Option<Metadata> {
    retried(|| path.metadata()).ok()
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_interruptions_are_retried() {
        let outcome = |outcomes: &[std::result::Result<u8, Errno>]| {
            let mut outcomes = outcomes.iter();
            retried(|| Ok((*outcomes.next().unwrap())?)).map_err(|error| error.kind())
        };
        assert_eq!(outcome(&[Err(Errno::INTR), Err(Errno::INTR), Ok(7)]), Ok(7));
        let full = [Err(Errno::INTR), Err(Errno::NOSPC), Ok(7)];
        assert_eq!(outcome(&full), Err(ErrorKind::StorageFull));
    }
}
