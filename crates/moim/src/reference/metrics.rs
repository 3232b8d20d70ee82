//! The page of metrics, from the text that a server and the autoscaler return for `/metrics`.

use std::collections::BTreeMap;

use super::{Page, code_list, sentence, written};

/// Labels that always have the same values, which the page lists. The values of other labels depend
/// on the cluster or its clients.
const FIXED_LABELS: [&str; 7] = ["class", "from", "kind", "le", "part", "reason", "route"];

const INTRODUCTION: &str = "\
`GET /metrics` on a server's HTTP port returns these metrics in Prometheus's text format. Counters \
start at 0 with the process.

If a server runs several nodes (`node.shards`), the metrics of each node also have the labels \
`shard` and `node`. The label `peer` is a node's id, `namespace` is a namespace's name, and `command` is the name of a Redis command \
that has been called. The values of `le` are the upper bounds of a histogram's buckets.";

#[derive(Default)]
struct Metric<'a> {
    kind: &'a str,
    help: &'a str,
    /// Each label with its values, in the order of their appearance.
    labels: BTreeMap<&'a str, Vec<&'a str>>,
}

pub(super) fn page(scraped: &str) -> Page {
    let mut page = Page::new("Metrics");
    page.add(INTRODUCTION);
    page.add("## Server");
    add_table(&mut page, scraped);
    page.add(written("metrics_notes.txt"));
    page.add("## Autoscaler");
    page.add("`moim autoscale --listen PORT` serves its own `/metrics`.");
    add_table(&mut page, &moim_tools::autoscale::metrics(1, None));
    page
}

fn add_table(page: &mut Page, scraped: &str) {
    let label = |(name, values): (&&str, &Vec<&str>)| {
        if FIXED_LABELS.contains(name) {
            format!("`{name}`: {}", values.join(", "))
        } else {
            code_list([name])
        }
    };
    let rows = parse(scraped).into_iter().map(|(name, metric)| {
        let labels: Vec<_> = metric.labels.iter().map(label).collect();
        [format!("`{name}`"), metric.kind.to_owned(), labels.join("; "), sentence(metric.help)]
    });
    page.table(["Metric", "Type", "Labels", "Description"], rows);
}

fn parse(scraped: &str) -> BTreeMap<&str, Metric<'_>> {
    let mut metrics = BTreeMap::<_, Metric<'_>>::new();
    let mut current = "";
    for line in scraped.lines() {
        let after = |start| line.strip_prefix(start).and_then(|rest: &str| rest.split_once(' '));
        if let Some((name, help)) = after("# HELP ") {
            current = name;
            metrics.entry(name).or_default().help = help;
        } else if let Some((name, kind)) = after("# TYPE ") {
            metrics.entry(name).or_default().kind = kind;
        } else if let Some((_, rest)) = line.split_once('{') {
            let labels = &mut metrics.entry(current).or_default().labels;
            for pair in rest.rsplit_once("\"}").unwrap().0.split("\",") {
                let (label, value) = pair.split_once("=\"").unwrap();
                let values = labels.entry(label).or_default();
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }
    }
    metrics
}
