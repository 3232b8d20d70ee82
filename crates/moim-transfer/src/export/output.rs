//! The file or stream to which an export writes its pages.
//!
//! An export to `FILE` appends to `FILE.partial`. Every few seconds it syncs that file, and then records its length and
//! the position in `FILE.partial.json`. A later run cuts the file to that length and continues there, unless
//! keys have changed or the checkpoint is old. All these files get the permissions of the file that the export replaces.
//!
//! An export to standard output or to a pipe cannot be continued. It writes text at once, and collects the other formats
//! in a temporary file.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{Consent, Format, Position, Report, header, rdb};
use crate::durable::sync;
use crate::text::counted;
use crate::{Error, Job, Result};

/// The time between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

/// An older partial file is not continued, because its keys may have changed many times since.
const PAUSE_MAX: Duration = Duration::from_hours(1);

/// The position that the first bytes of a partial file correspond to.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Checkpoint {
    bytes: u64,
    position: Position,
}

type Stream = Box<dyn Write + Send>;

enum Target {
    /// The final file, and the partial one.
    File(PathBuf, File),
    /// A stream, and the temporary file that holds its bytes until the end.
    Stream(Stream, Option<File>),
}

/// The output of an export, with its position.
pub(super) struct Output {
    target: Target,
    /// The name of the target in messages.
    name: String,
    written: Checkpoint,
    /// The bytes of the current page that are already written.
    page_bytes: u64,
    saved_at: Instant,
    has_lost_reader: bool,
}

impl Output {
    /// Opens the output. It continues an earlier run that has the same cluster and request as `start`.
    pub(super) fn open(
        to: Option<PathBuf>,
        start: Position,
        consent: Consent,
        job: &Job,
    ) -> Result<Self> {
        let name =
            to.as_ref().map_or_else(|| "standard output".into(), |it| it.display().to_string());
        let failed = |error: io::Error| Error::failed(format!("cannot write {name}: {error}"));
        let format = start.request.format;
        let stream = |stream: Stream| -> io::Result<Target> {
            Ok(Target::Stream(stream, (!format.is_text()).then(tempfile::tempfile).transpose()?))
        };
        let mut written = Checkpoint { bytes: 0, position: start };
        let target = match to {
            None => stream(Box::new(io::stdout())),
            // A device or a pipe must not be replaced by a file.
            Some(path) if fs::metadata(&path).is_ok_and(|it| !it.is_file()) => {
                File::create(path).and_then(|file| stream(Box::new(file)))
            }
            // If the path is a link, the file that it leads to is replaced.
            Some(path) => {
                open_partial(fs::canonicalize(&path).unwrap_or(path), &mut written, consent, job)
            }
        };
        let target = target.map_err(failed)?;
        let saved_at = Instant::now();
        let mut output =
            Self { target, name, written, page_bytes: 0, saved_at, has_lost_reader: false };
        if output.written.bytes == 0 {
            output.append(header(format), output.written.position.clone())?;
        }
        Ok(output)
    }

    /// The position after the last page that was appended.
    pub(super) fn position(&self) -> &Position {
        &self.written.position
    }

    /// Whether the reader of a pipe has stopped, as `head` does.
    pub(super) fn has_lost_reader(&self) -> bool {
        self.has_lost_reader
    }

    /// Appends a part of a page. A later run writes the whole page again, unless [`Self::append`] follows.
    pub(super) fn append_part(&mut self, page: &[u8]) -> Result<()> {
        let appended = match &mut self.target {
            Target::File(_, file) | Target::Stream(_, Some(file)) => file.write_all(page),
            Target::Stream(stream, None) => stream.write_all(page).and_then(|()| stream.flush()),
        };
        self.page_bytes += page.len() as u64;
        self.check(appended)
    }

    /// Appends the rest of a page, which ends at this position.
    pub(super) fn append(&mut self, page: &[u8], position: Position) -> Result<()> {
        self.append_part(page)?;
        self.written = Checkpoint {
            bytes: self.written.bytes + std::mem::take(&mut self.page_bytes),
            position,
        };
        if self.saved_at.elapsed() >= CHECKPOINT_INTERVAL {
            let saved = self.save();
            self.check(saved)?;
        }
        Ok(())
    }

    /// Records the position after an error, and adds to the error how to continue.
    pub(super) fn suspend(&mut self, error: Error) -> Error {
        let Target::File(path, _) = &self.target else { return error };
        let has_checkpoint = checkpoint_path(path).exists();
        if self.save().is_ok() || has_checkpoint {
            return error.with_remedy("run the same command again to continue");
        }
        error
    }

    /// Completes the output.
    pub(super) fn finish(mut self, job: &Job) -> Result<Report> {
        let completed = self.save().and_then(|()| self.complete(job));
        self.check(completed).map_err(|error| self.suspend(error))?;
        Ok(self.written.position.report)
    }

    fn complete(&mut self, job: &Job) -> io::Result<()> {
        let Position { request, report, .. } = &mut self.written.position;
        if request.format == Format::Rdb
            && let Target::File(_, file) | Target::Stream(_, Some(file)) = &mut self.target
        {
            report.rdb_version = Some(rdb::seal(file, request, report, job)?);
        }
        match (&mut self.target, request.format) {
            (Target::Stream(_, None), _) => Ok(()),
            #[cfg(feature = "full")]
            (Target::Stream(stream, Some(rows)), Format::Parquet) => {
                super::parquet::convert(rows, stream, &std::env::temp_dir(), job)
            }
            (Target::Stream(stream, Some(file)), _) => {
                file.rewind()?;
                io::copy(file, stream)?;
                stream.flush()
            }
            #[cfg(feature = "full")]
            (Target::File(path, rows), Format::Parquet) => {
                let converted = with_suffix(path, ".partial.tmp");
                let file = open_like(&converted, path)?;
                file.set_len(0)?;
                super::parquet::convert(rows, &file, directory_of(path), job)?;
                publish(&file, &converted, path)?;
                fs::remove_file(partial_path(path))
            }
            (Target::File(path, file), _) => publish(file, &partial_path(path), path),
        }
    }

    fn save(&mut self) -> io::Result<()> {
        self.saved_at = Instant::now();
        let Target::File(path, file) = &self.target else { return Ok(()) };
        sync(file)?;
        let temporary = with_suffix(path, ".partial.tmp");
        let mut checkpoint = open_like(&temporary, path)?;
        checkpoint.set_len(0)?;
        checkpoint.write_all(&serde_json::to_vec(&self.written)?)?;
        sync(&checkpoint)?;
        fs::rename(temporary, checkpoint_path(path))
    }

    /// Turns a failure to write into an error. A pipe without a reader ends the export quietly.
    fn check(&mut self, result: io::Result<()>) -> Result<()> {
        match result.map_err(io::Error::downcast::<Error>) {
            Ok(()) => Ok(()),
            Err(Ok(interrupted)) => Err(interrupted),
            Err(Err(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.has_lost_reader = true;
                Ok(())
            }
            Err(Err(error)) => Err(Error::failed(format!("cannot write {}: {error}", self.name))),
        }
    }
}

/// Opens and locks the partial file. If it continues an earlier run, `written` becomes that run's checkpoint.
fn open_partial(
    path: PathBuf,
    written: &mut Checkpoint,
    consent: Consent,
    job: &Job,
) -> io::Result<Target> {
    let partial = partial_path(&path);
    let mut file = open_like(&partial, &path)?;
    // Some network file systems have no locks. Only a lock that is held stops the export.
    let is_locked = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
    // Another export may have given the file its final name just before this one got the lock.
    if is_locked || fs::metadata(&partial).map(|it| it.ino()).ok() != Some(file.metadata()?.ino()) {
        return Err(io::Error::other("another export is writing it"));
    }
    let (length, start) = (file.metadata()?.len(), &written.position);
    let is_continued = |it: &Checkpoint| {
        (&it.position.cluster, &it.position.request) == (&start.cluster, &start.request)
            && it.bytes <= length
            && (consent.allows_incomplete || !it.position.report.incomplete)
    };
    let is_current = |it: &Checkpoint| {
        start.fingerprints.is_some() && it.position.fingerprints == start.fingerprints
    };
    let text = fs::read(checkpoint_path(&path)).ok();
    let earlier = text.as_ref().and_then(|text| serde_json::from_slice(text).ok());
    let saved = fs::metadata(checkpoint_path(&path)).and_then(|it| it.modified());
    let is_old = saved.is_ok_and(|at| at.elapsed().is_ok_and(|pause| pause > PAUSE_MAX));
    if is_old {
        job.progress
            .note("starting again, because the interrupted export is more than an hour old");
    }
    let mut earlier = earlier.filter(|it| is_continued(it) && !is_old);
    if earlier.take_if(|it| !consent.allows_stale && !is_current(it)).is_some() {
        job.progress.note("starting again, because keys may have changed; --allow-stale would have kept the old rows");
    }
    if let Some(mut earlier) = earlier {
        if !is_current(&earlier) {
            earlier.position.fingerprints = None;
        }
        *written = earlier;
        job.progress.note(&format!(
            "continuing an interrupted export after {}; to start again, delete {}",
            counted(written.position.report.keys, "key"),
            partial.display()
        ));
    } else if text.is_some() {
        // The old checkpoint must not be applied to the new bytes after a crash.
        fs::remove_file(checkpoint_path(&path))?;
    }
    file.set_len(written.bytes)?;
    file.seek(io::SeekFrom::End(0))?;
    Ok(Target::File(path, file))
}

/// Opens or creates a file for writing. Only its owner can read it, or those who can read `model` if that exists.
fn open_like(path: &Path, model: &Path) -> io::Result<File> {
    let model = fs::metadata(model).ok();
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    let file = options.mode(0o600).open(path)?;
    if let Some(model) = model {
        let has_group = fchown(&file, None, Some(model.gid())).is_ok();
        // The owner must be able to continue the export.
        let mode = (model.mode() & if has_group { 0o666 } else { 0o606 }) | 0o600;
        // Some file systems have no permissions. A new file is then already as private as it can be.
        drop(file.set_permissions(fs::Permissions::from_mode(mode)));
    }
    Ok(file)
}

/// Gives a complete file its final name, and removes the checkpoint.
fn publish(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    sync(file)?;
    fs::rename(from, to)?;
    fs::remove_file(checkpoint_path(to))?;
    sync(&File::open(directory_of(to))?)
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

fn partial_path(path: &Path) -> PathBuf {
    with_suffix(path, ".partial")
}

fn checkpoint_path(path: &Path) -> PathBuf {
    with_suffix(path, ".partial.json")
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
