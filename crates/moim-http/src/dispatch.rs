//! Answers a request: checks access, finds the route, calls its handler and adds common headers.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode, header};
use moim_commands::acl::Permissions;
use moim_runtime::clock;
use moim_runtime::links::Cut;

use super::access::{AdminRequest, Caller};
use super::guard::{self, Gate};
use super::problem::{Kind, Refusal, respond, status_of};
use super::query::Query;
use super::reply::{self, HttpReply, HttpResult};
use super::routes::{self, Page, Route};
use super::site::Site;
use super::{
    batch, body, cluster, dashboard, health, history, hot, keys, lock, namespaces, neighbours,
    overview, readiness, recovery, repair, ring, ring_change, upgrade, usage, users, value, watch,
};

/// Answers one request of the client at `from`.
pub(super) async fn answer(site: &Rc<Site>, from: IpAddr, request: Request<Incoming>) -> HttpReply {
    let began = Instant::now();
    let (parts, body) = request.into_parts();
    let reply = reply_to(site, from, &parts, body).await;
    site.traffic.durations.observe(began.elapsed());
    count(site, reply.status());
    reply
}

fn count(site: &Site, status: StatusCode) {
    let class = usize::from(status.as_u16() / 100);
    if let Some(counter) = class.checked_sub(1).and_then(|at| site.traffic.replies.get(at)) {
        counter.set(counter.get() + 1);
    }
}

async fn reply_to(site: &Rc<Site>, from: IpAddr, parts: &Parts, mut body: Incoming) -> HttpReply {
    let answer = if parts.method == Method::OPTIONS {
        options(site, parts.uri.path()).await
    } else {
        match admitted(site, from, parts).await {
            Ok((caller, route, path)) => {
                authorized(site, &caller, route, parts, &path, &mut body).await
            }
            Err(refusal) => Err(refusal),
        }
    };
    let mut reply = answer.unwrap_or_else(|refusal| {
        let mut reply = respond(&refusal);
        // RFC 9110 requires a 405 response to list the allowed methods.
        if let (StatusCode::METHOD_NOT_ALLOWED, Some((route, _))) =
            (reply.status(), routes::find(parts.uri.path()))
        {
            reply::set(&mut reply, header::ALLOW, route.allow());
        }
        reply
    });
    let is_refused = reply.status().is_client_error() || reply.status().is_server_error();
    let is_unread = is_refused && !body::discard(parts, &mut body).await;
    if is_unread || site.context.handle.shared().leaving.get() {
        // Tell the client, so that it does not reuse a closed connection.
        reply::set(&mut reply, header::CONNECTION, "close");
    }
    reply
}

/// Lists a path's methods. Load balancers send this as a health check without a password, and
/// HAProxy uses `/` by default. At `/` and `/readyz`, the status therefore depends on readiness.
async fn options(site: &Rc<Site>, path: &str) -> HttpResult {
    // `*` is the server as a whole (RFC 9110, 9.3.7).
    let found = routes::find(if path == "*" { "/" } else { path });
    let (route, _) =
        found.filter(|(route, _)| exists(site, route.page)).ok_or_else(no_such_path)?;
    if matches!(route.page, Page::Dashboard | Page::Ready) {
        readiness::ready(site).await?;
    }
    let mut reply = reply::empty(StatusCode::NO_CONTENT);
    reply::set(&mut reply, header::ALLOW, route.allow());
    Ok(reply)
}

/// Checks that a request is allowed, and returns its caller and route.
async fn admitted<'a>(
    site: &Site,
    from: IpAddr,
    parts: &'a Parts,
) -> Result<(Caller, &'static Route, Vec<&'a str>), Refusal> {
    let found = routes::find(parts.uri.path());
    let open =
        matches!(&found, Some((route, _)) if matches!(route.page, Page::Health | Page::Ready));
    let caller = if open { Caller::anonymous(from) } else { guarded(site, from, parts).await? };
    let (route, path) =
        found.filter(|(route, _)| exists(site, route.page)).ok_or_else(no_such_path)?;
    if route.methods.contains(&parts.method) {
        return Ok((caller, route, path));
    }
    Err(Kind::MethodNotAllowed.because(format!("{} allows {}", route.template, route.allow())))
}

async fn guarded(site: &Site, from: IpAddr, parts: &Parts) -> Result<Caller, Refusal> {
    let caller = Caller::log_in(site, &parts.headers, from).await?;
    let members =
        if guard::is_browser(&parts.headers) { site.http_addresses() } else { Vec::new() };
    let (has_password, hosts) = (!caller.user.is_open(), &site.context.settings.hosts);
    Gate { has_password, hosts, members: &members }.check(parts)?;
    Ok(caller)
}

/// Calls the route's handler if the user may use the route, and logs an administrative request.
async fn authorized(
    site: &Rc<Site>,
    caller: &Caller,
    route: &Route,
    request: &Parts,
    path: &[&str],
    body: &mut Incoming,
) -> HttpResult {
    super::presence::check_not_abandoned()?;
    caller.check_route(site, route, &request.method)?;
    let admin_request = AdminRequest::of(site, caller, route.page, request);
    let result = handle(site, caller, route, request, path, body).await;
    if let Some(admin_request) = admin_request {
        admin_request.answered(result.as_ref().map_or_else(|it| status_of(it), HttpReply::status));
    }
    result
}

/// Whether this server has the page. The pages for experiments exist only if experiments are enabled.
fn exists(site: &Site, page: Page) -> bool {
    !matches!(page, Page::Cut | Page::Heal | Page::SlowDisk | Page::Clock)
        || site.context.experiments.is_some()
}

fn no_such_path() -> Refusal {
    Kind::NoSuchPath.because("GET /openapi.json describes all paths")
}

async fn handle(
    site: &Rc<Site>,
    caller: &Caller,
    route: &Route,
    request: &Parts,
    path: &[&str],
    body: &mut Incoming,
) -> HttpResult {
    match route.page {
        Page::Value => value::answer(site, caller, request, path, body).await,
        Page::Lock => lock::answer(site, caller, request, path).await,
        Page::Watch => watch::answer(site, caller, request, path).await,
        Page::Keys => keys::answer(site, caller, request, path).await,
        Page::Batch => batch::answer(site, caller, request, body).await,
        Page::Objects
        | Page::Fingerprint
        | Page::Cuts
        | Page::Restore
        | Page::BackupSource
        | Page::SavedUsers
        | Page::SavedEvents
        | Page::LastBackup => {
            super::objects::answer(site, caller, (route.page, request, path), body).await
        }
        Page::Namespaces => namespaces::all(site, request),
        Page::Namespace => namespaces::one(site, caller, request, path, body).await,
        Page::Functions => super::functions::answer(site, request, body).await,
        Page::Users => users::all(site, request),
        Page::User => users::one(site, caller, (request, path), body).await,
        Page::Status | Page::Nodes | Page::Tasks | Page::Repair => {
            view_anywhere(site, caller, route.page, request).await
        }
        Page::Scrub => super::scrub::start(site, request).await,
        Page::History => history::answer(site, request).await,
        Page::Overview => overview::show(site, request).await,
        Page::ClusterHistory => overview::show_history(site, request).await,
        Page::Live => overview::stream(site, caller, request),
        Page::SlowLog => overview::show_slow_log(site, caller, request).await,
        Page::Usage => usage::show(site, caller, request, path).await,
        Page::Hot => hot::show(site, caller, request).await,
        Page::Ring => ring::table(site, request),
        Page::KeyOwners => ring::key_owners(site, caller, request, path).await,
        Page::Leave | Page::Remove | Page::Weight => {
            ring_change::ask(site, route.page, (request, path), body).await
        }
        Page::RingChange => ring_change::show(site, request),
        Page::CancelChange => super::change_cancel::cancel(site, request).await,
        Page::RingPlan => ring_change::plan_join(site, request).await,
        Page::Recover => recovery::recover(site, request).await,
        Page::Upgrade => upgrade::show(site, request),
        Page::FinishUpgrade => upgrade::finish(site, request).await,
        Page::Cut => cut(site, request, Cut::All).await,
        Page::Heal => cut(site, request, Cut::None).await,
        Page::SlowDisk => slow_disk(site, request).await,
        Page::Clock => shift_clock(request),
        Page::Metrics => health::stats(site, request).await,
        Page::Health => readiness::alive(site).await,
        Page::Ready => readiness::ready(site).await,
        Page::OpenApi => Ok(dashboard::openapi()),
        Page::Dashboard => Ok(dashboard::page()),
        Page::DashboardStyle => dashboard::file("dashboard.css"),
        Page::DashboardScript => dashboard::file("dashboard.js"),
        Page::DashboardFile => dashboard::file(&path.concat()),
    }
}

/// Returns a view of this node, or of the named node of this server.
async fn view_anywhere(
    site: &Rc<Site>,
    caller: &Caller,
    page: Page,
    request: &Parts,
) -> HttpResult {
    let rules = Arc::clone(&caller.user.permissions);
    let Some((number, request)) = neighbours::addressee(site, request)? else {
        return view(site, &rules, page, request).await;
    };
    let asked = neighbours::at(site, number, move |site| async move {
        view(&site, &rules, page, &request).await
    });
    asked.await.unwrap_or_else(|| Err(neighbours::silent(number)))
}

async fn view(site: &Rc<Site>, rules: &Permissions, page: Page, request: &Parts) -> HttpResult {
    match page {
        Page::Status => cluster::status(site, rules, request).await,
        Page::Nodes => cluster::nodes(site, request),
        Page::Tasks => cluster::tasks(site, rules, request),
        Page::Repair => repair::answer(site, request).await,
        _ => Err(no_such_path()),
    }
}

/// Cuts or restores this server's links: all of them, those to other data centres, or those to one peer.
async fn cut(site: &Rc<Site>, request: &Parts, away: Cut) -> HttpResult {
    assert_eq!(request.method, Method::POST, "the table of routes takes nothing else");
    let known: &[&str] = if away == Cut::None { &["peer"] } else { &["far", "peer"] };
    let query = Query::parse(request.uri.query(), known)?;
    let away = match (query.flag("far")?, query.text("peer")?) {
        (true, Some(_)) => return Err(Kind::BadRequest.because("give far or peer, not both")),
        (true, None) => Cut::Far,
        (false, Some(id)) => {
            Cut::Peer { node: cluster::member_named(site, id)?, is_cut: away != Cut::None }
        }
        (false, None) => away,
    };
    let cut = neighbours::everywhere(site, move |site| async move {
        let hooks = site.context.experiments.as_ref().ok_or_else(no_such_path)?;
        (hooks.cut)(away);
        Ok::<(), Refusal>(())
    });
    cut.await.into_iter().flatten().collect::<Result<Vec<()>, _>>()?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Makes this server's clock run ahead of the machine's or behind it. Without parameters, it
/// restores the machine's time.
fn shift_clock(request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["ahead", "behind"])?;
    let by_ms = |name| match query.delay_ms(name)? {
        ms @ 0..=clock::SHIFT_MS_MAX => Ok(ms.cast_signed()),
        _ => Err(Kind::BadRequest.because(format!("{name} must be at most 365d"))),
    };
    clock::shift(by_ms("ahead")? - by_ms("behind")?);
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Sets or clears the injected disk latency on all nodes of this server.
async fn slow_disk(site: &Rc<Site>, request: &Parts) -> HttpResult {
    let query = Query::parse(request.uri.query(), &["read", "commit"])?;
    let (read_ms, commit_ms) = (query.delay_ms("read")?, query.delay_ms("commit")?);
    let slowed = neighbours::everywhere(site, move |site| async move {
        let hooks = site.context.experiments.as_ref().ok_or_else(no_such_path)?;
        (hooks.slow_disk)(read_ms, commit_ms);
        Ok::<(), Refusal>(())
    });
    slowed.await.into_iter().flatten().collect::<Result<Vec<()>, _>>()?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}
