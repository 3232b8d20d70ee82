//! Sends entries to the cluster in batches, several at a time.
//!
//! Batches are counted in the order in which they were filled, so [`Writer::done`] is always a point from which an
//! import can resume. Batches that are in flight together may be applied in any order. A caller that writes a key
//! twice must therefore [`Writer::flush`] in between.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use moim_api::document::{RecordsWritten, RejectionReason};
use moim_api::record::{BATCH_BYTES, KeyRecord};

use super::entry::{Entry, Item};
use super::large::{LargeValue, WHOLE_BYTES_MAX};
use super::live::Ledger;
use super::{Import, Report, Target};
use crate::{Error, Job, Result};

/// The most entries of a batch.
const BATCH_ENTRIES: usize = 1_000;

/// A batch that fills slowly, as under a bandwidth limit, is sent at this age.
const BATCH_AGE_MAX: Duration = Duration::from_millis(200);

/// The most batches that are in flight.
const IN_FLIGHT_MAX: usize = 4;

/// For each entry of a batch that the cluster rejected: its index, with the reason and the detail.
type Rejections = BTreeMap<usize, (String, String)>;

/// A batch, its rejections, and the number of its keys whose deadlines were shortened.
type Sent = Result<(Vec<Entry>, Rejections, u64)>;

pub(super) struct Writer {
    target: Arc<dyn Target>,
    job: Job,
    batch: Vec<Entry>,
    batch_bytes: usize,
    batch_began: Instant,
    in_flight: VecDeque<JoinHandle<Sent>>,
    /// The number of entries that have been acknowledged, without a gap.
    pub(super) done: u64,
    /// The counts of those entries.
    pub(super) report: Report,
    /// Whether records count as changes, because the first copy is complete.
    pub(super) is_updating: bool,
    /// Records which keys are written, if the source is a running server.
    pub(super) ledger: Option<Ledger>,
}

impl Writer {
    pub(super) fn new(import: &Import) -> Self {
        Self {
            target: Arc::clone(&import.target),
            job: import.job.clone(),
            batch: Vec::new(),
            batch_bytes: 0,
            batch_began: Instant::now(),
            in_flight: VecDeque::new(),
            done: 0,
            report: Report::default(),
            is_updating: false,
            ledger: None,
        }
    }

    /// Adds an entry. It waits for the bandwidth limit, and while too many batches are in flight.
    pub(super) fn push(&mut self, entry: Entry) -> Result<()> {
        let bytes = entry.item.bytes();
        self.job.advance(entry.item.key().is_some().into(), bytes as u64)?;
        if self.batch.is_empty() {
            self.batch_began = Instant::now();
        }
        self.batch_bytes += if let Item::Large(_) = entry.item { WHOLE_BYTES_MAX } else { bytes };
        self.batch.push(entry);
        if self.batch.len() >= BATCH_ENTRIES
            || self.batch_bytes >= BATCH_BYTES
            || self.batch_began.elapsed() >= BATCH_AGE_MAX
        {
            self.send()?;
        }
        Ok(())
    }

    /// Waits until all entries are acknowledged.
    pub(super) fn flush(&mut self) -> Result<()> {
        self.send()?;
        while !self.in_flight.is_empty() {
            self.finish_oldest()?;
        }
        Ok(())
    }

    /// Drops the entries that were not sent, and waits for the others. It is called after an error.
    pub(super) fn abandon(&mut self) {
        (self.batch, self.batch_bytes) = (Vec::new(), 0);
        drop(self.flush());
    }

    fn send(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        let is_large = std::mem::take(&mut self.batch_bytes) > IN_FLIGHT_MAX * BATCH_BYTES;
        // A batch with a very large key waits for all others, so that few such keys are in memory.
        while let Some(oldest) = self.in_flight.front()
            && (oldest.is_finished() || is_large || self.in_flight.len() >= IN_FLIGHT_MAX)
        {
            self.finish_oldest()?;
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.before_writing(&batch)?;
        }
        let (target, job) = (Arc::clone(&self.target), self.job.clone());
        let is_updating = self.is_updating;
        let thread = thread::Builder::new()
            .spawn(move || write(&*target, batch, is_updating, &job))
            .map_err(|error| Error::failed(format!("cannot start a thread: {error}")))?;
        self.in_flight.push_back(thread);
        Ok(())
    }

    fn finish_oldest(&mut self) -> Result<()> {
        let Some(oldest) = self.in_flight.pop_front() else { return Ok(()) };
        let sent = oldest.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        // Later batches must not be counted after a gap.
        let (batch, rejections, shortened) =
            sent.inspect_err(|_| self.in_flight.drain(..).for_each(|later| drop(later.join())))?;
        for (index, entry) in batch.iter().enumerate() {
            match rejections.get(&index) {
                Some((reason, detail)) => self.report.omit(entry, reason, detail),
                None => self.count(entry),
            }
        }
        if !self.is_updating {
            self.report.shortened += shortened;
        }
        self.done += batch.len() as u64;
        self.ledger.as_mut().map_or(Ok(()), |ledger| ledger.after_writing(&batch))
    }

    fn count(&mut self, entry: &Entry) {
        let report = &mut self.report;
        match &entry.item {
            Item::Unsupported { reason, detail, .. } => return report.omit(entry, reason, detail),
            Item::Record(_) | Item::Large(_) if self.is_updating => report.changes += 1,
            Item::Record(record) => report.keys += u64::from(!record.versions.is_empty()),
            Item::Large(_) => report.keys += 1,
            Item::Expired(_) => report.expired += 1,
            Item::Library(_) => report.libraries += 1,
        }
        report.settle(entry);
    }
}

/// Writes a batch, with one request for each namespace and library.
fn write(target: &dyn Target, batch: Vec<Entry>, is_updating: bool, job: &Job) -> Sent {
    let (mut rejections, mut shortened) = (Rejections::new(), 0);
    let write_large = if is_updating { LargeValue::update } else { LargeValue::write };
    let mut namespaces = BTreeMap::<&str, (Vec<usize>, Vec<KeyRecord>)>::new();
    for (index, entry) in batch.iter().enumerate() {
        match &entry.item {
            Item::Large(value) => {
                shortened += note_large(
                    index,
                    write_large(value, target, &entry.namespace, job)?,
                    &mut rejections,
                );
            }
            Item::Record(record)
                if record.bytes() > WHOLE_BYTES_MAX
                    && let Some(value) = LargeValue::of_record(record) =>
            {
                shortened += note_large(
                    index,
                    write_large(&value, target, &entry.namespace, job)?,
                    &mut rejections,
                );
            }
            Item::Record(record) => {
                let (indexes, records) = namespaces.entry(&entry.namespace).or_default();
                indexes.push(index);
                records.push(record.clone());
            }
            Item::Library(code) => {
                if let Some(detail) = target.load_library(code)? {
                    rejections.insert(index, ("function library rejected".to_owned(), detail));
                }
            }
            Item::Expired(_) | Item::Unsupported { .. } => {}
        }
    }
    for (namespace, (indexes, records)) in namespaces {
        let written = target.write(namespace, &records)?;
        shortened += written.shortened;
        for rejected in written.rejected {
            let index = indexes.get(rejected.index);
            let index =
                index.ok_or_else(|| Error::failed("the node rejected an unknown record"))?;
            // Many small elements can exceed the memory of a server, although their record is not large.
            if rejected.reason == RejectionReason::TooLarge
                && rejected.detail.contains("node.memory_bytes")
                && let Some(value) = LargeValue::of_record(&records[rejected.index])
                && let Some(written) = value.write_parts(target, namespace, job)?
            {
                shortened += note_large(*index, written, &mut rejections);
            } else {
                rejections.insert(*index, (rejected.reason.to_string(), rejected.detail));
            }
        }
    }
    if is_updating {
        delete_omitted(target, &batch, &rejections)?;
    }
    Ok((batch, rejections, shortened))
}

/// Deletes the keys whose new values were left out, because their earlier copies are out of date.
fn delete_omitted(target: &dyn Target, batch: &[Entry], rejections: &Rejections) -> Result<()> {
    for (index, entry) in batch.iter().enumerate() {
        let is_omitted = rejections.contains_key(&index)
            || matches!(entry.item, Item::Unsupported { reason, .. } if reason != Item::UNREADABLE);
        if is_omitted && let Some(key) = entry.item.key() {
            target.write(&entry.namespace, &[KeyRecord::deletion(key.clone())])?;
        }
    }
    Ok(())
}

/// Notes the result for a key that was written by itself. Returns 1 if its deadline was shortened.
fn note_large(index: usize, written: RecordsWritten, rejections: &mut Rejections) -> u64 {
    rejections
        .extend(written.rejected.into_iter().map(|it| (index, (it.reason.to_string(), it.detail))));
    written.shortened
}
