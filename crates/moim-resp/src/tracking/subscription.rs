//! Keeps the node subscribed while connections need that, and redirects invalidations to connections of other nodes.
//!
//! Redirected invalidations travel in the stream of notices, so the target's node subscribes too. It then notices a loss,
//! and tells the target to drop everything.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_protocol::tracking::{Notice, Redirection, TrackingRequest};
use tokio::sync::oneshot;

use super::delivery::Invalidation;
use crate::client_ids;
use crate::connection::Connection;
use crate::encode::Reply;
use crate::redis_server::RedisServer;

#[derive(Debug, Default)]
pub(super) struct Subscription {
    leases: Cell<usize>,
    last_request: Cell<u64>,
    requests: RefCell<SlabMap<u64, oneshot::Sender<bool>>>,
    /// The connections to which clients of other nodes redirect, with a lease for each such client.
    targets: RefCell<SlabMap<u64, Vec<Lease>>>,
}

impl Subscription {
    pub(super) fn answer(&self, request: u64, is_granted: bool) {
        if let Some(sender) = self.requests.borrow_mut().remove(&request) {
            // The client may have disconnected.
            sender.send(is_granted).unwrap_or_default();
        }
    }
}

/// Keeps the node subscribed until it is dropped.
pub(super) struct Lease(Rc<RedisServer>);

impl Lease {
    pub(super) async fn take(server: &Rc<RedisServer>) -> Self {
        server.tracking.subscription.leases.update(|count| count + 1);
        let lease = Self(Rc::clone(server));
        // A timeout is harmless, because a stream that begins later makes the client drop its cache.
        server.ask_about_tracking(TrackingRequest::Subscribe).await;
        lease
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let leases = &self.0.tracking.subscription.leases;
        if leases.replace(leases.get() - 1) == 1 {
            self.0.node.submit_to_tracking(TrackingRequest::Unsubscribe);
        }
    }
}

impl std::fmt::Debug for Lease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lease")
    }
}

/// A connection of another node that receives a client's invalidations.
#[derive(Debug)]
pub(super) struct Target {
    server: Rc<RedisServer>,
    node: NodeId,
    id: u64,
}

impl Target {
    /// Finds the connection with this id, and waits until its node is subscribed.
    pub(super) async fn attach(server: &Rc<RedisServer>, id: u64) -> Result<Self, Reply> {
        for node in server.node.reachable().into_iter().filter(|&it| client_ids::is_of_node(id, it))
        {
            let attach = |request| {
                TrackingRequest::Redirection(node, Redirection::Attach { request, target: id })
            };
            match server.ask_about_tracking(attach).await {
                Some(true) => return Ok(Self { server: Rc::clone(server), node, id }),
                Some(false) => {}
                None => {
                    return Err(Reply::error(format!(
                        "TRYAGAIN node {node}, which serves client {id}, did not answer"
                    )));
                }
            }
        }
        Err(Reply::error("ERR The client ID you want redirect to does not exist"))
    }

    pub(super) fn is_reachable(&self) -> bool {
        self.server.node.handle().view(|node| node.is_connected_to(self.node))
    }

    pub(super) fn forward(&self, invalidations: Vec<Invalidation>) {
        let notices = invalidations.into_iter().map(|key| Notice::Redirected(self.id, key));
        self.server.node.submit_to_tracking(TrackingRequest::Forward(self.node, notices.collect()));
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.server.send_redirection(self.node, Redirection::Detach(self.id));
    }
}

impl RedisServer {
    fn send_redirection(&self, to: NodeId, message: Redirection) {
        self.node.submit_to_tracking(TrackingRequest::Redirection(to, message));
    }

    /// Submits a request with a new id. Returns whether it was granted, or `None` after a timeout.
    async fn ask_about_tracking(
        &self,
        request: impl FnOnce(u64) -> TrackingRequest,
    ) -> Option<bool> {
        let Subscription { last_request, requests, .. } = &self.tracking.subscription;
        let (sender, receiver) = oneshot::channel();
        last_request.update(|id| id + 1);
        requests.borrow_mut().retain(|_, sender| !sender.is_closed());
        requests.borrow_mut().insert(last_request.get(), sender);
        self.node.submit_to_tracking(request(last_request.get()));
        let timeout = Duration::from_millis(self.settings.long_timeout_ms.into());
        tokio::time::timeout(timeout, receiver).await.ok()?.ok()
    }

    /// Tells the tracking clients of all nodes to drop everything.
    pub(crate) fn drop_client_caches(&self) {
        self.node.submit_to_tracking(TrackingRequest::DropCaches);
    }

    pub(super) fn on_redirection(&self, from: NodeId, message: Redirection) {
        let subscription = &self.tracking.subscription;
        match message {
            Redirection::Attach { request, target } => match self.connection(target) {
                Some(connection) => {
                    drop(tokio::task::spawn_local(connection.become_target(from, request)));
                }
                None => self.send_redirection(from, Redirection::NotFound(request)),
            },
            Redirection::Attached(request) => subscription.answer(request, true),
            Redirection::NotFound(request) => subscription.answer(request, false),
            Redirection::Detach(target) => {
                let mut targets = subscription.targets.borrow_mut();
                if targets.get_mut(&target).is_some_and(|it| it.pop().is_some() && it.is_empty()) {
                    targets.remove(&target);
                }
            }
            Redirection::Closed(target) => self.each(|connection| {
                if let Some(tracker) = &mut *connection.tracker.borrow_mut()
                    && tracker.remote_target.take_if(|it| it.id == target).is_some()
                {
                    tracker.is_redirect_broken = true;
                    connection.send_broken_redirect(target);
                }
            }),
        }
    }

    /// Tells the targets of other nodes' clients to drop everything.
    pub(super) fn invalidate_targets(&self) {
        for connection in
            self.tracking.subscription.targets.borrow().keys().filter_map(|&id| self.connection(id))
        {
            connection.send_invalidations(vec![None]);
        }
    }
}

impl Connection {
    async fn become_target(self: Rc<Self>, asker: NodeId, request: u64) {
        let (server, lease) = (&self.server, Lease::take(&self.server).await);
        if server.connection(self.id).is_none() {
            return server.send_redirection(asker, Redirection::NotFound(request));
        }
        server.tracking.subscription.targets.borrow_mut().entry(self.id).or_default().push(lease);
        server.send_redirection(asker, Redirection::Attached(request));
    }

    /// Frees the tracking state of a connection that has closed.
    pub(crate) fn leave_tracking(&self) {
        self.stop_tracking();
        if self.server.tracking.subscription.targets.borrow_mut().remove(&self.id).is_some() {
            for peer in self.server.node.peers() {
                self.server.send_redirection(peer.info.member.node, Redirection::Closed(self.id));
            }
        }
    }
}
