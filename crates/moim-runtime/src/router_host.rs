//! Lends the node, the clocks, Lua and the runtime to the router.

use std::cell::Ref;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::{Keys, Reply};
use moim_core::object::Draft;
use moim_protocol::api::Found;
use moim_protocol::consistent::Token;
use moim_protocol::lease::LocalRead;
use moim_protocol::pubsub::ChannelRequest;
use moim_protocol::{Input, NodeApi, Now, Request};
use moim_router::{Callback, Host, LocalFuture};

use crate::buffer_pool;
use crate::handle::NodeHandle;
use crate::net::liveness;

impl Host for NodeHandle {
    fn submit(&self, request: Request, reply: Callback) {
        Self::submit(self, request, reply);
    }

    fn submit_after(&self, request: Request, after: Token, reply: Callback) {
        Self::submit_after(self, request, after, reply);
    }

    fn submit_silently(&self, request: Request, reply: Callback) {
        Self::submit_silently(self, request, reply);
    }

    fn submit_to_channels(&self, request: ChannelRequest) {
        self.input(Input::Channels(Box::new(request)));
    }

    fn reply_token(&self) -> Option<Token> {
        Self::reply_token(self)
    }

    fn borrow_node(&self) -> Ref<'_, dyn NodeApi> {
        Ref::map(self.shared().node.borrow(), |node| &**node)
    }

    fn now(&self) -> Now {
        Self::now(self)
    }

    fn uptime(&self) -> Duration {
        self.shared().clock.uptime()
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn yield_now(&self) -> LocalFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }

    fn spawn(&self, task: LocalFuture<'static, ()>) {
        tokio::task::spawn_local(task);
    }

    fn spawn_for_client(&self, task: LocalFuture<'static, ()>) {
        tokio::task::spawn_local(liveness::for_current_client(task));
    }

    fn compile(&self, script: &[u8]) -> Result<(), Reply> {
        self.scripts().check(script)
    }

    fn run_code(&self, code: &Code, keys: &mut Keys) -> ProgramResult {
        code.run(keys, &mut self.scripts())
    }

    fn count_shared_reads(&self, namespace: moim_core::NamespaceId, key: &[u8], reads: usize) {
        self.shared().node.borrow_mut().count_shared_reads(namespace, key, reads);
    }

    fn read_locally(&self, read: LocalRead, key: &[u8]) -> Option<Found> {
        Self::read_locally(self, read, key)
    }

    fn read_all_locally(
        &self,
        read: LocalRead,
        keys: &mut dyn Iterator<Item = &[u8]>,
    ) -> Option<Vec<Found>> {
        let shared = self.shared();
        let mut all = shared.node.borrow_mut().read_all_locally(read, keys, shared.clock.now())?;
        for found in &mut all {
            self.finish_local_read(found);
        }
        Some(all)
    }

    fn copy_key(&self, key: &[u8]) -> Bytes {
        buffer_pool::key(key)
    }

    fn draft(&self, value: &[u8]) -> Draft {
        buffer_pool::draft(value)
    }
}
