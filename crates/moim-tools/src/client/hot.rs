//! `moim status --hot`: shows the busiest keys and partitions, and each node's share of the load.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use moim_api::document::{Hot, HotKey, HotNode};

use super::node::Node;
use crate::ending::Trouble;
use crate::print;

/// Fetches the figures and formats them.
pub(super) fn report(node: &Node) -> Result<String, Trouble> {
    let hot: Hot = node.get("/v1/hot")?;
    if node.json() {
        return Ok(print::json_line(&hot));
    }
    Ok([keys(&hot), partitions(&hot), nodes(&hot)].map(|rows| print::table(&rows) + "\n").concat())
}

/// Formats a key for one line of a terminal. A truncated key is followed by its full length.
pub(super) fn name(hot: &HotKey) -> String {
    let bytes = match (&hot.key, &hot.key_base64) {
        (Some(text), _) => text.as_bytes().to_vec(),
        (None, encoded) => {
            STANDARD.decode(encoded.as_deref().unwrap_or_default()).unwrap_or_default()
        }
    };
    let rest = if hot.cut { format!("… ({} bytes)", hot.key_bytes) } else { String::new() };
    format!("{}{rest}", print::visible(&bytes))
}

fn heading<const N: usize>(names: [&str; N]) -> Vec<String> {
    names.map(str::to_owned).to_vec()
}

fn keys(hot: &Hot) -> Vec<Vec<String>> {
    let row = |key: &HotKey| {
        vec![
            print::rate(key.operations_per_second),
            print::percent(key.share),
            print::visible(key.namespace.as_bytes()),
            key.owners.join(" "),
            name(key),
        ]
    };
    let heading = heading(["requests/s", "share", "namespace", "owners", "key"]);
    std::iter::once(heading).chain(hot.keys.iter().map(row)).collect()
}

fn partitions(hot: &Hot) -> Vec<Vec<String>> {
    let rows = hot.partitions.iter().map(|it| {
        let number = it.partition.to_string();
        let (rate, share) = (print::rate(it.operations_per_second), print::percent(it.share));
        vec![rate, share, number, it.owners.join(" ")]
    });
    let heading = heading(["requests/s", "share", "partition", "owners"]);
    std::iter::once(heading).chain(rows).collect()
}

fn nodes(hot: &Hot) -> Vec<Vec<String>> {
    let row = |it: &HotNode| {
        if let Some(why) = &it.silent {
            return vec![it.node.clone(), print::percent(it.fair_share), why.clone()];
        }
        vec![
            it.node.clone(),
            print::percent(it.fair_share),
            format!("{} ({})", print::percent(it.data_share), print::bytes(it.data_bytes)),
            format!("{} ({})", print::percent(it.keys_share), it.keys),
            format!(
                "{} ({}/s)",
                print::percent(it.replica_requests_share),
                print::rate(it.replica_requests_per_second)
            ),
            format!(
                "{} ({}/s)",
                print::percent(it.operations_share),
                print::rate(it.operations_per_second)
            ),
            it.p99_ms.map_or_else(|| "–".to_owned(), |ms| format!("{ms} ms")),
            print::percent(it.busy),
        ]
    };
    let heading = heading([
        "node",
        "fair share",
        "data",
        "keys",
        "replica requests",
        "client requests",
        "p99",
        "busy",
    ]);
    std::iter::once(heading).chain(hot.nodes.iter().map(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_cannot_write_to_the_terminal_and_say_when_they_are_cut() {
        let key = Some("a\u{1b}[2J".to_owned());
        let cut = HotKey { key, cut: true, key_bytes: 300, ..HotKey::default() };
        assert_eq!(name(&cut), "a\\u{1b}[2J… (300 bytes)");
        let key_base64 = Some("/w==".to_owned());
        assert_eq!(name(&HotKey { key_base64, ..HotKey::default() }), "\\xff");
        let hot = Hot { keys: vec![cut], ..Hot::default() };
        assert_eq!(print::table(&keys(&hot)).lines().count(), 2);
    }
}
