//! `POST /v1/batch`: many gets, puts and deletes in one request. Each has its own result. A batch is
//! not a transaction, and its operations run in any order.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{StatusCode, header};
use moim_protocol::api::{Action, Found};
use moim_runtime::net::liveness::for_current_client;
use tokio::task::JoinSet;

use super::access::Caller;
use super::document::{Batch, BatchResults, Operation, OperationResult, Verb};
use super::memory::Share;
use super::operation::{self, NamespacedKey, Wanted, Written};
use super::problem::{Kind, Refusal};
use super::query::{Query, level};
use super::reply::{self, HttpResult};
use super::site::Site;
use super::{body, collection};

/// The maximum number of operations in a batch.
const OPERATIONS_MAX: usize = 1_000;

/// The maximum size of a batch's body.
const BODY_BYTES_MAX: u64 = 8 << 20;

/// The most bytes of values that a batch returns. The client must retry further gets.
const VALUES_BYTES_MAX: usize = 16 << 20;

/// Operations of one batch that run at once.
const RUNNING_MAX: usize = 64;

/// Answers a batch.
pub(super) async fn answer(
    site: &Rc<Site>,
    caller: &Caller,
    request: &Parts,
    body: &mut Incoming,
) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["timeout"])?;
    let timeout_ms = query.timeout_ms()?;
    let room = site.gather()?;
    check_type(request)?;
    let share = site.memory.share();
    let batch = parse(&take(site, body, &share).await?)?;
    let run = Rc::new(Run {
        site: Rc::clone(site),
        caller: caller.clone(),
        namespace: batch.namespace.unwrap_or_else(|| "0".to_owned()),
        timeout_ms,
        room: Cell::new(VALUES_BYTES_MAX),
        share: Arc::clone(&share),
    });
    let is_read = batch.operations.iter().all(|it| matches!(it.op, Verb::Get));
    let results = run_all(&run, batch.operations).await?;
    let reply = reply::json_in(room, StatusCode::OK, &BatchResults { results });
    Ok(share.keep_for(reply, is_read).await)
}

async fn take(site: &Site, body: &mut Incoming, share: &Share) -> Result<Bytes, Refusal> {
    let patience = site.context.settings.body_patience;
    let too_large = |_| {
        limit(
            format!(
                "a batch is limited to {BODY_BYTES_MAX} bytes and {OPERATIONS_MAX} operations; split it"
            ),
            BODY_BYTES_MAX,
        )
    };
    let body = body::read_counted(body, BODY_BYTES_MAX, patience, Some(share)).await;
    body.map_err(|refused| refused.or_too_large(too_large))
}

fn check_type(request: &Parts) -> Result<(), Refusal> {
    let content_type =
        request.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim();
    let encoded = request.headers.contains_key(header::CONTENT_ENCODING);
    if !essence.eq_ignore_ascii_case("application/json") || encoded {
        return Err(Kind::MediaType
            .because("send Content-Type: application/json, without Content-Encoding"));
    }
    Ok(())
}

fn parse(body: &Bytes) -> Result<Batch, Refusal> {
    let batch: Batch = serde_json::from_slice(body).map_err(|error| {
        Kind::BadRequest.because(format!(
            "invalid batch: {error}; a valid one is {{\"operations\": [{{\"op\": \"get\", \"key\": \"k\"}}]}}"
        ))
    })?;
    if batch.operations.len() > OPERATIONS_MAX {
        return Err(Kind::TooLarge.because(format!(
            "the batch has {} operations, but the limit is {OPERATIONS_MAX} (and {BODY_BYTES_MAX} bytes); split it",
            batch.operations.len()
        )));
    }
    Ok(batch)
}

/// The state that the operations of one batch share.
struct Run {
    site: Rc<Site>,
    caller: Caller,
    /// The namespace of operations that name none.
    namespace: String,
    timeout_ms: Option<u32>,
    /// The bytes of values that may still be returned.
    room: Cell<usize>,
    share: Arc<Share>,
}

async fn run_all(
    run: &Rc<Run>,
    operations: Vec<Operation>,
) -> Result<Vec<OperationResult>, Refusal> {
    let mut results = vec![OperationResult::default(); operations.len()];
    let mut waiting = operations.into_iter().enumerate();
    let mut running = JoinSet::new();
    loop {
        while running.len() < RUNNING_MAX {
            let Some((at, operation)) = waiting.next() else { break };
            let run = Rc::clone(run);
            running
                .spawn_local(for_current_client(async move { (at, one(&run, operation).await) }));
        }
        match running.join_next().await {
            None => return Ok(results),
            Some(Ok((at, result))) => results[at] = result,
            Some(Err(_)) => return Err(operation::unexpected()),
        }
    }
}

async fn one(run: &Run, operation: Operation) -> OperationResult {
    match attempt(run, operation).await {
        Ok(result) => result,
        Err(problem) => OperationResult {
            status: problem.status,
            problem: Some(*problem),
            ..OperationResult::default()
        },
    }
}

async fn attempt(run: &Run, operation: Operation) -> Result<OperationResult, Refusal> {
    let Run { site, caller, namespace, timeout_ms, room, share } = run;
    let name = operation.namespace.as_deref().unwrap_or(namespace);
    let key = either("key", operation.key.as_deref(), operation.key_base64.as_deref())?;
    let key = key.ok_or_else(|| missing("key or key_base64"))?;
    caller.check_operation(site, operation.op, name, &key)?;
    let place = NamespacedKey::find(site, name, key)?;
    let wanted = wanted(&operation, *timeout_ms)?;
    let context = operation.context.as_deref().map(|text| place.context(text)).transpose()?;
    match operation.op {
        Verb::Get => {
            none(&operation, &["context", "w", "value", "ttl"])?;
            let found = operation::read_counted(site, &place, wanted, share).await?;
            caller.check_collection(site, found.collection.as_ref())?;
            found_result(site, &place, &found, room)
        }
        Verb::Delete => {
            none(&operation, &["value", "ttl"])?;
            Ok(written(operation::delete(site, &place, context, wanted).await?))
        }
        Verb::Put => {
            none(&operation, &["r"])?;
            let value =
                either("value", operation.value_text.as_deref(), operation.value.as_deref())?;
            let value = value.ok_or_else(|| missing("value (base64) or value_text"))?;
            let expiry = operation::expiry(site, operation.ttl.as_deref())?;
            let action = Action::Put { value: value.into(), expiry, context };
            Ok(written(operation::write(site, &place, action, wanted).await?))
        }
    }
}

fn wanted(operation: &Operation, timeout_ms: Option<u32>) -> Result<Wanted, Refusal> {
    let r = operation.r.as_deref().map(|text| level("r", text)).transpose()?;
    let w = operation.w.as_deref().map(|text| level("w", text)).transpose()?;
    Ok(Wanted { r, w, timeout_ms, after: None })
}

/// Rejects the operation if it has any of the fields in `foreign`.
fn none(operation: &Operation, foreign: &[&str]) -> Result<(), Refusal> {
    let present = |name: &str| match name {
        "context" => operation.context.is_some(),
        "r" => operation.r.is_some(),
        "w" => operation.w.is_some(),
        "ttl" => operation.ttl.is_some(),
        _ => operation.value.is_some() || operation.value_text.is_some(),
    };
    match foreign.iter().find(|name| present(name)) {
        None => Ok(()),
        Some(name) => {
            let verb = format!("{:?}", operation.op).to_lowercase();
            Err(Kind::BadRequest.because(format!("'{name}' is not allowed in a {verb}")))
        }
    }
}

fn either(what: &str, text: Option<&str>, base64: Option<&str>) -> Result<Option<Bytes>, Refusal> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(Kind::BadRequest
            .because(format!("the {what} is given both as text and in base64; send only one"))),
        (Some(text), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
        (None, Some(encoded)) => match STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => {
                let place = if what == "value" { "value_text" } else { what };
                Err(Kind::BadRequest.because(format!(
                    "the {what} is not base64: {error}; send plain text in '{place}'"
                )))
            }
        },
        (None, None) => Ok(None),
    }
}

fn missing(what: &str) -> Refusal {
    Kind::BadRequest.because(format!("the operation lacks {what}"))
}

fn limit(detail: String, limit_bytes: u64) -> Refusal {
    let mut problem = Kind::TooLarge.because(detail);
    problem.limit_bytes = Some(limit_bytes);
    problem
}

fn found_result(
    site: &Site,
    place: &NamespacedKey,
    found: &Found,
    room: &Cell<usize>,
) -> Result<OperationResult, Refusal> {
    let status = match found.versions.len() {
        0 => 404,
        1 => 200,
        _ => 300,
    };
    let contents = operation::contents(site, found);
    let bytes = match &contents {
        Some(contents) => usize::try_from(contents.bytes()).unwrap_or(usize::MAX),
        None => found.versions.iter().filter_map(|version| version.value()).map(Bytes::len).sum(),
    };
    let Some(left) = room.get().checked_sub(bytes) else {
        return Err(limit(
            format!(
                "the values of this batch exceed {VALUES_BYTES_MAX} bytes: read this key in another request"
            ),
            VALUES_BYTES_MAX as u64,
        ));
    };
    room.set(left);
    let context = found.context.as_ref().map(|seen| place.context_text(seen));
    let collection = contents.as_ref().map(collection::document);
    let siblings =
        if collection.is_some() { Vec::new() } else { operation::siblings(&found.versions) };
    Ok(OperationResult { status, context, siblings, collection, ..OperationResult::default() })
}

fn written(written: Written) -> OperationResult {
    let version = Some(written.version.as_u64().to_string());
    OperationResult {
        status: 204,
        context: Some(written.context),
        version,
        ..OperationResult::default()
    }
}
