//! `/v1/hot`: the busiest keys and partitions, and each member's load compared with its fair share.
//!
//! Each member reports the keys that its own clients request most, and this node adds the lists up.
//! A key that is missing from a member's list is undercounted, by at most the rate of the last
//! entry in that list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::http::request::Parts;
use moim_commands::acl::Rights;
use moim_core::maps::VecMap;
use moim_core::ring::{Copies, Member, Partition, Ring};
use moim_core::sort::CompactSort as _;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Action, HeatAnswer, Intent};
use moim_protocol::status::heat::{self, HeatReport};
use moim_protocol::{NodeApi, Outcome, Request};
use moim_runtime::metrics::count;

use super::access::Caller;
use super::cluster::copies;
use super::document::{Hot, HotKey, HotNode, HotPartition};
use super::operation::unexpected;
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;

/// The number of keys, and of partitions, in the response.
const SHOWN_MAX: usize = 16;

/// Keys with a smaller share of their namespace's requests are omitted, because they may be in the list by chance.
const KEY_SHARE_MIN: f64 = 0.005;

/// The most keys from which the shown ones are chosen. That choice takes quadratic time.
const CANDIDATES_MAX: usize = 512;

/// The timeout for the members' reports, in milliseconds.
const TIMEOUT_MS: u32 = 1_000;

type Reports = Vec<(NodeId, HeatAnswer)>;

/// Answers `GET /v1/hot`.
pub(super) async fn show(site: &Site, caller: &Caller, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let _room = site.report()?;
    let asked = Request {
        namespace: NamespaceId(0),
        key: Bytes::new(),
        action: Action::Heat,
        r: None,
        w: None,
        timeout_ms: Some(TIMEOUT_MS),
    };
    match site.context.handle.request(asked).await {
        Outcome::Heat(reports) => {
            Ok(reply::json(&site.context.handle.view(|node| document(node, caller, &reports))))
        }
        Outcome::Failed(failure) => Err(site.refuse(&failure, Intent::Read)),
        _ => Err(unexpected()),
    }
}

fn document(node: &dyn NodeApi, caller: &Caller, reports: &Reports) -> Hot {
    let ring = node.record().map(|record| &record.ring);
    let copies = copies(node);
    let heard = || reports.iter().filter_map(|(_, report)| report.as_deref().ok());
    let total: u64 = heard().map(|report| report.rate).sum();
    let owners = |partition: Partition, copies: &Copies| {
        let owners = ring.into_iter().flat_map(|ring| ring.holders_of(partition, copies));
        owners.map(|owner| owner.to_string()).collect::<Vec<_>>()
    };
    let copies_in =
        |namespace| node.namespaces().get(namespace).map_or(&copies, |policy| &policy.n);
    let name = |namespace: NamespaceId| {
        let policy = node.namespaces().get(namespace);
        policy.map_or_else(|| format!("#{}", namespace.0), |policy| policy.name.clone())
    };
    // A pattern may match the beginning of a key and not the whole key.
    let is_visible = |key: &heat::HotKey| {
        let is_whole = key.key_bytes == key.key.len() as u64;
        caller.may_see(&name(key.namespace), &key.key)
            && (is_whole || caller.user.permissions.covers_all_keys(Rights::NONE))
    };
    let keys = hottest_keys(heard().flat_map(|report| &report.keys), total, is_visible);
    let partitions = summed(
        heard()
            .flat_map(|report| &report.partitions)
            .map(|&(partition, rate)| (partition, rate, partition)),
    );
    let key = |(rate, key): (u64, &heat::HotKey)| HotKey {
        namespace: name(key.namespace),
        operations_per_second: per_second(rate),
        share: share(rate, total),
        partition: key.partition.get(),
        owners: owners(key.partition, copies_in(key.namespace)),
        ..shown(&key.key, key.key_bytes)
    };
    let partition = |(rate, partition): (u64, Partition)| HotPartition {
        partition: partition.get(),
        operations_per_second: per_second(rate),
        share: share(rate, total),
        owners: owners(partition, &copies),
    };
    Hot {
        operations_per_second: per_second(total),
        copies: ring.map_or(1, |ring| ring.copies(copies.total())),
        machines: ring.map_or(1, Ring::machines),
        keys: keys.into_iter().map(key).collect(),
        partitions: partitions.into_iter().take(SHOWN_MAX).map(partition).collect(),
        nodes: nodes(ring, &copies, reports),
    }
}

/// Returns the hottest visible keys of each namespace with their rates, hottest first.
fn hottest_keys<'a>(
    reported: impl Iterator<Item = &'a heat::HotKey>,
    total: u64,
    is_visible: impl Fn(&heat::HotKey) -> bool,
) -> Vec<(u64, &'a heat::HotKey)> {
    // The fingerprint identifies a key even if members report it truncated.
    let mut keys = summed(reported.map(|key| ((key.namespace, key.fingerprint), key.rate, key)));
    let mut listed = VecMap::<NamespaceId, u64>::new();
    for (rate, key) in &keys {
        *listed.entry(key.namespace).or_default() += rate;
    }
    // Members do not report the rate of a namespace. All requests for keys outside their lists may belong to it.
    let unlisted = total.saturating_sub(listed.values().sum());
    keys.retain(|&(rate, key)| {
        share(rate, listed[&key.namespace] + unlisted) >= KEY_SHARE_MIN && is_visible(key)
    });
    keys.truncate(CANDIDATES_MAX);
    heat::keep_hottest(&mut keys, SHOWN_MAX, |(_, key)| key.namespace);
    keys
}

/// Adds up the rates of equal items, and puts the highest sum first.
fn summed<K: Ord, T>(named: impl Iterator<Item = (K, u64, T)>) -> Vec<(u64, T)> {
    let mut sums = BTreeMap::<K, (u64, T)>::new();
    for (what, rate, shown) in named {
        sums.entry(what).or_insert((0, shown)).0 += rate;
    }
    let mut sums: Vec<_> = sums.into_values().collect();
    sums.compact_sort_by_key(|&(rate, _)| Reverse(rate));
    sums
}

/// Returns a key as text if it is UTF-8. A character that was cut in two by truncation is dropped.
fn shown(key: &Bytes, key_bytes: u64) -> HotKey {
    let cut = key_bytes > key.len() as u64;
    let text = match str::from_utf8(key) {
        Ok(text) => Some(text),
        Err(error) if cut && error.error_len().is_none() => {
            str::from_utf8(&key[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    };
    let key_base64 = text.is_none().then(|| STANDARD.encode(key));
    HotKey { key: text.map(str::to_owned), key_base64, key_bytes, cut, ..HotKey::default() }
}

fn nodes(ring: Option<&Ring>, copies: &Copies, reports: &Reports) -> Vec<HotNode> {
    let silent = HeatReport::default();
    let of = |report: &HeatAnswer| match report {
        Ok(report) => (**report).clone(),
        Err(_) => silent.clone(),
    };
    let told: Vec<HeatReport> = reports.iter().map(|(_, report)| of(report)).collect();
    let total = |figure: fn(&HeatReport) -> u64| told.iter().map(figure).sum::<u64>();
    let members = ring.map_or(&[][..], Ring::members);
    let member = |node| ring.and_then(|ring| ring.member(node));
    let describe = |((node, answer), report): (&(NodeId, HeatAnswer), &HeatReport)| HotNode {
        node: node.to_string(),
        machine: member(*node).map_or_else(String::new, |member| member.machine.to_string()),
        silent: answer.as_ref().err().map(ToString::to_string),
        weight: member(*node).map_or(0, |member| member.weight),
        fair_share: member(*node).map_or(0.0, |member| fair_share(member, members, copies)),
        data_bytes: report.usage.data_bytes,
        data_share: share(report.usage.data_bytes, total(|it| it.usage.data_bytes)),
        keys: report.usage.keys,
        keys_share: share(report.usage.keys, total(|it| it.usage.keys)),
        operations_per_second: per_second(report.rate),
        operations_share: share(report.rate, total(|it| it.rate)),
        replica_requests_per_second: per_second(report.replica_rate),
        replica_requests_share: share(report.replica_rate, total(|it| it.replica_rate)),
        p99_ms: report.p99_ms,
        busy: f64::from(report.usage.busy_per_mille) / 1_000.0,
        refused: f64::from(report.shed_per_mille) / 1_000.0,
        disk_available_bytes: report.usage.disk_available_bytes,
        disk_size_bytes: report.usage.disk_size_bytes,
    };
    reports.iter().zip(&told).map(describe).collect()
}

/// The share of all copies that follows from a member's weight. If `n` is set per data centre,
/// weights count within each.
fn fair_share(member: &Member, members: &[Member], copies: &Copies) -> f64 {
    let weight = u64::from(member.weight);
    let sum = |members: &mut dyn Iterator<Item = &Member>| {
        members.map(|member| u64::from(member.weight)).sum::<u64>()
    };
    let Copies::Within(centres) = copies else { return share(weight, sum(&mut members.iter())) };
    let part = |dc: &str| centres.get(dc).map_or(0, |&n| u64::from(n));
    let beside = &mut members.iter().filter(|other| other.dc == member.dc);
    share(part(&member.dc), u64::from(copies.total())) * share(weight, sum(beside))
}

/// Converts a rate from thousandths per second.
fn per_second(rate: u64) -> f64 {
    count(rate) / 1_000.0
}

fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { count(part) / count(whole) }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;

    use super::*;

    #[test]
    fn the_reports_of_several_nodes_are_added_up() {
        let named = [("a", 5, 1), ("b", 7, 2), ("a", 4, 3)];
        assert_eq!(summed(named.into_iter()), [(9, 1), (7, 2)]);
    }

    #[test]
    fn a_quiet_namespace_shows_its_hottest_key_unless_chance_may_have_listed_it() {
        let key = |namespace, fingerprint, rate| heat::HotKey {
            namespace: NamespaceId(namespace),
            partition: moim_protocol::keyspace::partition(0).unwrap(),
            fingerprint,
            key: Bytes::new(),
            key_bytes: 0,
            rate,
        };
        let keys: Vec<_> = (0..20).map(|at| key(0, at, 10_000)).chain([key(7, 0, 10)]).collect();
        for (unlisted, last_rate) in [(0, 10), (100_000, 10_000)] {
            let shown = hottest_keys(keys.iter(), 200_010 + unlisted, |_| true);
            assert_eq!((shown.len(), shown[SHOWN_MAX - 1].0), (SHOWN_MAX, last_rate));
        }
    }

    #[test]
    fn a_fair_share_follows_the_weights_within_a_data_centre() {
        let member = |id, dc: &str, weight| Member {
            node: NodeId(id),
            machine: MachineId(id),
            zone: String::new(),
            dc: dc.to_owned(),
            weight,
        };
        let members = [member(1, "a", 100), member(2, "a", 300), member(3, "b", 100)];
        let centres = [("a".to_owned(), 1), ("b".to_owned(), 1)];
        for (copies, expected) in [
            (Copies::Anywhere(3), [0.2, 0.6, 0.2]),
            (Copies::within(centres).unwrap(), [0.125, 0.375, 0.5]),
        ] {
            let shares = members.each_ref().map(|member| fair_share(member, &members, &copies));
            let is_near = |(share, expected): (&f64, &f64)| (share - expected).abs() < 1e-9;
            assert!(shares.iter().zip(&expected).all(is_near), "{shares:?}");
        }
    }

    #[test]
    fn keys_are_text_where_they_can_be() {
        let key = |bytes: &'static [u8], whole| shown(&Bytes::from_static(bytes), whole);
        let whole = key(b"<b>", 3);
        assert_eq!((whole.key.as_deref(), whole.cut), (Some("<b>"), false));
        let cut = key("장".as_bytes().split_at(2).0, 3);
        assert_eq!((cut.key.as_deref(), cut.cut, cut.key_bytes), (Some(""), true, 3));
        let bytes = key(b"\xff", 1);
        assert_eq!((bytes.key, bytes.key_base64.as_deref()), (None, Some("/w==")));
    }
}
