//! The implementation of the file traits on a real file system.

use std::fs::{self, OpenOptions, TryLockError};
#[cfg(target_os = "linux")]
use std::io::IoSliceMut;
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
#[cfg(target_os = "linux")]
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::blocks::are_whole;
use super::interrupted::{exists, retried};
use super::lock::Lock;
use super::{File, Files};
use crate::StorageError;

/// The engine's subdirectory for the commit log.
pub const LOG_DIRECTORY: &str = "commit-log";

/// The engine's subdirectory for the sorted tables.
pub const TABLES_DIRECTORY: &str = "tables";

/// The file that an engine locks while it uses the directory.
const LOCK_NAME: &str = "lock";

/// The buffer for filling a file when the operating system cannot preallocate it.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// A removed file is truncated in steps of this size. A sync of the log may have to wait while the file system discards
/// the freed blocks. That takes 1 ms for one step, but 50 ms for a whole table.
const RELEASE_BYTES: u64 = 1 << 20;

/// A directory on disk.
#[derive(Debug)]
pub struct DiskFiles {
    directory: PathBuf,
    _lock: Option<Lock>,
}

impl DiskFiles {
    /// Opens `directory`, and creates it if it is missing.
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        let unnamed = unnamed(directory);
        retried(|| fs::create_dir_all(directory))
            .map_err(|error| failed("make", directory, &error))?;
        for parent in unnamed.into_iter().filter_map(Path::parent) {
            sync_directory(if parent.as_os_str().is_empty() { Path::new(".") } else { parent })?;
        }
        Ok(Self { directory: directory.to_owned(), _lock: None })
    }

    /// Like [`Self::open`], but also locks the directory until the result is dropped.
    pub fn open_alone(directory: &Path) -> Result<Self, StorageError> {
        let files = Self::open(directory)?;
        let path = files.path(LOCK_NAME);
        match Lock::take(&path) {
            Ok(lock) => Ok(Self { _lock: Some(lock), ..files }),
            Err(TryLockError::WouldBlock) => Err(StorageError::Locked(path.display().to_string())),
            Err(TryLockError::Error(error)) => Err(failed("lock", &path, &error)),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

impl Files for DiskFiles {
    type File = DiskFile;

    fn list(&self) -> Result<Vec<String>, StorageError> {
        let entries = retried(|| fs::read_dir(&self.directory)?.collect::<Result<Vec<_>, _>>());
        let entries = entries.map_err(|error| failed("list", &self.directory, &error))?;
        let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.collect();
        names.sort();
        Ok(names)
    }

    fn create(&self, name: &str, bytes: u64) -> Result<Arc<DiskFile>, StorageError> {
        let path = self.path(name);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)
            .map_err(|error| failed("make", &path, &error))?;
        let file = DiskFile::new(file, path);
        if let Err(error) = set_aside(&file, bytes) {
            // A partly allocated file is useless, so free its space.
            drop(retried(|| fs::remove_file(&file.path)));
            return Err(error);
        }
        Ok(Arc::new(file))
    }

    fn available_bytes(&self) -> Option<u64> {
        let space = retried(|| Ok(rustix::fs::statvfs(&self.directory)?)).ok()?;
        (space.f_blocks > 0).then(|| space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn open(&self, name: &str) -> Result<Arc<DiskFile>, StorageError> {
        let path = self.path(name);
        let file = OpenOptions::new().read(true).write(true).open(&path);
        let file = file.map_err(|error| failed("open", &path, &error))?;
        Ok(Arc::new(DiskFile::new(file, path)))
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path(name);
        retried(|| fs::remove_file(&path)).map_err(|error| failed("remove", &path, &error))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        let path = self.path(to);
        retried(|| fs::rename(self.path(from), &path))
            .map_err(|error| failed("replace", &path, &error))
    }

    fn sync(&self) -> Result<(), StorageError> {
        sync_directory(&self.directory)
    }

    fn beside(&self, directory: &Path) -> Result<Self, StorageError> {
        Self::open(&directory.join(self.directory.file_name().unwrap_or_default()))
    }

    fn link(&self, name: &str, other: &Self) -> Result<(), StorageError> {
        let (from, to) = (self.path(name), other.path(name));
        // Hard links cannot cross file systems, so fall back to a copy.
        let linked = retried(|| fs::hard_link(&from, &to)).or_else(|_| {
            retried(|| fs::copy(&from, &to))?;
            fs::File::open(&to)?.sync_all()
        });
        linked.map_err(|error| failed("link", &to, &error))
    }
}

/// A file on disk.
#[derive(Debug)]
pub struct DiskFile {
    file: fs::File,
    path: PathBuf,
    /// A second handle for direct, synchronous writes, if the file system supports them.
    through: OnceLock<Option<fs::File>>,
    /// Set if the file system does not support reads from the page cache only.
    #[cfg(target_os = "linux")]
    is_opaque: AtomicBool,
}

impl DiskFile {
    fn new(file: fs::File, path: PathBuf) -> Self {
        // Without this flag, each read would check the access time, and some would update it. Only the file's owner may
        // set the flag, so a failure is ignored.
        #[cfg(target_os = "linux")]
        rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NOATIME).ok();
        Self {
            file,
            path,
            through: OnceLock::new(),
            #[cfg(target_os = "linux")]
            is_opaque: AtomicBool::new(false),
        }
    }

    fn through(&self) -> Option<&fs::File> {
        self.through.get_or_init(|| open_direct(&self.path)).as_ref()
    }
}

/// Opens a file for writes that are durable when they return.
///
/// `O_DSYNC` also syncs the metadata that a read needs: a larger size, and the state of blocks that
/// were preallocated. `O_SYNC` would add the modification time, which costs a commit of the file
/// system's journal. The flags come from `libc`, because rustix defines `DSYNC` as `O_SYNC`.
#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> Option<fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    OpenOptions::new().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path).ok()
}

/// Other systems write through the page cache and then sync.
#[cfg(not(target_os = "linux"))]
fn open_direct(_: &Path) -> Option<fs::File> {
    None
}

impl File for DiskFile {
    fn bytes(&self) -> Result<u64, StorageError> {
        let metadata = retried(|| self.file.metadata());
        Ok(metadata.map_err(|error| failed("measure", &self.path, &error))?.len())
    }

    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        let mut content = vec![0; bytes];
        let mut read = 0;
        while read < bytes {
            match self.file.read_at(&mut content[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(more) => read += more,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(failed("read", &self.path, &error)),
            }
        }
        content.truncate(read);
        Ok(content)
    }

    #[cfg(target_os = "linux")]
    fn read_cached(&self, offset: u64, content: &mut [u8]) -> bool {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        if self.is_opaque.load(Ordering::Relaxed) {
            return false;
        }
        let bytes = content.len();
        let mut parts = [IoSliceMut::new(content)];
        match preadv2(&self.file, &mut parts, offset, ReadWriteFlags::NOWAIT) {
            // A short read has reached the end of the cached pages or of the file.
            Ok(read) => read == bytes,
            Err(Errno::AGAIN | Errno::INTR) => false,
            Err(_) => {
                self.is_opaque.store(true, Ordering::Relaxed);
                false
            }
        }
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let written = self.file.write_all_at(bytes, offset);
        written.map_err(|error| failed("write", &self.path, &error))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.file.sync_data().map_err(|error| failed("sync", &self.path, &error))
    }

    fn write_through(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        if are_whole(offset, bytes)
            && let Some(through) = self.through()
        {
            match through.write_all_at(bytes, offset) {
                Ok(()) => return Ok(()),
                // The disk needs a larger alignment.
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                Err(error) => return Err(failed("write through to", &self.path, &error)),
            }
        }
        self.write(offset, bytes)?;
        self.sync()
    }

    fn release(&self) {
        let nameless =
            retried(|| self.file.metadata()).ok().filter(|metadata| metadata.nlink() == 0);
        let parts = nameless.map_or(0, |metadata| metadata.len().div_ceil(RELEASE_BYTES));
        // After an error, the remaining space is freed when the file is closed.
        drop((0..parts).rev().try_for_each(|part| self.file.set_len(part * RELEASE_BYTES)));
    }
}

/// Preallocates the file, so that later writes cannot run out of space and their syncs need not update its size.
fn set_aside(file: &DiskFile, bytes: u64) -> Result<(), StorageError> {
    use rustix::fs::{FallocateFlags, fallocate};
    if bytes == 0 {
        return Ok(());
    }
    match retried(|| Ok(fallocate(&file.file, FallocateFlags::empty(), 0, bytes)?)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::Unsupported => fill(file, bytes),
        Err(error) => Err(failed("allocate space for", &file.path, &error)),
    }
}

fn fill(file: &DiskFile, bytes: u64) -> Result<(), StorageError> {
    let mut offset = 0;
    while offset < bytes {
        let piece = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(ZEROS.len());
        file.write(offset, &ZEROS[..piece])?;
        offset += piece as u64;
    }
    Ok(())
}

/// Returns the directories whose entries need a sync: `directory`, which an earlier process may have created without
/// one, and its missing ancestors.
fn unnamed(directory: &Path) -> Vec<&Path> {
    let is_missing = |above: &&Path| !above.as_os_str().is_empty() && !exists(above);
    let above = directory.ancestors().skip(1).take_while(is_missing);
    std::iter::once(directory).chain(above).collect()
}

fn sync_directory(directory: &Path) -> Result<(), StorageError> {
    let synced = fs::File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|error| failed("sync", directory, &error))
}

fn failed(doing: &str, path: &Path, error: &Error) -> StorageError {
    let what = format!("{doing} {}: {error}", path.display());
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StorageError::Full(what),
        ErrorKind::FileTooLarge => StorageError::Io(format!(
            "{what}; the file has reached the size limit of this process or of its file system. Remove the limit \
             (ulimit -f unlimited, or LimitFSIZE=infinity in systemd) and restart the server"
        )),
        _ => StorageError::Io(what),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_directory_on_the_way_gets_a_name_that_lasts() {
        let home = tempfile::tempdir().unwrap();
        let copy = home.path().join("copies/of today");
        let tables = copy.join(TABLES_DIRECTORY);
        assert_eq!(unnamed(&tables), [&*tables, &copy, &home.path().join("copies")]);
        drop(DiskFiles::open(&tables).unwrap());
        assert_eq!(unnamed(&tables), [&*tables]);
        assert_eq!(unnamed(Path::new("no such/place")).len(), 2);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_synchronous_write_does_not_sync_the_modification_time() {
        let flags_of =
            |file: &fs::File| rustix::fs::fcntl_getfl(file).unwrap().bits().cast_signed();
        // The temporary directory may be a tmpfs, which has no direct writes before Linux 6.6.
        let program = std::env::current_exe().unwrap();
        let home = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let file = DiskFiles::open(home.path()).unwrap().create("segment", 4_096).unwrap();
        // `O_SYNC` consists of the bit of `O_DSYNC` and one more.
        let examined = libc::O_DIRECT | libc::O_SYNC | libc::O_NOATIME;
        assert_eq!(flags_of(file.through().unwrap()) & examined, libc::O_DIRECT | libc::O_DSYNC);
        assert_eq!(flags_of(&file.file) & examined, libc::O_NOATIME);
    }

    #[test]
    fn errors_of_the_system_keep_their_meaning() {
        use rustix::io::Errno;
        for unsupported in [Errno::OPNOTSUPP, Errno::NOSYS] {
            assert_eq!(Error::from(unsupported).kind(), ErrorKind::Unsupported);
        }
        let of = |errno: Errno| failed("write", Path::new("table"), &errno.into());
        assert!(matches!(of(Errno::DQUOT), StorageError::Full(_)));
        assert!(matches!(of(Errno::FBIG), StorageError::Io(what) if what.contains("ulimit -f")));
    }

    #[test]
    fn a_file_is_released_only_when_it_has_no_name_anywhere() {
        const BYTES: u64 = 5 * RELEASE_BYTES / 2;
        let home = tempfile::tempdir().unwrap();
        let files = DiskFiles::open(&home.path().join(TABLES_DIRECTORY)).unwrap();
        let copy = files.beside(&home.path().join("copy")).unwrap();
        let file = files.create("table", BYTES).unwrap();
        files.link("table", &copy).unwrap();
        for (directory, bytes_left) in [(files, BYTES), (copy, 0)] {
            directory.remove("table").unwrap();
            file.release();
            assert_eq!(file.bytes().unwrap(), bytes_left);
        }
    }
}
