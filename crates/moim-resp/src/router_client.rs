//! Gives the router access to a connection's replies, user, cache and statistics, and to the server's commands.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use moim_commands::acl::{Denial, Permissions};
use moim_commands::program::{
    Answers, Channel, Need, ScriptOptions, ScriptReport, SubscriberCounts,
};
use moim_commands::{Arguments, OwnedArguments, Reply};
use moim_core::NamespaceId;
use moim_core::ring::Partition;
use moim_protocol::pubsub::Publication;
use moim_protocol::tracking::Caller;
use moim_router::answer::mismatch;
use moim_router::blocking::Blocked;
use moim_router::keyspace::Walk;
use moim_router::{Client, CommandNumber, Fill, LocalFuture, Route, Routing};

use super::buffers::Shortage;
use super::command::{
    Call, Command, access, cluster, flush, function, replacement, script_needs, table,
};
use super::connection::{Closing, Connection};
use super::settings::Port;

impl Client for Connection {
    fn routing(&self) -> &Routing {
        &self.routing
    }

    fn fill(&self, number: CommandNumber, reply: Reply) {
        Self::fill(self, number, reply);
    }

    fn wake(&self) {
        Self::wake(self);
    }

    fn is_closing(&self) -> bool {
        self.closing() != Closing::Open
    }

    fn has_left(&self) -> bool {
        self.has_input_ended.get() || self.is_closing()
    }

    fn reply_room_bytes(&self, commands: usize) -> usize {
        self.server.reply_room_bytes(commands)
    }

    fn reclaim_reply_room(&self) {
        self.server.reclaim(Shortage::Replies, Instant::now());
    }

    fn find(&self, arguments: Arguments<'_>) -> Result<&'static Command, Reply> {
        table::find(arguments).map(|(_, command)| command)
    }

    fn run(self: Rc<Self>, command: &'static Command, arguments: Arguments<'_>) -> Route {
        Call { command, arguments, connection: &self }.run()
    }

    fn publish(&self, publication: Publication, reply: Box<dyn FnOnce(Reply)>) {
        self.server.publish(publication, reply);
    }

    fn count_subscribers(
        &self,
        channels: Vec<Channel>,
    ) -> LocalFuture<'_, Option<SubscriberCounts>> {
        Box::pin(script_needs::count_subscribers(&self.server, channels))
    }

    fn note_flushed(&self, namespace: NamespaceId) {
        access::note_flush(self, namespace);
        self.server.keyspace_lines.clear();
        self.server.drop_client_caches();
    }

    fn replace_keys<'a>(
        &'a self,
        walk: Walk,
        few_keys: u64,
        fill: Fill<'a>,
    ) -> LocalFuture<'a, Option<Reply>> {
        Box::pin(async move {
            let origin = self.routing.origin_of(walk.template.namespace);
            let reply = flush::replace_keys(&self.server, &walk, origin, few_keys, fill).await?;
            access::note_flush(self, walk.template.namespace);
            Some(reply)
        })
    }

    fn check_swap(&self, arguments: Arguments<'_>) -> Result<(), Reply> {
        replacement::check_swap(self, arguments)
    }

    fn function_as_script(
        &self,
        arguments: Arguments<'_>,
    ) -> Result<(OwnedArguments, (String, Bytes)), Reply> {
        function::as_script(&self.server, arguments)
    }

    fn answer_script(
        self: Rc<Self>,
        namespace: NamespaceId,
        need: Need,
        answers: &mut Answers,
    ) -> LocalFuture<'_, Result<(), Reply>> {
        Box::pin(async move {
            match need {
                Need::Reply(command) => {
                    script_needs::add_reply(&self, namespace, command, answers).await
                }
                Need::Subscribers(channel) => {
                    script_needs::add_subscribers(&self.server, channel, &mut answers.subscribers)
                        .await
                }
                _ => Err(mismatch()),
            }
        })
    }

    fn is_on_cluster_port(&self) -> bool {
        self.port == Port::Cluster
    }

    fn led_partitions(&self) -> Result<Vec<Partition>, Reply> {
        cluster::led_partitions(self)
    }

    fn permissions(&self) -> Option<Arc<Permissions>> {
        let user = &self.session.borrow().user;
        user.is_restricted.then(|| Arc::clone(&user.permissions))
    }

    fn recheck(&self, arguments: Arguments<'_>) -> Result<(), Denial> {
        access::recheck(self, arguments)
    }

    fn deny_queued(&self, command: &Command, denial: &Denial) -> Reply {
        access::deny_queued(self, command, denial)
    }

    fn script_options(&self) -> Option<Box<ScriptOptions>> {
        let is_monitored = self.server.command_feed.is_recording();
        let user = self.user_in_denials();
        (is_monitored || user.is_some()).then(|| Box::new(ScriptOptions { is_monitored, user }))
    }

    fn note_script_report(&self, namespace: NamespaceId, report: &ScriptReport) {
        if let Some(denial) = &report.denied {
            self.note_denial("lua", "", denial);
        }
        self.server.command_feed.record_script(self, namespace, &report.calls);
    }

    fn track_queued(&self, arguments: Arguments<'_>) {
        let is_tracking = self.tracker.borrow().is_some();
        if is_tracking && let Ok((_, command)) = table::find(arguments) {
            self.track_reads(command, arguments);
        }
    }

    fn caller(&self, commands: &[OwnedArguments], wants_writes: bool) -> Option<Caller> {
        Self::caller(self, commands, wants_writes)
    }

    fn skips_own_writes(&self) -> bool {
        Self::skips_own_writes(self)
    }

    fn note_failed_request(&self) {
        self.doubt_own_writes();
    }

    fn interruption(&self, command: Arguments<'_>, has_timeout: bool) -> Option<Reply> {
        let is_stopping = self.ends_after_replies() || self.server.is_draining();
        match self.routing.blocked.get() {
            _ if self.closing() != Closing::Open => Some(Reply::Silence),
            Blocked::UnblockedByTimeout => Some(Reply::NullArray),
            Blocked::UnblockedByError => {
                Some(Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
            }
            // The client calls again and reaches another node, and no command has failed.
            _ if is_stopping && has_timeout => Some(Reply::NullArray),
            // A client without a timeout may not expect a null.
            _ if is_stopping => {
                self.close(Closing::AfterReplies);
                Some(Reply::Silence)
            }
            Blocked::No | Blocked::Yes => self.recheck_blocked(command),
        }
    }

    fn note_blocked(&self) {
        self.release_load();
    }

    fn note_resumed(&self) {
        // The time spent waiting is not the command's latency.
        self.flow.borrow_mut().restart_clock(Instant::now());
    }

    fn note_selected(&self) {
        self.expect_replies();
    }

    fn note_unnamed_writes(&self) {
        self.session.borrow_mut().written.note_unlisted();
    }

    fn count_read(&self, is_hit: bool) {
        self.server.count(|stats| *(if is_hit { &mut stats.hits } else { &mut stats.misses }) += 1);
    }

    fn note_unprotected_watch(&self, namespace: NamespaceId) {
        self.server.note_unprotected_watch(namespace);
    }
}
