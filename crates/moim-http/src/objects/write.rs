//! Writes a batch of records.
//!
//! The records are written concurrently, as ordinary writes with new timestamps. All batches on a node share one window
//! of records in flight. It shrinks while clients use the node, so that their requests wait behind few records.
//!
//! A request works for a limited time. If it ends before its last record, its error says where the client continues.
//! It starts no write after its client's deadline, or after its client has closed the connection. The command may have
//! continued with another node by then.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body as _, Incoming};
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use moim_api::record::{
    BATCH_BYTES_MAX, BATCH_RECORDS_MAX, DEADLINE_HEADER, KeyRecord, TIME_HEADER,
};
use moim_commands::Expiry;
use moim_commands::acl::{self, Rights};
use moim_protocol::namespace::{Namespace, SCRIPTS};
use moim_runtime::net::liveness::for_current_client;
use tokio::task::JoinSet;

use super::replace::{NotWritten, replace};
use super::{BURST_PAUSE, Scope};
use crate::access::{Caller, check_command};
use crate::body;
use crate::document::{BatchProgress, RecordsWritten, RejectedRecord, RejectionReason};
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal, respond};
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// Only one larger batch is accepted at a time, and it must declare its length.
const USUAL_BYTES_MAX: u64 = 20 << 20;

/// The records in flight, without and with clients.
const IDLE_WINDOW: usize = 1_024;
const BUSY_WINDOW: usize = 32;

/// The records in flight if each waits for another data centre. With clients, they start in bursts
/// of [`BUSY_WINDOW`].
const REMOTE_WINDOW: usize = 2_048;

/// A record takes one more place in the window for each this many bytes.
const BYTES_PER_PLACE: usize = 4 << 10;

/// The window stays small for this long after a client's request.
const BUSY_FOR: Duration = Duration::from_millis(100);

/// Answers `POST /v1/objects/{namespace}`.
pub(super) async fn batch(
    site: &Rc<Site>,
    caller: &Caller,
    mut scope: Scope,
    request: &Parts,
    body: &mut Incoming,
) -> HttpResult {
    scope.only_missing = Query::parse(request.uri.query(), &["missing"])?.flag("missing")?;
    if super::backup::mark(site, &scope).is_some() {
        caller
            .check(site, "a write during a restore", |it| it.check_action(acl::Action::RESTORE))?;
    }
    scope.deadline_ms = deadline_ms(request)?;
    scope.client = request.extensions.get().cloned();
    let _room = site.gather()?;
    let large = LargeBatch::admit(site, body)?;
    let body = read(site, body, large.is_some()).await?;
    // A large key is sent and decoded again with each request, so its batch gets more time.
    let work_time = site.context.settings.batch_work_time;
    let work_time = work_time + work_time / 80 * mebibytes(body.len() as u64);
    scope.work_until = Some(Instant::now() + work_time);
    let records = decode(body)?;
    let last: HashMap<_, _> = records.iter().map(|record| record.key.clone()).zip(0..).collect();
    let policy =
        |node: &dyn moim_protocol::NodeApi| node.namespaces().get(scope.id).map(Namespace::ttl);
    let ttl = site.context.handle.view(policy).unwrap_or_default();
    let mut writer = Writer::new(site, scope, records.len());
    for (index, mut record) in records.into_iter().enumerate() {
        super::backup::check_writer(site, &writer.scope, request)?;
        let (was_deletion, wall_ms) =
            (record.versions.is_empty(), site.context.handle.now().wall_ms);
        record.versions.retain(|version| !(1..=wall_ms).contains(&version.expires_ms));
        let is_shortened = record.versions.iter().any(|version| {
            ttl.deadline(Expiry::of_deadline(version.expires_ms), wall_ms) != version.expires_ms
        });
        let effect = match (record.versions.is_empty(), was_deletion) {
            (false, _) if is_shortened => Effect::Shortened,
            (false, _) => Effect::Written,
            (true, true) => Effect::Deleted,
            (true, false) => Effect::Expired,
        };
        if let Err(refusal) = check_rights(site, caller, &writer.scope, &record) {
            let rejection = NotWritten::Rejected(RejectionReason::Forbidden, refusal.detail);
            writer.count((index, effect, Err(rejection)));
        } else if last[&record.key] != index {
            writer.count((index, effect, Ok(())));
        } else if !writer.start(index, effect, record).await {
            break;
        }
    }
    let mut reply = match writer.finish().await {
        Ok(written) => reply::json(&written),
        Err(refusal) => respond(&refusal),
    };
    let wall_ms = site.context.handle.now().wall_ms;
    reply::set(&mut reply, HeaderName::from_static(TIME_HEADER), wall_ms.to_string());
    Ok(reply)
}

fn deadline_ms(request: &Parts) -> Result<Option<u64>, Refusal> {
    let Some(value) = request.headers.get(DEADLINE_HEADER) else { return Ok(None) };
    let ms = value.to_str().ok().and_then(|text| text.parse::<u64>().ok());
    ms.map(Some).ok_or_else(|| {
        Kind::BadRequest.because("X-Moim-Deadline must be a time in Unix milliseconds")
    })
}

fn check_rights(
    site: &Site,
    caller: &Caller,
    scope: &Scope,
    record: &KeyRecord,
) -> Result<(), Refusal> {
    caller.check(site, "a record", |permissions| {
        if scope.id == SCRIPTS {
            return crate::rights::check_script(permissions, record.versions.is_empty());
        }
        if record.versions.is_empty() {
            check_command(permissions, "del")?;
        }
        permissions.check_key(&record.key, Rights::WRITE)
    })
}

async fn read(site: &Site, body: &mut Incoming, is_large: bool) -> Result<Bytes, Refusal> {
    let limit_bytes = if is_large { BATCH_BYTES_MAX as u64 } else { USUAL_BYTES_MAX };
    let too_large = |_| {
        let mut problem = Kind::TooLarge.because(format!(
            "a batch is limited to {BATCH_BYTES_MAX} bytes, or to {USUAL_BYTES_MAX} without Content-Length; split it"
        ));
        problem.limit_bytes = Some(limit_bytes);
        problem
    };
    let extra_s = mebibytes(body.size_hint().lower().min(limit_bytes));
    let patience = site.context.settings.body_patience + Duration::from_secs(extra_s.into());
    let body = body::read(body, limit_bytes, patience).await;
    body.map_err(|refused| refused.or_too_large(too_large))
}

fn mebibytes(bytes: u64) -> u32 {
    u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
}

fn decode(body: Bytes) -> Result<Vec<KeyRecord>, Refusal> {
    let mut records = Vec::new();
    for record in KeyRecord::decode_all(body) {
        let index = records.len();
        if index == BATCH_RECORDS_MAX {
            let why = format!("a batch is limited to {BATCH_RECORDS_MAX} records; split it");
            return Err(Kind::TooLarge.because(why));
        }
        records.push(record.map_err(|error| {
            Kind::BadRequest
                .because(format!("record {index} is malformed: {error}; nothing was written"))
        })?);
    }
    if records.len() > 1 && records.iter().any(|record| record.part.is_some()) {
        return Err(Kind::BadRequest
            .because("a part of a key needs a batch of its own; nothing was written"));
    }
    Ok(records)
}

/// The permission to hold a batch above [`USUAL_BYTES_MAX`] in memory.
struct LargeBatch<'a>(&'a Site);

impl<'a> LargeBatch<'a> {
    fn admit(site: &'a Site, body: &Incoming) -> Result<Option<Self>, Refusal> {
        if body.size_hint().lower() <= USUAL_BYTES_MAX {
            return Ok(None);
        }
        if site.transfers.has_large_batch.replace(true) {
            let why = format!(
                "another batch of over {USUAL_BYTES_MAX} bytes is in progress; retry later"
            );
            let mut problem = Kind::Overloaded.because(why);
            problem.retry_after_s = Some(1);
            return Err(problem);
        }
        Ok(Some(Self(site)))
    }
}

impl Drop for LargeBatch<'_> {
    fn drop(&mut self) {
        self.0.transfers.has_large_batch.set(false);
    }
}

/// The places that one record takes in the node's window.
struct Places(Rc<Site>, usize);

impl Places {
    fn take(site: &Rc<Site>, count: usize) -> Self {
        site.transfers.writing.update(|writing| writing + count);
        Self(Rc::clone(site), count)
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        self.0.transfers.writing.update(|writing| writing - self.1);
    }
}

/// The effect of a record on its key.
#[derive(Clone, Copy)]
enum Effect {
    Written,
    /// The value is written, and the namespace's maximum TTL makes it expire earlier.
    Shortened,
    Deleted,
    Expired,
    /// The key has kept its value.
    Kept,
}

/// A record's position in its batch, its effect, and whether it has succeeded.
type RecordResult = (usize, Effect, Result<(), NotWritten>);

/// Writes the records of one batch.
struct Writer<'a> {
    site: &'a Rc<Site>,
    scope: Rc<Scope>,
    running: JoinSet<RecordResult>,
    /// The effect of each record that is done, or its rejection.
    done: Vec<Option<Result<Effect, RejectedRecord>>>,
    /// The first failure that a retry of the batch may overcome.
    failure: Option<Refusal>,
    client_requests: u64,
    last_client: Option<Instant>,
    /// The places of the records that have started since the last pause.
    burst: usize,
}

impl<'a> Writer<'a> {
    fn new(site: &'a Rc<Site>, scope: Scope, records: usize) -> Self {
        Self {
            site,
            scope: Rc::new(scope),
            running: JoinSet::new(),
            done: vec![None; records],
            failure: None,
            client_requests: site.context.handle.client_requests(),
            last_client: None,
            burst: 0,
        }
    }

    /// Waits for room in the window, and starts to write a record. Returns false if the request has to end.
    async fn start(&mut self, index: usize, effect: Effect, record: KeyRecord) -> bool {
        let places = 1 + record.bytes() / BYTES_PER_PLACE;
        while self.site.transfers.writing.get() + places > self.window() && self.await_one().await {
        }
        if self.scope.writes_remotely && self.burst >= BUSY_WINDOW {
            self.burst = 0;
            if self.last_client.is_some() {
                tokio::time::sleep(BURST_PAUSE).await;
            } else {
                tokio::task::yield_now().await;
            }
        }
        self.burst += places;
        if self.failure.is_some() || (index > 0 && self.scope.is_out_of_time()) {
            return false;
        }
        let (places, scope) = (Places::take(self.site, places), Rc::clone(&self.scope));
        self.running.spawn_local(for_current_client(async move {
            // The whole guard moves into the task, so that it holds the places until the write ends.
            let places = places;
            (index, effect, replace(&places.0, &scope, &record).await)
        }));
        true
    }

    fn window(&mut self) -> usize {
        let requests = self.site.context.handle.client_requests();
        if std::mem::replace(&mut self.client_requests, requests) != requests {
            self.last_client = Some(Instant::now());
        }
        self.last_client = self.last_client.filter(|at| at.elapsed() < BUSY_FOR);
        if self.scope.writes_remotely {
            REMOTE_WINDOW
        } else if self.last_client.is_some() {
            BUSY_WINDOW
        } else {
            IDLE_WINDOW
        }
    }

    /// Waits until one record has ended. Returns false if none is in flight.
    async fn await_one(&mut self) -> bool {
        match self.running.join_next().await {
            Some(Ok(result)) => self.count(result),
            Some(Err(_)) => self.failure = Some(unexpected()),
            None => return false,
        }
        true
    }

    fn count(&mut self, (index, effect, result): RecordResult) {
        match result {
            Ok(()) => self.done[index] = Some(Ok(effect)),
            Err(NotWritten::Exists) => self.done[index] = Some(Ok(Effect::Kept)),
            Err(NotWritten::Rejected(reason, detail)) => {
                self.done[index] = Some(Err(RejectedRecord { index, reason, detail }));
            }
            Err(NotWritten::Failed(refusal) | NotWritten::Stopped(refusal)) => {
                self.failure.get_or_insert(refusal);
            }
        }
    }

    /// Waits for all records, also after a failure, so that no write of this batch can overtake its retry.
    async fn finish(mut self) -> Result<RecordsWritten, Refusal> {
        while self.await_one().await {}
        let (total, mut progress) = (self.done.len(), BatchProgress::default());
        for done in self.done.into_iter().map_while(|done| done) {
            let result = &mut progress.result;
            match done {
                Ok(Effect::Written) => result.written += 1,
                Ok(Effect::Shortened) => {
                    result.written += 1;
                    result.shortened += 1;
                }
                Ok(Effect::Deleted) => result.deleted += 1,
                Ok(Effect::Expired) => result.expired += 1,
                Ok(Effect::Kept) => result.kept += 1,
                Err(rejected) => result.rejected.push(rejected),
            }
            progress.records += 1;
        }
        if progress.records == total {
            return Ok(progress.result);
        }
        let mut failure = self.failure.unwrap_or_else(|| {
            let done = progress.records;
            Kind::Unfinished
                .because(format!("{done} of the {total} records of a batch are written"))
        });
        (failure.maybe_applied, failure.progress) = (Some(true), Some(progress));
        Err(failure)
    }
}
