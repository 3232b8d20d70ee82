//! Returns the keys of consistent groups that have changed since a position, so that a backup can make snapshots.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use moim_api::record::{Cursor, KeyRecord};
use moim_commands::acl::{Permissions, Rights};
use moim_core::clock::Hlc;
use moim_protocol::api::{Action, Failure, Found, Intent};
use moim_protocol::consistent::Operation;
use moim_protocol::objects::{self, KeptState, KeyState, Objects};
use moim_protocol::{Outcome, Request};

use super::backup::document;
use super::read::record_of;
use super::{Scope, TIMEOUT_MS};
use crate::access::{Caller, check_command};
use crate::document::{Delta, DeltaRequest, DeltaState, Deltas, GroupPosition, SkippedKey};
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal};
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// The groups that are asked at once for their positions, and for their changes.
const POSITIONS_AT_ONCE: usize = 64;
const CHANGES_AT_ONCE: usize = 8;

/// A response takes no further groups after this time, or once it has this many bytes.
const WORK_TIME: Duration = Duration::from_secs(1);
const RESPONSE_BYTES: usize = 8 << 20;

/// How long a final delta waits until this node has applied its last entry, and the interval at which it looks.
const APPLY_TIME: Duration = Duration::from_secs(1);
const APPLY_POLL: Duration = Duration::from_millis(5);

/// Answers `POST /v1/deltas/{namespace}`.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    (scope, request): (&Scope, &Parts),
    body: &mut Incoming,
) -> HttpResult {
    caller.check(site, "the changes of a group", |it| check_command(it, "scan"))?;
    Query::parse(request.uri.query(), &[])?;
    if !scope.is_consistent {
        return Err(site.refuse(&Failure::NotConsistent, Intent::Read));
    }
    let asked: DeltaRequest =
        document(site, body, r#"{"groups": [{"partition": 0, "after": null}]}"#).await?;
    let (_room, began, keys) = (site.gather()?, Instant::now(), routing_keys(site, scope));
    let has_changes = asked.groups.iter().any(|group| group.after.is_some());
    let (mut groups, mut bytes) = (Vec::new(), 0);
    for some in asked.groups.chunks(if has_changes { CHANGES_AT_ONCE } else { POSITIONS_AT_ONCE }) {
        let mut outcomes = Vec::new();
        for group in some {
            let action = Action::Consistent(Box::new(Operation::Delta(position(scope, group)?)));
            outcomes
                .push(keys.get(&group.partition).map(|key| ask(site, scope, key.clone(), action)));
        }
        for (group, outcome) in some.iter().zip(outcomes) {
            let without_position = |state| Delta {
                state,
                position: None,
                records: String::new(),
                skipped: Vec::new(),
            };
            let delta = match outcome {
                None => without_position(DeltaState::Current),
                Some(outcome) => match outcome.await {
                    Outcome::Objects(objects) => {
                        describe(site, caller, scope, group.partition, *objects, asked.is_final)
                            .await?
                    }
                    Outcome::Failed(Failure::HistoryGone) => without_position(DeltaState::Gone),
                    other => return Err(refusal(site, other)),
                },
            };
            bytes += delta.records.len();
            groups.push(delta);
            if bytes >= RESPONSE_BYTES {
                break;
            }
        }
        if bytes >= RESPONSE_BYTES || began.elapsed() >= WORK_TIME {
            break;
        }
    }
    Ok(reply::json(&Deltas { groups }))
}

fn position(scope: &Scope, group: &GroupPosition) -> Result<Option<Hlc>, Refusal> {
    let count = scope.partitions.get();
    match group.after.as_deref().map(str::parse).transpose() {
        Ok(after) if group.partition < count => Ok(after.map(Hlc::from_u64)),
        _ => Err(Kind::BadRequest.because(format!(
            "'partition' must be below {count}, and 'after' must be null or a position from an earlier response"
        ))),
    }
}

/// Returns a key for each partition that can have keys. A request finds its group by its key.
fn routing_keys(site: &Site, scope: &Scope) -> BTreeMap<u16, Bytes> {
    site.context.handle.view(|node| {
        let (mut keys, Some(record)) = (BTreeMap::new(), node.record()) else {
            return BTreeMap::new();
        };
        let has_one_slot = record.one_slot.contains(&scope.id);
        let count = if has_one_slot { 1 } else { usize::from(scope.partitions.get()) };
        // A slot is a 16-bit CRC of the key, so the keys of two bytes reach every slot.
        for key in (0..=u16::MAX).map(u16::to_be_bytes) {
            let partition = record.partition_of(scope.id, &key).get();
            keys.entry(partition).or_insert_with(|| Bytes::copy_from_slice(&key));
            if keys.len() == count {
                break;
            }
        }
        keys
    })
}

/// Sends a request to the node at once, and returns the future of its outcome.
fn ask<'a>(
    site: &'a Site,
    scope: &Scope,
    key: Bytes,
    action: Action,
) -> impl Future<Output = Outcome> + use<'a> {
    let timeout_ms = Some(TIMEOUT_MS);
    site.context.handle.transfer(Request {
        namespace: scope.id,
        key,
        action,
        r: None,
        w: None,
        timeout_ms,
    })
}

/// Encodes a delta. A final one has the first part of each very large key that this node has at the delta's position.
async fn describe(
    site: &Site,
    caller: &Caller,
    scope: &Scope,
    partition: u16,
    objects: Objects,
    is_final: bool,
) -> Result<Delta, Refusal> {
    let Objects::Delta(delta) = objects else { return Err(unexpected()) };
    let (mut whole, mut large, until) = (Vec::new(), Vec::new(), Instant::now() + APPLY_TIME);
    for (key, state) in delta.keys {
        let check = |it: &Permissions| it.check_key(&key, Rights::READ);
        caller.check(site, "the changes of a group", check)?;
        match state {
            KeyState::Deleted => whole.push((key, None)),
            KeyState::Object(encoded) => whole.push((key, Some(encoded))),
            KeyState::Paged(digest) if is_final => {
                large.push((key, kept(site, digest, until).await));
            }
            KeyState::Paged(_) | KeyState::Omitted => large.push((key, None)),
        }
    }
    let (mut out, mut skipped, wall_ms) =
        (Vec::new(), Vec::new(), site.context.handle.now().wall_ms);
    if !whole.is_empty() {
        let encode = move || encode(whole, &mut large, wall_ms).map(|out| (out, large));
        (out, large) =
            tokio::task::spawn_blocking(encode).await.map_err(|_cause| unexpected())??;
    }
    for (key, found) in large {
        let Some(found) = found.filter(|_| is_final) else {
            let from =
                Cursor { partition, hash: moim_protocol::keyspace::key_hash(&key) }.to_string();
            skipped.push(SkippedKey { key: STANDARD.encode(key), from });
            continue;
        };
        let record = match found.collection.as_ref().filter(|_| found.unfinished().is_none()) {
            Some(collection) => site.transfers.readings.begin(scope, &key, collection).await?,
            None => KeyRecord::deletion(key),
        };
        record.encode(&mut out);
    }
    let records = if out.is_empty() {
        String::new()
    } else {
        tokio::task::spawn_blocking(move || STANDARD.encode(out))
            .await
            .map_err(|_cause| unexpected())?
    };
    let state = match () {
        () if delta.has_more => DeltaState::Behind,
        () if skipped.is_empty() => DeltaState::Current,
        () => DeltaState::TooLarge,
    };
    Ok(Delta { state, position: Some(delta.position.as_u64().to_string()), records, skipped })
}

/// Returns the version of a paged collection that a delta has named, unless this node does not get it in time.
async fn kept(site: &Site, digest: u128, until: Instant) -> Option<Found> {
    loop {
        match site.context.handle.view(|node| node.kept_state(digest)) {
            KeptState::Kept(found) => return Some(found),
            KeptState::Awaited if Instant::now() < until => tokio::time::sleep(APPLY_POLL).await,
            KeptState::Awaited | KeptState::Missing => return None,
        }
    }
}

/// Returns the records of encoded objects and deletions. It moves bitmaps in blocks to `large`, because a few blocks can stand for
/// a very long string.
fn encode(
    keys: Vec<(Bytes, Option<Bytes>)>,
    large: &mut Vec<(Bytes, Option<Found>)>,
    wall_ms: u64,
) -> Result<Vec<u8>, Refusal> {
    let mut out = Vec::new();
    for (key, encoded) in keys {
        let found = encoded
            .map(|it| objects::decode_found(it, wall_ms).ok_or_else(unexpected))
            .transpose()?;
        if found.as_ref().is_some_and(Found::is_bitmap) {
            large.push((key, found));
            continue;
        }
        let record = found.map_or(Ok(None), |found| record_of((key.clone(), found), wall_ms))?;
        record.unwrap_or_else(|| KeyRecord::deletion(key)).encode(&mut out);
    }
    Ok(out)
}

fn refusal(site: &Site, outcome: Outcome) -> Refusal {
    if let Outcome::Failed(failure) = outcome {
        site.refuse(&failure, Intent::Read)
    } else {
        unexpected()
    }
}
