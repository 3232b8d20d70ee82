//! Returns the keys of consistent groups that have changed since a position, so that a backup can make snapshots.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use moim_api::record::KeyRecord;
use moim_commands::acl::{Permissions, Rights};
use moim_core::clock::Hlc;
use moim_core::object::Collection;
use moim_node::api::{Action, Failure, Found, Intent};
use moim_node::consistent::Operation;
use moim_node::membership::FeatureLevel;
use moim_node::objects::{self, KeyState, Objects};
use moim_node::{Outcome, Request};

use super::backup::document;
use super::pages::read_whole;
use super::read::record_of;
use super::{Scope, TIMEOUT_MS, parts};
use crate::access::{Caller, check_command};
use crate::document::{Delta, DeltaRequest, DeltaState, Deltas, GroupPosition};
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

/// Answers `POST /v1/deltas/{namespace}`.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    (scope, request): (&Scope, &Parts),
    body: &mut Incoming,
) -> HttpResult {
    caller.check(site, "the changes of a group", |it| check_command(it, "scan"))?;
    Query::parse(request.uri.query(), &[])?;
    if site.context.handle.view(moim_node::Node::feature_level) < FeatureLevel::LEVEL_3 {
        let why = "snapshots of consistent groups need feature level 3; run `moim upgrade finish`";
        return Err(Kind::NotServed.because(why));
    }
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
        for outcome in outcomes {
            let without_position = |state| Delta { state, position: None, records: String::new() };
            let delta = match outcome {
                None => without_position(DeltaState::Current),
                Some(outcome) => match outcome.await {
                    Outcome::Objects(objects) => describe(site, caller, scope, *objects).await?,
                    Outcome::Failed(Failure::HistoryGone) => without_position(DeltaState::Gone),
                    other => return Err(refusal(site, other)),
                },
            };
            bytes += delta.records.len();
            groups.push(delta);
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

/// Encodes a delta. It reads the keys that the leader has omitted, one by one. A very large key gets only its first part.
async fn describe(
    site: &Site,
    caller: &Caller,
    scope: &Scope,
    objects: Objects,
) -> Result<Delta, Refusal> {
    let Objects::Delta(delta) = objects else { return Err(unexpected()) };
    let mut state = if delta.has_more { DeltaState::Behind } else { DeltaState::Current };
    let (mut keys, mut first_parts) = (Vec::with_capacity(delta.keys.len()), Vec::new());
    for (key, value) in delta.keys {
        let check = |it: &Permissions| it.check_key(&key, Rights::READ);
        caller.check(site, "the changes of a group", check)?;
        let mut fetched = None;
        if value == KeyState::Omitted {
            state = if delta.has_more { DeltaState::Behind } else { DeltaState::TooLarge };
            let found = fetch(site, scope, &key).await?;
            if let Some(large) = &found.collection
                && found.unfinished().is_none()
                && parts::is_divided(site, scope, &key, large)
            {
                site.transfers.readings.begin(scope, &key, large).await?.encode(&mut first_parts);
                continue;
            }
            fetched = Some(found);
        }
        keys.push((key, value, fetched));
    }
    let wall_ms = site.context.handle.now().wall_ms;
    let records = if keys.is_empty() && first_parts.is_empty() {
        String::new()
    } else {
        tokio::task::spawn_blocking(move || encode(first_parts, keys, wall_ms))
            .await
            .map_err(|_panic| unexpected())??
    };
    let position = Some(delta.position.as_u64().to_string());
    Ok(Delta { state, position, records })
}

/// Reads a key with all its elements.
async fn fetch(site: &Site, scope: &Scope, key: &Bytes) -> Result<Found, Refusal> {
    let found = match ask(site, scope, key.clone(), Action::Fetch).await {
        Outcome::Found(found) => found,
        other => return Err(refusal(site, other)),
    };
    if found.collection.as_ref().is_none_or(Collection::has_elements) {
        return Ok(found);
    }
    let why = "a large key was deleted while it was read; retry the request";
    read_whole(site, scope, key, false).await?.ok_or_else(|| Kind::Unfinished.because(why))
}

/// Appends the keys to the records in `out`, and returns all of them in Base64.
fn encode(
    mut out: Vec<u8>,
    keys: Vec<(Bytes, KeyState, Option<Found>)>,
    wall_ms: u64,
) -> Result<String, Refusal> {
    for (key, value, fetched) in keys {
        let found = match value {
            KeyState::Object(encoded) => {
                Some(objects::decode_found(encoded, wall_ms).ok_or_else(unexpected)?)
            }
            KeyState::Deleted | KeyState::Omitted => fetched,
        };
        let record = found.map_or(Ok(None), |found| record_of((key.clone(), found), wall_ms))?;
        record.unwrap_or_else(|| KeyRecord::deletion(key)).encode(&mut out);
    }
    Ok(STANDARD.encode(out))
}

fn refusal(site: &Site, outcome: Outcome) -> Refusal {
    if let Outcome::Failed(failure) = outcome {
        site.refuse(&failure, Intent::Read)
    } else {
        unexpected()
    }
}
