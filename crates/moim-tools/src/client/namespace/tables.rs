//! Prints namespaces.

use std::collections::BTreeMap;

use moim_api::document::{self, InSplit, Namespaces};
use moim_api::duration::print_ms;
use moim_api::words;

use crate::ending::Trouble;
use crate::print;

/// Prints the settings, and explains their guarantees. Scripts expect fixed columns and one row for each namespace, so
/// outside a terminal the explanation goes to standard error.
pub(super) fn show(
    namespaces: &[document::Namespace],
    databases: &BTreeMap<String, u32>,
) -> Result<(), Trouble> {
    let merged = merge_numbered(namespaces);
    let mut lines = explain(&merged);
    let numbers: Vec<_> = namespaces
        .iter()
        .filter_map(|it| {
            Some(format!("{} for {}", databases.get(&it.name)?, print::visible(it.name.as_bytes())))
        })
        .collect();
    if !numbers.is_empty() {
        lines.push(format!("If a client needs a database number, use {}.", numbers.join(", ")));
    }
    let explanation = lines.join("\n");
    if !print::is_terminal() {
        print::raw(print::table(&rows(namespaces)).as_bytes())?;
        print::note(&explanation);
        return Ok(());
    }
    let mut rows = rows(&merged);
    let column = ["in a split"].into_iter().chain(merged.iter().map(|it| InSplit::of(it).name()));
    for (row, cell) in rows.iter_mut().zip(column) {
        row.insert(1, cell.to_owned());
    }
    print::line(&format!("{}\n{explanation}", print::table(&rows))).map(|_reader| ())
}

/// Returns each guarantee once, with the namespaces that have it.
fn explain(namespaces: &[document::Namespace]) -> Vec<String> {
    let mut groups = Vec::<(String, Vec<String>)>::new();
    for namespace in namespaces {
        for sentence in guarantees(namespace) {
            let name = print::visible(namespace.name.as_bytes());
            match groups.iter_mut().find(|(known, _)| *known == sentence) {
                Some((_, names)) => names.push(name),
                None => groups.push((sentence, vec![name])),
            }
        }
    }
    groups.iter().map(|(sentence, names)| format!("{}: {sentence}", names.join(", "))).collect()
}

fn guarantees(namespace: &document::Namespace) -> Vec<String> {
    let mut sentences = vec![format!("In a split, {}", InSplit::of(namespace).explanation())];
    if namespace.conflict == "siblings" {
        sentences.push(
            "Concurrent writes are all kept until a client merges them. Values must be strings."
                .to_owned(),
        );
        sentences.push(
            "Programs must use MOIM.GET and MOIM.PUT, or HTTP contexts. For a Redis library's carts, use --for sessions."
                .to_owned(),
        );
    }
    if namespace.evicts() {
        sentences.push("Any key can be evicted.".to_owned());
    } else if namespace.client_eviction.is_some() {
        sentences.push(
            "A client has set maxmemory-policy, so its maxmemory would start eviction.".to_owned(),
        );
    }
    if namespace.slots == "one" {
        sentences.push("All keys share one core and one set of copies, however large the cluster is (slots=one).".to_owned());
    }
    if namespace.key_by_key.unwrap_or_else(|| namespace.evicts()) {
        sentences.push(
            "MGET, MSET, DEL and EXISTS are not atomic across slots (key_by_key).".to_owned(),
        );
    }
    if let Some(order) = &namespace.pipeline_order {
        let scope = if order == "slot" { "only within a slot" } else { "across all keys" };
        sentences.push(format!("A pipeline keeps its order {scope} (pipeline_order)."));
    }
    sentences
}

/// Merges consecutive numbered namespaces that have the same settings into one, with a name such as `0-15`.
fn merge_numbered(namespaces: &[document::Namespace]) -> Vec<document::Namespace> {
    let runs = namespaces.chunk_by(|one, next| {
        one.name.parse::<u32>().is_ok_and(|number| next.name == (u64::from(number) + 1).to_string())
            && row(one)[1..] == row(next)[1..]
            && guarantees(one) == guarantees(next)
    });
    let merge = |run: &[document::Namespace]| match run {
        [first, .., last] => {
            document::Namespace { name: format!("{}-{}", first.name, last.name), ..first.clone() }
        }
        _ => run[0].clone(),
    };
    runs.map(merge).collect()
}

fn rows(namespaces: &[document::Namespace]) -> Vec<Vec<String>> {
    let heading = [
        "namespace",
        "conflict",
        "n",
        "r",
        "w",
        "sloppy",
        "ttl",
        "max ttl",
        "max pair bytes",
        "slots",
        "mode",
        "limit",
        "refresh slack",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(namespaces.iter().map(row));
    // The last four columns are left out while they have only defaults, which keeps the table narrow.
    let unused = if namespaces.iter().any(|namespace| namespace.refresh_slack_percent.is_some()) {
        0
    } else if namespaces.iter().any(|namespace| namespace.when_full.is_some()) {
        1
    } else if namespaces.iter().any(document::Namespace::is_consistent) {
        2
    } else if namespaces.iter().any(|namespace| namespace.slots == "one") {
        3
    } else {
        4
    };
    for row in &mut rows {
        row.truncate(heading.len() - unused);
    }
    rows
}

fn row(namespace: &document::Namespace) -> Vec<String> {
    let life = |ms: Option<u64>| ms.map_or_else(|| "–".to_owned(), print_ms);
    let if_available =
        |setting: &str| if namespace.is_consistent() { "–" } else { setting }.to_owned();
    vec![
        print::visible(namespace.name.as_bytes()),
        if_available(&namespace.conflict),
        match &namespace.next_n {
            Some(next) => format!("{} → {next}", namespace.n),
            None => namespace.n.to_string(),
        },
        if_available(&namespace.r) + if namespace.read_leases { "+leases" } else { "" },
        if_available(&namespace.w),
        if_available(if namespace.sloppy { "yes" } else { "no" }),
        life(namespace.ttl_ms),
        life(namespace.max_ttl_ms),
        namespace.max_pair_bytes.to_string(),
        namespace.slots.clone(),
        namespace.mode.clone(),
        limit(namespace),
        namespace.refresh_slack_percent.map_or_else(|| "–".to_owned(), |it| format!("{it}%")),
    ]
}

fn limit(namespace: &document::Namespace) -> String {
    let size = namespace.max_bytes.map_or_else(|| "–".to_owned(), words::bytes);
    match &namespace.when_full {
        Some(action) => format!("{size} ({action})"),
        None => size,
    }
}

/// Formats the figures of the namespaces that have a limit or are in use.
pub(super) fn usage_table(found: &Namespaces) -> String {
    let heading =
        ["namespace", "keys", "size", "limit", "requests", "hit ratio", "evictions", "rejections"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for namespace in &found.namespaces {
        let Some(figures) = found.figures.get(&namespace.name) else { continue };
        let percent = figures
            .hits
            .saturating_mul(100)
            .checked_div(figures.hits.saturating_add(figures.misses));
        rows.push(vec![
            print::visible(namespace.name.as_bytes()),
            figures.keys.to_string(),
            words::bytes(figures.bytes),
            limit(namespace),
            figures.requests.to_string(),
            percent.map_or_else(|| "–".to_owned(), |it| format!("{it} %")),
            figures.evictions.to_string(),
            figures.rejections.to_string(),
        ]);
    }
    print::table(&rows)
}
