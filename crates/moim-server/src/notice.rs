//! The notice period: a server announces its stop, and keeps serving while its clients move away.
//!
//! Every node announces the stop and reports its clients. The first node ends the period for all.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_protocol::{Input, NodeApi};
use moim_resp::RedisServer;
use moim_runtime::handle::NodeHandle;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often the nodes check for clients.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A server has no clients after this time without a connection or a request.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The polls in a row that must find no clients. After a stall, the first sees outdated reports.
const QUIET_POLLS: u32 = 3;

/// The state of a server's notice period. All its nodes share it.
#[derive(Clone, Debug, Default)]
pub struct StopNotice(Arc<watch::Sender<State>>);

#[derive(Clone, Copy, Debug, Default)]
struct State {
    has_begun: bool,
    is_over: bool,
    /// The number of nodes that have checked for clients.
    reports: usize,
    expects_clients_until: Option<Instant>,
}

impl StopNotice {
    /// Assumes that the server has clients for this long, even if none is connected.
    pub fn expect_clients(&self, time: Duration) {
        let until = Some(Instant::now() + time);
        self.0.send_modify(|it| it.expects_clients_until = it.expects_clients_until.max(until));
    }

    /// Ends the period now, or skips it if it has not begun.
    pub(super) fn end(&self) {
        self.0.send_modify(|state| state.is_over = true);
    }

    /// Does one node's part, once the period has begun. It runs until the node ends.
    pub(super) async fn follow(self, handle: NodeHandle, server: Rc<RedisServer>) {
        // This cannot fail, because `self` holds the sender.
        drop(self.0.subscribe().wait_for(|state| state.has_begun).await);
        handle.input(Input::ClosedToClients);
        tokio::join!(server.announce_stop(), self.report_clients(&handle, &server));
    }

    async fn report_clients(&self, handle: &NodeHandle, server: &RedisServer) {
        // A load balancer may send clients that connect for one request only.
        if server.connections() > 0 || handle.shared().readiness.is_asked() {
            self.expect_clients(QUIET_TIME);
        }
        self.0.send_modify(|state| state.reports += 1);
        loop {
            let requests = handle.client_requests();
            sleep(POLL_INTERVAL).await;
            if server.connections() > 0 || handle.client_requests() != requests {
                self.expect_clients(QUIET_TIME);
            }
        }
    }

    /// Runs the period of a server with this many nodes. Returns the time for which it has
    /// announced its stop without seeing a client.
    pub(super) async fn run(
        &self,
        limit: Duration,
        nodes: usize,
        handle: &NodeHandle,
        server: &RedisServer,
    ) -> Duration {
        let began = Instant::now();
        let mut quiet_polls = 0;
        while began.elapsed() < limit && can_serve(handle) && server.has_successor() {
            let state = *self.0.borrow();
            if state.is_over {
                break;
            }
            if !state.has_begun {
                self.0.send_modify(|state| state.has_begun = true);
            }
            let is_quiet =
                state.reports >= nodes && state.expects_clients_until < Some(Instant::now());
            quiet_polls = if is_quiet { quiet_polls + 1 } else { 0 };
            if quiet_polls == QUIET_POLLS {
                return began.elapsed().min(QUIET_TIME);
            }
            sleep(POLL_INTERVAL).await;
        }
        Duration::ZERO
    }
}

/// The clients of a node that cannot serve gain nothing from a wait.
fn can_serve(handle: &NodeHandle) -> bool {
    handle.view(NodeApi::admission).is_ok() && handle.shared().disk_hang.borrow().is_none()
}
