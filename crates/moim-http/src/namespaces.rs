//! `/v1/namespaces`: lists, creates, changes and deletes namespaces while the cluster serves.

use std::cell::Cell;
use std::slice;
use std::time::Instant;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, header};
use moim_commands::database_number;
use moim_core::quorum::Level;
use moim_core::ring::Copies;
use moim_protocol::api::Intent;
use moim_protocol::limits::{NamespaceUsage, Traffic};
use moim_protocol::membership::{Change, Conversion, Definition};
use moim_protocol::namespace::{ClientEviction, Namespace, NamespaceOrder, Slots, WhenFull};
use moim_protocol::{Input, NodeApi};
use moim_runtime::agreement::{CONTENDED, CONTENTION_WAIT, await_end_of_eviction};
use moim_runtime::config::{check_name, expand_preset, with_settings};
use moim_runtime::metrics::used_namespaces;
use moim_runtime::switches::{self, NotSwitched};
use serde_json::{Map, Value};

use super::access::Caller;
use super::change_check::{Mode, check};
use super::operation::{no_such_namespace, unexpected};
use super::percent::{self, Plus};
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::reply::{self, HttpReply, HttpResult};
use super::ring_change::{agree_on, confirm_record, has_begun, propose_until};
use super::site::Site;
use super::value::bad_path;
use super::{body, document};

/// The largest JSON body for a policy.
const BODY_BYTES_MAX: u64 = 16 * 1_024;

/// Answers a request for all namespaces.
pub(super) fn all(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let all = site.context.handle.view(|node| document::Namespaces {
        namespaces: node.namespaces().all().map(describe).collect(),
        configured: node.configured_namespaces().defined().map(describe).collect(),
        in_split: node
            .namespaces()
            .all()
            .map(|policy| (policy.name.clone(), document::InSplit::of(&describe(policy))))
            .collect(),
        databases: node
            .namespaces()
            .all()
            .filter_map(|it| Some((it.name.clone(), database_number::of(&it.name)?)))
            .collect(),
        figures: used_namespaces(node)
            .iter()
            .map(|(policy, usage)| (policy.name.clone(), figures(usage)))
            .collect(),
    });
    Ok(reply::json(&all))
}

/// Answers a request for one namespace, to make or change it, or to delete it.
pub(super) async fn one(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
    body: &mut Incoming,
) -> HttpResult {
    let &[name] = path else { return Err(unexpected()) };
    let name =
        percent::decode_text(name, Plus::Literal).map_err(|error| bad_path("namespace", &error))?;
    let is_change = request.method == Method::PUT || request.method == Method::DELETE;
    if is_change {
        caller.check(site, "a change of a namespace", |it| it.check_namespace(name.as_bytes()))?;
    }
    let known: &[&str] = if is_change { &["dry_run", "force"] } else { &[] };
    let mode = Mode::of(&Query::parse(request.uri.query(), known)?)?;
    if request.method == Method::PUT {
        let only_creates = request.headers.get(header::IF_NONE_MATCH).is_some_and(|it| it == "*");
        return put(site, &name, mode, only_creates, body).await;
    }
    let found = site.context.handle.view(|node| node.namespaces().by_name(&name).cloned());
    let found = found.ok_or_else(|| no_such_namespace(&name))?;
    if request.method != Method::DELETE {
        return Ok(reply::json(&describe(&found)));
    }
    let delete = Change::Delete(found.origin());
    let plan = check(site, slice::from_ref(&delete), mode.force, Kind::NamespaceRefused).await?;
    if mode.dry_run {
        return Ok(reply::json(&plan));
    }
    agree_on(site, delete, Kind::NamespaceRefused).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Creates or changes a namespace. Settings that the request omits keep their values.
async fn put(
    site: &Site,
    name: &str,
    mode: Mode,
    only_creates: bool,
    body: &mut Incoming,
) -> HttpResult {
    check_name(name).map_err(|what| Kind::BadRequest.because(what))?;
    let settings = settings(site, name, body).await?;
    let slots = || site.context.handle.view(|node| Some(node.namespaces().by_name(name)?.slots));
    let slots_before = slots();
    // A switch to one slot precedes the other settings, and a retry may reject them.
    let name_switch = |mut refusal: Refusal| {
        if (slots_before, slots()) == (Some(Slots::ByKey), Some(Slots::One)) {
            refusal.detail += ". The namespace has switched to slots=one in the meantime";
        }
        refusal
    };
    let deadline = Instant::now() + CONTENTION_WAIT;
    while Instant::now() < deadline {
        let exists = slots().is_some();
        // A retry must not create a namespace that another request has just deleted.
        if slots_before.is_some() && !exists {
            return Err(no_such_namespace(name));
        }
        if only_creates && exists {
            return Err(Kind::ConditionFailed.because(format!(
                "namespace '{name}' already exists: change it with `moim namespace set`"
            )));
        }
        if let Some(reply) =
            define(site, name, mode, settings.clone()).await.map_err(name_switch)?
        {
            return Ok(reply);
        }
    }
    Err(name_switch(Kind::Timeout.because(CONTENDED)))
}

fn is_outdated(node: &dyn NodeApi, definition: &Definition) -> bool {
    !definition.applies_to(node.namespaces().by_name(&definition.after.name))
}

/// Returns false if another request has created or changed the namespace first.
async fn propose(site: &Site, definition: &Definition) -> Result<bool, Refusal> {
    let change = definition.change();
    let is_outdated = |node: &dyn NodeApi| is_outdated(node, definition);
    // A later request may replace the policy before all members have it.
    let has_won = Cell::new(false);
    if !site.context.handle.view(is_outdated) {
        let request = Input::Define(Box::new(definition.clone()));
        let is_decided = |node: &dyn NodeApi| {
            has_won.set(has_won.get() || has_begun(node, &change));
            has_won.get() || is_outdated(node)
        };
        propose_until(site, &change, request, Kind::NamespaceRefused, is_decided).await?;
    }
    Ok(has_won.get())
}

/// Returns the namespace's current policy, and its policy with these settings.
fn policies(
    site: &Site,
    name: &str,
    mode: Mode,
    settings: &mut toml::Table,
) -> Result<(Option<Namespace>, Namespace), Refusal> {
    let client_eviction = settings.remove("client_eviction").map(parse_eviction).transpose()?;
    let (known, policy, usual) = site.context.handle.view(|node| {
        let version = node.record().map_or(0, |record| record.version) + 1;
        let known = node.namespaces().by_name(name).map(Namespace::wanted);
        let usual = node.namespaces().made(name, version);
        (known.clone(), known.unwrap_or_else(|| usual.clone()), usual)
    });
    if known.is_none() {
        check_number(site, name)?;
    }
    let model =
        site.context.handle.view(|node| node.namespaces().by_name("0").map(Namespace::wanted));
    let model = model.ok_or_else(unexpected)?.n;
    expand_preset(settings, &model, known.as_ref())
        .map_err(|what| Kind::BadRequest.because(what))?;
    if known.is_none() && site.context.handle.view(|node| follows(node, &usual.n, &model, settings))
    {
        add_placement(settings, &usual, &model);
    }
    let mut wanted =
        with_settings(&policy, &usual, settings).map_err(|what| Kind::BadRequest.because(what))?;
    if wanted.evicts() && !policy.evicts() && !settings.contains_key("when_full") && !mode.force {
        return Err(Kind::NamespaceRefused.because(format!(
            "a client has set maxmemory-policy in namespace '{name}', so a limit would evict keys: add when_full=evict to \
             allow that, or when_full=reject. Nothing was changed"
        )));
    }
    // A restore sends the client's request back. An operator's `when_full = reject` overrules it.
    let is_open = !settings.contains_key("when_full") && can_await_limit(&wanted);
    if wanted.evicts() || is_open {
        wanted.client_eviction = client_eviction.or(wanted.client_eviction);
    }
    Ok((known, wanted))
}

/// Whether a new namespace takes the copies of namespace 0, which are `model`. It does if the data
/// centres have changed since the configuration was written.
fn follows(
    node: &dyn NodeApi,
    configured: &Copies,
    model: &Copies,
    settings: &toml::Table,
) -> bool {
    let centres = |copies: &Copies| match copies {
        Copies::Anywhere(_) => Vec::new(),
        Copies::Within(centres) => centres.keys().cloned().collect(),
    };
    let members = node.record().map_or(&[][..], |record| &record.members[..]);
    let is_gone = |name: &String| members.iter().all(|it| it.member.dc != *name);
    // The caller has chosen a numeric level for the configured number of copies.
    let has_count = ["r", "w"]
        .into_iter()
        .filter_map(|key| settings.get(key))
        .any(|level| level.as_str().is_none_or(|text| matches!(text.parse(), Ok(Level::Count(_)))));
    let has_moved = matches!(model, Copies::Within(_)) && centres(model) != centres(configured);
    !settings.contains_key("n")
        && (centres(configured).iter().any(is_gone) || (has_moved && !has_count))
}

/// Adds the settings that place a new namespace like `model`.
fn add_placement(settings: &mut toml::Table, usual: &Namespace, model: &Copies) {
    let mut policy = describe(usual);
    if let Some(mode) = settings.get("mode").and_then(toml::Value::as_str) {
        mode.clone_into(&mut policy.mode);
    }
    let placed = policy.placed_like(&model.into());
    settings.insert("n".to_owned(), placed.n.to_string().into());
    if !placed.is_consistent() {
        for (key, level) in [("r", placed.r), ("w", placed.w)] {
            settings.entry(key).or_insert_with(|| level.into());
        }
    }
}

/// Applies the settings. Returns `None` if another request has created or changed the namespace in the meantime.
async fn define(
    site: &Site,
    name: &str,
    mode: Mode,
    mut settings: toml::Table,
) -> Result<Option<HttpReply>, Refusal> {
    let has_preset = settings.contains_key("preset");
    let (known, wanted) = policies(site, name, mode, &mut settings)?;
    if let Some(before) = &known
        && before.is_numbered()
        && *before != wanted
        && (!before.stores_like(&wanted)
            || (has_preset
                && (before.slots != wanted.slots || before.is_cache() || wanted.is_cache())))
    {
        return convert(site, Conversion { before: before.clone(), after: wanted }, mode).await;
    }
    let definition = Definition { before: known.clone(), after: wanted.clone() };
    let define = definition.change();
    let plan = if known.as_ref() == Some(&wanted) {
        if !mode.dry_run {
            confirm_record(site).await?;
        }
        let current = |node: &dyn NodeApi| node.namespaces().by_name(name).map(Namespace::wanted);
        if site.context.handle.view(current) != known {
            return Ok(None);
        }
        plan_without_change(name)
    } else {
        let checked =
            check(site, slice::from_ref(&define), mode.force, Kind::NamespaceRefused).await;
        if site.context.handle.view(|node| is_outdated(node, &definition)) {
            return Ok(None);
        }
        checked?
    };
    if mode.dry_run {
        return Ok(Some(reply::json(&plan)));
    }
    let switches =
        known.as_ref().is_some_and(|it| (it.slots, wanted.slots) == (Slots::ByKey, Slots::One));
    if switches {
        give_one_slot(site, &wanted, &define).await?;
    }
    let is_done = |known: &Namespace| {
        *known == wanted || (switches && Namespace { slots: Slots::One, ..known.clone() } == wanted)
    };
    if !known.as_ref().is_some_and(is_done) && !propose(site, &definition).await? {
        return Ok(None);
    }
    if settings.contains_key("when_full") && !wanted.evicts() {
        let ended = await_end_of_eviction(&site.context.handle, wanted.origin()).await;
        ended.map_err(|why| Kind::Timeout.because(why))?;
    }
    let status = if known.is_some() { StatusCode::OK } else { StatusCode::CREATED };
    let defined = |node: &dyn NodeApi| node.namespaces().by_origin(wanted.origin()).map(describe);
    let namespace = site.context.handle.view(defined).unwrap_or_else(|| describe(&wanted));
    let changed = document::ChangedNamespace { namespace, warnings: plan.warnings };
    Ok(Some(reply::json_with(status, &changed)))
}

/// Converts an empty database. Returns `None` if another request has changed it in the meantime.
async fn convert(
    site: &Site,
    conversion: Conversion,
    mode: Mode,
) -> Result<Option<HttpReply>, Refusal> {
    let handle = &site.context.handle;
    let change = Change::Convert(Box::new(conversion.clone()));
    let plan = check(site, slice::from_ref(&change), mode.force, Kind::NamespaceRefused).await?;
    if mode.dry_run {
        handle
            .view(|node| node.check_change(&change))
            .map_err(|why| Kind::NamespaceRefused.because(why))?;
        return Ok(Some(reply::json(&plan)));
    }
    site.check_serving(Intent::Write)?;
    match switches::convert(handle, &conversion).await {
        Ok(()) => {
            let namespace = describe(&conversion.after);
            Ok(Some(reply::json(&document::ChangedNamespace { namespace, warnings: plan.warnings })))
        }
        Err(_) if handle.view(|node| conversion.is_outdated(node.namespaces())) => Ok(None),
        Err(NotSwitched::Refused(why)) => Err(Kind::NamespaceRefused.because(why)),
        Err(NotSwitched::Undecided) => Err(Kind::Timeout.because(
            "the members have not decided in time: the change may still take effect; check with GET /v1/namespaces",
        )),
    }
}

fn plan_without_change(name: &str) -> document::RingPlan {
    let warnings = vec![format!(
        "the request changes nothing, because namespace '{name}' already has these settings"
    )];
    document::RingPlan { warnings, ..document::RingPlan::default() }
}

/// Rejects a new name that would make the database number of another namespace ambiguous.
fn check_number(site: &Site, name: &str) -> Result<(), Refusal> {
    let number = database_number::of(name).map_or_else(|| name.to_owned(), |it| it.to_string());
    site.context.handle.view(|node| match node.namespaces().by_database(&number) {
        Some(other) => Err(Kind::NamespaceRefused.because(format!(
            "namespace '{}' already has the database number {number}: choose another name",
            other.name
        ))),
        None => Ok(()),
    })
}

fn parse_eviction(value: toml::Value) -> Result<ClientEviction, Refusal> {
    let document = value.try_into::<document::ClientEviction>().ok();
    document.and_then(|it| ClientEviction::new(&it.policy, it.made_cache)).ok_or_else(|| {
        Kind::BadRequest
            .because("client_eviction must be as GET returns it; to make a cache, set when_full")
    })
}

/// Whether the namespace has no limit, and could evict with one.
fn can_await_limit(policy: &Namespace) -> bool {
    let cache = Namespace { when_full: WhenFull::Evict, sloppy: false, ..policy.clone() };
    policy.max_bytes.is_none() && cache.check_eviction().is_ok()
}

/// Switches a namespace to one slot. It is checked first that the other settings of the request can
/// follow, so that only a concurrent change can prevent them.
async fn give_one_slot(site: &Site, policy: &Namespace, then: &Change) -> Result<(), Refusal> {
    let handle = &site.context.handle;
    site.check_serving(Intent::Write)?;
    handle
        .view(|node| node.check_change(then))
        .map_err(|why| Kind::NamespaceRefused.because(why))?;
    switches::switch(handle, policy).await.map_err(|error| match error {
        NotSwitched::Refused(why) => Kind::NamespaceRefused.because(why),
        NotSwitched::Undecided => Kind::Timeout.because(
            "the members have not decided in time: the namespace may still get one slot; check with GET /v1/namespaces",
        ),
    })
}

/// Converts a JSON body to settings as the configuration has them. A `null` limit means no limit.
async fn settings(site: &Site, name: &str, body: &mut Incoming) -> Result<toml::Table, Refusal> {
    let patience = site.context.settings.body_patience;
    let body = body::read(body, BODY_BYTES_MAX, patience).await;
    let too_large =
        |_| Kind::TooLarge.because(format!("a policy takes less than {BODY_BYTES_MAX} bytes"));
    let body = body.map_err(|refused| refused.or_too_large(too_large))?;
    let bad = |what: String| Kind::BadRequest.because(what);
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(toml::Table::new());
    }
    let mut said: Map<String, Value> = serde_json::from_slice(&body).map_err(|error| {
        bad(format!("a policy is a JSON object, as {{\"n\": 3, \"w\": \"ALL\"}}: {error}"))
    })?;
    if said.remove("name").is_some_and(|other| other != name) {
        return Err(bad(format!("the path names '{name}', and the body another namespace")));
    }
    remove_fixed_settings(&mut said);
    let setting = |(key, value): (String, Value)| {
        let value = if value.is_null() { Value::from(0) } else { value };
        let value = toml::Value::try_from(value).map_err(|error| bad(format!("{key}: {error}")))?;
        Ok((key, value))
    };
    said.into_iter().map(setting).collect()
}

/// The document of a consistent namespace has fixed values for four settings that this mode rejects. They are removed if
/// all are there, so that a client can send the document back, as a restore does.
fn remove_fixed_settings(settings: &mut Map<String, Value>) {
    let fixed = describe(&Namespace::new("0").consistent());
    let values: [(_, Value); 4] = [
        ("r", fixed.r.into()),
        ("w", fixed.w.into()),
        ("conflict", fixed.conflict.into()),
        ("sloppy", fixed.sloppy.into()),
    ];
    let is_consistent = settings.get("mode").is_some_and(|mode| *mode == fixed.mode);
    if is_consistent && values.iter().all(|(name, value)| settings.get(*name) == Some(value)) {
        settings.retain(|name, _| values.iter().all(|(fixed, _)| fixed != name));
    }
}

fn figures(usage: &NamespaceUsage) -> document::NamespaceFigures {
    let Traffic { requests, hits, misses, evictions, rejections } = usage.cluster;
    document::NamespaceFigures {
        keys: usage.keys,
        bytes: usage.bytes,
        requests,
        hits,
        misses,
        evictions,
        rejections,
    }
}

pub(super) fn describe(policy: &Namespace) -> document::Namespace {
    let when_full = if policy.is_cache() { WhenFull::Evict } else { WhenFull::Reject };
    document::Namespace {
        name: policy.name.clone(),
        n: (&policy.n).into(),
        next_n: policy.next_n.as_ref().map(Into::into),
        r: policy.r.to_string(),
        w: policy.w.to_string(),
        conflict: policy.conflict.to_string(),
        slots: policy.slots.to_string(),
        key_by_key: policy.key_by_key,
        pipeline_order: (policy.pipeline_order != NamespaceOrder::Default)
            .then(|| policy.pipeline_order.to_string()),
        mode: policy.mode.to_string(),
        sloppy: policy.sloppy,
        read_leases: policy.read_leases,
        ttl_ms: policy.ttl_ms,
        max_ttl_ms: policy.max_ttl_ms,
        refresh_slack_percent: Some(policy.refresh_slack_percent).filter(|&it| it > 0),
        max_pair_bytes: policy.pair_bytes_max(),
        max_bytes: policy.max_bytes,
        when_full: policy.is_bounded().then(|| when_full.to_string()),
        client_eviction: policy.client_eviction.map(|it| document::ClientEviction {
            policy: it.policy().to_owned(),
            made_cache: it.made_cache,
        }),
    }
}
