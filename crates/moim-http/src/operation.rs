//! One get, put or delete, from a request of its own or from a batch.

use std::cell::Cell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::HeaderName;
use moim_commands::program::Code;
use moim_commands::{Contents, KeyType, OwnedArguments};
use moim_core::NamespaceId;
use moim_core::clock::Hlc;
use moim_core::object::{Collection, Context, Version};
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Expiry, Failure, Found, Intent};
use moim_protocol::consistent::Token;
use moim_protocol::found::COPIED_BYTES_MAX;
use moim_protocol::namespace::Conflict;
use moim_protocol::program::Program;
use moim_protocol::{Outcome, Request};
use moim_runtime::context_text;

use super::document::Sibling;
use super::duration;
use super::failure::too_large;
use super::memory::Share;
use super::problem::{Kind, Refusal, respond};
use super::reply::{self, HttpReply, HttpResult};
use super::site::Site;

const TOKEN: HeaderName = HeaderName::from_static("x-moim-token");

/// A key in its namespace.
#[derive(Clone, Debug)]
pub(super) struct NamespacedKey {
    pub(super) namespace: NamespaceId,
    context_id: NamespaceId,
    pub(super) key: Bytes,
    /// Key and value together may have this many bytes.
    pub(super) limit_bytes: u64,
    pub(super) is_consistent: bool,
    /// The token of the node's last answer about this key.
    token: Cell<Option<Token>>,
}

/// How many replicas are to answer, and how long the client waits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wanted {
    pub(super) r: Option<Level>,
    pub(super) w: Option<Level>,
    pub(super) timeout_ms: Option<u32>,
    /// Any owner that has reached this token may answer a read.
    pub(super) after: Option<Token>,
}

/// A write that was acknowledged.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) context: String,
    pub(super) version: Hlc,
}

impl NamespacedKey {
    /// The key in the namespace of this name, if there is one.
    pub(super) fn find(site: &Site, namespace: &str, key: Bytes) -> Result<Self, Refusal> {
        let policy = site.context.handle.view(|node| {
            let found = node.namespaces().by_name(namespace);
            found.map(|policy| {
                (policy.id(), policy.context_id(), policy.pair_bytes_max(), policy.is_consistent())
            })
        });
        let (id, context_id, limit_bytes, is_consistent) =
            policy.ok_or_else(|| no_such_namespace(namespace))?;
        Ok(Self {
            namespace: id,
            context_id,
            key,
            limit_bytes,
            is_consistent,
            token: Cell::new(None),
        })
    }

    /// Bytes that are left for the value.
    pub(super) fn value_room(&self, site: &Site) -> Result<u64, Refusal> {
        let key_bytes = self.key.len() as u64;
        self.limit_bytes.checked_sub(key_bytes).ok_or_else(|| self.too_large(site, key_bytes))
    }

    /// Returns the refusal for a key and value of `pair_bytes` bytes.
    pub(super) fn too_large(&self, site: &Site, pair_bytes: u64) -> Refusal {
        let name = site.context.handle.view(|node| {
            let policy = node.namespaces().get(self.namespace);
            policy.map_or_else(|| self.namespace.0.to_string(), |policy| policy.name.clone())
        });
        too_large(pair_bytes, self.limit_bytes, &name)
    }

    /// A context as this key's clients see it.
    pub(super) fn context_text(&self, context: &Context) -> String {
        context_text::encode(self.context_id, &self.key, context)
    }

    /// A context that a client sent.
    pub(super) fn context(&self, text: &str) -> Result<Context, Refusal> {
        context_text::decode(self.context_id, &self.key, text).map_err(|error| {
            Kind::BadContext
                .because(format!("{error}: send a context of this key exactly as you received it"))
        })
    }

    /// Rejects a request that only a consistent namespace can answer, unless this one is consistent.
    pub(super) fn require_consistent(&self, site: &Site) -> Result<(), Refusal> {
        if self.is_consistent {
            Ok(())
        } else {
            Err(site.refuse(&Failure::NotConsistent, Intent::Read))
        }
    }

    /// Rejects a level that a consistent namespace would not apply.
    pub(super) fn check_level(&self, name: &str, level: Option<Level>) -> Result<(), Refusal> {
        match level {
            Some(level) if self.is_consistent && level != Level::Quorum => Err(Kind::BadRequest.because(format!(
                "{name}={level} does not apply in a consistent namespace, where every request needs a majority of the \
                 key's owners; remove {name}"
            ))),
            _ => Ok(()),
        }
    }

    /// Sends an action to the node, and keeps the token of the answer.
    pub(super) async fn send(
        &self,
        site: &Site,
        action: Action,
        wanted: Wanted,
    ) -> Result<Outcome, Refusal> {
        let Wanted { r, w, timeout_ms, after } = wanted;
        self.check_level("r", r)?;
        self.check_level("w", w)?;
        if after.is_some() {
            self.require_consistent(site)?;
        }
        let request =
            Request { namespace: self.namespace, key: self.key.clone(), action, r, w, timeout_ms };
        let (outcome, token) = site.context.handle.request_with_token(request, after).await;
        self.token.set(token);
        Ok(outcome)
    }

    /// Turns a result into a response, which has the token of the node's last answer if there is one.
    pub(super) fn with_token(&self, result: HttpResult) -> HttpReply {
        let mut reply = result.unwrap_or_else(|problem| respond(&problem));
        if let Some(token) = self.token.get() {
            reply::set(&mut reply, TOKEN, token.to_string());
        }
        reply
    }
}

/// The problem that a name is no namespace's.
pub(super) fn no_such_namespace(name: &str) -> Refusal {
    let shown: String = name.chars().take(64).collect();
    Kind::NoSuchNamespace.because(format!(
        "namespace '{shown}' does not exist; GET /v1/namespaces or `moim namespace list` lists the namespaces"
    ))
}

/// Reads a key.
pub(super) async fn read(
    site: &Site,
    place: &NamespacedKey,
    wanted: Wanted,
) -> Result<Found, Refusal> {
    let mut outcome = place.send(site, Action::Get, wanted).await?;
    if matches!(&outcome, Outcome::Found(found) if found.lacks_elements()) {
        outcome = place.send(site, Action::Fetch, wanted).await?;
    }
    if let Outcome::Found(found) = &mut outcome {
        found.join_blocks();
    }
    match outcome {
        Outcome::Found(found) if found.is_too_large_to_copy() || found.is_bitmap() => Err(Kind::TooLarge.because(format!(
            "the key holds a collection or bitmap of more than {COPIED_BYTES_MAX} bytes; read it in parts over the Redis protocol"
        ))),
        Outcome::Found(found) => Ok(found),
        Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Read)),
        _ => Err(unexpected()),
    }
}

/// Like [`read`], but adds the value to `share`. If there is no room, it drops the value, waits, and reads again.
pub(super) async fn read_counted(
    site: &Site,
    place: &NamespacedKey,
    wanted: Wanted,
    share: &Share,
) -> Result<Found, Refusal> {
    let found = read(site, place, wanted).await?;
    let strings: u64 = found.versions.iter().filter_map(|it| Some(it.value()?.len() as u64)).sum();
    let bytes = strings + found.collection.as_ref().map_or(0, |it| it.size().bytes);
    if share.try_grow(bytes) {
        return Ok(found);
    }
    drop(found);
    share.grow(bytes).await?;
    read(site, place, wanted).await
}

/// Deletes a key. A plain deletion would win over the elements that the other side of a split adds to a collection. So
/// where writes merge, a collection is deleted by `DEL`, which removes only the elements that it has seen.
pub(super) async fn delete(
    site: &Site,
    place: &NamespacedKey,
    context: Option<Context>,
    wanted: Wanted,
) -> Result<Written, Refusal> {
    let may_merge = site.context.handle.view(|node| {
        node.namespaces().get(place.namespace).is_some_and(|it| {
            it.conflict == Conflict::Lww && !it.is_cache() && (it.sloppy || it.w != Level::Quorum)
        })
    });
    // An emptied collection has no type.
    if may_merge
        && !place.is_consistent
        && let Outcome::Found(found) = place.send(site, Action::Peek, wanted).await?
        && found.key_type() != Some(KeyType::String)
        && let Some(Context::Lww(read)) = found.context
        && context.as_ref().is_none_or(|it| matches!(it, Context::Lww(seen) if *seen <= read))
    {
        let command = OwnedArguments::gather([&b"DEL"[..], &place.key].into_iter());
        let action = Action::Run(Box::new(Program::of(Code::single(command), [])));
        return match place.send(site, action, wanted).await? {
            Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Write)),
            outcome if outcome.reply().is_some_and(|reply| !reply.is_error()) => {
                // A step does not report its timestamp. With equal clocks, it is below the next millisecond.
                let version = read.max(Hlc::from_millis(site.context.handle.now().wall_ms + 1));
                Ok(Written { context: place.context_text(&Context::Lww(version)), version })
            }
            _ => Err(unexpected()),
        };
    }
    write(site, place, Action::Delete { context }, wanted).await
}

/// Puts or deletes a key.
pub(super) async fn write(
    site: &Site,
    place: &NamespacedKey,
    action: Action,
    wanted: Wanted,
) -> Result<Written, Refusal> {
    written(site, place, place.send(site, action, wanted).await?)
}

/// Converts the outcome of a put or a delete.
pub(super) fn written(
    site: &Site,
    place: &NamespacedKey,
    outcome: Outcome,
) -> Result<Written, Refusal> {
    match outcome {
        Outcome::Written { context, version } => {
            Ok(Written { context: place.context_text(&context), version })
        }
        Outcome::Failed(Failure::TooLarge { pair_bytes, .. }) => {
            Err(place.too_large(site, pair_bytes))
        }
        Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Write)),
        _ => Err(unexpected()),
    }
}

/// The problem that a node answered something else than it was asked.
pub(super) fn unexpected() -> Refusal {
    Kind::Internal.because("the node returned the wrong kind of result; please report this bug")
}

/// When a value with this time to live expires.
pub(super) fn expiry(site: &Site, ttl: Option<&str>) -> Result<Expiry, Refusal> {
    let Some(text) = ttl else { return Ok(Expiry::Default) };
    if text == "never" {
        return Ok(Expiry::Never);
    }
    match duration::parse_ms(text) {
        Ok(0) => {
            Err(Kind::BadRequest
                .because("ttl: 0 would delete the value at once; delete it instead"))
        }
        Ok(ms) => Ok(Expiry::At(site.context.handle.now().wall_ms.saturating_add(ms))),
        Err(error) => Err(Kind::BadRequest.because(format!("ttl: {error}, or 'never'"))),
    }
}

/// The elements that a read has found, if the key holds a collection.
pub(super) fn contents(site: &Site, found: &Found) -> Option<Contents> {
    let mut contents = found.collection.as_ref().map(Collection::contents)?;
    contents.remove_expired_fields(site.context.handle.now().wall_ms, usize::MAX);
    Some(contents)
}

/// Versions as documents, with their values.
pub(super) fn siblings(versions: &[Version]) -> Vec<Sibling> {
    versions.iter().map(sibling).collect()
}

fn sibling(version: &Version) -> Sibling {
    Sibling {
        value: STANDARD.encode(version.value().map_or(&[][..], |value| value)),
        dot: version.dot.to_string(),
        version: version.written.as_u64().to_string(),
        created_ms: version.created_ms,
        written_ms: version.written.millis(),
        expires_ms: deadline(version),
    }
}

/// When a version expires, in Unix milliseconds.
pub(super) fn deadline(version: &Version) -> Option<u64> {
    (version.expires_ms != 0).then_some(version.expires_ms)
}
