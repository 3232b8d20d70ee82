//! Takes, renews and ends the cuts that backups and exports read.

use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Failure, Intent};
use moim_protocol::cut::PIN_MS;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::objects::{Objects, Query as Asked};
use moim_protocol::{Outcome, Request};

use super::Scope;
use super::pages::missing_nodes;
use crate::access::{Caller, check_command};
use crate::document::Cut;
use crate::operation::unexpected;
use crate::problem::{Kind, Refusal};
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// Answers the requests to `/v1/cuts`.
pub(super) async fn answer(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    caller.check(site, "a cut", |it| check_command(it, "scan"))?;
    if site.context.handle.view(|node| node.feature_level() < FeatureLevel::SEVEN) {
        let why = "a view of one moment needs feature level 7; run `moim upgrade finish`";
        return Err(Kind::NotServed.because(why));
    }
    if let [id] = path {
        Query::parse(request.uri.query(), &[])?;
        let lasts_ms = if request.method == Method::PUT { PIN_MS } else { 0 };
        ask(site, NamespaceId(0), Asked::Keep(lasts_ms), Some(parse(id)?)).await?;
        return Ok(reply::empty(StatusCode::NO_CONTENT));
    }
    let query = Query::parse(request.uri.query(), &["namespace"])?;
    let only = query.text("namespace")?.map(|it| Scope::named(site, caller, it)).transpose()?;
    if only.is_none() {
        // A cut delays the requests of each namespace in it.
        let names: Vec<String> = site
            .context
            .handle
            .view(|node| node.namespaces().all().map(|it| it.name.clone()).collect());
        names.iter().try_for_each(|name| Scope::named(site, caller, name).map(drop))?;
    }
    let asked = Asked::Cut { is_whole: only.is_none() };
    Ok(reply::json(&ask(site, only.map_or(NamespaceId(0), |it| it.id), asked, None).await?))
}

/// Parses the id of a cut.
pub(super) fn parse(id: &str) -> Result<u64, Refusal> {
    let why =
        "the id of a cut has 16 hexadecimal digits; take it from the response to POST /v1/cuts";
    u64::from_str_radix(id, 16).map_err(|_invalid| Kind::BadRequest.because(why))
}

async fn ask(
    site: &Site,
    namespace: NamespaceId,
    query: Asked,
    cut: Option<u64>,
) -> Result<Cut, Refusal> {
    let action = Action::Objects { query, cut, allow_incomplete: false };
    let request = Request { namespace, key: "".into(), action, r: None, w: None, timeout_ms: None };
    match site.context.handle.transfer(request).await {
        Outcome::Objects(objects) if let Objects::Cut { id, wall_ms } = *objects => {
            Ok(Cut { id: format!("{id:016x}"), time_ms: wall_ms })
        }
        Outcome::Failed(failure) => {
            let mut problem = site.refuse(&failure, Intent::Read);
            if let Failure::Unavailable { .. } = failure {
                problem.detail = format!(
                    "the cluster has not come to rest for a view of one moment ({}). Other backups may be running, or a \
                     fault holds up transactions; see `moim doctor`",
                    missing_nodes(&problem)
                );
            }
            Err(problem)
        }
        _ => Err(unexpected()),
    }
}
