//! The listeners for clients: the Redis ports and the Memcached port with a shared connection limit,
//! and HTTP.
//!
//! The first node of a server owns the Redis and Memcached ports and distributes their connections
//! round-robin. This gives every node the same number of connections, which `SO_REUSEPORT` would leave
//! to a hash of addresses, and it keeps other processes from binding the port. The first node also owns
//! the HTTP port, and asks the other nodes for their local state.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::{Shutdown, TcpListener};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_http::Requests;
use moim_protocol::NodeApi;
use moim_protocol::membership::Hello;
use moim_protocol::status::Outage;
use moim_resp::{Port, RedisServer, RedisService, RespSettings};
use moim_runtime::config::Memory;
use moim_runtime::handle::NodeHandle;
use moim_runtime::inbox::Mailbox;
use moim_runtime::memory::Ledger;
use moim_runtime::metrics::{Metric, count};
use moim_runtime::net::{Admission, ConnectionLimit, Listener, Protocol};
use moim_runtime::shards::{ON_THEIR_WAY_MAX, Shard, ShardHandle, ShardTask};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, spawn_local};

use super::error::ServerError;
use super::listeners::{Ports, again};
use super::session::NodeSession;

/// Takes over a socket that a listener has accepted.
type Acceptor = Box<dyn Fn(TcpStream, Instant)>;

/// How often to check whether all clients have disconnected.
const LOOK: Duration = Duration::from_millis(5);

/// The polls, [`LOOK`] apart, for which clients wait until a starting member is ready.
const REJOIN_POLLS: u32 = 200;

/// How often to check whether a node has come back.
const LOOK_AT_PEERS: Duration = Duration::from_millis(250);

/// How long a node is cut off before it disconnects its Sentinel clients.
const CUT_OFF_TIME: Duration = Duration::from_secs(3);

/// The ports whose connections the first node distributes.
const SHARED_PORTS: [(Protocol, Port); 3] = [
    (Protocol::Redis, Port::Plain),
    (Protocol::Memcached, Port::Memcached),
    (Protocol::Sentinel, Port::Sentinel),
];

/// Open listeners.
pub(super) struct Clients {
    /// All but HTTP, which stays open longer.
    listeners: Vec<Listener>,
    limit: Rc<ConnectionLimit>,
    shard: Shard,
    pub(super) server: Rc<RedisServer>,
    close_http: Rc<Notify>,
    /// The HTTP server's task. It ends when its last connection has closed or timed out.
    serving_http: JoinHandle<()>,
    http: Option<TcpListener>,
    /// Keeps the server's other nodes running while these clients can run commands.
    serving: Option<watch::Receiver<()>>,
}

/// Receives the work that the first node hands over.
pub(super) struct ShardInbox {
    clients: mpsc::Receiver<(Protocol, std::net::TcpStream, Instant)>,
    tasks: mpsc::Receiver<ShardTask>,
}

impl ShardInbox {
    /// Creates an inbox, and the handle through which other shards reach it and its node.
    pub(super) fn new(hello: Hello, mailbox: Arc<Mailbox>) -> (Self, ShardHandle) {
        let (clients, clients_arrive) = mpsc::channel(ON_THEIR_WAY_MAX);
        let (tasks, tasks_arrive) = mpsc::channel(ON_THEIR_WAY_MAX);
        let inbox = Self { clients: clients_arrive, tasks: tasks_arrive };
        (inbox, ShardHandle { hello, mailbox, clients, tasks })
    }
}

impl Clients {
    /// Accepts clients on the node's own port, on the shared ports if it has them, and through the
    /// inbox.
    pub(super) fn open(
        session: &NodeSession,
        mut ports: Ports,
        inbox: ShardInbox,
    ) -> Result<Self, ServerError> {
        let server = RedisServer::new(session.handle.clone(), RespSettings::from(&session.config));
        let ledger = Ledger::new(
            Memory::of(&session.config.node),
            session.handle.clone(),
            &session.engine,
            Rc::clone(&session.links),
        );
        server.use_unique_client_ids();
        server.memory.set(ledger.clone()).expect("it is said once");
        server.shard.set(session.shard.clone()).expect("it is said once");
        let limit = ConnectionLimit::new(session.config.node.redis_connections_max as usize, 0);
        let admit = |protocol, port| {
            let (transport, limit) = (Rc::clone(&session.transport), Rc::clone(&limit));
            let service = RedisService { server: Rc::clone(&server), port };
            let admission = Rc::new(Admission { protocol, transport, limit, service });
            move |socket, since| admission.admit(socket, since)
        };
        let shared = SHARED_PORTS.map(|(protocol, port)| (protocol, admit(protocol, port)));
        let shard = session.shard.clone();
        let mut services: Vec<(Protocol, Acceptor)> =
            vec![(Protocol::Cluster, Box::new(admit(Protocol::Cluster, Port::Cluster)))];
        for (protocol, serve) in shared.clone() {
            services.push((protocol, Box::new(dealt_out(shard.clone(), protocol, serve))));
        }
        session.handle.shared().is_starting.set(true);
        let mut listeners = Vec::new();
        for (protocol, serve) in services {
            let Some(socket) = ports.take(protocol) else { continue };
            // The line that says that the node serves has only the addresses of the cluster record.
            if let (Protocol::Memcached | Protocol::Sentinel, Ok(address)) =
                (protocol, socket.local_addr())
            {
                tracing::info!(%address, "listening for {protocol:?} clients");
            }
            let started =
                Listener::start(protocol, socket, rejoined(session.handle.clone()), serve);
            listeners.push(
                started.map_err(|error| ServerError::System { what: "use an open port", error })?,
            );
        }
        spawn_local(receive(inbox.clients, shared));
        spawn_local(watch_peers(Rc::downgrade(&server)));
        spawn_local(watch_remote_clients(Rc::downgrade(&server)));
        let cut_off_ms = session.config.node.disconnect_when_cut_off_ms;
        spawn_local(watch_outage(Rc::downgrade(&server), session.handle.clone(), cut_off_ms));
        let close_http = Rc::<Notify>::default();
        let closed = Rc::clone(&close_http);
        let counted = Rc::downgrade(&server);
        let stats = move || {
            let clients = counted.upgrade().map_or_default(|server| server.stats());
            [ledger.metrics(clients.buffers_bytes), clients.metrics()].concat()
        };
        let context =
            Rc::new(http_context(session, Rc::downgrade(&server), Rc::clone(&limit), stats));
        let http = ports.take(Protocol::Http);
        let serving =
            http.as_ref().map(|http| super::listeners::adopt(again(http)?)).transpose()?;
        let requests = Requests { listener: serving, tasks: inbox.tasks };
        let serving_http = spawn_local(moim_http::serve(
            requests,
            context,
            Box::pin(async move { closed.notified().await }),
        ));
        let serving = Some(session.stopping.serve());
        Ok(Self { listeners, limit, shard, server, close_http, serving_http, http, serving })
    }

    /// Disconnects clients without failing any command. The server accepts no new clients, and
    /// closes each Redis connection after a reply. Idle connections are closed after `linger`.
    /// Meanwhile HTTP stays open, and readiness probes fail. Then the running HTTP requests finish.
    /// HTTP stays open for at least `probe_time`, so that a load balancer notices.
    pub(super) async fn part(&mut self, linger: Duration, probe_time: Duration) {
        self.close_doors();
        // Accept the connections that were already handed over first.
        tokio::time::sleep(LOOK).await;
        self.server.end_after_replies();
        let begun = Instant::now();
        let is_probed = || self.http.is_some() && begun.elapsed() < probe_time;
        while (is_probed() || self.limit.open() > 0) && begun.elapsed() < linger {
            tokio::time::sleep(LOOK).await;
        }
        self.server.drain();
        self.close_http();
        // If the task has died, there is nothing to wait for.
        drop((&mut self.serving_http).await);
    }

    /// Waits until no command runs, or until `patience` has passed.
    pub(super) async fn finish_commands(&mut self, patience: Duration) {
        let begun = Instant::now();
        while self.server.has_running() && begun.elapsed() < patience {
            tokio::time::sleep(LOOK).await;
        }
        self.serving = None;
    }

    /// Waits until the last replies to Redis clients are sent, or until `patience` has passed.
    pub(super) async fn see_off(&self, patience: Duration) {
        let begun = Instant::now();
        while self.server.has_unsent() && begun.elapsed() < patience {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Waits until the node stops serving, then closes its Redis ports, and each connection after
    /// its replies. Clients move to another node when they lose a connection, but not when they get
    /// errors. HTTP stays open for diagnosis.
    pub(super) async fn abandon(&self, handle: &NodeHandle) -> Infallible {
        handle.shared().halted.notified().await;
        self.listeners.iter().filter(|it| !it.protocol.is_shared()).for_each(Listener::close);
        self.server.drain();
        // The shared ports stay open while any node of this server serves.
        while self.shard.next_serving(self.shard.number()) != self.shard.number() {
            tokio::time::sleep(LOOK).await;
        }
        self.close_doors();
        std::future::pending().await
    }

    /// Stops accepting clients. Existing connections stay open.
    pub(super) fn close(&self) {
        self.close_doors();
        self.close_http();
    }

    /// Closes all client listeners except that of HTTP.
    pub(super) fn close_doors(&self) {
        self.listeners.iter().for_each(Listener::close);
    }

    fn close_http(&self) {
        if let Some(http) = &self.http {
            // It fails only if the socket has been shut already.
            drop(SockRef::from(http).shutdown(Shutdown::Both));
        }
        self.close_http.notify_one();
    }
}

/// Waits until a starting node has heard what its peers remember of it, which takes at most a second. Clients are
/// accepted only then, because their first commands would otherwise fail for want of a few milliseconds.
async fn rejoined(handle: NodeHandle) {
    // If this thread stalls, that second can pass before any handshake with a peer has ended. So a member that is not
    // ready also gets a number of polls, which a stall does not use up.
    let is_waiting = || handle.view(|node| node.record().is_some()) && handle.readiness().is_err();
    let mut polls = 0;
    while handle.view(NodeApi::is_rejoining) || (polls < REJOIN_POLLS && is_waiting()) {
        polls += 1;
        tokio::time::sleep(LOOK).await;
    }
    handle.shared().is_starting.set(false);
}

/// Distributes connections round-robin among the serving nodes of this server. A connection that cannot be handed over
/// is served here. The TLS handshake happens afterwards, on the node that serves the connection.
fn dealt_out(
    shard: Shard,
    protocol: Protocol,
    serve: impl Fn(TcpStream, Instant),
) -> impl Fn(TcpStream, Instant) {
    let next = Cell::new(shard.number());
    move |stream, since| {
        let to = shard.next_serving(next.get());
        next.set((to + 1) % shard.count());
        if to == shard.number() {
            return serve(stream, since);
        }
        let kept = stream.into_std().and_then(|stream| {
            match shard.hand_over(to, protocol, stream, since) {
                Ok(()) => Ok(None),
                Err(stream) => TcpStream::from_std(stream).map(Some),
            }
        });
        // If the event loop cannot register the connection, it is dropped.
        if let Ok(Some(stream)) = kept {
            serve(stream, since);
        }
    }
}

/// Serves the work that the first node hands over, and never returns.
async fn receive(
    mut clients: mpsc::Receiver<(Protocol, std::net::TcpStream, Instant)>,
    services: [(Protocol, impl Fn(TcpStream, Instant)); SHARED_PORTS.len()],
) {
    while let Some((protocol, client, since)) = clients.recv().await {
        if let Some((_, serve)) = services.iter().find(|(known, _)| *known == protocol)
            && let Ok(client) = TcpStream::from_std(client)
        {
            serve(client, since);
        }
    }
}

/// Tells cluster clients about nodes that have returned, for as long as the server exists.
async fn watch_peers(server: Weak<RedisServer>) {
    while let Some(server) = server.upgrade() {
        server.look_at_peers();
        drop(server);
        tokio::time::sleep(LOOK_AT_PEERS).await;
    }
}

/// Sends the clients of other data centres back, for as long as the server exists.
async fn watch_remote_clients(server: Weak<RedisServer>) {
    while let Some(server) = server.upgrade() {
        server.return_remote_clients().await;
        drop(server);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Disconnects the Sentinel clients while the node is cut off, because they ask for another master only after they have
/// lost their connections. Unless `cut_off_ms` is 0, it disconnects all clients at that interval.
async fn watch_outage(server: Weak<RedisServer>, handle: NodeHandle, cut_off_ms: u32) {
    let closes_all = cut_off_ms > 0;
    let interval = if closes_all { Duration::from_millis(cut_off_ms.into()) } else { CUT_OFF_TIME };
    let mut lasted = Duration::ZERO;
    loop {
        tokio::time::sleep(LOOK_AT_PEERS).await;
        let Some(server) = server.upgrade() else { return };
        let is_cut_off = matches!(handle.view(NodeApi::outage), Some(Outage::TooFewMembers { .. }));
        lasted = if is_cut_off { lasted + LOOK_AT_PEERS } else { Duration::ZERO };
        if lasted >= interval {
            server.disconnect_clients(closes_all);
            lasted = Duration::ZERO;
        }
    }
}

fn http_context(
    session: &NodeSession,
    redis: Weak<RedisServer>,
    redis_limit: Rc<ConnectionLimit>,
    of_clients: impl Fn() -> Vec<Metric> + 'static,
) -> moim_http::Context {
    let node = &session.config.node;
    let (handle, links) = (session.handle.clone(), Rc::clone(&session.links));
    let (disk, space) = (Arc::clone(&session.disk), session.space.clone());
    let compaction = Arc::clone(&session.compaction);
    let disk_watch = Arc::clone(&session.disk_watch);
    let created_ms = super::scrub::created_ms(&node.data_dir);
    let watched = session.space.clone();
    let growing = session.space.clone();
    let distrustful = Rc::clone(&session.links);
    let transport = Rc::clone(&session.transport);
    let set_aside = session.set_aside.len() as u64;
    let stats = move || {
        let parts = [
            handle.shared().stats.metrics(),
            disk.metrics(),
            vec![compaction.metric(), disk_watch.metric(), super::log::metric()],
            space.metrics(),
            vec![super::scrub::metric(&handle, created_ms)],
            vec![
                Metric::gauge(
                    "moim_storage_set_aside",
                    "Directories of damaged data that were set aside and not removed since.",
                    count(set_aside),
                ),
                Metric::gauge(
                    "moim_blocked_partitions",
                    "Partitions that this node does not serve until `moim cluster recover`, because too many owners have lost data.",
                    count(handle.view(NodeApi::blocked_partitions)),
                ),
            ],
            links.stats().metrics(),
            transport.metrics(),
            of_clients(),
        ];
        parts.into_iter().flatten().collect()
    };
    moim_http::Context {
        handle: session.handle.clone(),
        engine: Arc::clone(&session.engine),
        disk: Arc::clone(&session.disk),
        front_stats: Rc::new(stats),
        disk_space: Rc::new(move || watched.space()),
        disk_growth: Rc::new(move || growing.growth_bytes_per_hour()),
        distrust: Rc::new(move || distrustful.distrust()),
        set_aside_s: session.set_aside.clone(),
        is_former_member: session.is_former_member,
        starts_before_crash_ms: session.starts_before_crash_ms.clone(),
        started: Instant::now(),
        settings: http_settings(&session.config),
        experiments: node.experiments.then(|| experiments(session)),
        shard: session.shard.clone(),
        transport: Rc::clone(&session.transport),
        redis,
        redis_limit,
        links: Rc::clone(&session.links),
    }
}

fn http_settings(config: &moim_runtime::config::Config) -> moim_http::Settings {
    let node = &config.node;
    moim_http::Settings {
        cluster_name: config.cluster.name.clone(),
        password: (!node.password.is_empty())
            .then(|| moim_runtime::identity::PasswordDigest::of(node.password.as_bytes())),
        has_peer_secret: node.has_own_peer_secret(),
        recovers_access: node.recover_access,
        disconnects_when_cut_off: node.disconnect_when_cut_off_ms > 0,
        short_secrets: node.short_secrets().map(str::to_owned).collect(),
        behaviour: config.behaviour(),
        credentials: credentials(node),
        connections_max: node.http_connections_max as usize,
        memory_bytes: node.memory_bytes,
        values_bytes_max: Memory::of(node).clients_bytes,
        stop_patience: Duration::from_millis(node.stop_timeout_ms.into()),
        files_max: super::descriptors::limit(),
        connections_reduced: super::descriptors::are_connections_reduced(),
        ..moim_http::Settings::default()
    }
}

/// The faults that a server can inject on request.
fn experiments(session: &NodeSession) -> moim_http::Experiments {
    let links = Rc::clone(&session.links);
    let injected_latency = Arc::clone(&session.injected_latency);
    moim_http::Experiments {
        cut: Rc::new(move |cut| links.cut(cut)),
        slow_disk: Rc::new(move |read_ms, commit_ms| injected_latency.set(read_ms, commit_ms)),
    }
}

/// Returns the files from which this node read its password and peer secret.
fn credentials(node: &moim_runtime::config::NodeConfig) -> moim_api::document::Credentials {
    let path = |file: &std::path::Path| {
        std::path::absolute(file).unwrap_or_default().display().to_string()
    };
    moim_api::document::Credentials {
        password_file: (!node.password.is_empty()).then(|| path(&node.password_file)),
        peer_secret_file: (!node.peer_secret.is_empty()).then(|| path(&node.peer_secret_file)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpStream};
    use std::time::Duration;

    use moim_runtime::config::{Config, EngineKind};

    use crate::{Server, Stop};

    /// Sends a request and reads the status of its reply; the rest is left to be read.
    fn ask(at: SocketAddr, line: &str, body: &str) -> (String, TcpStream) {
        let mut stream = TcpStream::connect(at).unwrap();
        let length = body.len();
        let head = format!("{line} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n");
        write!(stream, "{head}Content-Type: application/json\r\n\r\n{body}").unwrap();
        let mut begun = [0; 12];
        stream.read_exact(&mut begun).unwrap();
        (String::from_utf8_lossy(&begun[9..]).into_owned(), stream)
    }

    #[test]
    fn a_server_that_stops_sends_its_http_replies_to_their_end() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        let node = &mut config.node;
        node.data_dir = directory.path().to_owned();
        node.engine = EngineKind::Memory;
        for listen in [
            &mut node.listen_redis,
            &mut node.listen_cluster,
            &mut node.listen_http,
            &mut node.listen_peer,
        ] {
            listen.set_port(0);
        }
        let server = Server::open(config).unwrap().spawn().unwrap();
        let at = server.addresses().http;
        // It may not be ready yet.
        while ask(at, "PUT /v1/kv/0/k", &"x".repeat(10_000)).0 != "204" {
            std::thread::sleep(Duration::from_millis(10));
        }
        // The response is larger than the kernel's socket buffers.
        let gets = vec![r#"{"op":"get","key":"k"}"#; 1_000].join(",");
        let batch = format!("{{\"operations\":[{gets}]}}");
        let (status, mut slow) = ask(at, "POST /v1/batch", &batch);
        assert_eq!(status, "200");
        let stopping = std::thread::spawn(move || server.stop(Stop::Gently));
        std::thread::sleep(Duration::from_millis(1_500));
        let mut rest = Vec::new();
        slow.read_to_end(&mut rest).unwrap();
        assert!(rest.len() > 13_000_000 && rest.ends_with(b"}"), "{} bytes", rest.len());
        stopping.join().unwrap().unwrap();
    }
}
