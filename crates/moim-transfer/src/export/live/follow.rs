//! Copies Moim's changes in rounds until the operator asks for the cut-over.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use moim_api::client::PageRequest;
use moim_api::record::{Bytes, Cursor, KeyRecord};
use moim_core::ring::{PartitionCount, Slot};

use super::feed::{Command, Feed, command};
use super::large_keys::LARGE_BYTES;
use super::{Copier, Space, reader};
use crate::import::entry::Item;
use crate::import::live::connection::Connection;
use crate::{Error, ErrorKind, Interrupt, Result, pieces};

/// The pause between two rounds. A key that changes often is copied once in each round.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// The target has caught up when a round takes less time.
const SLOW_ROUND: Duration = Duration::from_secs(2);

/// How often the target and the empty namespaces are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// One event causes several gaps, and reaches the servers at slightly different times. A full copy waits for both.
const GAP_PAUSE: Duration = Duration::from_millis(500);

/// A cut-over ends when no value has changed for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The most rounds of a cut-over that may find writes, and the most of any kind.
const BUSY_ROUNDS_MAX: u32 = 3;
const CUT_OVER_ROUNDS_MAX: u32 = 10;

const PIPELINE_KEYS_MAX: usize = 1_000;

impl Copier<'_> {
    pub(super) fn follow(&mut self, cut_over: &Interrupt) -> Result<()> {
        self.job.progress.begin("connecting");
        let (options, stop) = (self.options, Interrupt::default());
        let [listener, mut moim] =
            reader::connect(self.cluster, options.redis_address.as_deref(), &stop)?;
        // The feed starts before the copy, so that each change is in one of the two.
        let feed = Feed::start(
            listener,
            stop,
            &options.request,
            &options.state_directory,
            self.job.progress.clone(),
        )?;
        let result = self
            .copy_until(cut_over, &feed, &mut moim)
            .and_then(|()| self.cut_over(&feed, &mut moim));
        match result {
            // A listener that fails interrupts the reads.
            Err(error) if error.kind() == ErrorKind::Interrupted => feed.check().and(Err(error)),
            other => other,
        }
    }

    fn copy_until(
        &mut self,
        cut_over: &Interrupt,
        feed: &Feed,
        moim: &mut Connection,
    ) -> Result<()> {
        let progress = &self.job.progress;
        self.copy_changes(feed, moim)?;
        self.writer.report.warnings().for_each(|warning| progress.note(&warning));
        let mut news = Some(
            "the first copy is complete, and changes follow; to cut over, stop Moim's writers and press Ctrl-C",
        );
        let (mut previous, mut has_warned, mut checked) = (Duration::ZERO, false, Instant::now());
        while cut_over.sleep(ROUND_PAUSE).is_ok() {
            let began = Instant::now();
            let has_gap = self.copy_changes(feed, moim)?;
            let took = began.elapsed();
            if has_gap || took >= SLOW_ROUND {
                news.get_or_insert("the target has caught up again");
                // The backlog shrinks only if each round is shorter than the one before.
                if previous >= SLOW_ROUND && took >= previous * 9 / 10 && !has_warned {
                    has_warned = true;
                    progress.note(&format!(
                        "warning: the export cannot keep up, and the target is at least {} s behind; raise or omit \
                         --bytes-per-second, run the command closer to the servers, or cut over when there are fewer writes",
                        took.as_secs()
                    ));
                }
            } else if let Some(news) = news.take() {
                progress.note(news);
                (self.retries, has_warned) = (0, false);
            }
            previous = took;
            if checked.elapsed() >= CHECK_INTERVAL {
                self.check(feed, moim, false)?;
                checked = Instant::now();
            }
        }
        Ok(())
    }

    /// Copies the keys that have changed since the last round. Returns whether that took a full copy.
    fn copy_changes(&mut self, feed: &Feed, moim: &mut Connection) -> Result<bool> {
        let changes = feed.take_changes()?;
        if changes.has_gap {
            if self.writer.is_updating {
                self.job.progress.note(
                    "the export may have missed changes, for example because a server failed or returned, so all keys are copied again",
                );
            }
            self.job.interrupt.sleep(GAP_PAUSE)?;
            feed.take_changes()?;
            self.job.interrupt.sleep(GAP_PAUSE)?;
            self.copy_all()?;
            self.reconnect(feed, moim)?;
            self.job.progress.begin("following");
        } else {
            let mut keys = self.large_keys.take_due();
            changes.keys.drain(|key| {
                if self.large_keys.may_copy(key) {
                    keys.push(Bytes::copy_from_slice(key));
                }
                if keys.len() < PIPELINE_KEYS_MAX {
                    Ok(())
                } else {
                    self.copy_keys(moim, &std::mem::take(&mut keys))
                }
            })?;
            self.copy_keys(moim, &keys)?;
        }
        feed.set_copied();
        Ok(changes.has_gap)
    }

    /// Replaces the connection for reads after a long copy, because Moim may have closed it as idle.
    fn reconnect(&self, feed: &Feed, moim: &mut Connection) -> Result<()> {
        [*moim, _] = reader::connect(self.cluster, Some(&moim.address), feed.stop())?;
        Ok(())
    }

    /// Copies the keys with these names from each namespace that is in use.
    fn copy_keys(&mut self, moim: &mut Connection, keys: &[Bytes]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        let (began, mut large) = (Instant::now(), Vec::new());
        for space in &self.spaces.iter().filter(|it| it.is_used).cloned().collect::<Vec<_>>() {
            let (writer, directory) = (&mut self.writer, &self.options.state_directory);
            let unread = reader::read(
                moim,
                &space.policy,
                keys.to_vec(),
                directory,
                &mut |item| match item {
                    Item::Large(value) => {
                        large.push(value.record.key.clone());
                        writer.put(space, &value.record, &|visit| value.for_each_piece(visit))
                    }
                    Item::Record(record) => {
                        large.extend((record.bytes() > LARGE_BYTES).then(|| record.key.clone()));
                        writer.put(space, &record, &|visit| visit(pieces::whole(&record)?))
                    }
                    Item::Expired(key) => writer.put(space, &KeyRecord::deletion(key), &|_| Ok(())),
                    Item::Unsupported { .. } | Item::Library(_) => Ok(()),
                },
            )?;
            large.extend(unread.iter().cloned());
            unread.into_iter().try_for_each(|key| self.copy_from_page(space, key))?;
        }
        self.writer.flush()?;
        self.large_keys.note_copied(large, began.elapsed());
        Ok(())
    }

    /// Copies one key from the pages of its partition.
    fn copy_from_page(&mut self, space: &Space, key: Bytes) -> Result<()> {
        let mut request = PageRequest { prefix: &key, ..PageRequest::default() };
        if space.policy.slots != "one" {
            let partition = self.partitions()?.of(Slot::of_key(&key)).get();
            (request.from, request.to_partition) =
                (Cursor::start_of(partition), Some(partition + 1));
        }
        let mut is_found = false;
        self.copy_pages(space, &request, &mut |name| {
            is_found |= name == key;
            Ok(name == key)
        })?;
        if is_found {
            Ok(())
        } else {
            self.writer.put(space, &KeyRecord::deletion(key), &|_| Ok(()))
        }
    }

    fn partitions(&self) -> Result<PartitionCount> {
        let count = self.cluster.status().partitions.unwrap_or(0);
        PartitionCount::new(count.into()).map_err(|error| Error::failed(error.to_string()))
    }

    /// Copies the first keys of the namespaces that were empty, and checks the target. Only the cut-over reads all
    /// those namespaces. Before it, the approximate counts of `INFO` are enough.
    fn check(&mut self, feed: &Feed, moim: &mut Connection, is_cut_over: bool) -> Result<()> {
        let counts = moim.info("keyspace")?;
        for at in 0..self.spaces.len() {
            let Space { policy, is_used, .. } = &self.spaces[at];
            let has_keys = ["db", "moim_namespace_"]
                .iter()
                .any(|start| counts.contains_key(&format!("{start}{}", policy.name)));
            if !is_used && (has_keys || is_cut_over) {
                self.spaces[at].is_used = has_keys;
                self.copy_space(at, &mut |_| Ok(()))?;
                if self.spaces[at].is_used {
                    self.reconnect(feed, moim)?;
                }
            }
        }
        self.check_target()
    }

    fn cut_over(&mut self, feed: &Feed, moim: &mut Connection) -> Result<()> {
        self.writer.has_changed = None;
        self.large_keys.stop_pausing();
        self.copy_changes(feed, moim)?;
        let mut busy_rounds = 0;
        for _ in 0..CUT_OVER_ROUNDS_MAX {
            self.job.interrupt.sleep(QUIET_TIME)?;
            feed.run(self.barrier()?)?;
            // Repairs and expiry also cause invalidations, so only a change in the target counts as a write.
            self.writer.has_changed = Some(false);
            let has_gap = self.copy_changes(feed, moim)?;
            self.check(feed, moim, true)?;
            match self.writer.has_changed.take() {
                Some(true) => busy_rounds += 1,
                _ if has_gap => {}
                _ => return Ok(()),
            }
            if busy_rounds == BUSY_ROUNDS_MAX {
                let why = "clients still write to Moim after the cut-over began, so the target may lack the latest writes";
                if self.options.allows_stale {
                    self.job.progress.note(&format!("warning: {why}"));
                    return Ok(());
                }
                return Err(Error::failed(format!(
                    "{why}; stop the writers, run the same command again, and cut over again. --allow-stale accepts an old copy"
                )));
            }
        }
        Err(Error::unavailable(
            "Moim keeps reporting that it may have missed changes; `moim doctor` shows whether a link has failed",
        ))
    }

    /// Reads of one key in each partition. A replica sends its invalidations before its replies, and a read reaches a replica
    /// of each acknowledged write. So the listener knows of all those writes once it has the replies.
    fn barrier(&self) -> Result<Vec<Command>> {
        let (partitions, mut keys) = (self.partitions()?, BTreeMap::new());
        // A slot is a 16-bit CRC of the key, so two more bytes reach every slot.
        for end in 0..=u16::MAX {
            let key = [&self.options.request.prefix[..], &end.to_be_bytes()].concat();
            keys.entry(partitions.of(Slot::of_key(&key))).or_insert(key);
        }
        let mut commands = Vec::new();
        for space in self.spaces.iter().filter(|it| it.is_used) {
            commands.extend(reader::selection(&space.policy).iter().map(|words| command(words)));
            commands.extend(keys.values().map(|key| command(&[b"EXISTS", key])));
        }
        Ok(commands)
    }
}
