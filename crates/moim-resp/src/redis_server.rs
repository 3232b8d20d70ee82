//! [`RedisServer`]: the state that all Redis connections of one node share.

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_protocol::pubsub::Kind;
use moim_router::{LocalFuture, LocalNode, Router, failure};
use moim_runtime::audit::Audit;
use moim_runtime::handle::NodeHandle;
use moim_runtime::identity::Identity;
use moim_runtime::memory::Ledger;
use moim_runtime::net::{Stream, interruptions, turn_away};
use moim_runtime::shards::Shard;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::buffers::Buffers;
use super::client_ids::ClientIds;
use super::command::{self, CommandFeed, Configuration, Sentinel};
use super::command_log::CommandLogs;
use super::connection::{Closing, Connection};
use super::encode::Reply;
use super::keyspace_lines::KeyspaceLines;
use super::logged_names::Names;
use super::node::ServerNode;
use super::outdated_tables::OutdatedTables;
use super::peer_calls::PeerCalls;
use super::pubsub::PubSub;
use super::rate::Rate;
use super::remote_clients::RemoteClients;
use super::remote_figures::RemoteFigures;
use super::retry_codes::known_word;
use super::settings::{Port, RespSettings};
use super::stats::{CommandStats, RespStats};
use super::throttle::Throttle;
use super::topology::{SlotTable, Topology};
use super::tracking::Tracking;
use super::{memcached, worker};

/// Redis's text for this error.
pub(super) const FULL: &str = "ERR max number of clients reached";

const DENIED: &str = "DENIED this node has no password, so it only serves clients on its own machine; set one, or turn \
                      protection off in the configuration";

/// The number of unanswered keepalive probes after which a connection is closed.
const KEEPALIVE_PROBES: u32 = 3;

/// The phase of a node's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopping {
    No,
    /// Each connection is closed after its next reply.
    EndAfterReplies,
    /// No more commands are taken.
    Draining,
}

/// The per-second rates that `INFO` reports.
#[derive(Debug)]
pub(crate) struct Rates {
    pub(crate) calls: Rate,
    pub(crate) input_bytes: Rate,
    pub(crate) output_bytes: Rate,
}

/// The server behind the Redis ports of one node: settings, connections and stats. Stays on the node's thread.
#[derive(Debug)]
pub struct RedisServer {
    pub(crate) node: ServerNode,
    pub(crate) router: Rc<Router>,
    pub(crate) settings: RespSettings,
    pub(crate) identity: Identity,
    /// Whether the node has had a cluster record, and so has known the users.
    pub(crate) has_record: Cell<bool>,
    /// Used only if the node is not part of a server.
    own_audit: Audit,
    pub(crate) throttle: Throttle,
    pub(crate) buffers: Buffers,
    pub(crate) pubsub: PubSub,
    pub(crate) tracking: Tracking,
    pub(crate) keyspace_lines: KeyspaceLines,
    pub(crate) remote_figures: RemoteFigures,
    pub(crate) hot_keys: tokio::sync::Mutex<command::HotKeys>,
    pub(crate) occupied_partitions: command::OccupiedPartitions,
    has_logged_watch: Cell<bool>,
    /// The settings that `CONFIG SET` changes.
    pub(crate) configuration: RefCell<Configuration>,
    pub(crate) functions: RefCell<command::CachedCatalog>,
    /// The memory usage of the node's parts, once the server has supplied the ledger.
    pub memory: OnceCell<Ledger>,
    /// This node's shard. If it is unset, the node is the server's only one.
    pub shard: OnceCell<Shard>,
    pub(crate) started: Instant,
    /// A random number, chosen at startup, that identifies this run in `INFO`.
    pub(crate) run_id: u64,
    pub(crate) topology: Topology,
    pub(crate) outdated_tables: OutdatedTables,
    /// Whether the cluster port redirects all slots, because this node is about to stop.
    pub(crate) redirects_own_slots: Cell<bool>,
    connections: RefCell<BTreeMap<u64, Rc<Connection>>>,
    client_ids: ClientIds,
    stopping: Cell<Stopping>,
    stats: RefCell<RespStats>,
    pub(crate) rates: Rates,
    pub(crate) logs: CommandLogs,
    pub(crate) command_feed: CommandFeed,
    pub(crate) pause: command::ClientPause,
    pub(crate) peer_calls: PeerCalls,
    pub(crate) sentinel: Sentinel,
    pub(crate) remote_clients: RemoteClients,
}

impl RedisServer {
    /// The Redis ports of the node behind `handle`.
    pub fn new(handle: NodeHandle, settings: RespSettings) -> Rc<Self> {
        Self::over(ServerNode::new(Rc::new(handle)), settings)
    }

    pub(crate) fn over(node: ServerNode, settings: RespSettings) -> Rc<Self> {
        // A hasher's keys are drawn at random for each process.
        let chance = std::hash::RandomState::new().build_hasher().finish();
        let commands = command::all().map(|command| CommandStats::new(command.name)).collect();
        let server = Rc::new(Self {
            identity: Identity::new(settings.password.clone(), settings.has_peer_secret)
                .recovering(settings.recovers_access),
            has_record: Cell::new(node.record(|record| record.is_some())),
            own_audit: Audit::default(),
            router: Router::new(LocalNode::clone(&node), settings.for_router(), chance),
            node,
            pubsub: PubSub::default(),
            tracking: Tracking::default(),
            keyspace_lines: KeyspaceLines::default(),
            remote_figures: RemoteFigures::default(),
            hot_keys: tokio::sync::Mutex::default(),
            occupied_partitions: command::OccupiedPartitions::default(),
            configuration: RefCell::new(Configuration::new(&settings)),
            throttle: Throttle::new(settings.in_progress_bytes_max),
            buffers: Buffers::default(),
            has_logged_watch: Cell::default(),
            settings,
            functions: RefCell::default(),
            memory: OnceCell::new(),
            shard: OnceCell::new(),
            started: Instant::now(),
            run_id: chance,
            topology: Topology::default(),
            outdated_tables: OutdatedTables::default(),
            redirects_own_slots: Cell::new(false),
            connections: RefCell::default(),
            client_ids: ClientIds::default(),
            stopping: Cell::new(Stopping::No),
            stats: RefCell::new(RespStats { commands, ..RespStats::default() }),
            rates: Rates {
                calls: Rate::new(),
                input_bytes: Rate::new(),
                output_bytes: Rate::new(),
            },
            logs: CommandLogs::default(),
            command_feed: CommandFeed::default(),
            pause: command::ClientPause::default(),
            peer_calls: PeerCalls::default(),
            sentinel: Sentinel::default(),
            remote_clients: RemoteClients::default(),
        });
        let listener = Rc::downgrade(&server);
        server.node.channel_listener().set(move |events| {
            if let Some(server) = listener.upgrade() {
                server.on_channel_events(events);
            }
        });
        server.router.follow_record();
        let listener = Rc::downgrade(&server);
        server.node.handle().shared().record_listener.set(move |()| {
            if let Some(server) = listener.upgrade() {
                server.refresh_users();
                if let Some(is_replaced) = server.router.follow_record() {
                    server.keyspace_lines.clear();
                    server.invalidate_clients_with(|it| it.only.is_none_or(&is_replaced));
                }
            }
        });
        server
    }

    /// Makes the ids of later connections unique in the cluster. Without this call they count from 1.
    pub fn use_unique_client_ids(&self) {
        self.client_ids.start(self.node.own().member.node, self.router.draw());
    }

    /// Serves a connection until it ends. Dropping the future ends it too.
    pub fn serve(self: &Rc<Self>, stream: Stream, port: Port) -> LocalFuture<'_, ()> {
        Box::pin(async move {
            let Some(guard) = self.admit(stream.socket(), port) else { return };
            match guard {
                Ok(guard) => worker::run(&guard.connection, stream).await,
                Err(refusal) => {
                    let word = known_word(refusal.as_bytes(), port, &self.node);
                    let refusal = match word {
                        Some(word) => format!("{word} {refusal}"),
                        None => refusal,
                    };
                    turn_away(stream, &port.error_line(&refusal)).await;
                }
            }
        })
    }

    /// Returns the counters of the Redis ports.
    pub fn stats(&self) -> RespStats {
        let mut stats = self.stats.borrow().clone();
        stats.connections = self.connections.borrow().len() as u64;
        let is_memcached = |connection: &&Rc<Connection>| connection.port == Port::Memcached;
        stats.memcached.connections =
            self.connections.borrow().values().filter(is_memcached).count() as u64;
        stats.buffers_bytes = self.buffers_bytes() as u64;
        stats.tracking = stats.tracking.with_gauges(&self.tracking);
        stats.blocked = self.router.waits.blocked() as u64;
        self.node.subscriptions(|subscriptions| {
            stats.subscribers = subscriptions.subscribers() as u64;
            stats.subscribed_names = Kind::ALL.map(|kind| subscriptions.names(kind) as u64);
        });
        stats.commands.retain(|command| command.calls > 0);
        stats
    }

    /// Makes each connection close after a reply if no further input has arrived. A client that
    /// waits for its replies then sees the last reply and the close together, so it has no
    /// unanswered command in flight. Idle connections stay open.
    pub fn end_after_replies(&self) {
        if self.stopping.get() == Stopping::No {
            self.stopping.set(Stopping::EndAfterReplies);
            // Blocked clients stop waiting.
            self.each(|connection| connection.wake());
        }
    }

    /// Stops accepting commands. Each connection closes when its running commands are answered.
    pub fn drain(&self) {
        self.stopping.set(Stopping::Draining);
        self.each(|connection| connection.wake());
    }

    /// Closes the connections of Sentinel clients, or `all` that use data, when their running commands are answered.
    pub fn disconnect_clients(&self, all: bool) {
        self.each(|connection| {
            let closes = match connection.port {
                Port::Plain => all || connection.is_referred.get(),
                Port::Cluster | Port::Memcached => all,
                Port::Sentinel => false,
            };
            if closes {
                connection.close(Closing::AfterReplies);
            }
        });
    }

    /// Updates the slot table, and tells Sentinel clients about new masters. It must be called regularly.
    pub fn look_at_peers(&self) {
        self.slot_table();
        interruptions::check(self.is_cut_off());
        self.announce_new_masters();
        self.mark_referred_clients();
    }

    /// The slot table as it is now; `None` before there is a ring.
    pub(crate) fn slot_table(&self) -> Option<Rc<SlotTable>> {
        self.topology.table(self)
    }

    /// The version of the slot table, 0 before there is one.
    pub(crate) fn table_version(&self) -> u64 {
        self.topology.version(&self.node)
    }

    /// How many connections there are.
    pub fn connections(&self) -> usize {
        self.connections.borrow().len()
    }

    /// Returns the latest entries of the slow log, newest first.
    pub fn slow_commands(&self, count: usize) -> Vec<crate::LoggedCommand> {
        self.logs.slow.latest(count)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.stopping.get() == Stopping::Draining
    }

    pub(crate) fn ends_after_replies(&self) -> bool {
        self.stopping.get() == Stopping::EndAfterReplies
    }

    /// Whether any connection has a running command.
    pub fn has_running(&self) -> bool {
        self.connections.borrow().values().any(|it| it.flow.borrow().unanswered() > 0)
    }

    /// Whether any connection has unsent replies.
    pub fn has_unsent(&self) -> bool {
        let connections = self.connections.borrow();
        connections.values().any(|it| it.seen.output.get() > 0 || it.flow.borrow().is_ready())
    }

    /// Calls `look` for every connection, in the order of their ids. `look` may close them.
    pub(crate) fn each(&self, mut look: impl FnMut(&Rc<Connection>)) {
        let connections: Vec<_> = self.connections.borrow().values().cloned().collect();
        connections.iter().for_each(&mut look);
    }

    /// The connection with this id.
    pub(crate) fn connection(&self, id: u64) -> Option<Rc<Connection>> {
        self.connections.borrow().get(&id).cloned()
    }

    /// The log of refusals and administrative actions.
    pub(crate) fn audit(&self) -> &Audit {
        self.shard.get().map_or(&self.own_audit, Shard::audit)
    }

    /// Changes the stats.
    pub(crate) fn count(&self, change: impl FnOnce(&mut RespStats)) {
        change(&mut self.stats.borrow_mut());
    }

    /// Looks at the stats without copying them.
    pub(crate) fn counted(&self) -> Ref<'_, RespStats> {
        self.stats.borrow()
    }

    /// A command of this connection has ended.
    pub(crate) fn ended(
        &self,
        connection: &Connection,
        command: usize,
        names: Names<'_>,
        took: Duration,
        reply: &Reply,
    ) {
        let error = reply.error_text();
        if connection.port == Port::Memcached {
            return self
                .count(|stats| stats.memcached.count_command(command, took, error.is_some()));
        }
        self.logs.slow.note(connection, command, names, took.as_micros());
        self.logs.large_replies.note(connection, command, names, reply.weight());
        let mut stats = self.stats.borrow_mut();
        if let Some(error) = error {
            stats.count_error(error);
        }
        stats.commands[command].add(took, error.is_some());
    }

    /// Resets the counters for `CONFIG RESETSTAT`. Gauges keep their values.
    pub(crate) fn reset_stats(&self) {
        let mut stats = self.stats.borrow_mut();
        let commands = stats.commands.iter().map(|old| CommandStats::new(old.name)).collect();
        let buffers_bytes = stats.buffers_bytes;
        *stats = RespStats { buffers_bytes, commands, ..RespStats::default() };
    }

    /// How full the queue of the node's disk is, in percent.
    pub(crate) fn disk_backlog_percent(&self) -> u64 {
        self.node.disk_backlog_percent(self.settings.long_timeout_ms)
    }

    /// Counts a transaction whose watched keys are not compared in the step that writes them, and logs the first one.
    pub(crate) fn note_unprotected_watch(&self, namespace: moim_core::NamespaceId) {
        self.count(|stats| stats.watches_across_slots += 1);
        if !self.has_logged_watch.replace(true) {
            tracing::warn!(
                "a transaction watches keys of several slots, so two competing transactions can both succeed; \
                 moim_redis_watches_across_slots_total counts such transactions. {}",
                failure::slot_remedy(namespace, &self.node)
            );
        }
    }

    /// Admits a connection, or returns the reason for rejecting it. Returns `None` if the client has disconnected.
    fn admit(
        self: &Rc<Self>,
        stream: &TcpStream,
        port: Port,
    ) -> Option<Result<ConnectionGuard, String>> {
        let peer = stream.peer_addr().ok()?;
        let local = stream.local_addr().ok()?;
        self.set_options(stream);
        let assumed_user = match self.refusal(peer) {
            Some(refusal) => Err(refusal),
            None if port == Port::Memcached => memcached::assumed_user(self),
            None => Ok(None),
        };
        let assumed_user = match assumed_user {
            Ok(user) => user,
            Err(refusal) => {
                self.count(|stats| stats.connections_refused += 1);
                return Some(Err(refusal));
            }
        };
        let id = self.client_ids.issue(|id| self.connections.borrow().contains_key(&id));
        let connection = Connection::new(self, id, port, peer, local);
        if let Some(user) = assumed_user {
            let mut session = connection.session.borrow_mut();
            (session.user, session.admitted) = (user, true);
        }
        self.connections.borrow_mut().insert(id, Rc::clone(&connection));
        self.count(|stats| stats.connections_accepted += 1);
        Some(Ok(ConnectionGuard { connection }))
    }

    /// Which of the server's nodes this is, counted from 0, and how many there are.
    pub(crate) fn place(&self) -> (u64, u64) {
        self.shard.get().map_or((0, 1), |shard| (shard.number() as u64, shard.count() as u64))
    }

    /// Sets the socket options. Errors are ignored, because the socket also works without them.
    fn set_options(&self, stream: &TcpStream) {
        // Replies are whole when they are written; waiting for more would only delay them.
        drop(stream.set_nodelay(true));
        if self.settings.keepalive_ms > 0 {
            let silence = Duration::from_millis(self.settings.keepalive_ms);
            // Like Redis, send three probes at a third of that interval.
            let between = (silence / KEEPALIVE_PROBES).max(Duration::from_secs(1));
            let keepalive = TcpKeepalive::new()
                .with_time(silence)
                .with_interval(between)
                .with_retries(KEEPALIVE_PROBES);
            drop(SockRef::from(stream).set_tcp_keepalive(&keepalive));
        }
    }

    fn refusal(&self, peer: SocketAddr) -> Option<String> {
        let open = self.settings.password.is_none() && !peer.ip().to_canonical().is_loopback();
        match () {
            () if self.is_draining() => Some(failure::leaving(&self.node)),
            () if self.settings.protected && open => Some(DENIED.to_owned()),
            () if self.connections() >= self.settings.clients_max => Some(FULL.to_owned()),
            () => None,
        }
    }
}

/// An admitted connection. Dropping the guard unregisters the connection, regardless of how it ended.
struct ConnectionGuard {
    connection: Rc<Connection>,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let server = &self.connection.server;
        self.connection.close(Closing::Now);
        self.connection.charge(0);
        self.connection.unsubscribe_all();
        self.connection.leave_tracking();
        server.connections.borrow_mut().remove(&self.connection.id);
    }
}
