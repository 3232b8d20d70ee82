//! `/v1/lock/{namespace}/{key}`: takes, extends and releases a lock, with the commands `MOIM.LOCK` and `MOIM.UNLOCK`.

use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_commands::acl::Rights;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{EncodedReply, OwnedArguments};
use moim_protocol::Outcome;
use moim_protocol::api::{Action, Intent};
use moim_protocol::program::Program;

use super::access::Caller;
use super::document::Lock;
use super::operation::{NamespacedKey, Wanted, unexpected};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::value::decode_path;

/// Answers a request for a lock. The route has checked the user's right to the command.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    let &[namespace, key] = path else { return Err(unexpected()) };
    let (namespace, key) = decode_path(namespace, key)?;
    caller.check_key(site, "a lock", &namespace, &key, Rights::BOTH)?;
    let place = NamespacedKey::find(site, &namespace, key)?;
    place.require_consistent(site)?;
    let result = if request.method == Method::POST {
        lock(site, request, &place).await
    } else {
        unlock(site, request, &place).await
    };
    Ok(place.with_token(result))
}

async fn lock(site: &Site, request: &Parts, place: &NamespacedKey) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["holder", "ttl", "timeout"])?;
    let (holder, ttl_ms) = (holder(&query)?, query.delay_ms("ttl")?);
    if ttl_ms == 0 {
        return Err(
            Kind::BadRequest.because("a lock needs a lease of at least 1ms, such as ttl=10s")
        );
    }
    let lease = ttl_ms.to_string();
    match run(site, place, &query, &[b"moim.lock", &place.key, holder, lease.as_bytes()]).await? {
        Some(fencing_number) => Ok(reply::json(&Lock { fence: fencing_number })),
        None => Err(Kind::Locked.because("another holder has the lock; retry later")),
    }
}

async fn unlock(site: &Site, request: &Parts, place: &NamespacedKey) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["holder", "timeout"])?;
    match run(site, place, &query, &[b"moim.unlock", &place.key, holder(&query)?]).await? {
        Some(1) => Ok(reply::empty(StatusCode::NO_CONTENT)),
        _ => {
            Err(Kind::Locked.because("the lock is free or has another holder; nothing was changed"))
        }
    }
}

fn holder(query: &Query) -> Result<&[u8], Refusal> {
    query.bytes("holder").filter(|holder| !holder.is_empty()).ok_or_else(|| {
        Kind::BadRequest
            .because("name the holder with ?holder=NAME; each client needs a name of its own")
    })
}

/// Runs a command that replies with a number or with nil.
async fn run(
    site: &Site,
    place: &NamespacedKey,
    query: &Query,
    words: &[&[u8]],
) -> Result<Option<u64>, Refusal> {
    let program = Program::of(Code::single(OwnedArguments::gather(words.iter().copied())), []);
    let wanted = Wanted { timeout_ms: query.timeout_ms()?, ..Wanted::default() };
    match place.send(site, Action::Run(Box::new(program)), wanted).await? {
        Outcome::Ran(ProgramResult::Done { reply, .. }) => number_of(&reply),
        Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Write)),
        _ => Err(unexpected()),
    }
}

/// The number in a reply, or `None` for a null.
fn number_of(reply: &EncodedReply) -> Result<Option<u64>, Refusal> {
    if let Some(error) = reply.error_text() {
        return Err(match String::from_utf8_lossy(error).split_once(' ').unwrap_or_default() {
            ("WRONGTYPE", _) => {
                Kind::BadRequest.because("the key holds a collection; use another key for the lock")
            }
            ("OOM" | "TOOLARGE", text) => Kind::TooLarge.because(text),
            (_, text) => Kind::BadRequest.because(text),
        });
    }
    if reply.is_null() {
        return Ok(None);
    }
    reply.integer().and_then(|number| u64::try_from(number).ok()).map(Some).ok_or_else(unexpected)
}
