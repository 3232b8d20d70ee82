//! Returns a page of records, or the fingerprint of a range of partitions.

use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::header::HeaderName;
use hyper::http::request::Parts;
use moim_api::record::{self, Cursor, KeyRecord, ValueType, Version};
use moim_commands::acl::{Permissions, Rights};
use moim_commands::{Content, payload};
use moim_core::object::paged::{Miss, attempt};
use moim_protocol::api::Found;
use moim_protocol::namespace::SCRIPTS;
use sha2::{Digest as _, Sha256};

use super::pages::{Pages, Selection, bytes_of, survey, survey_width};
use super::{Scope, cuts, parts};
use crate::access::{Caller, check_command};
use crate::document::Fingerprint;
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal};
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// The default and the largest size that a client may ask for.
const PAGE_BYTES: u32 = 1 << 20;
const PAGE_BYTES_MAX: u32 = 8 << 20;

/// A page ends after this time even if it is not full, so that its client can show progress.
const PAGE_TIME: Duration = Duration::from_secs(1);

/// The same time with several data centres, where each page begins with two round trips.
const REMOTE_PAGE_TIME: Duration = Duration::from_secs(10);

/// The most bytes of a key that an error shows.
const SHOWN_KEY_BYTES: usize = 100;

/// A larger collection is encoded on another thread.
const INLINE_BYTES_MAX: u64 = 128 << 10;

/// A whole record may take this many times the memory limit of a collection that is not paged.
const WHOLE_LIMITS_MAX: u64 = 2;

/// Answers `GET /v1/objects/{namespace}`.
pub(super) async fn page(
    site: &Site,
    caller: &Caller,
    mut scope: Scope,
    request: &Parts,
) -> HttpResult {
    caller.check(site, "a page of records", |it| check_command(it, "scan"))?;
    let known = ["from", "to", "prefix", "bytes", "w", "allow_incomplete", "part", "cut"];
    let query = Query::parse(request.uri.query(), &known)?;
    scope.cut = query.text("cut")?.map(cuts::parse).transpose()?;
    let scope = &scope;
    if let Some(part) = query.text("part")? {
        return parts::answer(site, caller, scope, part).await;
    }
    let page_bytes = query.whole("bytes")?.unwrap_or(PAGE_BYTES).min(PAGE_BYTES_MAX) as usize;
    let selection = Selection {
        prefix: Bytes::copy_from_slice(query.bytes("prefix").unwrap_or_default()),
        w: query.level("w")?,
        allow_incomplete: query.flag("allow_incomplete")?,
    };
    let mut pages = Pages::new(site, scope, selection, range(&query, scope)?);
    let (room, began, mut out) = (site.gather()?, Instant::now(), Vec::new());
    let start = pages.next();
    let page_time = if scope.reads_remotely { REMOTE_PAGE_TIME } else { PAGE_TIME };
    // The rest of a nearly full page is not worth a round trip to another data centre.
    let spare_bytes = if scope.reads_remotely { page_bytes / 4 } else { 0 };
    // A page must move the cursor, unless it waits for the fetch of a key in parts.
    while pages.next().is_some()
        && out.len() + spare_bytes < page_bytes
        && (began.elapsed() < page_time || pages.next() == start)
    {
        let entries = match pages.step((page_bytes - out.len()) as u64).await {
            // The fetch may take longer than a client retries an error. The next page starts at that key.
            Err(_)
                if pages.is_fetching
                    && began.elapsed() >= PAGE_TIME
                    && request.headers.contains_key(record::PARTS_HEADER) =>
            {
                break;
            }
            entries => entries?,
        };
        for entry in entries {
            // Leaving the key out would make a backup incomplete without anybody noticing.
            if scope.id != SCRIPTS {
                let check = |it: &Permissions| it.check_key(&entry.0, Rights::READ);
                caller.check(site, "a page of records", check).map_err(with_prefix_remedy)?;
            }
            if let Some(record) = first_record(site, scope, request, entry).await? {
                record.encode(&mut out);
            }
        }
    }
    pages.keep_sample();
    let mut reply = reply::body_in(room, record::MEDIA_TYPE, out);
    let complete_for = pages.coverage.silent.saturating_add(1).to_string();
    for (name, value) in [
        (record::NEXT_HEADER, pages.next().map(|next| next.to_string())),
        (record::COMPLETE_FOR_HEADER, Some(complete_for)),
        (record::INCOMPLETE_HEADER, pages.coverage.is_incomplete.then(|| "true".to_owned())),
    ] {
        if let Some(value) = value {
            reply::set(&mut reply, HeaderName::from_static(name), value);
        }
    }
    Ok(reply)
}

/// Returns the record of a key, or its first part if the client accepts parts.
async fn first_record(
    site: &Site,
    scope: &Scope,
    request: &Parts,
    entry: (Bytes, Found),
) -> Result<Option<KeyRecord>, Refusal> {
    let (key, found) = &entry;
    if let Some(large) = found
        .collection
        .as_ref()
        .filter(|it| found.unfinished().is_none() && parts::is_divided(site, scope, key, it))
    {
        if request.headers.contains_key(record::PARTS_HEADER) {
            return site.transfers.readings.begin(site, scope, key, large).await.map(Some);
        }
        let limit_bytes =
            WHOLE_LIMITS_MAX * site.context.handle.view(|node| node.options().collection_bytes_max);
        if !large.has_elements() || parts::whole_bytes(large) > limit_bytes {
            let shown = moim_api::percent::encode(&key[..key.len().min(SHOWN_KEY_BYTES)]);
            return Err(Kind::TooLarge.because(format!(
                "the key '{shown}' would take more than {limit_bytes} bytes of memory as one record. Read it in parts with the \
                 header X-Moim-Parts, as the current `moim` does. Otherwise choose a prefix without it, or \
                 raise node.memory_bytes on this server"
)));
        }
    }
    let wall_ms = site.context.handle.now().wall_ms;
    if found.collection.is_none() || (bytes_of(&entry) <= INLINE_BYTES_MAX && !found.is_bitmap()) {
        return record_of(entry, wall_ms);
    }
    tokio::task::spawn_blocking(move || record_of(entry, wall_ms)).await.or(Err(unexpected()))?
}

pub(super) fn unreadable(_miss: Miss) -> Refusal {
    Kind::Unfinished.because("a large key could not be read from disk, or was deleted while it was read; retry the request")
}

fn with_prefix_remedy(mut refusal: Refusal) -> Refusal {
    refusal.detail.push_str(
        ", which is among the requested keys. Give the user the rule %R~*, or read only its own keys with a prefix",
    );
    refusal
}

/// Answers `GET /v1/fingerprints/{namespace}`.
pub(super) async fn fingerprint(site: &Site, mut scope: Scope, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["from", "to", "w", "cut"])?;
    scope.cut = query.text("cut")?.map(cuts::parse).transpose()?;
    let scope = &scope;
    let selection =
        Selection { w: query.level("w")?, allow_incomplete: true, ..Selection::default() };
    let (from, end) = range(&query, scope)?;
    let _room = site.gather()?;
    let mut hash = Sha256::new();
    hash.update(format!("{} {} {} {end}", scope.cluster, scope.id.0, from.partition));
    let (mut values, mut is_known, mut silent) = (0, true, 0_u8);
    let width = survey_width(site, scope);
    for first in (from.partition..end).step_by(width.into()) {
        let range = first..end.min(first + width);
        for summary in survey(site, scope, &selection, range).await? {
            values += summary.values;
            silent = summary.coverage.silent.max(silent);
            is_known &= summary.fingerprint.is_some() && !summary.coverage.is_incomplete;
            is_known &= !scope.may_be_stale(&summary, selection.w);
            hash.update(summary.fingerprint.unwrap_or(0).to_be_bytes());
            hash.update(summary.values.to_be_bytes());
        }
    }
    let first_half = hash.finalize().into_iter().take(16);
    let number = first_half.fold(0, |number: u128, byte| number << 8 | u128::from(byte));
    let fingerprint = is_known.then(|| format!("{number:032x}"));
    let (partitions, complete_for_w) = (scope.partitions.get(), silent.saturating_add(1));
    Ok(reply::json(&Fingerprint { fingerprint, values, partitions, complete_for_w }))
}

/// The cursor and the end partition in a query.
fn range(query: &Query, scope: &Scope) -> Result<(Cursor, u16), Refusal> {
    let count = scope.partitions.get();
    let from = query.text("from")?.unwrap_or("0").parse::<Cursor>().ok();
    let to = query.text("to")?.map_or(Ok(count), str::parse).ok();
    from.zip(to).filter(|(from, to)| from.partition <= *to && *to <= count).ok_or_else(|| {
        Kind::BadRequest.because(format!(
            "'from' must be a partition or the cursor of a page, and 'to' must be a partition that is not before it; \
             this cluster has {count} partitions"
        ))
    })
}

/// The record of a key, unless all its fields have expired or an import has not finished writing it.
pub(super) fn record_of(entry: (Bytes, Found), wall_ms: u64) -> Result<Option<KeyRecord>, Refusal> {
    attempt(|| whole_record(entry, wall_ms)).map_err(unreadable)
}

fn whole_record((key, found): (Bytes, Found), wall_ms: u64) -> Option<KeyRecord> {
    if found.unfinished().is_some() {
        return None;
    }
    let version = |version: &moim_core::object::Version| Version {
        value: version.value().cloned().unwrap_or_default(),
        written_ms: version.written.millis(),
        expires_ms: version.expires_ms,
        flags: version.item.flags(),
    };
    let mut versions: Vec<_> = found.versions.iter().map(version).collect();
    let Some(collection) = found.collection else {
        return Some(KeyRecord { key, value_type: ValueType::String, versions, part: None });
    };
    let mut contents = collection.unloaded().resident().contents();
    contents.remove_expired_fields(wall_ms, usize::MAX);
    let content = (!contents.is_empty()).then(|| Content::of(&contents))?;
    let value_type = match content {
        Content::List(_) => ValueType::List,
        Content::Set(_) => ValueType::Set,
        Content::SortedSet(_) => ValueType::SortedSet,
        Content::Hash(_) | Content::ExpiringHash(_) => ValueType::Hash,
        Content::Stream(_) => ValueType::Stream,
        Content::String(_) => ValueType::String,
    };
    versions.first_mut()?.value = if let Content::String(bitmap) = content {
        bitmap
    } else {
        payload::encode_exactly(&content)
    };
    Some(KeyRecord { key, value_type, versions, part: None })
}
