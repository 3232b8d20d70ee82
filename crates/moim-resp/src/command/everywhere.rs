//! Runs a command about connections, logs or settings on all nodes, so that the plain port acts as one server.
//!
//! On the cluster port such a command covers one node, because cluster clients send it to each node themselves.
//! `node.plain_port_mode` can choose that for the plain port too. The client's node checks the arguments and the user's
//! rights. Nodes that are not connected are left out.

use std::rc::Rc;
use std::time::Duration;

use moim_core::NodeId;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::encode::Reply;
use super::super::peer_calls::PeerReplies;
use super::super::redis_server::RedisServer;
use super::{Call, Route, client, command_log, config, info, pause, scripting, sentinel, table};

/// Runs this node's part of a command that a client has sent to a peer.
pub(crate) fn run_for_peer(server: &RedisServer, peer: NodeId, arguments: Arguments<'_>) -> Reply {
    let result = table::find(arguments).and_then(|(_, command)| match command.name {
        "client|list" => client::list_here(server, arguments, None),
        "client|kill" => client::kill_here(server, arguments, None),
        "client|unblock" => client::unblock_here(server, arguments),
        "client|pause" => pause::pause_here(server, arguments, None),
        "client|unpause" => Ok(pause::unpause_here(server)),
        "cluster|replicas" => Ok(server.confirm_departure(arguments)),
        "config|set" => config::set_here(server, arguments),
        "config|resetstat" => Ok(config::resetstat_here(server)),
        "script|flush" => Ok(scripting::flush_here(server)),
        "info" => Ok(info::summed_fields(server)),
        // A call between peers must have the name of a command, so these three borrow one.
        "sentinel|master" => Ok(sentinel::expect_client(server, peer, arguments)),
        "sentinel|primary" => Ok(sentinel::recall_client(server, peer, arguments)),
        "sentinel|ckquorum" => sentinel::own_health(server),
        "sentinel|myid" => Ok(Reply::Integer(server.settings.sentinel_port.into())),
        "monitor" => Ok(server.command_feed.read(arguments.integer(1).ok())),
        _ if matches!(command.parent(), Some("slowlog" | "commandlog")) => {
            command_log::run_for_peer(server, arguments)
        }
        name => {
            Err(Reply::error(format!("ERR another node cannot run '{name}'; finish the upgrade")))
        }
    });
    result.unwrap_or_else(|error| error)
}

/// A client's command, and the peers that must run it too.
#[derive(Clone)]
pub(super) struct Broadcast {
    server: Rc<RedisServer>,
    pub(super) command: OwnedArguments,
    pub(super) peers: Vec<NodeId>,
    pub(super) timeout: Duration,
}

impl Broadcast {
    pub(super) fn of(call: &Call<'_>) -> Self {
        let server = Rc::clone(call.server());
        let covers_all = server.settings.covers_all_nodes(call.connection.port);
        Self {
            command: OwnedArguments::copy(call.arguments),
            peers: if covers_all { server.node.callable_peers() } else { Vec::new() },
            timeout: Duration::from_millis(server.settings.long_timeout_ms.into()),
            server,
        }
    }

    /// Moves the peers in other data centres to a broadcast of their own, if there are any.
    pub(super) fn split_off_remote(&mut self) -> Option<Self> {
        let node = &self.server.node;
        let own = node.own().member.dc;
        let is_remote = |peer: &mut NodeId| {
            node.record(|it| {
                it.and_then(|it| it.member(*peer)).is_some_and(|it| it.member.dc != own)
            })
        };
        let peers: Vec<_> = self.peers.extract_if(.., is_remote).collect();
        (!peers.is_empty()).then(|| Self { peers, ..self.clone() })
    }

    /// Runs the command on the peers. Fails if one of them returns an error.
    pub(super) async fn run(self) -> Result<Gathered, Reply> {
        let Self { server, command, peers, timeout } = self;
        let PeerReplies { replies, silent } =
            server.call_peers(peers, |_| command.clone(), timeout).await;
        if let Some(error) = replies.values().find(|reply| reply.is_error()) {
            return Err(error.clone());
        }
        // A peer that has disconnected meanwhile is down, and is left out.
        let connected = if silent.is_empty() { Vec::new() } else { server.node.callable_peers() };
        let silent = silent.into_iter().find(|peer| connected.contains(peer));
        Ok(Gathered { replies: replies.into_values().collect(), silent })
    }

    /// Runs a command on the peers that returns `OK`.
    pub(super) async fn confirm(self) -> Reply {
        self.run().await.and_then(Gathered::confirmed).unwrap_or_else(|error| error)
    }

    /// The route that runs the command on the peers, and combines their replies with this node's.
    pub(super) fn into_step(
        self,
        own: Reply,
        combine: impl FnOnce(Gathered) -> Result<Reply, Reply> + 'static,
    ) -> Route {
        let finish = |mut gathered: Gathered| {
            gathered.replies.insert(0, own);
            combine(gathered).unwrap_or_else(|error| error)
        };
        if self.peers.is_empty() {
            return Route::Done(finish(Gathered::default()));
        }
        Route::Task(Box::pin(async move { self.run().await.map_or_else(|error| error, finish) }))
    }
}

/// The replies of several nodes.
#[derive(Default)]
pub(super) struct Gathered {
    pub(super) replies: Vec<Reply>,
    /// A node that is connected and has not replied.
    silent: Option<NodeId>,
}

impl Gathered {
    pub(super) fn sum(&self) -> i64 {
        self.replies.iter().filter_map(Reply::integer).fold(0, i64::saturating_add)
    }

    /// `OK` if every connected node has replied.
    pub(super) fn confirmed(self) -> Result<Reply, Reply> {
        let Some(node) = self.silent else { return Ok(Reply::OK) };
        Err(Reply::error(format!(
            "TIMEOUT node {node} is connected but did not answer, so it may run the command later or never. The nodes \
             that answered have run it; check `moim status`, and repeat the command"
        )))
    }
}
