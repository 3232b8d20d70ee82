//! One run of a node, from its start to its shutdown: all the tasks on its thread.

use std::future::Future;
use std::net::TcpListener;
use std::path::PathBuf;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use moim_node::Node;
use moim_protocol::api::Failure;
use moim_protocol::status::PeerState;
use moim_protocol::{Boot, Input, NodeApi};
use moim_runtime::clock::Clock;
use moim_runtime::config::{Config, DurabilityKind, EngineKind, Memory};
use moim_runtime::disk::{CompactionLimiter, Damage, Disk, Faults, InjectedLatency, Room, Syncing};
use moim_runtime::handle::NodeHandle;
use moim_runtime::inbox::Inbox;
use moim_runtime::level_mark::LevelMark;
use moim_runtime::links::{Links, Trust};
use moim_runtime::log_limit::LogLimit;
use moim_runtime::net::{Certificates, Protocol, Transport, accept_forever};
use moim_runtime::shards::Shard;
use moim_runtime::stats::DiskStats;
use moim_runtime::turn::TurnTask;
use moim_runtime::{HAS_LEFT, switches};
use moim_storage::{Engine, StorageError};
use tokio::task::{JoinError, JoinHandle, spawn_local};
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::clients::{Clients, ShardInbox};
use super::directory::Notes;
use super::disk_watch::DiskWatch;
use super::engine::{self, PassedTime};
use super::error::ServerError;
use super::listeners::Ports;
use super::scrub::Scrubber;
use super::space::{self, SpaceReading};
use super::stopping::{Stop, Stopping};
use super::{chores, clones, removal, settings, usage, wrong_cluster};

/// How long a node that has left waits for idle clients. Peers serve its forwarded requests for
/// five seconds.
const LEFT_LINGER_MAX: Duration = Duration::from_secs(3);

/// How long a node that has left waits for its hints to be delivered before it logs that.
const HAND_OVER_LOG_DELAY: Duration = Duration::from_secs(10);

/// How often it is looked whether there is nothing more to wait for.
const LOOK: Duration = Duration::from_millis(10);

/// How long a draining node waits for its peers' acknowledgements. Some peers may be down.
const DRAIN_WAIT: Duration = Duration::from_secs(1);

/// How long a drained node keeps answering. A racing write that began before all peers had heard of the stop may have
/// to ask whether this node holds it.
const LAST_QUESTIONS: Duration = Duration::from_millis(300);

/// Time for the last answers to leave through the clients' sockets.
const LAST_WORDS: Duration = Duration::from_millis(50);

const CHECKED: &str = "checked when the configuration was read";

/// A node's dependencies.
pub(super) struct Parts {
    pub(super) config: Config,
    pub(super) ports: Ports,
    pub(super) certificates: Option<Arc<Certificates>>,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) disk_watch: Arc<DiskWatch>,
    pub(super) passed: PassedTime,
    pub(super) boot: Boot,
    /// When data was set aside that is still there, in Unix seconds.
    pub(super) set_aside: Vec<u64>,
    /// When the earlier runs began, in Unix milliseconds. It is empty if the previous run stopped cleanly.
    pub(super) starts_before_crash_ms: Vec<u64>,
    /// The notes about the node's data, if it stores any.
    pub(super) notes: Option<Notes>,
    pub(super) shard: Shard,
    pub(super) stopping: Stopping,
}

/// The running node and its surroundings.
pub(super) struct NodeSession {
    pub(super) config: Config,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) handle: NodeHandle,
    pub(super) links: Rc<Links>,
    pub(super) transport: Rc<Transport>,
    pub(super) disk: Arc<DiskStats>,
    pub(super) disk_watch: Arc<DiskWatch>,
    pub(super) space: SpaceReading,
    pub(super) injected_latency: Arc<InjectedLatency>,
    pub(super) compaction: Arc<CompactionLimiter>,
    faults: Arc<Faults>,
    pub(super) set_aside: Vec<u64>,
    pub(super) starts_before_crash_ms: Vec<u64>,
    /// Whether the node was a member of a cluster, and has started without its record.
    pub(super) is_former_member: bool,
    room: Arc<Room>,
    pub(super) shard: Shard,
    pub(super) stopping: Stopping,
}

/// Serves until `stop` is ready, the node's loop dies, or the engine is so damaged that it must be replaced.
pub(super) async fn serve(
    parts: Parts,
    stop: impl Future<Output = Stop>,
) -> Result<(), ServerError> {
    let Parts {
        config,
        mut ports,
        certificates,
        engine,
        disk_watch,
        passed,
        boot,
        set_aside,
        starts_before_crash_ms,
        notes,
        shard,
        stopping,
    } = parts;
    let former_address = boot.former_peer_address();
    let may_found = boot.founding_members > 0;
    let was_member = notes.as_ref().is_some_and(Notes::is_former_member);
    let is_former_member = was_member && boot.stored_record.is_none();
    // The checks of a starting node wait for peers only briefly, so this must come before them.
    moim_tls::seed_random();
    let transport = Transport::new(certificates, Memory::of(&config.node).clients_bytes);
    let (mut session, mut turning) =
        NodeSession::begin(config, engine, boot, notes.clone(), shard, stopping, transport).await?;
    let (mut stop, mut is_useless) = (pin!(stop), false);
    if session.handle.view(NodeApi::has_left) {
        is_useless = session.hints().await == 0
            && session.handle.view(|node| node.removal().is_none() && !node.has_untold_leave());
        // Another node of this server may have something left.
        if is_useless && session.shard.count() == 1 {
            return Err(ServerError::HasLeft { data: session.server_directory() });
        }
        session.handle.shared().left.notify_one();
    }
    (session.set_aside, session.is_former_member) = (set_aside, is_former_member);
    (session.disk_watch, session.starts_before_crash_ms) = (disk_watch, starts_before_crash_ms);
    session.open_peers(ports.take(Protocol::Peer).expect("every node has a peer port"))?;
    session.enter_cluster(former_address, may_found, was_member).await?;
    let (inbox, shard) =
        ShardInbox::new(session.handle.view(NodeApi::hello), session.handle.mailbox());
    let _present = session.shard.enter(shard);
    while session.shard.has_signs() && session.handle.view(NodeApi::admission).is_ok() {
        sleep(LOOK).await;
    }
    let mut clients = Clients::open(&session, ports, inbox)?;
    session.start_chores();
    spawn_local(chores::pass_time(session.handle.clone(), Arc::clone(&session.engine), passed));
    spawn_local(
        session.stopping.notice.clone().follow(session.handle.clone(), Rc::clone(&clients.server)),
    );
    session.note_others(notes.clone());
    let ended = tokio::select! {
        how = &mut stop => {
            if matches!(how, Stop::Gently) {
                session.part(&mut clients).await;
            } else {
                clients.close();
                session.stopping.tell(how);
            }
            Ok(())
        }
        () = session.handle.shared().left.notified() => {
            session.stop_after_leaving(&mut clients, stop, is_useless).await
        }
        error = session.ruin(notes.as_ref()) => Err(ServerError::Storage(error)),
        ended = &mut turning => Err(ServerError::Crashed(describe(ended))),
        never = clients.abandon(&session.handle) => match never {},
    };
    turning.abort();
    // Requests that have not ended hold their connections, which hold the handle.
    session.handle.drop_waiting_requests();
    ended
}

fn describe(ended: Result<(), JoinError>) -> String {
    let Err(error) = ended else { return "its loop ended".to_owned() };
    let Ok(panic) = error.try_into_panic() else { return "its loop was cancelled".to_owned() };
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

impl NodeSession {
    /// Starts the node, its disk and its loop. The node is not reachable yet.
    async fn begin(
        config: Config,
        engine: Arc<dyn Engine>,
        boot: Boot,
        notes: Option<Notes>,
        shard: Shard,
        stopping: Stopping,
        transport: Rc<Transport>,
    ) -> Result<(Self, JoinHandle<()>), ServerError> {
        let clock = Clock::start();
        let inbox = Rc::<Inbox>::default();
        let disk = match config.node.engine {
            EngineKind::Memory => Disk::inline(Arc::clone(&engine), Rc::clone(&inbox)),
            EngineKind::Lsm => {
                Disk::threaded(Arc::clone(&engine), Rc::clone(&inbox), syncing(&config)).map_err(
                    |error| ServerError::System { what: "start the disk's threads", error },
                )?
            }
        };
        let node = Node::new(clock.now(), Boot { pages: disk.pages(), ..boot })?;
        let limits = moim_script::Limits::with_steps(config.node.script_steps_max.into());
        let scripts = moim_resp::script_runner(limits);
        let handle = NodeHandle::new(Box::new(node), clock, inbox, scripts);
        let trust = Trust::in_secrets(&config.node.peer_secrets()).over(Rc::clone(&transport));
        let links = handle.links(trust.encrypting(config.node.encrypt_peer_links));
        links.configure(config.node.options.ping_interval_ms, config.node.memory_bytes);
        if let Some(notes) = &notes {
            super::retired_level::leave(&handle, &links, notes).await?;
        }
        if config.node.experiments {
            links.delay_far(Duration::from_millis(config.node.far_delay_ms.into()));
        }
        links.share(shard.clone());
        let (stats, room, faults) = (disk.stats(), disk.room(), disk.faults());
        let (injected_latency, compaction) = (disk.injected_latency(), disk.compaction());
        disk.throttle_compactions();
        let mark = notes.map(|notes| {
            LevelMark::new(move |level| notes.has_level(level).map_err(|error| error.to_string()))
        });
        let stored_for = config.clone();
        let task = TurnTask::new(handle.clone(), disk, Rc::clone(&links))
            .marking(mark)
            .sharing(&shard)
            .storing_settings(move |adopted| {
                settings::store(&stored_for, adopted).map_err(|error| error.to_string())
            });
        let turning = spawn_local(task.run());
        let space = SpaceReading::default();
        let session = Self {
            config,
            engine,
            handle,
            links,
            transport,
            disk: stats,
            disk_watch: Arc::default(),
            space,
            injected_latency,
            compaction,
            faults,
            set_aside: Vec::new(),
            starts_before_crash_ms: Vec::new(),
            is_former_member: false,
            room,
            shard,
            stopping,
        };
        Ok((session, turning))
    }

    /// The data directory of the whole server.
    pub(super) fn server_directory(&self) -> PathBuf {
        let own = &self.config.node.data_dir;
        let above = own
            .parent()
            .filter(|_| self.shard.count() > 1 && !own.join(super::home::SERVER_FILE).exists());
        above.unwrap_or(own).to_owned()
    }

    fn open_peers(&self, listener: TcpListener) -> Result<(), ServerError> {
        let address = self.config.node.listen_peer;
        if !address.ip().is_loopback() && self.config.node.peer_secrets().is_empty() {
            let is_required = self.transport.mode() == moim_tls::Mode::Required;
            let with =
                if is_required { " with a server certificate from node.tls_ca_file" } else { "" };
            warn!(
                "any process that reaches the peer port {address}{with} is accepted as a node: set node.peer_secret_file, \
                 or keep the port inside a private network"
            );
        }
        let (listener, links) = (super::listeners::adopt(listener)?, Rc::clone(&self.links));
        spawn_local(accept_forever(listener, Protocol::Peer, move |stream| {
            spawn_local(Rc::clone(&links).welcome(stream));
        }));
        spawn_local(Rc::clone(&self.links).watch());
        spawn_local(Rc::clone(&self.links).meet_neighbours());
        Ok(())
    }

    /// Dials the peers, and checks that this node is in the cluster that its operator meant.
    /// `former_address` is set if the node has moved.
    async fn enter_cluster(
        &self,
        former_address: Option<String>,
        may_found: bool,
        was_member: bool,
    ) -> Result<(), ServerError> {
        if former_address.is_some() {
            clones::check_unnamed(self).await?;
        }
        self.meet(may_found);
        if let Some(former) = former_address {
            clones::check_move(self, &former).await?;
        }
        clones::record_start(&self.config, self.peer_address());
        spawn_local(clones::watch(
            self.handle.clone(),
            Rc::clone(&self.links),
            self.server_directory(),
        ));
        if !was_member {
            wrong_cluster::watch(self).await;
        }
        Ok(())
    }

    fn peer_address(&self) -> String {
        self.handle.view(|node| node.info().peer_address.clone())
    }

    /// The addresses in `node.found` and `node.join`, except for this node's.
    pub(super) fn configured_peers(&self) -> Vec<String> {
        let found = self.config.node.founders().expect(CHECKED);
        let hosts = self.config.node.hosts().expect(CHECKED);
        let own = self.peer_address();
        found.into_iter().chain(hosts).filter(|address| *address != own).collect()
    }

    /// Starts dialing the founders, the members to join through, and the members in the record.
    fn meet(&self, may_found: bool) {
        let found = self.config.node.founders().expect(CHECKED);
        let hosts = self.config.node.hosts().expect(CHECKED);
        let own = self.peer_address();
        self.links.dial_configured(self.configured_peers());
        if let Some(record) = self.handle.view(|node| node.record().cloned()) {
            return self.links.adopt(&record);
        }
        if self.is_former_member {
            return info!(
                "this node has lost its data, and asks the other members for the cluster record"
            );
        }
        if !may_found && hosts.is_empty() {
            return info!("this shard is new, and joins the cluster of its server");
        }
        if !found.is_empty() && !found.contains(&own) {
            // An operator who mistakes this setting for a seed node gets a separate cluster on each
            // machine.
            if let [one] = &found[..] {
                warn!(
                    "node.found names only {one}, and this node is {own}, so it founds a cluster alone. To join a \
                     running cluster, use node.join (--join)"
                );
            } else {
                warn!(
                    "node.found does not contain this node's address, {own}; one of its entries must lead to this node"
                );
            }
        }
        if !hosts.is_empty() {
            info!(at = hosts.join(","), "joining the cluster");
        } else if self.config.node.has_others() {
            info!(nodes = found.len(), "waiting for all founding nodes");
        }
    }

    /// Keeps the data directory's note about other servers current, if the node has a directory.
    fn note_others(&self, notes: Option<Notes>) {
        if let Some(notes) = notes {
            spawn_local(chores::note_others(self.handle.clone(), self.shard.count(), notes));
        }
    }

    fn start_chores(&self) {
        if self.shard.number() == 0 {
            spawn_local(switches::follow_configuration(self.handle.clone()));
            spawn_local(super::ring_change_log::watch(self.handle.clone()));
            let (links, founders) = (Rc::clone(&self.links), self.config.node.founding_servers());
            spawn_local(super::shard_count::check_founders(self.handle.clone(), links, founders));
        }
        spawn_local(super::data_loss_log::watch(self.handle.clone(), self.is_former_member));
        spawn_local(super::transfer_log::watch(self.handle.clone()));
        spawn_local(settings::warn_of_overridden(self.config.clone(), self.handle.clone()));
        let node = &self.config.node;
        spawn_local(super::divergence_log::watch(self.handle.clone(), node.data_dir.clone()));
        let memory = Memory::of(node);
        let mib = |bytes: u64| bytes >> 20;
        info!(
            memory_mib = mib(memory.total_bytes),
            objects = mib(memory.objects_bytes),
            engine = mib(memory.engine_bytes),
            unsynced = mib(memory.unsynced_bytes),
            owed = mib(memory.owed_bytes),
            clients = mib(memory.clients_bytes),
            rest = mib(memory.rest_bytes),
            "memory budget"
        );
        match node.engine {
            EngineKind::Memory => drop(spawn_local(chores::reclaim(Arc::clone(&self.engine)))),
            EngineKind::Lsm => {
                let (room, watched) = (Arc::clone(&self.room), self.space.clone());
                let watch = space::watch(node.clone(), Arc::clone(&self.engine), room, watched);
                drop(spawn_local(watch));
                let scrubber = Scrubber::new(
                    self.handle.clone(),
                    Arc::clone(&self.engine),
                    Arc::clone(&self.faults),
                    self.space.clone(),
                    node.data_dir.clone(),
                );
                spawn_local(scrubber.run(node.clone()));
                let (links, faults) = (Rc::clone(&self.links), Arc::clone(&self.faults));
                spawn_local(Arc::clone(&self.disk_watch).report(
                    self.handle.clone(),
                    links,
                    faults,
                ));
            }
        }
        let (handle, engine) = (self.handle.clone(), Arc::clone(&self.engine));
        spawn_local(usage::watch(handle, Arc::clone(&engine), self.space.clone()));
        spawn_local(super::compaction_waits::watch(self.handle.clone(), Arc::clone(&engine)));
        let memory = Memory::of(&self.config.node);
        let shards = self.shard.count() as u64;
        spawn_local(chores::balance_memory(
            self.handle.clone(),
            Arc::clone(&engine),
            memory,
            shards,
        ));
        // The memory engine keeps its data outside the budget.
        if self.config.node.engine == EngineKind::Lsm {
            let budget_bytes = self.config.node.memory_bytes * shards;
            spawn_local(chores::return_memory(budget_bytes));
        }
        spawn_local(super::reload::follow(self.handle.clone(), self.config.node.shards));
        let compaction = Arc::clone(&self.compaction);
        spawn_local(chores::judge_compactions(self.handle.clone(), engine, compaction));
        spawn_local(chores::announce(
            self.config.cluster.name.clone(),
            self.handle.clone(),
            self.shard.clone(),
        ));
    }

    /// Announces the stop, disconnects the clients, and then leaves the peers.
    async fn part(&self, clients: &mut Clients) {
        let limit = Duration::from_millis(self.config.node.stop_notice_ms.into());
        let notice = &self.stopping.notice;
        let quiet_time = notice.run(limit, self.shard.count(), &self.handle, &clients.server).await;
        self.close_doors(clients);
        // Stop the other shards only now, when no more clients can be handed over to them.
        self.stopping.tell(Stop::Gently);
        self.let_go(clients, Duration::MAX, quiet_time).await;
        self.finish(clients).await;
    }

    /// Stops a node that has left its cluster. It first hands over its remaining data, unless `stop` interrupts that.
    async fn stop_after_leaving(
        &self,
        clients: &mut Clients,
        stop: impl Future<Output = Stop>,
        is_useless: bool,
    ) -> Result<(), ServerError> {
        self.close_doors(clients);
        self.let_go(clients, LEFT_LINGER_MAX, Duration::ZERO).await;
        let ended = tokio::select! {
            () = self.hand_over() => self.judge_directory(is_useless),
            _ = stop => Ok(()),
        };
        self.warn_of_hand_over();
        self.stopping.tell(Stop::Gently);
        self.finish(clients).await;
        ended
    }

    fn close_doors(&self, clients: &mut Clients) {
        self.handle.shared().leaving.set(true);
        self.handle.input(Input::ClosedToClients);
        clients.close_doors();
    }

    /// Disconnects the clients. `linger_max` caps the configured wait for idle ones.
    /// `quiet_time` is how long `/readyz` has already failed without any client arriving.
    async fn let_go(&self, clients: &mut Clients, linger_max: Duration, quiet_time: Duration) {
        let linger = Duration::from_millis(self.config.node.stop_linger_ms.into());
        let is_probed = self.handle.shared().readiness.is_asked();
        let probe_time = if is_probed { linger.saturating_sub(quiet_time) } else { Duration::ZERO };
        clients.part(linger.min(linger_max), probe_time).await;
    }

    /// How many copies this node keeps for others. After a start they are read first.
    async fn hints(&self) -> u64 {
        loop {
            if let Some(hints) = self.handle.view(NodeApi::hints) {
                return hints;
            }
            sleep(LOOK).await;
        }
    }

    /// Waits until this server's nodes have delivered the writes that they accepted before they
    /// knew that they had left.
    async fn hand_over(&self) {
        let (begun, mut log) = (Instant::now(), LogLimit::default());
        self.handle.view(NodeApi::removal).inspect(removal::log_progress);
        loop {
            let hints = self.hints().await;
            let removal = self.handle.view(NodeApi::removal);
            self.shard.keeps_data(removal.as_ref().is_some_and(|it| it.is_done && it.keeps_data()));
            let unfinished = removal.filter(|removal| !removal.is_done);
            let is_untold = self.handle.view(NodeApi::has_untold_leave);
            if self.shard.settle(hints == 0 && unfinished.is_none() && !is_untold) {
                return;
            }
            if begun.elapsed() > HAND_OVER_LOG_DELAY && log.admits("hand-over", "waiting") {
                if let Some(removal) = &unfinished {
                    removal::log_progress(removal);
                } else if hints > 0 {
                    info!(hints, "this node has left, and exits when it has delivered its hints");
                } else if is_untold {
                    info!("this node has left, and exits when a remaining server has learnt that");
                }
            }
            sleep(LOOK).await;
        }
    }

    /// Says whether the data directory is still needed, after all nodes of this server have finished their hand-over. `is_useless`
    /// means that the node had nothing left to do when it was started.
    fn judge_directory(&self, is_useless: bool) -> Result<(), ServerError> {
        let (data, removal) = (self.server_directory(), self.handle.view(NodeApi::removal));
        removal.as_ref().filter(|it| it.handed_over > 0).inspect(|it| removal::log_end(it));
        if let Some(kept) = removal.as_ref().and_then(removal::kept) {
            return Err(ServerError::KeepsData { data, kept });
        }
        if self.shard.keeps_data(false) {
            return Ok(());
        }
        info!(
            data = %data.display(),
            "{HAS_LEFT}: what this server held is with the others, and its data directory can be deleted"
        );
        if is_useless { Err(ServerError::HasLeft { data }) } else { Ok(()) }
    }

    fn warn_of_hand_over(&self) {
        if self.handle.view(NodeApi::removal).is_some_and(|removal| !removal.is_done) {
            warn!(
                "stopped before the hand-over was finished, and this directory may hold the only copy of some data: start it again"
            );
        }
        if self.handle.view(NodeApi::has_untold_leave) {
            warn!(
                "stopped before a remaining server had learnt of the leave: start this node again"
            );
        }
        let hints = self.handle.view(NodeApi::stats).hints;
        if hints > 0 {
            warn!(
                hints,
                "stopped with undelivered hints, which may be the only copies of their writes: start this node again"
            );
        }
    }

    /// Waits until the engine is damaged and should be replaced. If the engine is still writable,
    /// this also waits for all other members, which may lack some of its data. The node serves its
    /// undamaged data meanwhile.
    async fn ruin(&self, notes: Option<&Notes>) -> StorageError {
        let mut log = LogLimit::default();
        loop {
            let Damage { error, is_final } = self.faults.next_damage().await;
            if !engine::may_be_filled(&self.config) {
                if log.admits("engine", "damaged") {
                    error!(
                        "{error}; reads of the damaged data fail, and node.found and node.join name no other server to refill from. \
                         Restart this server to salvage its data (docs/runbooks/damaged-data.md)"
                    );
                    if let Some(Err(error)) = notes.map(Notes::request_salvage) {
                        warn!("failed to request a salvage for the next start: {error}");
                    }
                }
                continue;
            }
            if is_final {
                return error;
            }
            warn!(
                "{error}; this node will salvage its data and refill the rest as soon as all other members are connected"
            );
            tokio::select! {
                () = self.all_connected() => return error,
                damage = self.faults.next_damage() => return damage.error,
            }
        }
    }

    /// Waits until all other members are connected and talking, or this node has nothing more to give to them.
    async fn all_connected(&self) {
        let connected = |node: &dyn NodeApi| {
            let others = node.record().map_or(usize::MAX, |record| record.members.len() - 1);
            let up = node.peers().iter().filter(|peer| peer.state == PeerState::Up).count();
            up >= others || matches!(node.readiness(), Err(Failure::Stopped(_)))
        };
        while !self.handle.view(connected) {
            sleep(LOOK).await;
        }
    }

    /// Waits for the running commands and requests, up to a deadline.
    async fn finish(&self, clients: &mut Clients) {
        let timeout = Duration::from_millis(self.config.node.stop_timeout_ms.into());
        // A command such as `KEYS` sends several requests to all nodes, and a stopping node would reject the later ones.
        let first_begun = Instant::now();
        clients.finish_commands(timeout).await;
        self.stopping.served().await;
        // The peers' requests get some time, even if a command has used the whole timeout.
        let patience = timeout.saturating_sub(first_begun.elapsed()).max(DRAIN_WAIT.min(timeout));
        self.handle.input(Input::Stop);
        let begun = Instant::now();
        // The node must have taken the stop before having nothing to do means anything.
        sleep(LOOK).await;
        while !self.is_idle() || !(self.is_drained() || begun.elapsed() > DRAIN_WAIT) {
            if begun.elapsed() > patience {
                let requests = self.handle.waiting_requests();
                warn!(
                    requests,
                    "stopping with requests in progress, because node.stop_timeout_ms has passed"
                );
                break;
            }
            sleep(LOOK).await;
        }
        let has_peers = self.handle.view(|node| {
            let is_remote = |id| self.shard.find(id).is_none();
            node.peers()
                .iter()
                .any(|it| it.state == PeerState::Up && is_remote(it.info.member.node))
        });
        let answering = sleep(if has_peers { LAST_QUESTIONS } else { Duration::ZERO });
        clients.see_off(patience.saturating_sub(begun.elapsed())).await;
        answering.await;
        sleep(LAST_WORDS).await;
    }

    /// Whether all peers have heard that this node goes.
    fn is_drained(&self) -> bool {
        self.handle.view(NodeApi::is_drained)
    }

    fn is_idle(&self) -> bool {
        let stats = self.handle.view(NodeApi::stats);
        let waiting = self.handle.waiting_requests();
        stats.operations == 0
            && stats.unsynced_bytes == 0
            && waiting == 0
            && self.links.is_flushed()
    }
}

fn syncing(config: &Config) -> Syncing {
    match config.node.durability {
        DurabilityKind::Sync => Syncing::EveryGroup,
        DurabilityKind::Interval => {
            Syncing::Interval(Duration::from_millis(config.node.durability_interval_ms.into()))
        }
        DurabilityKind::Os => Syncing::LeftToSystem,
    }
}
