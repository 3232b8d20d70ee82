//! Requests reports from other servers over the links, and passes their requests to the HTTP server.
//!
//! The other end of a link has proven the cluster's secret, so a request needs no client's
//! credentials. The node never sees these frames.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use moim_core::NodeId;
use moim_protocol::wire::report::{self, Frame, Role};
use moim_router::LocalFuture;
use tokio::sync::{mpsc, oneshot};

use super::Links;

/// The limit on requests of other servers that wait for the HTTP server.
const QUEUED_MAX: usize = 256;

/// The requests in both directions.
#[derive(Debug, Default)]
pub(super) struct Reports {
    next_id: u64,
    /// This server's requests, by the peer and the request's number.
    waiting: BTreeMap<(NodeId, u64), oneshot::Sender<Frame>>,
    incoming: Option<mpsc::Sender<ReportRequest>>,
}

/// Another server's request.
#[derive(Debug)]
pub struct ReportRequest {
    peer: NodeId,
    id: u64,
    /// The HTTP path of the wanted report.
    pub path: String,
}

impl Links {
    /// Whether a link to the peer stands.
    pub fn has_link_to(&self, peer: NodeId) -> bool {
        self.peers.borrow().get(&peer).is_some_and(|link| link.stands())
    }

    /// Requests the report at an HTTP path from the server of a peer.
    pub fn request_report(
        &self,
        peer: NodeId,
        path: String,
        timeout: Duration,
    ) -> LocalFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            let id = {
                let mut reports = self.reports.borrow_mut();
                reports.waiting.retain(|_, sender| !sender.is_closed());
                reports.next_id += 1;
                let id = reports.next_id;
                reports.waiting.insert((peer, id), sender);
                id
            };
            self.send_report(peer, &Frame { id, role: Role::Request, content: path.into() })?;
            match tokio::time::timeout(timeout, receiver).await {
                Ok(Ok(Frame { role: Role::Response, content, .. })) => Ok(content),
                Ok(Ok(error)) => Err(String::from_utf8_lossy(&error.content).into_owned()),
                Ok(Err(_)) | Err(_) => Err("the request timed out".to_owned()),
            }
        })
    }

    /// Returns the requests of other servers. Each must be passed to [`Self::respond`].
    pub fn report_requests(&self) -> mpsc::Receiver<ReportRequest> {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        self.reports.borrow_mut().incoming = Some(sender);
        receiver
    }

    /// Sends the response to a request, or the reason why there is none.
    pub fn respond(&self, request: &ReportRequest, response: Result<Bytes, String>) {
        let (role, content) = match response {
            Ok(json) if json.len() <= report::BYTES_MAX => (Role::Response, json),
            Ok(_) => {
                (Role::Error, format!("its report exceeds {} bytes", report::BYTES_MAX).into())
            }
            Err(why) => (Role::Error, why.into()),
        };
        // Without a link, the request times out on the other server.
        drop(self.send_report(request.peer, &Frame { id: request.id, role, content }));
    }

    /// Handles a frame that a peer has sent.
    pub(super) fn on_report(&self, peer: NodeId, frame: Frame) {
        if frame.role != Role::Request {
            let waiting = self.reports.borrow_mut().waiting.remove(&(peer, frame.id));
            // The request may have timed out.
            return drop(waiting.map(|sender| sender.send(frame)));
        }
        let path = String::from_utf8_lossy(&frame.content).into_owned();
        let request = ReportRequest { peer, id: frame.id, path };
        let incoming = self.reports.borrow().incoming.clone();
        match incoming.as_ref().map(mpsc::Sender::try_reserve) {
            Some(Ok(place)) => place.send(request),
            _ => self.respond(&request, Err("it is starting, stopping or overloaded".to_owned())),
        }
    }

    fn send_report(&self, peer: NodeId, frame: &Frame) -> Result<(), String> {
        let link = self.peers.borrow().get(&peer).cloned();
        let link = link.filter(|link| link.stands());
        let link = link.ok_or("its peer connection was closed")?;
        let sent = link.push_report(frame).and_then(|_is_first| link.flush());
        sent.map(|bytes| self.count_sent(bytes)).inspect_err(|why| self.close(&link, why))
    }
}
