//! Opens a file so that it can be read several times, and recognises its format.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, SystemTime};

use xxhash_rust::xxh3::Xxh3;

use super::csv::Csv;
use super::json_lines::JsonLines;
use super::layout::Layout;
use super::lines::Lines;
use super::{Entries, Format, Options, rdb};
use crate::import::{Import, now_ms, state};
use crate::text::visible;
use crate::{Error, Job, Result};

const CHUNK_BYTES: usize = 256 << 10;

/// The bytes at the start of a file from which its format is recognised.
const HEAD_BYTES: u64 = 256;

/// How often Ctrl-C is checked while a pipe is silent.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The first bytes of files that cannot be imported, each with a description and a remedy.
const FOREIGN: [(&[u8], &str); 9] = [
    (b"\x1f\x8b", "is compressed with gzip; decompress it first"),
    (b"\x28\xb5\x2f\xfd", "is compressed with zstd; decompress it first"),
    (b"\xfd7zXZ\0", "is compressed with xz; decompress it first"),
    (b"PK\x03\x04", "is a workbook or a zip archive; save the sheet as CSV, or unpack the archive"),
    (b"\xd0\xcf\x11\xe0", "is an Excel workbook; save the sheet as CSV"),
    (b"PAR1\x15", "is a Parquet file; convert it to JSON Lines or CSV"),
    (b"SQLite format 3\0", "is an SQLite database; export a table as CSV"),
    (b"*2\r\n$6\r\nSELECT", "is an append-only file; load it into Redis, and import from there"),
    (
        b"file appendonly.aof",
        "lists append-only files; load them into Redis, and import from there",
    ),
];

pub(super) struct Input {
    /// The name of the file in messages.
    pub(super) name: String,
    file: File,
    format: Format,
    /// The size and the time of the last change, when the file was opened.
    stamp: (u64, Option<SystemTime>),
}

impl Input {
    pub(super) fn open(import: &Import, path: Option<PathBuf>, options: &Options) -> Result<Self> {
        let name = path.as_ref().map_or_else(
            || "standard input".to_owned(),
            |path| visible(path.as_os_str().as_encoded_bytes()),
        );
        let unreadable = |error: io::Error| Error::failed(format!("cannot read {name}: {error}"));
        if path.as_ref().is_some_and(|path| path.is_dir()) {
            return Err(Error::failed(format!(
                "{name} is a directory; name one file. If it holds the append-only files of Redis, \
                 load it into Redis, and import from there"
            )));
        }
        let named_format = options.format.or_else(|| format_of_name(path.as_deref()?));
        let file = match path.map(File::open).transpose().map_err(unreadable)? {
            Some(file) if file.metadata().map_err(unreadable)?.is_file() => file,
            Some(pipe) => spool(import, pipe, unreadable)?,
            None if io::stdin().is_terminal() => {
                return Err(Error::usage("`--from -` needs a pipe or a file on standard input"));
            }
            None => spool(import, io::stdin(), unreadable)?,
        };
        let stamp = stamp(&file).map_err(unreadable)?;
        let mut head = Vec::new();
        let start = Reader { file: &file, offset: 0, size: 0, job: Job::default() };
        start.take(HEAD_BYTES).read_to_end(&mut head).map_err(unreadable)?;
        if let Some((_, what)) = FOREIGN.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(Error::failed(format!("{name} {what}")));
        }
        if options.format.is_none() && rdb::is_aof_base(&head) {
            return Err(Error::failed(format!(
                "{name} is the base of an append-only file, so it lacks the later writes; load its directory into Redis \
                 and import from there, or accept the old data with --format rdb"
            )));
        }
        let format = match named_format {
            _ if options.format.is_none() && rdb::version(&head).is_some() => Format::Rdb,
            Some(format) => format,
            None => format_of_text(&head),
        };
        check_options(format, options)?;
        Ok(Self { name, file, format, stamp })
    }

    /// A hash of the contents. An import resumes only if it is unchanged.
    pub(super) fn hash(&self, job: &Job) -> Result<u128> {
        job.progress.begin("reading");
        let (mut reader, mut hash, mut chunk) =
            (self.reader(job), Xxh3::new(), vec![0; CHUNK_BYTES]);
        loop {
            match reader.read(&mut chunk) {
                Ok(0) => return Ok(hash.digest128()),
                Ok(read) => hash.update(&chunk[..read]),
                Err(error) => {
                    job.interrupt.check()?;
                    return Err(Error::failed(format!("cannot read {}: {error}", self.name)));
                }
            }
        }
    }

    /// Reads the entries from the start.
    pub(super) fn entries<'a>(
        &'a self,
        options: &'a Options,
        import: &'a Import,
    ) -> Result<Box<dyn Entries + 'a>> {
        let job = &import.job;
        let lines = || Lines::new(Box::new(self.reader(job)), options.encoding.as_deref());
        let table = options.table.as_ref();
        Ok(match self.format {
            Format::Rdb => Box::new(rdb::Snapshot::new(self.reader(job), now_ms())?),
            Format::JsonLines => {
                Box::new(Layout::new(JsonLines::new(lines()?, options, import), table, import))
            }
            Format::Csv => {
                Box::new(Layout::new(Csv::new(lines()?, options, import)?, table, import))
            }
        })
    }

    pub(super) fn check_unchanged(&self) -> Result<()> {
        if stamp(&self.file).is_ok_and(|stamp| stamp == self.stamp) {
            return Ok(());
        }
        let name = &self.name;
        Err(Error::failed(format!("{name} changed during the import; import it again")))
    }

    fn reader(&self, job: &Job) -> Reader<'_> {
        Reader { file: &self.file, offset: 0, size: self.stamp.0, job: job.clone() }
    }
}

fn stamp(file: &File) -> io::Result<(u64, Option<SystemTime>)> {
    file.metadata().map(|metadata| (metadata.len(), metadata.modified().ok()))
}

/// Copies a pipe to a temporary file. A thread reads the pipe, because a read cannot be interrupted.
fn spool(
    import: &Import,
    mut pipe: impl Read + Send + 'static,
    unreadable: impl Fn(io::Error) -> Error,
) -> Result<File> {
    let mut file = state::temporary_file(&import.state_directory)?;
    let (sender, chunks) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        loop {
            let mut chunk = Vec::new();
            let read = pipe.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            if matches!(read, Ok(0)) || sender.send(read.map(|_| chunk)).is_err() {
                return;
            }
        }
    });
    import.job.progress.begin("reading");
    loop {
        let received = chunks.recv_timeout(POLL_INTERVAL);
        // Ctrl-C also ends the program that writes to the pipe. Its output so far is not the whole file.
        import.job.interrupt.check()?;
        match received {
            Ok(chunk) => {
                let chunk = chunk.map_err(&unreadable)?;
                import.job.progress.add(0, chunk.len() as u64);
                file.write_all(&chunk).map_err(state::failed(&import.state_directory))?;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(file),
        }
    }
}

fn format_of_name(path: &Path) -> Option<Format> {
    match &*path.extension()?.to_str()?.to_ascii_lowercase() {
        "rdb" => Some(Format::Rdb),
        "jsonl" | "ndjson" | "json" => Some(Format::JsonLines),
        "csv" | "tsv" => Some(Format::Csv),
        _ => None,
    }
}

/// Looks at the first visible ASCII character, which skips a byte order mark and the zeros of UTF-16.
fn format_of_text(head: &[u8]) -> Format {
    match head.iter().find(|byte| byte.is_ascii_graphic()) {
        None | Some(b'{' | b'[') => Format::JsonLines,
        Some(_) => Format::Csv,
    }
}

fn check_options(format: Format, options: &Options) -> Result<()> {
    if format == Format::Rdb && (options.table.is_some() || options.encoding.is_some()) {
        return Err(Error::usage("--key-column and --encoding do not apply to an RDB file"));
    }
    if format != Format::Csv && (options.separator.is_some() || options.header_line.is_some()) {
        return Err(Error::usage("--separator and --header-line apply only to a CSV file"));
    }
    Ok(())
}

/// Reads a file from its start, and shows the position as progress.
struct Reader<'a> {
    file: &'a File,
    offset: u64,
    size: u64,
    job: Job,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.job.interrupt.check().map_err(io::Error::other)?;
        self.job.progress.set_position(self.offset, self.size);
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
