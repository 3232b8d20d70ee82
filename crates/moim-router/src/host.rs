//! [`Host`]: the services that the server or the simulator provides for the router of one node.

use std::cell::Ref;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Keys, Reply};
use moim_core::NamespaceId;
use moim_core::object::Draft;
use moim_protocol::api::{Failure, Found};
use moim_protocol::consistent::Token;
use moim_protocol::lease::LocalRead;
use moim_protocol::membership::ClusterRecord;
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::{NodeApi, Now, Outcome, Request};

/// Receives the outcome of a request. The host calls it between two turns, and never within the call that submits it.
pub type Callback = Box<dyn FnOnce(Outcome)>;

/// A future that stays on the node's thread.
///
/// An `async fn` is compiled again by each crate and codegen unit that polls it. A large function that
/// other crates call returns this type instead, unless it runs for each request.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A node, its clocks and an executor.
pub trait Host {
    /// Passes a request to the node's next turn.
    fn submit(&self, request: Request, reply: Callback);

    /// Like [`Self::submit`]. If the request only reads, any owner that has reached the token may answer it.
    fn submit_after(&self, request: Request, after: Token, reply: Callback);

    /// Like [`Self::submit`], but the request causes no keyspace notifications.
    fn submit_silently(&self, request: Request, reply: Callback);

    /// Passes a request of pub/sub to the node's next turn.
    fn submit_to_channels(&self, request: ChannelRequest);

    /// The token of the request whose callback is running, if it has one.
    fn reply_token(&self) -> Option<Token>;

    /// The node between two turns.
    fn borrow_node(&self) -> Ref<'_, dyn NodeApi>;

    /// Reads the node's clocks.
    fn now(&self) -> Now;

    /// Reads the monotonic clock that [`Self::sleep`] uses.
    fn uptime(&self) -> Duration;

    /// Waits for at least this long.
    fn sleep(&self, duration: Duration) -> LocalFuture<'static, ()>;

    /// Lets the other tasks and the node run.
    fn yield_now(&self) -> LocalFuture<'static, ()>;

    /// Runs a task until it ends or the node stops.
    fn spawn(&self, task: LocalFuture<'static, ()>);

    /// Like [`Self::spawn`], for a task that continues a client's commands. Its requests fail if that client leaves
    /// during a stall of the server.
    fn spawn_for_client(&self, task: LocalFuture<'static, ()>) {
        self.spawn(task);
    }

    /// Checks that a script compiles.
    fn compile(&self, script: &[u8]) -> Result<(), Reply>;

    /// Calls [`Code::run`] with the node's script engine.
    fn run_code(&self, code: &Code, keys: &mut Keys) -> ProgramResult;

    /// Calls [`NodeApi::count_shared_reads`].
    fn count_shared_reads(&self, _namespace: NamespaceId, _key: &[u8], _reads: usize) {}

    /// Calls [`NodeApi::read_locally`]. Without this, every read is a request.
    fn read_locally(&self, _read: LocalRead, _key: &[u8]) -> Option<Found> {
        None
    }

    /// Calls [`NodeApi::read_all_locally`].
    fn read_all_locally(
        &self,
        _read: LocalRead,
        _keys: &mut dyn Iterator<Item = &[u8]>,
    ) -> Option<Vec<Found>> {
        None
    }

    /// Copies a key for a request. The server uses a pool.
    fn copy_key(&self, key: &[u8]) -> Bytes {
        Bytes::copy_from_slice(key)
    }

    /// Copies a value for a request. The server uses a pool.
    fn draft(&self, value: &[u8]) -> Draft {
        Draft::new(value)
    }

    /// The cluster record, once the node has one.
    fn borrow_record(&self) -> Option<Ref<'_, ClusterRecord>> {
        Ref::filter_map(self.borrow_node(), NodeApi::record).ok()
    }

    /// Whether the node serves.
    fn readiness(&self) -> Result<(), Failure> {
        self.borrow_node().readiness()
    }

    /// Whether the node coordinates requests. It may do so before it has all of its data.
    fn admission(&self) -> Result<(), Failure> {
        self.borrow_node().admission()
    }
}
