//! `/v1/keys/{namespace}`: lists keys, one page at a time.
//!
//! Keys are spread over thousands of partitions and sorted by hash within each. The server keeps no state between pages: the cursor is a
//! partition and a hash. A key that exists during the whole listing appears exactly once. A key that
//! is written or deleted meanwhile may or may not appear.

use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_core::ring::PartitionCount;
use moim_protocol::Request;
use moim_protocol::api::{Action, Intent};
use moim_router::LocalNode;
use moim_router::keyspace::pager::Pager;

use super::access::Caller;
use super::document::KeysPage;
use super::operation::{NamespacedKey, unexpected};
use super::percent::{self, Plus};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::value::bad_path;

/// The default number of keys in a page.
const LIMIT_DEFAULT: u16 = 100;

/// The maximum number of keys in a page.
const LIMIT_MAX: u16 = 1_000;

/// The most keys examined for one page. It bounds the work for a prefix with few matches.
const EXAMINED_MAX: usize = 20_000;

/// The longest time spent on one page, in milliseconds.
const GATHER_MS_MAX: u64 = 2_000;

/// The position at which a listing continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    partition: u16,
    hash: u32,
}

/// Answers a request for a page of keys.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    let &[namespace] = path else { return Err(unexpected()) };
    let name = percent::decode_text(namespace, Plus::Literal)
        .map_err(|error| bad_path("namespace", &error))?;
    let query = Query::parse(request.uri.query(), &["prefix", "cursor", "limit", "r"])?;
    caller.check(site, "a listing of keys", |it| it.check_namespace(name.as_bytes()))?;
    let place = NamespacedKey::find(site, &name, Bytes::new())?;
    place.check_level("r", query.level("r")?)?;
    let Some(partitions) = partitions(site) else {
        let readiness = site.context.handle.view(moim_protocol::NodeApi::readiness);
        return match readiness {
            Err(failure) => Err(site.refuse(&failure, Intent::Read)),
            Ok(()) => Err(unexpected()),
        };
    };
    let from = query
        .text("cursor")?
        .map(|text| Position::parse(text, partitions))
        .transpose()?
        .unwrap_or_default();
    let limit = usize::from(query.count("limit", LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT));
    let (namespace, r) = (place.namespace, query.level("r")?);
    let template =
        Request { namespace, key: Bytes::new(), action: Action::Get, r, w: None, timeout_ms: None };
    let _turn = site.listing_turns.acquire().await;
    let room = site.gather()?;
    let node = LocalNode::new(Rc::new(site.context.handle.clone()));
    let mut pager = Pager::new(&node, &site.page_budget, &template, partitions.all())
        .starting_at(from.partition.into(), from.hash);
    pager.prefix = Bytes::copy_from_slice(query.bytes("prefix").unwrap_or_default());
    let mut keys = page(site, &mut pager, limit, &|key| caller.may_see(&name, key)).await?;
    let next = pager.split_off(&mut keys, limit).map(|rest| rest.0).or_else(|| pager.position());
    let next = next.map(|(partition, hash)| Position { partition: partition.get(), hash });
    Ok(reply::json_in(room, StatusCode::OK, &document(&keys, next)))
}

fn partitions(site: &Site) -> Option<PartitionCount> {
    site.context.handle.view(|node| node.record().map(|record| record.ring.partitions()))
}

fn document(keys: &[Bytes], next: Option<Position>) -> KeysPage {
    let mut page = KeysPage { cursor: next.map(Position::text), ..KeysPage::default() };
    for key in keys {
        match str::from_utf8(key) {
            Ok(text) => page.keys.push(text.to_owned()),
            Err(_) => page.keys_base64.push(STANDARD.encode(key)),
        }
    }
    page
}

/// Collects at least `limit` keys, unless that takes too long. `is_visible` says whether the user's rules cover a key.
async fn page(
    site: &Site,
    pager: &mut Pager,
    limit: usize,
    is_visible: &dyn Fn(&[u8]) -> bool,
) -> Result<Vec<Bytes>, Refusal> {
    let now_ms = || site.context.handle.now().mono_ms;
    let deadline_ms = now_ms() + GATHER_MS_MAX;
    let (mut keys, mut examined) = (Vec::new(), 0);
    while keys.len() < limit
        && examined < EXAMINED_MAX
        && now_ms() < deadline_ms
        && pager.position().is_some()
    {
        // The pages grow if few keys match.
        let (missing, skipped) = (limit - keys.len(), examined - keys.len());
        let page = pager.next_page(missing + skipped).await;
        let page = page.map_err(|failure| site.refuse(&failure, Intent::Read))?;
        examined += page.keys.len() + page.omitted;
        keys.extend(
            page.keys.into_iter().filter(|it| it.starts_with(&pager.prefix) && is_visible(it)),
        );
    }
    Ok(keys)
}

impl Position {
    /// Encodes the cursor for clients. It is opaque, so that later versions can add fields.
    fn text(self) -> String {
        let bytes = [&self.partition.to_be_bytes()[..], &self.hash.to_be_bytes()].concat();
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn parse(text: &str, partitions: PartitionCount) -> Result<Self, Refusal> {
        let bytes =
            URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| <[u8; 6]>::try_from(bytes).ok());
        let position = bytes.map(|[p, q, a, b, c, d]| Self {
            partition: u16::from_be_bytes([p, q]),
            hash: u32::from_be_bytes([a, b, c, d]),
        });
        position.filter(|at| at.partition < partitions.get()).ok_or_else(|| {
            Kind::BadRequest
                .because("invalid cursor; send it exactly as the previous page returned it")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_return() {
        let position = Position { partition: 4_095, hash: u32::MAX };
        assert_eq!(Position::parse(&position.text(), PartitionCount::DEFAULT).unwrap(), position);
        for bad in ["", "0", "AAAA", "AAAAAAAAAA", "_____wAA", "%"] {
            assert!(Position::parse(bad, PartitionCount::DEFAULT).is_err(), "{bad}");
        }
    }
}
