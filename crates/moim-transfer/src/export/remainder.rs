//! Names the function libraries, users and settings that an export does not carry.

use std::collections::BTreeMap;

use moim_api::document::{Fingerprint, Namespace, Users};
use moim_api::record::Bytes;

use crate::backup::Database as _;
use crate::text::{namespaces_of, visible};
use crate::{Cluster, ErrorKind, Result, import};

/// Returns the code of the function libraries. It also describes the users, and the settings of
/// the exported namespaces that have keys.
pub(super) fn read(
    cluster: &Cluster,
    exported: &BTreeMap<String, Fingerprint>,
) -> Result<(Vec<Bytes>, Vec<String>)> {
    let mut items = Vec::new();
    let codes = if_allowed(import::Target::libraries(cluster), "function libraries", &mut items)?;
    let users = cluster.retry(|client| client.get::<Users>("/v1/users".to_owned()));
    let users = if_allowed(users.map(|it| it.users), "users", &mut items)?;
    let names = users.iter().map(|user| visible(user.name.as_bytes()));
    let names: Vec<_> = names.filter(|name| name != "default").collect();
    if !names.is_empty() {
        items.push(format!("these users: {}", names.join(", ")));
    }
    let events = if_allowed(cluster.events(), "notify-keyspace-events", &mut items)?;
    let mut by_setting = BTreeMap::<String, Vec<String>>::new();
    for policy in if_allowed(cluster.namespaces(), "settings", &mut items)? {
        if exported.get(&policy.name).is_some_and(|it| it.values > 0) {
            for setting in settings(&policy, events.get(&policy.name)) {
                by_setting.entry(setting).or_default().push(policy.name.clone());
            }
        }
    }
    for (setting, names) in by_setting {
        items.push(format!("the setting {setting} of {}", namespaces_of(&names)));
    }
    Ok((codes, items))
}

/// A user who may only read keys can still export them.
fn if_allowed<T: Default>(result: Result<T>, subject: &str, items: &mut Vec<String>) -> Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::Failed => {
            items.push(format!("{subject}, and cannot list them: {error}"));
            Ok(T::default())
        }
        other => other,
    }
}

/// The settings that change the replies to clients.
fn settings(policy: &Namespace, events: Option<&String>) -> impl Iterator<Item = String> {
    let number =
        |name: &str, value: Option<u64>| Some(format!("{name}={}", value.filter(|it| *it > 0)?));
    let all = [
        events.map(|classes| format!("notify-keyspace-events={classes}")),
        number("ttl_ms", policy.ttl_ms),
        number("max_ttl_ms", policy.max_ttl_ms),
        number("max_bytes", policy.max_bytes),
        policy.evicts().then(|| "when_full=evict".to_owned()),
        policy.is_consistent().then(|| "mode=consistent".to_owned()),
        (policy.conflict == "siblings").then(|| "conflict=siblings".to_owned()),
    ];
    all.into_iter().flatten()
}

/// The name in the first line of a library's code.
pub(super) fn library_name(code: &[u8]) -> &[u8] {
    let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let words = first_line.split(u8::is_ascii_whitespace);
    let mut pairs = words.filter_map(|word| word.split_at_checked("name=".len()));
    pairs
        .find(|(start, _)| start.eq_ignore_ascii_case(b"name="))
        .map_or(first_line, |(_, name)| name)
}

/// Describes a library that stays behind.
pub(super) fn library(code: &[u8], why: &str) -> String {
    format!("the function library {}: {why}", visible(library_name(code)))
}
