//! `POST /v1/scrub`: starts a scrub on each node of this server. `/v1/status` shows the progress.

use std::rc::Rc;

use hyper::StatusCode;
use hyper::http::request::Parts;

use super::neighbours;
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;

pub(super) async fn start(site: &Rc<Site>, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let shards = neighbours::everywhere(site, |site| async move {
        if let Some(scrub) = &mut *site.context.handle.shared().scrub.borrow_mut()
            && !scrub.running
        {
            (scrub.running, scrub.read_bytes) = (true, 0);
        }
    });
    match shards.await.iter().position(Option::is_none) {
        Some(number) => Err(neighbours::silent(number)),
        None => Ok(reply::empty(StatusCode::ACCEPTED)),
    }
}
