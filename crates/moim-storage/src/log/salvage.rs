//! Reads every record that is left in a damaged log, without writing to it. [`crate::salvage`] describes the result.

use std::collections::BTreeMap;

use super::control::{self, LogState};
use super::record::{self, ALIGN_BYTES, Checksums, HEAD_BYTES, Head, Kind};
use super::replay::SEGMENT_PREFIX;
use super::segment::{HEADER_BLOCK_BYTES, Header};
use crate::files::blocks::BLOCK_BYTES;
use crate::files::{File, Files};
use crate::salvage::{Ending, Report};
use crate::{Batch, StorageError};

/// The smallest unit that a disk writes whole.
const SECTOR_BYTES: usize = 512;

/// The next part of a damaged log.
pub(crate) enum Salvaged {
    Batch(Batch),
    /// A batch whose correction may be wrong.
    Guess(Batch),
    /// Durable records are missing here. A single record comes with its damaged writes, if they can still be decoded.
    Gap(Option<Batch>),
}

type Sink<'a> = &'a mut dyn FnMut(Salvaged) -> Result<(), StorageError>;

/// A segment whose records can be checked.
struct Source {
    name: String,
    checksums: Checksums,
    /// The sequence number of its first record.
    first: u64,
    /// `None` if the header is lost, and the other fields come from the first records.
    header: Option<Header>,
}

/// Passes the log's batches and gaps to `sink`, in order.
pub(crate) fn salvage<F: Files>(
    files: &F,
    ending: Ending,
    report: &mut Report,
    sink: Sink<'_>,
) -> Result<(), StorageError> {
    let state = read_control(files, report)?;
    let chain = chain(files, state, report)?;
    // The oldest segments may be missing.
    if report.has_unknown_loss {
        sink(Salvaged::Gap(None))?;
    }
    let mut synced = state.map_or(0, |state| state.synced);
    for source in &chain {
        let content = read_all(&*files.open(&source.name)?)?;
        let witnesses = Records::new(&content, source).rest().map(|(_, head)| head.synced);
        synced = witnesses.chain(source.header.map(|it| it.synced)).fold(synced, u64::max);
    }
    for (at, source) in chain.iter().enumerate() {
        let content = read_all(&*files.open(&source.name)?)?;
        let mut records = Records::new(&content, source);
        let follows = chain.get(at + 1).map(|next| next.first);
        let is_truncated = source.header.is_some_and(|it| (content.len() as u64) < it.bytes);
        let end = records.salvage(follows, synced, report, sink)?;
        let is_last_damaged = follows.is_none() && (is_truncated || records.is_damaged(ending));
        if is_last_damaged || end < follows.unwrap_or(u64::MAX).min(synced) {
            let name = &source.name;
            report.note_unknown_loss(format!("{name}: the records from number {end} on are lost"));
            sink(Salvaged::Gap(None))?;
        } else if follows.is_some_and(|follows| end < follows) {
            // A crash has interrupted a write here, and nothing after it was synced.
            break;
        } else if is_truncated {
            report.note_corrected(format!("{}: its unused end was cut off", source.name));
        }
    }
    Ok(())
}

/// Returns an error if the newest segment ends with a damaged record.
pub(crate) fn check_tail<F: Files>(files: &F, ending: Ending) -> Result<(), StorageError> {
    let (mut lives, _) = segments(files, &mut Report::default())?;
    let Some((_, source)) = lives.pop_last() else { return Ok(()) };
    let content = read_all(&*files.open(&source.name)?)?;
    let mut records = Records::new(&content, &source);
    while records.take_intact().is_some() {}
    if records.is_damaged(ending) || records.take_corrected().is_some() {
        let what = format!("commit log: {} has a damaged record", source.name);
        return Err(StorageError::Corruption(what));
    }
    Ok(())
}

/// Returns the lowest generation of the tables that fits the log, or 0 if the log does not say.
pub(crate) fn tables_generation<F: Files>(files: &F) -> Result<u64, StorageError> {
    Ok(read_control(files, &mut Report::default())?.map_or(0, |state| state.tables_generation()))
}

/// Reads a file. A block that the disk cannot read is returned as zeros.
fn read_all(file: &impl File) -> Result<Vec<u8>, StorageError> {
    let bytes = usize::try_from(file.bytes()?).unwrap_or(usize::MAX);
    let block = |at: usize| {
        file.read(at as u64, BLOCK_BYTES).unwrap_or_else(|_unreadable| vec![0; BLOCK_BYTES])
    };
    let by_blocks = |_unreadable| (0..bytes).step_by(BLOCK_BYTES).flat_map(block).collect();
    Ok(file.read(0, bytes).unwrap_or_else(by_blocks))
}

fn read_control<F: Files>(
    files: &F,
    report: &mut Report,
) -> Result<Option<LogState>, StorageError> {
    let exists = files.list()?.iter().any(|name| name == control::NAME);
    let content = if exists { read_all(&*files.open(control::NAME)?)? } else { Vec::new() };
    let (state, corrected) = LogState::salvage(&content);
    if state.is_none() {
        report.note_unknown_loss("the log's control file is missing or unreadable".to_owned());
    } else if corrected {
        report.note_corrected("the log's control file had a flipped bit".to_owned());
    }
    Ok(state)
}

/// Returns the segments that have a header, by life, and the names of the others.
fn segments<F: Files>(
    files: &F,
    report: &mut Report,
) -> Result<(BTreeMap<u64, Source>, Vec<String>), StorageError> {
    let (mut lives, mut headless) = (BTreeMap::new(), Vec::new());
    for name in files.list()?.into_iter().filter(|name| name.starts_with(SEGMENT_PREFIX)) {
        let stored = files.open(&name)?.read(0, HEADER_BLOCK_BYTES).unwrap_or_default();
        let header = Header::parse(&stored).or_else(|| {
            let corrected = Header::corrected(&stored)?;
            report.note_corrected(format!("{name}: its header had a flipped bit"));
            Some(corrected)
        });
        let Some(header @ Header { life, salt, first, .. }) = header else {
            headless.push(name);
            continue;
        };
        let checksums = Checksums { life, salt };
        lives.insert(life, Source { name, checksums, first, header: Some(header) });
    }
    Ok((lives, headless))
}

/// Returns the segments that are needed, oldest first.
fn chain<F: Files>(
    files: &F,
    state: Option<LogState>,
    report: &mut Report,
) -> Result<Vec<Source>, StorageError> {
    let (mut lives, headless) = segments(files, report)?;
    // The control file may have lost its newer slot, so a later segment counts if it has records, or if its header shows that.
    let newest = state.map_or(0, |state| state.newest);
    while let Some(last) = lives.last_entry().filter(|last| *last.key() > newest) {
        let content = read_all(&*files.open(&last.get().name)?)?;
        let mut records = Records::new(&content, last.get());
        let is_outdated =
            state.zip(last.get().header).is_some_and(|(it, by)| it.is_outdated_by(&by));
        if is_outdated || records.rest().next().is_some() || records.take_corrected().is_some() {
            break;
        }
        last.remove();
    }
    let highest = lives.keys().next_back().copied().unwrap_or(0);
    let (mut life, oldest) = (newest.max(highest), state.map_or(1, |state| state.oldest.max(1)));
    let mut chain: Vec<Source> = Vec::new();
    while life >= oldest {
        if let Some(source) = lives.remove(&life) {
            life = source.header.map_or(0, |header| header.previous).min(life - 1);
            chain.push(source);
            continue;
        }
        // Without the control file, any older segment may be a free one whose data is outdated.
        if state.is_none() {
            break;
        }
        report.note_unknown_loss(format!(
            "the log segment of life {life} is missing or has no header"
        ));
        let before = chain.last().map_or(u64::MAX, |next| next.first);
        chain.extend(recover_headless(files, &headless, before)?);
        life = lives.range(..life).next_back().map_or(0, |(&life, _)| life);
    }
    chain.sort_by_key(|source| (source.first, source.checksums.life));
    Ok(chain)
}

/// Of the segments without a header, returns the last one that begins before this sequence number.
fn recover_headless<F: Files>(
    files: &F,
    names: &[String],
    before: u64,
) -> Result<Option<Source>, StorageError> {
    let mut found = Vec::new();
    for name in names {
        let content = read_all(&*files.open(name)?)?;
        let first_record = content.get(HEADER_BLOCK_BYTES..).and_then(Checksums::matching);
        let Some((checksums, first)) = first_record else { continue };
        let source = Source { name: name.clone(), checksums, first, header: None };
        // The checksums fit the first record by construction. The second record confirms them.
        let mut records = Records::new(&content, &source);
        if first < before && records.take_intact().and_then(|_| records.take_intact()).is_some() {
            found.push(source);
        }
    }
    Ok(found.into_iter().max_by_key(|source| source.first))
}

/// A position in a segment's contents.
#[derive(Clone, Copy)]
struct Records<'a> {
    content: &'a [u8],
    source: &'a Source,
    at: usize,
    /// The sequence number that is expected next.
    next: u64,
}

impl<'a> Records<'a> {
    fn new(content: &'a [u8], source: &'a Source) -> Self {
        Self { content, source, at: HEADER_BLOCK_BYTES, next: source.first }
    }

    /// Passes on the records below `follows`, and returns the number after the last one. All records below `synced`
    /// were durable.
    fn salvage(
        &mut self,
        follows: Option<u64>,
        synced: u64,
        report: &mut Report,
        sink: Sink<'_>,
    ) -> Result<u64, StorageError> {
        let (name, follows) = (&self.source.name, follows.unwrap_or(u64::MAX));
        while self.next < follows {
            let (number, mut damaged) = (self.next, None);
            let batch = if let Some((head, payload)) = self.take_intact() {
                decode(&head, payload).map(Salvaged::Batch)
            } else if let Some((batch, is_guess)) = self.take_corrected() {
                report.note_corrected(format!("{name}: record {number} had a flipped bit"));
                Some(if is_guess { Salvaged::Guess(batch) } else { Salvaged::Batch(batch) })
            } else {
                let later = self.rest().find(|(_, head)| head.sequence > number);
                let later = later.filter(|(_, head)| synced > number && head.sequence < follows);
                let Some((at, head)) = later else { break };
                damaged = self.damaged_writes().filter(|_| head.sequence == number + 1);
                (self.at, self.next) = (at, head.sequence);
                None
            };
            if batch.is_none() {
                let last = self.next - 1;
                report
                    .note_unknown_loss(format!("{name}: the records {number} to {last} are lost"));
            }
            sink(batch.unwrap_or(Salvaged::Gap(damaged)))?;
        }
        Ok(self.next)
    }

    /// The two places at which the next record may start, each with the bytes from there on.
    fn starts(&self) -> impl Iterator<Item = (usize, &'a [u8])> + use<'a> {
        let content = self.content;
        let starts = [self.at, self.at.next_multiple_of(BLOCK_BYTES)];
        starts.into_iter().filter_map(move |at| Some((at, content.get(at..)?)))
    }

    fn head(&self, bytes: &[u8]) -> Option<Head> {
        Head::parse(self.source.checksums, bytes).filter(|head| head.sequence == self.next)
    }

    fn take_intact(&mut self) -> Option<(Head, &'a [u8])> {
        let (at, head, payload) = self.starts().find_map(|(at, rest)| {
            let head = self.head(rest)?;
            Some((at, head, head.payload(rest)?))
        })?;
        (self.at, self.next) = (at + head.record_bytes(), self.next + 1);
        Some((head, payload))
    }

    /// Takes the next record if it has one flipped bit. Also returns whether that bit is in the payload.
    fn take_corrected(&mut self) -> Option<(Batch, bool)> {
        let (end, corrected) = self.starts().find_map(|(at, rest)| {
            let (head, batch) = if let Some(head) = self.head(rest) {
                (head, decode(&head, &head.corrected_payload(rest)?)?)
            } else {
                let head = crate::crc::parse_with_one_flip(rest, HEAD_BYTES, |it| self.head(it))?;
                (head, decode(&head, head.payload(rest)?)?)
            };
            Some((at + head.record_bytes(), (batch, head.payload(rest).is_none())))
        })?;
        (self.at, self.next) = (end, self.next + 1);
        Some(corrected)
    }

    /// Decodes the next record without its checksum. That succeeds only if the damage is within keys or values.
    fn damaged_writes(&self) -> Option<Batch> {
        self.starts().find_map(|(_, rest)| {
            let head = self.head(rest)?;
            decode(&head, head.unchecked_payload(rest)?)
        })
    }

    /// Whether the next record was written whole, and is not intact.
    fn is_damaged(&self, ending: Ending) -> bool {
        self.starts().any(|(at, rest)| {
            if Head::parse(self.source.checksums, rest).is_none() {
                // A head lies within one sector, so no crash can tear it.
                return Head::matches_payload(self.source.checksums, rest)
                    || Head::has_numbers(rest, self.next);
            }
            let Some(head) = self.head(rest).filter(|head| head.payload(rest).is_none()) else {
                return false;
            };
            // The end of a process cannot tear a block, and a power failure cannot tear a sector.
            let unit =
                if ending == Ending::MachineKeptRunning { BLOCK_BYTES } else { SECTOR_BYTES };
            at % unit + head.record_bytes() <= unit || self.has_all_sectors(at, &head)
        })
    }

    /// Whether every sector of the record at `at` was written. That is known only if the segment had zeros there before.
    fn has_all_sectors(&self, at: usize, head: &Head) -> bool {
        let is_zero = |bytes: &[u8]| bytes == &[0; SECTOR_BYTES][..bytes.len()];
        let Some((used, unused)) =
            self.content.split_at_checked(at + HEAD_BYTES + head.payload_bytes)
        else {
            return false;
        };
        unused.len() >= 2 * BLOCK_BYTES
            && unused.chunks(SECTOR_BYTES).all(is_zero)
            && !used.chunks(SECTOR_BYTES).skip(at / SECTOR_BYTES).any(is_zero)
    }

    /// The intact records from here on, each with its position.
    fn rest(&self) -> impl Iterator<Item = (usize, Head)> + use<'a> {
        let Self { content, source, mut at, .. } = *self;
        std::iter::from_fn(move || {
            loop {
                let (start, rest) = (at, content.get(at..).filter(|it| it.len() >= HEAD_BYTES)?);
                let head = Head::parse(source.checksums, rest);
                at += head.map_or(ALIGN_BYTES, |head| head.record_bytes());
                if let Some(head) = head.filter(|head| head.payload(rest).is_some()) {
                    return Some((start, head));
                }
            }
        })
    }
}

fn decode(head: &Head, payload: &[u8]) -> Option<Batch> {
    if head.kind == Kind::Group { record::decode(payload).ok() } else { Some(Batch::new()) }
}
