//! Recovers a log when it is opened: finds the valid records, and checks whether any missing record had been durable.
//! [`super`] describes the rules.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::control::{self, Control, LogState};
use super::record::{self, Kind};
use super::segment::{HEADER_BLOCK_BYTES, Header, NextRecord, Reader, Segment};
use super::{CommitLog, LogOptions};
use crate::files::blocks::Blocks;
use crate::files::{File, Files};
use crate::{Batch, StorageError};

pub(super) const SEGMENT_PREFIX: &str = "segment-";

/// The size of one write in [`write_again`].
const AGAIN_BYTES: usize = 1 << 20;

/// The name of a segment's file.
pub(super) fn segment_name(number: u64) -> String {
    format!("{SEGMENT_PREFIX}{number:06}")
}

/// A segment with its header.
type Known<F> = (Header, Segment<F>);

pub(super) fn open<F: Files>(
    files: F,
    options: LogOptions,
    mut apply: impl FnMut(Batch),
) -> Result<CommitLog<F>, StorageError> {
    // The previous process may have died before a new segment's directory entry was durable.
    files.sync()?;
    let found = LogDirectory::look(&files)?;
    let control = found.control(&files)?;
    let (newest, oldest) = (control.state.newest, control.state.oldest);
    let next_name = found.next_name;
    let next_life = found.lives.keys().next_back().copied().unwrap_or(0).max(newest) + 1;
    let mut lives = found.lives;
    let chain = chain(&mut lives, newest, oldest)?;
    refuse_outdated_control(&lives, &control.state)?;

    let mut free: Vec<_> = lives.into_values().map(|(_, segment)| segment).collect();
    free.extend(found.blank);
    let Replayed { segments, void, next, doubtful } =
        replay(chain, control.state.synced, &mut apply)?;
    // If only the process died, replayed records may still be unsynced. Make them durable before relying on them.
    if let Some(from) = doubtful {
        write_again(&segments, from)?;
    }
    for segment in &segments {
        segment.file.sync()?;
    }
    let mut log = CommitLog {
        files: Arc::new(files),
        options,
        control,
        segments,
        is_sealed: true,
        free: Vec::new(),
        retired: None,
        has_begun: false,
        prepared_in: 0,
        preparing_bytes: 0,
        void,
        next_name,
        next_life,
        next,
        synced: next,
        failed: None,
        buffer: Blocks::default(),
        block: Vec::new(),
        written_bytes: 0,
        syncs: 0,
    };
    if log.synced > log.control.state.synced {
        match log.set_control(newest, oldest) {
            // The control file then keeps a lower bound, which is still correct.
            Ok(()) | Err(StorageError::Full(_)) => {}
            Err(error) => return Err(error),
        }
    }
    free.into_iter().try_for_each(|segment| log.set_free(segment))?;
    Ok(log)
}

/// The files in the log's directory.
struct LogDirectory<F> {
    has_control: bool,
    lives: BTreeMap<u64, Known<F>>,
    /// The segments that have no life number yet.
    blank: Vec<Segment<F>>,
    next_name: u64,
}

impl<F: File> LogDirectory<F> {
    fn look(files: &impl Files<File = F>) -> Result<Self, StorageError> {
        let mut found =
            Self { has_control: false, lives: BTreeMap::new(), blank: Vec::new(), next_name: 1 };
        for name in files.list()? {
            found.has_control |= name == control::NAME;
            let number = name.strip_prefix(SEGMENT_PREFIX).map(str::parse::<u64>);
            if let Some(Ok(number)) = number {
                found.next_name = found.next_name.max(number + 1);
                found.add(name.clone(), files.open(&name)?)?;
            }
        }
        Ok(found)
    }

    fn add(&mut self, name: String, file: Arc<F>) -> Result<(), StorageError> {
        let bytes = file.bytes()?;
        let header = Header::parse(&file.read(0, HEADER_BLOCK_BYTES)?);
        let mut segment = Segment::blank(name, file, bytes);
        let Some(header) = header else {
            self.blank.push(segment);
            return Ok(());
        };
        if bytes < header.bytes {
            let name = &segment.name;
            return Err(damage(&format!("{name} has {bytes} of its {} bytes", header.bytes)));
        }
        segment.begin(&header);
        if let Some((_, twin)) = self.lives.insert(header.life, (header, segment)) {
            return Err(damage(&format!("{} and another have the same life", twin.name)));
        }
        Ok(())
    }

    /// Opens the control file, or creates it for a new log.
    fn control(&self, files: &impl Files<File = F>) -> Result<Control<F>, StorageError> {
        let known = if self.has_control { Control::open(files)? } else { None };
        match known {
            Some(control) => Ok(control),
            // A segment is made only when the control file is durable.
            None if self.lives.is_empty() => Control::create(files),
            None => Err(damage("segments exist, but the control file is missing or unreadable")),
        }
    }
}

/// The segments that are needed, oldest first; all others stay in `lives`.
fn chain<F>(
    lives: &mut BTreeMap<u64, Known<F>>,
    newest: u64,
    oldest: u64,
) -> Result<VecDeque<Known<F>>, StorageError> {
    let mut chain = VecDeque::new();
    let mut life = newest;
    while life >= oldest {
        let Some(known) = lives.remove(&life) else {
            return Err(damage(&format!("the segment of life {life} is gone")));
        };
        let previous = known.0.previous;
        chain.push_front(known);
        if life == oldest {
            break;
        }
        if previous < oldest || previous >= life {
            return Err(damage(&format!("the segment of life {life} comes after {previous}")));
        }
        life = previous;
    }
    Ok(chain)
}

/// Fails if a segment newer than the control file's newest shows that the file has lost an update. Any record shows that,
/// because records are written only after the control file names their segment.
fn refuse_outdated_control<F: File>(
    lives: &BTreeMap<u64, Known<F>>,
    state: &LogState,
) -> Result<(), StorageError> {
    for (header, segment) in lives.range(state.newest + 1..).map(|(_, known)| known) {
        if state.is_outdated_by(header)
            || matches!(Reader::new(segment)?.next(header.first), NextRecord::Record(..))
        {
            return Err(damage(&format!(
                "{} was in use, but the control file does not list it",
                segment.name
            )));
        }
    }
    Ok(())
}

/// The result of replaying the chain.
struct Replayed<F> {
    /// The valid segments.
    segments: VecDeque<Segment<F>>,
    /// The segments after the last valid record.
    void: Vec<Segment<F>>,
    /// The number of the next record.
    next: u64,
    /// The first record that is not known to be durable.
    doubtful: Option<RecordPosition>,
}

/// A record's sequence number, the index of its segment in the chain, and its offset.
#[derive(Clone, Copy, Debug)]
struct RecordPosition {
    number: u64,
    segment: usize,
    position: u64,
}

/// Rewrites the log from this record on. A failed sync in the previous run may have left these pages in the cache
/// marked as clean, so another sync would succeed without writing them (Rebello et al., *Can Applications Recover from
/// fsync Failures?*, 2020).
fn write_again<F: File>(
    segments: &VecDeque<Segment<F>>,
    from: RecordPosition,
) -> Result<(), StorageError> {
    let mut position = from.position;
    for segment in segments.iter().skip(from.segment) {
        while position < segment.position {
            let bytes = usize::try_from(segment.position - position).unwrap_or(usize::MAX);
            let content = segment.file.read(position, bytes.min(AGAIN_BYTES))?;
            match segment.file.write(position, &content) {
                // A full copy-on-write file system rejects the rewrite, so use the data as it is.
                Ok(()) | Err(StorageError::Full(_)) => {}
                Err(error) => return Err(error),
            }
            // Advance by at least one byte, so that the loop ends even if the file is too short.
            position += content.len().max(1) as u64;
        }
        position = HEADER_BLOCK_BYTES as u64;
    }
    Ok(())
}

fn replay<F: File>(
    mut chain: VecDeque<Known<F>>,
    synced: u64,
    apply: &mut impl FnMut(Batch),
) -> Result<Replayed<F>, StorageError> {
    let mut next = chain.front().map_or(synced, |(header, _)| header.first);
    let mut segments = VecDeque::new();
    // The records that no later record confirms as durable.
    let mut doubtful = VecDeque::new();
    while let Some((_, mut segment)) = chain.pop_front() {
        let follows = chain.front().map(|(header, _)| header.first);
        let mut reader = Reader::new(&segment)?;
        // Stop at the next segment's first number. An earlier start has discarded any further records here.
        while follows != Some(next) {
            let (number, position) = (next, reader.position());
            let NextRecord::Record(head, payload) = reader.next(next) else { break };
            doubtful.push_back(RecordPosition { number, segment: segments.len(), position });
            while doubtful.pop_front_if(|place| place.number < head.synced).is_some() {}
            if head.kind == Kind::Group {
                apply(record::decode(payload)?);
            }
            next += 1;
        }
        segment.position = reader.position();
        segment.end = next;
        if follows != Some(next) {
            let witness = reader.witness().max(witness(&chain)?).max(synced);
            if witness > next {
                return Err(damage(&format!(
                    "{}: the record {next} at {} is damaged or gone, and those below {witness} were durable",
                    segment.name, segment.position
                )));
            }
            segments.push_back(segment);
            let void = chain.into_iter().map(|(_, segment)| segment).collect();
            return Ok(Replayed { segments, void, next, doubtful: doubtful.pop_front() });
        }
        segments.push_back(segment);
    }
    Ok(Replayed { segments, void: Vec::new(), next, doubtful: doubtful.pop_front() })
}

/// Returns the highest synced number that any of these segments records.
fn witness<F: File>(chain: &VecDeque<Known<F>>) -> Result<u64, StorageError> {
    let mut synced = 0;
    for (header, segment) in chain {
        synced = synced.max(header.synced).max(Reader::new(segment)?.witness());
    }
    Ok(synced)
}

fn damage(what: &str) -> StorageError {
    StorageError::Corruption(format!("commit log: {what}"))
}
