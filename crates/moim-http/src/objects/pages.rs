//! Reads the keys of a range of partitions from the node, in small steps.
//!
//! A survey first finds the partitions that are empty. While no client uses this node, a step reads up to 1 MiB from
//! several partitions at once. Otherwise it reads an eighth of that, and a pause of twice its duration follows.
//! With several data centres, `window` plans larger steps.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use moim_api::record::Cursor;
use moim_core::NamespaceId;
use moim_core::object::Collection;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Failure, Found, Intent, ReplicaError};
use moim_protocol::keyspace::key_hash;
use moim_protocol::objects::{Coverage, Objects, Query, Summary};
use moim_protocol::status::TransferReason;
use moim_protocol::{Outcome, Request};

use super::window::{Piece, Sample};
use super::{BURST_PAUSE, Scope, TIMEOUT_MS};
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal};
use crate::site::Site;

/// The partitions that one survey covers.
const SURVEY_PARTITIONS: u16 = 512;

/// The surveys that run at once if no client is at work, or if they wait for other data centres.
const SURVEYS_MAX: u16 = 8;

/// The most samples that are kept for next pages.
const SAMPLES_MAX: usize = 32;

/// The bytes that a step aims for, without and with clients.
const IDLE_STEP_BYTES: u64 = 1 << 20;
const BUSY_STEP_BYTES: u64 = 128 << 10;

/// The size that is assumed for a key and its value until some have been read.
const GUESSED_KEY_BYTES: u64 = 4 << 10;

/// The most keys that one step reads from a partition.
const STEP_KEYS_MAX: u16 = 2_048;

/// The most partitions that one step reads: with clients, without clients, and if the survey has found no value in them.
const STEP_PARTITIONS_MAX: usize = 8;
const IDLE_STEP_PARTITIONS_MAX: usize = 64;
const STEP_EMPTY_PARTITIONS_MAX: usize = 128;

/// Steps stay small for this long after a client was seen.
const BUSY_FOR: Duration = Duration::from_secs(5);

/// The longest pause after a step.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Which keys to read, and which writes the result must contain.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    pub(super) prefix: Bytes,
    pub(super) w: Option<Level>,
    pub(super) allow_incomplete: bool,
}

/// The samples of the last pages, each with the position of its next page.
#[derive(Debug, Default)]
pub(super) struct Samples(RefCell<VecDeque<(NamespaceId, Cursor, Sample)>>);

impl Samples {
    fn take(&self, namespace: NamespaceId, cursor: Cursor) -> Option<Sample> {
        let mut all = self.0.borrow_mut();
        let at = all.iter().position(|it| (it.0, it.1) == (namespace, cursor))?;
        all.remove(at).map(|it| it.2)
    }
}

/// A position in a range of partitions.
pub(super) struct Pages<'a> {
    site: &'a Site,
    scope: &'a Scope,
    selection: Selection,
    cursor: Cursor,
    /// The first partition after the range, and the first that has not been surveyed.
    end: u16,
    surveyed: u16,
    /// The surveyed partitions from the cursor on that are not empty.
    ahead: VecDeque<Summary>,
    /// The keys that were read so far, and their bytes.
    read: (u64, u64),
    sample: Sample,
    /// The coverage of everything that was read or skipped so far.
    pub(super) coverage: Coverage,
    /// Whether the last step has failed only because this node is still fetching a large collection.
    pub(super) is_fetching: bool,
}

impl<'a> Pages<'a> {
    pub(super) fn new(
        site: &'a Site,
        scope: &'a Scope,
        selection: Selection,
        (cursor, end): (Cursor, u16),
    ) -> Self {
        Self {
            site,
            scope,
            selection,
            cursor,
            end,
            surveyed: cursor.partition,
            ahead: VecDeque::new(),
            read: (0, 0),
            sample: site.transfers.samples.take(scope.id, cursor).unwrap_or_default(),
            coverage: Coverage::default(),
            is_fetching: false,
        }
    }

    /// The position of the next key, or `None` at the end of the range.
    pub(super) fn next(&self) -> Option<Cursor> {
        (self.cursor.partition < self.end).then_some(self.cursor)
    }

    /// Lets the next page begin with this page's window.
    pub(super) fn keep_sample(&self) {
        let mut all = self.site.transfers.samples.0.borrow_mut();
        all.push_front((self.scope.id, self.cursor, self.sample));
        all.truncate(SAMPLES_MAX);
    }

    /// Reads about `wanted_bytes` at most, and moves the cursor on. The result can be empty.
    pub(super) async fn step(&mut self, wanted_bytes: u64) -> Result<Vec<(Bytes, Found)>, Refusal> {
        let (began, requests_before) = (Instant::now(), self.client_requests());
        let entries = if self.ahead.is_empty() {
            self.survey_next().await.map(|()| Vec::new())?
        } else {
            self.read_next(wanted_bytes).await?
        };
        let next = self.ahead.front().map_or(self.surveyed, |summary| summary.partition.get());
        self.cursor = self.cursor.max(Cursor::start_of(next));
        if self.client_requests() != requests_before {
            self.site.transfers.clients_seen.set(Some(Instant::now()));
            tokio::time::sleep((2 * began.elapsed()).min(PAUSE_MAX)).await;
        }
        Ok(entries)
    }

    /// A number that grows with each request that this node receives from a client or serves as a replica.
    fn client_requests(&self) -> u64 {
        let handle = &self.site.context.handle;
        handle.client_requests() + handle.view(|node| node.stats().replica_requests)
    }

    async fn survey_next(&mut self) -> Result<(), Refusal> {
        let end = self.end.min(self.surveyed + survey_width(self.site, self.scope));
        for summary in survey(self.site, self.scope, &self.selection, self.surveyed..end).await? {
            if summary.is_empty() && !self.scope.may_be_stale(&summary, self.selection.w) {
                self.coverage = self.coverage.and(summary.coverage);
            } else {
                self.ahead.push_back(summary);
            }
        }
        self.surveyed = end;
        Ok(())
    }

    /// Plans a step in a cluster with one data centre.
    fn plan_nearby(&self, wanted_bytes: u64, has_clients: bool) -> Vec<Piece> {
        let step_bytes = if has_clients { BUSY_STEP_BYTES } else { IDLE_STEP_BYTES };
        let pieces_max = if has_clients { STEP_PARTITIONS_MAX } else { IDLE_STEP_PARTITIONS_MAX };
        let key_bytes = self.read.1.checked_div(self.read.0).unwrap_or(GUESSED_KEY_BYTES);
        let keys = wanted_bytes.min(step_bytes) / key_bytes.max(1);
        let limit = u16::try_from(keys).unwrap_or(u16::MAX).min(STEP_KEYS_MAX);
        let (mut pieces, mut planned) = (Vec::new(), 0);
        let mut are_empty = true;
        for summary in self.ahead.iter().take(STEP_EMPTY_PARTITIONS_MAX) {
            planned += summary.values;
            // Hints can hold any number of keys that the survey has not counted.
            are_empty &= summary.is_empty();
            let is_full =
                planned > u64::from(limit) || self.read.0 == 0 || pieces.len() >= pieces_max;
            if is_full && !are_empty && !pieces.is_empty() {
                break;
            }
            let from_hash = if pieces.is_empty() { self.cursor.hash } else { 0 };
            let bytes = summary.values.min(limit.into()) * key_bytes;
            pieces.push(Piece { partition: summary.partition, from_hash, limit, bytes });
        }
        pieces
    }

    async fn read_next(&mut self, wanted_bytes: u64) -> Result<Vec<(Bytes, Found)>, Refusal> {
        let has_clients = has_clients(self.site);
        let pieces = if self.scope.reads_remotely {
            self.sample.plan(self.ahead.iter(), self.cursor.hash, wanted_bytes)
        } else {
            self.plan_nearby(wanted_bytes, has_clients)
        };
        let mut replies = Vec::new();
        let mut burst_bytes = 0;
        for Piece { partition, from_hash, limit, bytes } in pieces {
            if has_clients && self.scope.reads_remotely && burst_bytes >= BUSY_STEP_BYTES {
                tokio::time::sleep(BURST_PAUSE).await;
                burst_bytes = 0;
            }
            burst_bytes += bytes.max(BUSY_STEP_BYTES / STEP_PARTITIONS_MAX as u64);
            let query = Query::Chunk { partition, from_hash, limit };
            let start = Cursor { partition: partition.get(), hash: from_hash };
            replies.push((start, ask(self.site, self.scope, &self.selection, query)));
        }
        let mut entries = Vec::new();
        // A failure discards the entries, so the position moves only at the end.
        let mut cursor = self.cursor;
        for (start, reply) in replies {
            let Some(&summary) = self.ahead.front() else { break };
            let next = cursor.max(Cursor::start_of(summary.partition.get()));
            // The previous chunk can end before this one begins, or finish their partition.
            if start > next {
                break;
            }
            if start.partition < next.partition {
                continue;
            }
            let outcome = reply.await;
            self.is_fetching = self.scope.cut.is_none() && is_fetching(self.site, &outcome);
            let Objects::Chunk(page) = objects_of(self.site, self.scope, outcome)? else {
                return Err(unexpected());
            };
            self.coverage = self.coverage.and(page.coverage);
            self.read.0 += page.entries.len() as u64;
            self.read.1 +=
                page.entries.iter().map(|it| bytes_of(it).min(IDLE_STEP_BYTES)).sum::<u64>();
            self.sample.add(&summary, start.hash, &page);
            let is_repeated = |it: &(Bytes, Found)| key_hash(&it.0) < next.hash;
            entries.extend(page.entries.into_iter().skip_while(is_repeated));
            if let Some(hash) = page.next_hash {
                cursor = next.max(Cursor { hash, ..next });
            } else {
                self.ahead.pop_front();
            }
        }
        self.cursor = cursor;
        Ok(entries)
    }
}

/// The bytes of a key and its values.
pub(super) fn bytes_of((key, found): &(Bytes, Found)) -> u64 {
    let values = found.versions.iter().filter_map(|version| version.value());
    let elements = found.collection.as_ref().map_or(0, |collection| collection.size().bytes);
    (key.len() + values.map(Bytes::len).sum::<usize>()) as u64 + elements
}

/// Reads one key as a page, because only a page returns the elements of a collection of any size.
pub(super) async fn read_whole(
    site: &Site,
    scope: &Scope,
    key: &Bytes,
    allow_incomplete: bool,
) -> Result<Option<Found>, Refusal> {
    let slot = site.context.handle.view(|node| Some(node.namespaces().get(scope.id)?.slot_of(key)));
    let Some(partition) = slot.map(|slot| scope.partitions.of(slot)) else { return Ok(None) };
    let query = Query::Chunk { partition, from_hash: key_hash(key), limit: 1 };
    let selection = Selection { prefix: key.clone(), w: None, allow_incomplete };
    let Objects::Chunk(page) = objects_of(site, scope, ask(site, scope, &selection, query).await)?
    else {
        return Err(unexpected());
    };
    Ok(page.entries.into_iter().find(|(name, _)| name == key).map(|(_, found)| found))
}

/// Reads a part of a key for which a cut has returned this stub. Also returns the rank of the next part.
pub(super) async fn read_pinned_part(
    site: &Site,
    scope: &Scope,
    (key, stub): (&Bytes, &Collection),
    from: usize,
) -> Result<(Bytes, Option<usize>), Refusal> {
    let slot = site.context.handle.view(|node| Some(node.namespaces().get(scope.id)?.slot_of(key)));
    let (slot, location) = slot.zip(stub.location()).ok_or_else(unexpected)?;
    let (partition, holder) = (scope.partitions.of(slot), location.node);
    let query = Query::Elements { partition, holder, from: from as u64 };
    let selection = Selection { prefix: key.clone(), ..Selection::default() };
    match objects_of(site, scope, ask(site, scope, &selection, query).await)? {
        Objects::Elements(part, next) => Ok((part, next.and_then(|it| it.try_into().ok()))),
        _ => Err(unexpected()),
    }
}

/// The most partitions for one call of [`survey`].
pub(super) fn survey_width(site: &Site, scope: &Scope) -> u16 {
    let is_wide = scope.reads_remotely || !has_clients(site);
    if is_wide { SURVEYS_MAX * SURVEY_PARTITIONS } else { SURVEY_PARTITIONS }
}

fn has_clients(site: &Site) -> bool {
    site.transfers.clients_seen.get().is_some_and(|at| at.elapsed() < BUSY_FOR)
}

/// Summarises a range of partitions that is not empty. It omits the partitions that a namespace with one slot never uses.
pub(super) async fn survey(
    site: &Site,
    scope: &Scope,
    selection: &Selection,
    range: std::ops::Range<u16>,
) -> Result<Vec<Summary>, Refusal> {
    let range = match scope.home {
        Some(home) if range.contains(&home) => home..home + 1,
        Some(_) => return Ok(Vec::new()),
        None => range,
    };
    let partition = |number| scope.partitions.partition(number).ok_or_else(unexpected);
    let mut replies = Vec::new();
    for first in range.clone().step_by(SURVEY_PARTITIONS.into()) {
        let last = range.end.min(first + SURVEY_PARTITIONS) - 1;
        let query = Query::Survey { first: partition(first)?, last: partition(last)? };
        replies.push(ask(site, scope, selection, query));
    }
    let mut all = Vec::new();
    for reply in replies {
        let Objects::Survey(summaries) = objects_of(site, scope, reply.await)? else {
            return Err(unexpected());
        };
        all.extend(summaries);
    }
    Ok(all)
}

/// Sends a query to the node at once, and returns the future of its result.
fn ask<'a>(
    site: &'a Site,
    scope: &Scope,
    selection: &Selection,
    query: Query,
) -> impl Future<Output = Outcome> + use<'a> {
    let Selection { prefix, w, allow_incomplete } = selection.clone();
    let action = Action::Objects { query, cut: scope.cut, allow_incomplete };
    let timeout_ms = Some(TIMEOUT_MS);
    let request = Request { namespace: scope.id, key: prefix, action, r: None, w, timeout_ms };
    site.context.handle.transfer(request)
}

fn objects_of(site: &Site, scope: &Scope, outcome: Outcome) -> Result<Objects, Refusal> {
    match outcome {
        Outcome::Objects(objects) => Ok(*objects),
        Outcome::Failed(failure) => Err(refusal(site, scope, &failure)),
        _ => Err(unexpected()),
    }
}

/// Whether a query has failed while it waited for a collection, and the node's fetches are making progress.
fn is_fetching(site: &Site, outcome: &Outcome) -> bool {
    let Outcome::Failed(Failure::Unavailable { missing, .. }) = outcome else { return false };
    let (now_ms, transfers) = (
        site.context.handle.now().mono_ms,
        site.context.handle.view(moim_protocol::NodeApi::transfers),
    );
    matches!(&missing[..], [(_, ReplicaError::CatchUp)])
        && transfers
            .iter()
            .any(|it| it.reason == TransferReason::Collections && !it.is_stalled(now_ms))
}

/// The problem of a failed query. The usual text about read levels does not apply to it.
fn refusal(site: &Site, scope: &Scope, failure: &Failure) -> Refusal {
    let mut problem = site.refuse(failure, Intent::Read);
    let Failure::Unavailable { level, missing, .. } = failure else { return problem };
    let has = |why| scope.cut.is_some() && missing.iter().any(|it| it.1 == why);
    if has(ReplicaError::Forgotten) {
        let names =
            problem.missing.iter().map(|it| it.address.as_ref().unwrap_or(&it.node).as_str());
        return Kind::Gone.because(format!(
            "the view of one moment is lost on {}. That server has failed, its disk is filling up, or the ring has changed",
            names.collect::<Vec<_>>().join(", ")
        ));
    }
    if has(ReplicaError::CatchUp) {
        return Kind::Gone.because(
            "the copies of a very large collection had concurrent writes in the view of one moment, and were not merged yet",
        );
    }
    problem.detail = format!(
        "a write that was acknowledged at {level} may be only on nodes that cannot be read now ({}). Retry when \
         they are back, or let a backup or a file accept the loss with --allow-incomplete (allow_incomplete=true)",
        missing_nodes(&problem)
    );
    problem
}

/// Lists the nodes of a problem, each with its cause.
pub(super) fn missing_nodes(problem: &Refusal) -> String {
    let nodes = problem.missing.iter();
    let nodes = nodes.map(|it| format!("{}: {}", it.address.as_ref().unwrap_or(&it.node), it.why));
    nodes.collect::<Vec<_>>().join("; ")
}
