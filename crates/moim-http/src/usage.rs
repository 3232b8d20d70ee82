//! `/v1/usage/{namespace}`: the number of keys in a namespace, and an estimate of their size.
//!
//! The count comes from the sums that owners keep for anti-entropy, so it reads no key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hyper::http::request::Parts;
use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_core::ring::Partition;
use moim_protocol::api::{Action, Intent, PartitionValues};
use moim_protocol::{NodeApi, Outcome, Request};
use moim_router::keyspace::counts::Population;

use super::access::Caller;
use super::change_check;
use super::document::Usage;
use super::operation::{NamespacedKey, unexpected};
use super::percent::{self, Plus};
use super::problem::Refusal;
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::value::bad_path;

/// The number of partitions from which the size of objects is sampled.
const SAMPLED_PARTITIONS_MAX: usize = 16;

type Counts = BTreeMap<Partition, PartitionValues>;

/// Answers `/v1/usage/{namespace}`.
pub(super) async fn show(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    let &[namespace] = path else { return Err(unexpected()) };
    let name = percent::decode_text(namespace, Plus::Literal)
        .map_err(|error| bad_path("namespace", &error))?;
    Query::parse(request.uri.query(), &[])?;
    caller.check(site, "a count of keys", |it| it.check_namespace(name.as_bytes()))?;
    let namespace = NamespacedKey::find(site, &name, Bytes::new())?.namespace;
    let _room = site.report()?;
    let counts = count(site, namespace).await?;
    let Population { keys, expires, .. } =
        Population::of(&counts, site.context.handle.now().wall_ms);
    let places = site.context.handle.view(|node| own_places(node, namespace, &counts));
    let engine = Arc::clone(&site.context.engine);
    let sample = tokio::task::spawn_blocking(move || change_check::sample(&*engine, &places));
    let object_bytes = sample.await.unwrap_or_default().get(&namespace).copied();
    let bytes = if keys == 0 { Some(0) } else { object_bytes.map(|it| it.saturating_mul(keys)) };
    Ok(reply::json(&Usage { keys, expiring_keys: expires, bytes }))
}

async fn count(site: &Site, namespace: NamespaceId) -> Result<Counts, Refusal> {
    let handle = &site.context.handle;
    let mut next = handle.view(|node| node.record()?.ring.partitions().all().next());
    if next.is_none() {
        site.check_serving(Intent::Read)?;
    }
    let mut counts = Counts::new();
    while let Some(from) = next {
        let (key, action) = (Bytes::new(), Action::Count { from });
        let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
        match handle.request(request).await {
            Outcome::Counts(page) => {
                counts.extend(page.partitions.into_iter().map(|values| (values.partition, values)));
                next = page.next;
            }
            Outcome::Failed(failure) => return Err(site.refuse(&failure, Intent::Read)),
            _ => return Err(unexpected()),
        }
    }
    Ok(counts)
}

/// Returns a few non-empty partitions of the namespace of which this node holds a copy.
fn own_places(node: &dyn NodeApi, namespace: NamespaceId, counts: &Counts) -> Vec<Place> {
    let (Some(record), Some(policy)) = (node.record(), node.namespaces().get(namespace)) else {
        return Vec::new();
    };
    let is_own =
        |&partition: &Partition| record.ring.holds(node.info().member.node, partition, &policy.n);
    let partitions = counts.keys().copied().filter(is_own).take(SAMPLED_PARTITIONS_MAX);
    partitions.map(|partition| Place { partition, namespace }).collect()
}
