//! `/metrics`: collects the metrics of all nodes of this server.
//!
//! Each node only takes a snapshot of its counters. Another thread reads `/proc` and formats the
//! page, because that takes milliseconds with many shards or connections.

use std::rc::Rc;

use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_protocol::NodeApi;
use moim_protocol::status::{CopyCounts, MemberState, MemberView};
use moim_runtime::metrics::{self, Metric, MetricKind, Sample, count};

use super::cluster::engine_stats;
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::{neighbours, readiness};

/// Answers `/metrics`.
pub(super) async fn stats(site: &Rc<Site>, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let room = site.report()?;
    let first = vec![build(), uptime(site)];
    let shards = neighbours::everywhere(site, |site| async move { of_shard(&site).await }).await;
    let shards = shards.into_iter().map(Option::transpose).collect::<Result<_, _>>()?;
    let mut last = vec![replication_lag(site).await, last_backup(site), restores(site)];
    last.extend(traffic(site));
    let page = tokio::task::spawn_blocking(move || {
        // The work counts towards the limit on reports even if the client has left.
        let _room = room;
        format_page(first, shards, last)
    });
    let page = page.await.map_err(|error| {
        Kind::Internal.because(format!("failed to format the metrics: {error}"))
    })?;
    Ok(reply::body(StatusCode::OK, metrics::CONTENT_TYPE, page))
}

/// Formats the metrics of the shards between those of the server. A shard that is not running has
/// no metrics.
fn format_page(
    first: Vec<Metric>,
    shards: Vec<Option<(String, Vec<Metric>)>>,
    last: Vec<Metric>,
) -> String {
    let mut all = first;
    let several = shards.len() > 1;
    for (number, shard) in shards.into_iter().enumerate() {
        let Some((node, metrics)) = shard else { continue };
        let labels = several.then(|| [("shard", number.to_string()), ("node", node)]);
        metrics::merge(&mut all, metrics, labels.as_ref().map_or(&[], |labels| labels.as_slice()));
    }
    all.extend(last);
    all.extend(metrics::of_process());
    metrics::print(all)
}

/// The id and the metrics of this thread's node.
async fn of_shard(site: &Site) -> Result<(String, Vec<Metric>), Refusal> {
    let engine = engine_stats(site).await?;
    let mut all = vec![ready_gauge(site)];
    all.extend(metrics::of_node(&site.context.handle.view(NodeApi::stats)));
    all.extend(metrics::of_staleness(&site.context.handle.view(NodeApi::staleness)));
    all.extend(metrics::of_rate_limiter(&site.context.handle.view(NodeApi::rate_limiter)));
    let transfers = site.context.handle.view(NodeApi::transfers);
    let is_change_stalled = site.context.handle.view(|node| node.ring_change_waiting().is_stalled);
    all.extend(metrics::of_transfers(
        &transfers,
        is_change_stalled,
        site.context.handle.now().mono_ms,
    ));
    all.push(metrics::of_comparisons(&site.context.handle.view(NodeApi::comparisons)));
    all.extend(metrics::of_groups(&site.context.handle.view(NodeApi::groups)));
    all.extend(site.context.handle.view(metrics::of_namespaces));
    all.push(site.context.handle.view(|node| metrics::of_routes(node.routes())));
    all.push(peers(site));
    all.extend(ring(site));
    all.extend(copies(site));
    all.extend(feature_level(site));
    all.extend(members(site));
    all.extend(metrics::of_engine(&engine));
    all.extend((site.context.front_stats)());
    Ok((site.context.handle.view(|node| node.info().member.node.to_string()), all))
}

fn build() -> Metric {
    let version = Sample::new(1.0).label("version", env!("CARGO_PKG_VERSION"));
    Metric {
        samples: vec![version.label("commit", moim_runtime::commit::get())],
        ..Metric::gauge("moim_build_info", "The program's version and commit.", 1.0)
    }
}

fn ready_gauge(site: &Site) -> Metric {
    let ready = readiness::check(site).is_ok();
    Metric::gauge(
        "moim_ready",
        "1 if this node can serve; otherwise /readyz gives the reason.",
        f64::from(u8::from(ready)),
    )
}

async fn replication_lag(site: &Rc<Site>) -> Metric {
    let read = |site: Rc<Site>| async move { super::cluster::replication_lag_ms(&site) };
    let shards = neighbours::everywhere(site, read).await.into_iter().flatten();
    let sample = |(from, ms): (String, u64)| Sample::new(count(ms) / 1_000.0).label("from", from);
    let samples = moim_api::lag::highest(shards.flatten()).into_iter().map(sample).collect();
    let help = "How far this server is behind the data centre in the label `from`. The lag of a \
                data centre is the maximum over its servers.";
    Metric { samples, ..Metric::gauge("moim_replication_lag_seconds", help, 0.0) }
}

fn last_backup(site: &Site) -> Metric {
    let last_ms = site.context.handle.view(|node| node.record().map_or(0, |it| it.backups.last_ms));
    Metric::gauge(
        "moim_backup_last_success_timestamp_seconds",
        "When the cluster's last successful backup began, in Unix seconds; 0 if there was none.",
        count(last_ms) / 1_000.0,
    )
}

fn restores(site: &Site) -> Metric {
    let restores = site.context.handle.view(super::objects::restores);
    let others = restores.keys().map(String::as_str).filter(|name| *name != "0");
    let sample = |name| {
        Sample::new(f64::from(u8::from(restores.contains_key(name)))).label("namespace", name)
    };
    let samples = std::iter::once("0").chain(others).map(sample).collect();
    let help = "1 if the namespace rejects clients until its restore has finished. Namespaces other \
                than 0 are listed only then.";
    Metric { samples, ..Metric::gauge("moim_restore_unfinished", help, 0.0) }
}

fn uptime(site: &Site) -> Metric {
    let seconds = site.context.started.elapsed().as_secs_f64();
    Metric::gauge("moim_uptime_seconds", "Time since the process started.", seconds)
}

fn peers(site: &Site) -> Metric {
    let samples = site.context.handle.view(|node| {
        let label = |peer: &moim_protocol::status::PeerView| {
            let up = peer.state == moim_protocol::status::PeerState::Up;
            Sample::new(f64::from(u8::from(up))).label("peer", peer.info.member.node.to_string())
        };
        node.peers().iter().map(label).collect()
    });
    Metric {
        samples,
        ..Metric::gauge("moim_peer_up", "1 if the peer is connected to this node and answers.", 0.0)
    }
}

/// The counts of live copies, labelled with namespace 0 and with each namespace that has other
/// owners than it.
fn copies(site: &Site) -> [Metric; 4] {
    let groups = site.context.handle.view(NodeApi::copy_counts);
    let gauge = |name, help, value: fn(&CopyCounts) -> u32| {
        let samples = groups.iter().enumerate().flat_map(|(at, counts)| {
            let named = counts.namespaces.iter().take(if at == 0 { 1 } else { usize::MAX });
            named.map(move |name| Sample::new(f64::from(value(counts))).label("namespace", name))
        });
        Metric { samples: samples.collect(), ..Metric::gauge(name, help, 0.0) }
    };
    [
        gauge(
            "moim_partitions",
            "Partitions of the namespace. Namespace 0 stands for all namespaces that are not \
             listed.",
            CopyCounts::partitions,
        ),
        gauge(
            "moim_partitions_complete",
            "Partitions with all n copies live. A copy is live if this node reaches its owner \
             and the owner is not refilling.",
            CopyCounts::complete,
        ),
        gauge(
            "moim_partitions_lacking_copies",
            "Partitions with at least one live copy, but fewer than n.",
            CopyCounts::lacking,
        ),
        gauge(
            "moim_partitions_without_copy",
            "Partitions with no live copy.",
            CopyCounts::without_copy,
        ),
    ]
}

/// The cluster record, and the progress of a ring change.
fn ring(site: &Site) -> [Metric; 3] {
    let (version, members, left) = site.context.handle.view(|node| {
        let record = node.record();
        let members = record.map_or(0, |record| record.members.len());
        let own = node.info().member.node;
        let change = node.ring_change();
        let said = change.and_then(|change| change.progress.into_iter().find(|it| it.0 == own)?.1);
        let stays = record.is_some_and(|record| {
            record.next.as_ref().is_some_and(|next| next.member(own).is_some())
        });
        let left = said.filter(|_| stays).map_or(0, |said| said.left);
        (record.map_or(0, |record| record.version), members as u64, left)
    });
    [
        Metric::gauge(
            "moim_cluster_record_version",
            "Version of the cluster record, which counts changes of the ring; 0 before there is one.",
            count(version),
        ),
        Metric::gauge("moim_members", "Members of the cluster.", count(members)),
        Metric::gauge(
            "moim_ring_copies_left",
            "Copies of partitions that this node has yet to receive in the running ring change.",
            count(left),
        ),
    ]
}

fn feature_level(site: &Site) -> [Metric; 2] {
    let (is_founded, view) =
        site.context.handle.view(|node| (node.record().is_some(), node.level_view()));
    [
        Metric::gauge(
            "moim_feature_level",
            "The cluster's feature level; 0 before this node is in a cluster.",
            f64::from(if is_founded { view.level.get() } else { 0 }),
        ),
        Metric::gauge(
            "moim_feature_level_can_be_raised",
            "1 if every node supports a higher feature level, so that `moim upgrade finish` would raise it.",
            f64::from(u8::from(is_founded && view.can_be_raised())),
        ),
    ]
}

/// The state of the other members according to gossip.
fn members(site: &Site) -> [Metric; 3] {
    let members = site.context.handle.view(NodeApi::members);
    let gauge = |name, help, value: &dyn Fn(&MemberView) -> f64| {
        let others = members.iter().filter(|member| !member.own);
        let sample = |member: &MemberView| {
            Sample::new(value(member)).label("peer", member.info.member.node.to_string())
        };
        Metric { samples: others.map(sample).collect(), ..Metric::gauge(name, help, 0.0) }
    };
    [
        gauge("moim_member_down", "1 if members agree that the member is down.", &|member| {
            f64::from(u8::from(member.state == MemberState::Down))
        }),
        gauge(
            "moim_member_phi",
            "How suspicious the member's silence is here: -log10 of the chance that a heartbeat comes even later.",
            &|member| member.phi,
        ),
        gauge(
            "moim_member_reporters",
            "Live members that report the member as silent since its latest heartbeat.",
            &|member| count(member.reporters.len() as u64),
        ),
    ]
}

fn traffic(site: &Site) -> Vec<Metric> {
    let traffic = &site.traffic;
    let by_class = (1..).zip(&traffic.replies).map(|(class, counter)| {
        Sample::new(count(counter.get())).label("class", format!("{class}xx"))
    });
    vec![
        Metric {
            name: "moim_http_replies_total",
            help: "HTTP replies by the class of their status.",
            kind: MetricKind::Counter,
            samples: by_class.collect(),
        },
        traffic.durations.metric(
            "moim_http_request_seconds",
            "Time from receiving an HTTP request's headers to sending the response.",
        ),
        Metric::gauge(
            "moim_http_connections",
            "HTTP connections.",
            count(traffic.connections.open() as u64),
        ),
        Metric::counter(
            "moim_http_connections_refused_total",
            "HTTP connections rejected at the connection limit.",
            traffic.connections_refused.get(),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_name_their_shard_if_the_server_has_several_even_if_only_one_runs() {
        let shard = || Some(("ab".to_owned(), vec![Metric::gauge("moim_ready", "Ready.", 1.0)]));
        let page = |shards| format_page(Vec::new(), shards, Vec::new());
        assert!(page(vec![shard()]).contains("\nmoim_ready 1\n"));
        assert!(page(vec![None, shard()]).contains("\nmoim_ready{shard=\"1\",node=\"ab\"} 1\n"));
    }
}
