//! Redis's settings `maxmemory` and `maxmemory-policy`, which are `max_bytes` and `when_full` of the selected namespace.

use std::slice;
use std::time::Instant;

use moim_core::NamespaceId;
use moim_protocol::limits::NamespaceUsage;
use moim_protocol::membership::{Change, Definition};
use moim_protocol::namespace::{ClientEviction, Namespace, WhenFull};
use moim_protocol::status::changes::Survey;
use moim_runtime::agreement::{
    CONTENDED, CONTENTION_WAIT, FIGURES_AGE, agree_on_definition, await_end_of_eviction,
    is_size_unknown, survey,
};
use moim_runtime::config::with_settings;
use toml::Table;

use super::super::redis_server::RedisServer;

pub(super) const LIMIT: &str = "maxmemory";
pub(super) const POLICY: &str = "maxmemory-policy";

const REDIS_UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("b", 1),
    ("k", 1_000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// Parses a size as Redis does. Its units differ from those of Moim's settings: `1kb` is 1,024 bytes.
fn parse_size(text: &str) -> Option<i64> {
    let (number, unit) =
        text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    let (_, factor) =
        REDIS_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()))?;
    number.parse::<u64>().ok()?.checked_mul(*factor)?.try_into().ok()
}

/// The limit and the figures of one namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bound {
    pub(crate) max_bytes: Option<u64>,
    /// Whether it evicts, or will do so when it gets a limit.
    pub(crate) evicts: bool,
    client_eviction: ClientEviction,
    pub(crate) usage: NamespaceUsage,
}

impl Bound {
    pub(crate) fn of(server: &RedisServer, id: NamespaceId) -> Self {
        server.node.handle().view(|node| {
            let of = |policy: &Namespace| Self {
                max_bytes: policy.max_bytes,
                evicts: policy.is_cache() || policy.client_eviction.is_some(),
                client_eviction: policy.client_eviction.unwrap_or_default(),
                usage: node.namespace_usage(id),
            };
            node.namespaces().get(id).map_or_default(of)
        })
    }

    pub(super) fn maxmemory(&self) -> u64 {
        self.max_bytes.unwrap_or(0)
    }

    pub(super) fn policy(&self) -> &'static str {
        if self.evicts { self.client_eviction.policy() } else { "noeviction" }
    }
}

fn when_full(policy: &str) -> Result<WhenFull, &'static str> {
    match policy {
        "noeviction" => Ok(WhenFull::Reject),
        _ if ClientEviction::POLICIES.contains(&policy) => Ok(WhenFull::Evict),
        _ if policy.starts_with("volatile-") => Err(
            "eviction cannot spare the keys without a TTL. Each database has its own policy: use allkeys-lru for the \
             cache, and keep the other keys in another database",
        ),
        _ => Err(
            "argument(s) must be one of the following: allkeys-lru, allkeys-lfu, allkeys-random, noeviction",
        ),
    }
}

/// Returns the policy of a namespace after these changes, if that is not in force. An error names the setting.
pub(super) fn changed_policy(
    server: &RedisServer,
    id: NamespaceId,
    changes: &[(&'static str, String)],
) -> Result<Option<Definition>, (&'static str, String)> {
    let Some(known) = server.node.namespaces(|all| all.get(id).map(Namespace::wanted)) else {
        return Ok(None);
    };
    let mut wanted = known.clone();
    let change_of = |setting| changes.iter().find(|(name, _)| *name == setting);
    // The policy comes first, because a limit would put the former policy into force.
    for &(name, ref text) in change_of(POLICY).into_iter().chain(change_of(LIMIT)) {
        let (key, value) = match name {
            LIMIT => (
                "max_bytes",
                parse_size(text).map(Into::into).ok_or("argument must be a memory value"),
            ),
            POLICY => ("when_full", when_full(text).map(|it| it.to_string().into())),
            _ => continue,
        };
        let settings =
            Table::from_iter([(key.to_owned(), value.map_err(|why| (name, why.to_owned()))?)]);
        wanted = with_settings(&wanted, &known, &settings).map_err(|why| (name, why))?;
    }
    if wanted.evicts() {
        wanted = with_client_eviction(&known, wanted, change_of(POLICY).map(|it| it.1.as_str()));
    }
    let is_ending = change_of(POLICY).is_some()
        && server.node.namespaces(|all| all.get(id).is_some_and(Namespace::is_ending_eviction));
    Ok((wanted != known || is_ending).then_some(Definition { before: Some(known), after: wanted }))
}

/// Records that a client has asked for the evicting policy `wanted`. As in Redis, eviction without a limit has no effect.
fn with_client_eviction(known: &Namespace, wanted: Namespace, name: Option<&str>) -> Namespace {
    let former = known.client_eviction.unwrap_or_default();
    let gets_limit = known.max_bytes.is_none() && wanted.max_bytes.is_some();
    let made_cache = former.made_cache || !known.evicts() || gets_limit;
    let client_eviction = ClientEviction::new(name.unwrap_or_else(|| former.policy()), made_cache)
        .filter(|it| *it != ClientEviction::default());
    if wanted.max_bytes.is_none() && !known.evicts() {
        return Namespace { client_eviction, max_bytes: None, ..known.clone() };
    }
    Namespace { client_eviction, ..wanted }
}

/// Changes the policy for the cluster, and waits until all connected members have it.
///
/// If another request changes the namespace first, the `changes` are applied to its result.
pub(super) async fn define(
    server: &RedisServer,
    mut definition: Definition,
    changes: &[(&'static str, String)],
) -> Result<(), String> {
    let (handle, origin) = (server.node.handle(), definition.after.origin());
    let bound = |it: &Namespace| (it.max_bytes, it.when_full, it.client_eviction);
    let deadline = Instant::now() + CONTENTION_WAIT;
    while Instant::now() < deadline {
        let policy = &definition.after;
        let checked = check(server, policy).await;
        if server.node.namespaces(|all| definition.applies_to(all.by_origin(origin))) {
            checked?;
            let agreed = agree_on_definition(handle, &definition, |it| bound(it) == bound(policy));
            if agreed.await.map_err(|error| error.to_string())? {
                if !policy.evicts() && changes.iter().any(|(name, _)| *name == POLICY) {
                    await_end_of_eviction(handle, origin).await?;
                }
                return Ok(());
            }
        }
        let id = server.node.namespaces(|all| all.by_origin(origin).map(Namespace::id));
        let id = id.ok_or("another request has deleted the namespace")?;
        match changed_policy(server, id, changes).map_err(|(_, why)| why)? {
            Some(next) => definition = next,
            None => return Ok(()),
        }
    }
    Err(CONTENDED.to_owned())
}

/// Checks a policy as `moim namespace set` does, and protects the keys that are stored already.
///
/// Some programs send these settings whenever they start, and ignore the error of earlier releases. After an upgrade, they
/// must not turn their data into a cache, or make their own writes fail.
async fn check(server: &RedisServer, policy: &Namespace) -> Result<(), String> {
    let (id, name) = (policy.id(), &policy.name);
    let has_keys = |survey: Survey| {
        let reports = survey.reports.into_values().filter_map(|it| Some(it.ok()?.fitness));
        reports.flat_map(|it| it.keys).any(|(namespace, keys)| namespace == id && keys > 0)
            || Bound::of(server, id).usage.keys > 0
    };
    let (survey, before) = (assess(server, policy).await?, Bound::of(server, id));
    let when_full =
        if policy.client_eviction.is_some() { WhenFull::Evict } else { policy.when_full };
    let is_harmless = match before.max_bytes {
        Some(_) => before.evicts || when_full == WhenFull::Reject,
        None => before.evicts && policy.max_bytes.is_none(),
    };
    let is_unknown = || server.node.handle().view(|node| is_size_unknown(node, policy));
    if is_harmless || !(is_unknown() || has_keys(survey)) {
        return Ok(());
    }
    // The client may have just deleted the keys.
    tokio::time::sleep(FIGURES_AGE).await;
    let usage = Bound::of(server, id).usage;
    if is_unknown() {
        return Err(format!(
            "the size of namespace '{name}' is unknown while its owners are down or refilling: check `moim status`, and try again"
        ));
    }
    let fits = policy.max_bytes.is_none_or(|limit| usage.bytes <= limit);
    if (before.evicts && fits) || !has_keys(assess(server, policy).await?) {
        return Ok(());
    }
    Err(format!(
        "namespace '{name}' holds keys, and only an empty one gets its first limit or starts to evict with CONFIG SET. Run \
         `moim namespace set {name} max_bytes={} when_full={when_full}`",
        policy.max_bytes.unwrap_or(0)
    ))
}

/// Returns the reports of the members, if they allow this policy.
async fn assess(server: &RedisServer, policy: &Namespace) -> Result<Survey, String> {
    let (handle, change) = (server.node.handle(), Change::Define(Box::new(policy.clone())));
    let survey = survey(handle)
        .await
        .or(Err("this node cannot ask the members now: check `moim status`, and try again"))?;
    let refusals =
        handle.view(|node| node.assess_changes(slice::from_ref(&change), &survey))?.refusals;
    if refusals.is_empty() { Ok(survey) } else { Err(refusals.join(". ")) }
}
