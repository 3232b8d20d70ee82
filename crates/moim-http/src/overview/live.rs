//! `/v1/cluster/live`: sends each new overview as a server-sent event.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use hyper::http::request::Parts;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep_until;

use crate::access::Caller;
use crate::events::{self, event};
use crate::problem::Kind;
use crate::query::Query;
use crate::reply::{self, HttpResult};
use crate::site::Site;

/// The most streams of one server.
const STREAMS_MAX: usize = 64;

/// Limits the live streams of a server.
#[derive(Debug)]
pub(crate) struct Streams {
    room: Arc<Semaphore>,
}

impl Default for Streams {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

/// Answers `/v1/cluster/live`.
pub(crate) fn stream(site: &Rc<Site>, caller: &Caller, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let room = Arc::clone(&site.streams.room).try_acquire_owned().map_err(|_none_left| {
        let mut problem = Kind::Overloaded.because(format!(
            "{STREAMS_MAX} live streams are open, which is the limit; use another server, or poll \
             /v1/cluster"
        ));
        problem.retry_after_s = Some(5);
        problem
    })?;
    Ok(events::respond(site, request, room, |sender| {
        let (site, caller, request) = (Rc::clone(site), caller.clone(), request.clone());
        async move { send_overviews(&site, &caller, &request, &sender).await }
    }))
}

/// Sends overviews until the client leaves or is no longer allowed to read them. A slow client
/// skips overviews.
async fn send_overviews(
    site: &Rc<Site>,
    caller: &Caller,
    request: &Parts,
    sender: &mpsc::Sender<Bytes>,
) {
    while let Ok(slot) = sender.reserve().await {
        let next = async {
            caller.check_again(site, request).await?;
            super::latest(site, request).await
        };
        match next.await {
            Ok(overview) => {
                slot.send(event("overview", &overview.json));
                sleep_until(overview.expires).await;
            }
            Err(problem) => return slot.send(event("problem", &reply::text(&problem))),
        }
    }
}
