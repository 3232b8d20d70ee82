//! `/v1/kv/{namespace}/{key}`: reads, writes and deletes one key. A string travels as raw bytes, and a collection is
//! returned as JSON.

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_commands::{Contents, KeyType};
use moim_core::object::Version;
use moim_protocol::api::{Action, Found};

use super::access::Caller;
use super::condition::{Condition, entity_tag};
use super::document::{Siblings, Verb};
use super::memory::Share;
use super::operation::{self, NamespacedKey, Wanted, Written, deadline};
use super::percent::{self, Plus};
use super::problem::{Kind, Refusal, respond};
use super::query::Query;
use super::reply::{self, HttpReply, HttpResult};
use super::site::Site;
use super::{body, collection};

const CONTEXT: HeaderName = HeaderName::from_static("x-moim-context");
const TYPE: HeaderName = HeaderName::from_static("x-moim-type");
const VERSION: HeaderName = HeaderName::from_static("x-moim-version");
const CREATED: HeaderName = HeaderName::from_static("x-moim-created");
const WRITTEN: HeaderName = HeaderName::from_static("x-moim-written");
const EXPIRES: HeaderName = HeaderName::from_static("x-moim-expires");

/// The document of a collection can be several times as large as its elements. Above this size of the elements, it counts
/// against the limit on large responses in progress.
const SMALL_COLLECTION_BYTES_MAX: u64 = 64 << 10;

/// Answers a request for a value.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
    body: &mut Incoming,
) -> HttpResult {
    let &[namespace, key] = path else { return Err(operation::unexpected()) };
    let verb = match request.method {
        Method::PUT => Verb::Put,
        Method::DELETE => Verb::Delete,
        _ => Verb::Get,
    };
    let (namespace, key) = decode_path(namespace, key)?;
    caller.check_operation(site, verb, &namespace, &key)?;
    let place = NamespacedKey::find(site, &namespace, key)?;
    let result = match verb {
        Verb::Put => put(site, request, &place, body).await,
        Verb::Delete => delete(site, request, &place).await,
        Verb::Get => get(site, caller, request, &place).await,
    };
    Ok(place.with_token(result))
}

/// The namespace and the key that a path names.
pub(super) fn decode_path(namespace: &str, key: &str) -> Result<(String, Bytes), Refusal> {
    let name = percent::decode_text(namespace, Plus::Literal)
        .map_err(|error| bad_path("namespace", &error))?;
    let key = percent::decode(key, Plus::Literal).map_err(|error| bad_path("key", &error))?;
    Ok((name, key.into()))
}

/// Returns the error for a path segment that cannot be decoded.
pub(super) fn bad_path(what: &str, error: &str) -> Refusal {
    Kind::BadRequest.because(format!("invalid {what} in the path: {error}"))
}

async fn get(site: &Site, caller: &Caller, request: &Parts, place: &NamespacedKey) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["r", "timeout", "after"])?;
    let wanted = Wanted {
        r: query.level("r")?,
        w: None,
        timeout_ms: query.timeout_ms()?,
        after: query.token("after")?,
    };
    let share = site.memory.share();
    let found = operation::read_counted(site, place, wanted, &share).await?;
    caller.check_collection(site, found.collection.as_ref())?;
    let mut reply = match found.versions.as_slice() {
        [] => respond(&absent(place, &found)),
        [version] => {
            one(site, request, place, version, operation::contents(site, &found).as_ref())?
        }
        several => reply::json_in(
            site.gather()?,
            StatusCode::MULTIPLE_CHOICES,
            &Siblings {
                context: found
                    .context
                    .as_ref()
                    .map_or_else(String::new, |seen| place.context_text(seen)),
                siblings: operation::siblings(several),
            },
        ),
    };
    if let Some(context) = &found.context {
        reply::set(&mut reply, CONTEXT, place.context_text(context));
    }
    Ok(share.keep_for(reply, true).await)
}

fn absent(place: &NamespacedKey, found: &Found) -> Refusal {
    Kind::NoSuchKey.because(match found.context.as_ref().filter(|_| !place.is_consistent) {
        None => "the key has no value",
        Some(_) => {
            "the key was deleted or has expired; the context of this response covers the deletion"
        }
    })
}

fn one(
    site: &Site,
    request: &Parts,
    place: &NamespacedKey,
    version: &Version,
    contents: Option<&Contents>,
) -> HttpResult {
    let tag = if place.is_consistent {
        entity_tag(version.written)
    } else {
        // The timestamp alone does not identify a version, because two nodes can issue the same one.
        format!("\"{:x}-{}\"", version.written.as_u64(), version.dot)
    };
    let known = request.headers.get_all(header::IF_NONE_MATCH).iter();
    let unchanged = known.filter_map(|tags| tags.to_str().ok()).any(|tags| names(tags, &tag));
    let mut reply = match contents {
        _ if unchanged => reply::empty(StatusCode::NOT_MODIFIED),
        Some(contents) if contents.bytes() > SMALL_COLLECTION_BYTES_MAX => {
            reply::json_in(site.gather()?, StatusCode::OK, &collection::document(contents))
        }
        Some(contents) => reply::json(&collection::document(contents)),
        None => {
            let value = version.value().cloned().unwrap_or_default();
            reply::body(StatusCode::OK, "application/octet-stream", value)
        }
    };
    let kind = contents.map_or(KeyType::String, |contents| KeyType::Collection(contents.kind()));
    reply::set(&mut reply, TYPE, kind.name());
    reply::set(&mut reply, header::ETAG, tag);
    reply::set(&mut reply, VERSION, version.written.as_u64().to_string());
    reply::set(&mut reply, CREATED, version.created_ms.to_string());
    reply::set(&mut reply, WRITTEN, version.written.millis().to_string());
    if let Some(expires_ms) = deadline(version) {
        reply::set(&mut reply, EXPIRES, expires_ms.to_string());
    }
    Ok(reply)
}

/// Whether a list of entity tags matches `tag`. Weak tags match too, because `If-None-Match` uses weak comparison (RFC
/// 9110, 13.1.2).
fn names(list: &str, tag: &str) -> bool {
    list.split(',')
        .map(str::trim)
        .any(|item| item == "*" || item.strip_prefix("W/").unwrap_or(item) == tag)
}

async fn put(
    site: &Site,
    request: &Parts,
    place: &NamespacedKey,
    body: &mut Incoming,
) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["w", "ttl", "timeout"])?;
    let wanted =
        Wanted { w: query.level("w")?, timeout_ms: query.timeout_ms()?, ..Wanted::default() };
    let context = seen(request, place)?;
    let condition = Condition::of(&request.headers, place)?;
    plain(&request.headers)?;
    let share = site.memory.share();
    let value = take(site, place, body, &share).await?;
    // The lifetime starts when the value is complete, not when a slow client began to send it.
    let expiry = operation::expiry(site, query.text("ttl")?)?;
    let value = value.into();
    let result = match condition {
        Some(condition) => condition.write(site, place, Some((value, expiry)), wanted).await?,
        None => {
            operation::write(site, place, Action::Put { value, expiry, context }, wanted).await?
        }
    };
    let mut reply = written(&result);
    if place.is_consistent {
        reply::set(&mut reply, header::ETAG, entity_tag(result.version));
    }
    Ok(reply)
}

async fn delete(site: &Site, request: &Parts, place: &NamespacedKey) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["r", "w", "timeout"])?;
    let wanted = Wanted {
        r: query.level("r")?,
        w: query.level("w")?,
        timeout_ms: query.timeout_ms()?,
        after: None,
    };
    let condition = Condition::of(&request.headers, place)?;
    let context = seen(request, place)?;
    Ok(written(&match condition {
        Some(condition) => condition.write(site, place, None, wanted).await?,
        None => operation::delete(site, place, context, wanted).await?,
    }))
}

fn written(written: &Written) -> HttpReply {
    let mut reply = reply::empty(StatusCode::NO_CONTENT);
    reply::set(&mut reply, CONTEXT, &written.context);
    reply::set(&mut reply, VERSION, written.version.as_u64().to_string());
    reply
}

/// The context that the client sent.
fn seen(
    request: &Parts,
    place: &NamespacedKey,
) -> Result<Option<moim_core::object::Context>, Refusal> {
    let mut sent = request.headers.get_all(CONTEXT).iter();
    let context = sent.next();
    if sent.next().is_some() {
        return Err(
            Kind::BadContext.because("X-Moim-Context is given twice; send only the latest one")
        );
    }
    let Some(context) = context else { return Ok(None) };
    let text = context.to_str().map_err(|error| Kind::BadContext.because(error.to_string()))?;
    place.context(text).map(Some)
}

/// Rejects encoded and partial bodies. Values are stored verbatim, so other clients would get the
/// encoding, or take the part for the whole.
fn plain(headers: &HeaderMap) -> Result<(), Refusal> {
    if headers.contains_key(header::CONTENT_RANGE) {
        let why = "Content-Range is not supported; send the whole value";
        return Err(Kind::BadRequest.because(why));
    }
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if encoding != "identity" => Err(Kind::MediaType
            .because("Content-Encoding is not supported; send the exact bytes to store")),
        _ => Ok(()),
    }
}

async fn take(
    site: &Site,
    place: &NamespacedKey,
    body: &mut Incoming,
    share: &Share,
) -> Result<Bytes, Refusal> {
    let room = place.value_room(site)?;
    let patience = site.context.settings.body_patience;
    let too_large = |value_bytes: u64| {
        place.too_large(site, value_bytes.saturating_add(place.key.len() as u64))
    };
    let body = body::read_counted(body, room, patience, Some(share)).await;
    body.map_err(|refused| refused.or_too_large(too_large))
}
