//! `/v1/watch/{namespace}/{key}`: sends the changes of a key or a prefix as server-sent events.
//!
//! A watcher asks the node for the changes after its position, and sends them before it asks again. So a slow client
//! holds one page of changes at most, and gets the event `gone` when the log has moved past its position.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use moim_commands::acl::Rights;
use moim_core::clock::Hlc;
use moim_core::ring::hash_tag;
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Intent};
use moim_protocol::consistent::{Change, ChangeKind, Changes, Operation, WAIT_MS_MAX, Watch};
use moim_protocol::namespace::Slots;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::access::Caller;
use super::document::{KeyChange, WatchEvent};
use super::events::{self, event};
use super::operation::{NamespacedKey, Wanted, unexpected};
use super::problem::{Kind, Refusal, status_of};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::value::decode_path;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The most watchers of one server.
const WATCHERS_MAX: usize = 1_024;

/// A stream ends after the node has failed to read the log for this long, so that its client tries another server.
const OUTAGE_MAX: Duration = Duration::from_secs(10);

/// The pause before a failed read of the log is retried.
const RETRY_WAIT: Duration = Duration::from_millis(200);

/// Limits the watchers of a server.
#[derive(Debug)]
pub(super) struct Watchers {
    room: Arc<Semaphore>,
    limit: usize,
}

impl Watchers {
    /// Watchers may take half of the connections, so that other requests still find one.
    pub(super) fn new(connections_max: usize) -> Self {
        let limit = (connections_max / 2).clamp(1, WATCHERS_MAX);
        Self { room: Arc::new(Semaphore::new(limit)), limit }
    }

    fn admit(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        Arc::clone(&self.room).try_acquire_owned().map_err(|_none_left| {
            let mut problem = Kind::Overloaded.because(format!(
                "{} watches are open, which is the limit; use another server, or one watch of a prefix",
                self.limit
            ));
            problem.retry_after_s = Some(5);
            problem
        })
    }
}

/// Starts a watch. The log is read once before the response, so that a failure gets its own status.
pub(super) async fn answer(
    site: &Rc<Site>,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    let &[namespace, key] = path else { return Err(unexpected()) };
    let (namespace, key) = decode_path(namespace, key)?;
    let query = Query::parse(request.uri.query(), &["prefix", "after"])?;
    let (is_prefix, after) = (query.flag("prefix")?, start(request, &query)?);
    caller.check_key(site, "a watch", &namespace, &key, Rights::READ)?;
    let place = NamespacedKey::find(site, &namespace, key)?;
    place.require_consistent(site)?;
    if is_prefix {
        check_prefix(site, &place)?;
    }
    let room = site.watchers.admit()?;
    let watcher = Watcher {
        site: Rc::clone(site),
        caller: caller.clone(),
        request: request.clone(),
        namespace,
        place,
        is_prefix,
    };
    let first = watcher.read(after, 0).await?;
    Ok(events::respond(site, request, room, |sender| async move {
        if let Err(problem) = watcher.follow(after, first, &sender).await {
            let name = if problem.status == 410 { "gone" } else { "problem" };
            // The send fails only if the client has left.
            drop(sender.send(event(name, &reply::text(&problem))).await);
        }
    }))
}

/// The position at which a watch starts. A client that reconnects repeats its URL, so the header wins.
fn start(request: &Parts, query: &Query) -> Result<Option<Hlc>, Refusal> {
    let header = request.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let (name, text) = match (header, query.bytes("after")) {
        (Some(id), _) => ("Last-Event-ID", id.as_bytes()),
        (None, Some(after)) => ("after", after),
        (None, None) => return Ok(None),
    };
    let stamp = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    stamp.map(|stamp| Some(Hlc::from_u64(stamp))).ok_or_else(|| {
        Kind::BadRequest.because(format!(
            "{name} needs a stamp: pass the id of an event, or the last number of a token"
        ))
    })
}

fn check_prefix(site: &Site, place: &NamespacedKey) -> Result<(), Refusal> {
    let slots =
        site.context.handle.view(|node| Some(node.namespaces().get(place.namespace)?.slots));
    if slots == Some(Slots::One) || hash_tag(&place.key).len() < place.key.len() {
        return Ok(());
    }
    Err(Kind::BadRequest.because(
        "the keys with this prefix may be in several slots, whose changes have no common order; include both braces of \
         a hash tag in the prefix, or use a namespace with slots=one",
    ))
}

/// One open watch.
struct Watcher {
    site: Rc<Site>,
    caller: Caller,
    request: Parts,
    namespace: String,
    place: NamespacedKey,
    is_prefix: bool,
}

impl Watcher {
    /// Sends events until the client leaves or the watch fails.
    async fn follow(
        &self,
        after: Option<Hlc>,
        mut page: Changes,
        sender: &mpsc::Sender<Bytes>,
    ) -> Result<(), Refusal> {
        let mut sent = after.unwrap_or(page.position);
        if sender.send(event_at("position", sent, &[])).await.is_err() {
            return Ok(());
        }
        loop {
            self.keep_readable(&mut page.changes).await?;
            for command in page.changes.chunk_by(|one, next| one.stamp == next.stamp) {
                sent = command[0].stamp;
                if sender.send(event_at("change", sent, command)).await.is_err() {
                    return Ok(());
                }
            }
            // The position must never go back, or the client would get a change twice.
            sent = sent.max(page.position);
            let was_idle = std::mem::take(&mut page.changes).is_empty();
            // This event keeps the client's position within the log, and reveals a connection that has closed.
            if was_idle && sender.send(event_at("position", sent, &[])).await.is_err() {
                return Ok(());
            }
            page = self.read_with_retries(sent).await?;
        }
    }

    /// Applies the user's current rules, which may have changed since the watch began.
    async fn keep_readable(&self, changes: &mut Vec<Change>) -> Result<(), Refusal> {
        let caller = self.caller.check_again(&self.site, &self.request).await?;
        caller.check_key(&self.site, "a watch", &self.namespace, &self.place.key, Rights::READ)?;
        if caller.user.is_restricted {
            changes.retain(|change| {
                caller.user.permissions.check_key(&change.key, Rights::READ).is_ok()
            });
        }
        Ok(())
    }

    /// Waits for changes. It retries the failures that pass, such as those during a change of leader.
    async fn read_with_retries(&self, after: Hlc) -> Result<Changes, Refusal> {
        let began = Instant::now();
        loop {
            match self.read(Some(after), WAIT_MS_MAX).await {
                Err(problem) if is_temporary(&problem) && began.elapsed() < OUTAGE_MAX => {
                    tokio::time::sleep(RETRY_WAIT).await;
                }
                result => return result,
            }
        }
    }

    async fn read(&self, after: Option<Hlc>, wait_ms: u32) -> Result<Changes, Refusal> {
        let watch = Watch { after, is_prefix: self.is_prefix, wait_ms };
        let action = Action::Consistent(Box::new(Operation::Changes(watch)));
        match self.place.send(&self.site, action, Wanted::default()).await? {
            Outcome::Changes(changes) => Ok(changes),
            Outcome::Failed(failure) => Err(self.site.refuse(&failure, Intent::Read)),
            _ => Err(unexpected()),
        }
    }
}

fn is_temporary(problem: &Refusal) -> bool {
    matches!(status_of(problem).as_u16(), 429 | 503 | 504)
}

/// Formats an event whose id is a stamp.
fn event_at(name: &str, stamp: Hlc, changes: &[Change]) -> Bytes {
    let stamp = stamp.as_u64().to_string();
    let id = format!("id: {stamp}\n");
    let data = reply::text(&WatchEvent { stamp, changes: changes.iter().map(describe).collect() });
    [id.as_bytes(), &event(name, &data)].concat().into()
}

fn describe(change: &Change) -> KeyChange {
    let text_or_base64 = |bytes: &Bytes| match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    };
    let (kind, (value, value_base64)) = match &change.kind {
        ChangeKind::Set(value) => ("set", text_or_base64(value)),
        ChangeKind::Collection => ("change", (None, None)),
        ChangeKind::Deleted => ("del", (None, None)),
        ChangeKind::Expired => ("expired", (None, None)),
    };
    let (key, key_base64) = text_or_base64(&change.key);
    KeyChange { key, key_base64, kind: kind.to_owned(), value, value_base64 }
}
