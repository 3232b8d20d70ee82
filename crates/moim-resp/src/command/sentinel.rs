//! `SENTINEL`: every node answers as a Redis Sentinel, and names the plain port of a healthy server as the master.
//!
//! The master depends on the client's IP address, by rendezvous hashing. That spreads the clients over the servers. It
//! also gives a client the same answer from every node, which matters because libraries reconnect when the answer changes.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_protocol::membership::MemberInfo;
use moim_protocol::pubsub::{Audience, Publication};
use moim_protocol::status::{Outage, PeerState};
use moim_router::failure;

use super::super::arguments::{Arguments, OwnedArguments};
use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::super::referrals::{ADDRESSES_MAX, Referrals};
use super::super::settings::Port;
use super::super::topology::host_and_port;
use super::{Call, Command, Decided, Route};

/// The channel on which a Sentinel announces a new master.
const SWITCH_CHANNEL: &str = "+switch-master";

/// The channel on which a Sentinel reports a failed master. node-redis listens only here.
const DOWN_CHANNEL: &str = "+sdown";

/// A node announces switches for this many names that clients have asked about, besides the configured ones.
const NAMES_MAX: usize = 64;

/// The longest name of a master, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// How long `SENTINEL SENTINELS` waits for the number of a peer's Sentinel port.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// The commands that the Sentinel port serves.
const COMMANDS: [&str; 14] = [
    "auth",
    "client",
    "command",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "role",
    "sentinel",
    "subscribe",
    "unsubscribe",
];

/// The state that a node needs to move Sentinel clients to another master.
#[derive(Debug, Default)]
pub(crate) struct Sentinel {
    /// The names that clients have asked about, the latest last.
    asked_names: RefCell<VecDeque<String>>,
    /// The candidates at the last check.
    announced: RefCell<Candidates>,
    /// The master that each subscriber was last told to use, by connection id.
    announced_masters: RefCell<SlabMap<u64, String>>,
    /// The clients that must hear of their return, each with its master in another data centre.
    returning: RefCell<BTreeMap<IpAddr, String>>,
    /// The clients that Sentinels have just sent to this server.
    referrals: RefCell<Referrals>,
    /// The last result of [`RedisServer::has_lost_most_servers`].
    has_lost_most: Cell<bool>,
}

/// The servers that may be named as a master, by the addresses of their plain ports.
#[derive(Debug, Default, PartialEq, Eq)]
struct Candidates {
    addresses: BTreeSet<String>,
    /// Whether this node is cut off. It then names the servers that it cannot reach, which are probably the majority.
    is_guess: bool,
    /// Whether none of them is in this node's data centre.
    is_remote: bool,
}

impl Candidates {
    fn of(server: &RedisServer) -> Self {
        let (local, own) = (&server.node, server.node.own());
        let outage = local.outage();
        let is_guess = server.is_cut_off();
        let mut members = members(server);
        members.retain(|it| match it.member.node {
            node if is_guess && node == own.member.node => false,
            // During a brief silence, a server that was already down is no better than this one.
            node if is_guess => {
                !server.is_responsive(node) && (outage.is_some() || local.is_up(node))
            }
            node => server.is_healthy(node),
        });
        let is_remote = members.iter().all(|info| info.member.dc != own.member.dc);
        if !is_remote {
            members.retain(|info| info.member.dc == own.member.dc);
        }
        Self {
            addresses: members.into_iter().map(|info| info.redis_address).collect(),
            is_guess,
            is_remote,
        }
    }

    fn master_for(&self, client: IpAddr) -> Option<&str> {
        let client = client.to_canonical();
        let score =
            |address: &&str| moim_core::fingerprint(format!("{client} {address}").as_bytes());
        self.addresses.iter().map(String::as_str).max_by_key(score)
    }
}

/// The members of the cluster, with their latest addresses.
fn members(server: &RedisServer) -> Vec<MemberInfo> {
    let node = &server.node;
    let known = node.peers().into_iter().map(|peer| peer.info).chain([node.own()]);
    node.record(|record| {
        known
            .filter(|info| record.is_some_and(|it| it.member(info.member.node).is_some()))
            .collect()
    })
}

/// One member of each other server, by its address. Clients stay in this node's data centre.
fn other_sentinels(server: &RedisServer) -> BTreeMap<String, MemberInfo> {
    let own = server.node.own();
    let mut members = members(server);
    members.retain(|it| it.redis_address != own.redis_address && it.member.dc == own.member.dc);
    members.into_iter().map(|info| (info.redis_address.clone(), info)).collect()
}

/// The name in a command. Every name means this cluster.
fn master_name(call: &Call<'_>) -> Result<String, Reply> {
    if call.get(2).len() > NAME_BYTES_MAX || !call.get(2).iter().all(u8::is_ascii_graphic) {
        return Err(Reply::error(format!(
            "ERR No such master with that name; use up to {NAME_BYTES_MAX} printable characters without spaces"
        )));
    }
    let (name, mut names) = (call.text(2), call.server().sentinel.asked_names.borrow_mut());
    names.retain(|known| *known != name);
    names.push_back(name.clone());
    if names.len() > NAMES_MAX {
        names.pop_front();
    }
    Ok(name)
}

/// Rejects a command that the Sentinel port does not serve.
pub(super) fn check_command(command: &Command) -> Result<(), Reply> {
    let name = command.parent().unwrap_or(command.name);
    if COMMANDS.contains(&name) {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR unknown command '{name}' on the Sentinel port; send it to the master that SENTINEL GET-MASTER-ADDR-BY-NAME returns"
    )))
}

/// Returns the client's master, and tells that server's nodes to expect the client.
fn refer<'a>(call: &Call<'_>, candidates: &'a Candidates) -> Option<&'a str> {
    let client = call.connection.peer.ip();
    let address = candidates.master_for(client)?;
    notify_master(call.server(), address, client);
    Some(address)
}

fn notify_master(server: &RedisServer, address: &str, client: IpAddr) {
    let notice = OwnedArguments::of(&["sentinel", "master", &client.to_string()]);
    for info in members(server).iter().filter(|info| info.redis_address == address) {
        if info.member.node == server.node.own().member.node {
            server.sentinel.referrals.borrow_mut().add(client, Instant::now());
        } else if server.node.is_up(info.member.node) {
            server.notify_peer(info.member.node, &notice);
        }
    }
}

/// Handles a peer's notice that it has sent a client to this server.
pub(super) fn expect_client(server: &RedisServer, peer: NodeId, notice: Arguments<'_>) -> Reply {
    if let Ok(client) = String::from_utf8_lossy(notice.get(2)).parse() {
        server.sentinel.referrals.borrow_mut().add(client, Instant::now());
        let centre = |node| server.node.record(|it| Some(it?.member(node)?.member.dc.clone()));
        if let (Some(home), Some(own)) = (centre(peer), centre(server.node.own_id()))
            && home != own
        {
            server.remote_clients.add(home, client);
        }
    }
    Reply::OK
}

/// Handles the notice of a master in another data centre that it is sending a client back.
pub(super) fn recall_client(server: &RedisServer, peer: NodeId, notice: Arguments<'_>) -> Reply {
    let mut returning = server.sentinel.returning.borrow_mut();
    let master = server.node.record(|it| Some(it?.member(peer)?.redis_address.clone()));
    if let (Ok(client), Some(master)) = (String::from_utf8_lossy(notice.get(2)).parse(), master)
        && returning.len() < ADDRESSES_MAX
    {
        returning.insert(client, master);
    }
    Reply::OK
}

/// Tells a peer whether this node can be a master. Fails if this node would send clients to another data centre.
pub(super) fn own_health(server: &RedisServer) -> Result<Reply, Reply> {
    let Candidates { is_guess, is_remote, .. } = Candidates::of(server);
    if is_remote {
        return Err(Reply::error("NOQUORUM this data centre has no healthy server"));
    }
    Ok(Reply::Integer((!is_guess && server.is_healthy(server.node.own_id())).into()))
}

pub(super) fn master_address(call: &Call<'_>) -> Decided {
    master_name(call)?;
    let candidates = Candidates::of(call.server());
    let address = refer(call, &candidates).map(host_and_port);
    Ok(Route::Done(address.map_or(Reply::NullArray, |(host, port)| {
        Reply::Array(vec![Reply::text(host), Reply::text(port.to_string())])
    })))
}

pub(super) fn master(call: &Call<'_>) -> Decided {
    let description = describe_master(call, &master_name(call)?);
    description.map(Route::Done).ok_or_else(|| failure::not_ready(&call.server().node))
}

pub(super) fn masters(call: &Call<'_>) -> Decided {
    let names = call.server().settings.sentinel_names.iter();
    Ok(Route::Done(Reply::Array(names.filter_map(|name| describe_master(call, name)).collect())))
}

fn describe_master(call: &Call<'_>, name: &str) -> Option<Reply> {
    let candidates = Candidates::of(call.server());
    let address = refer(call, &candidates)?;
    let others = other_sentinels(call.server()).len().to_string();
    // A client that reads the flags asks the next Sentinel instead of using a guess.
    let flags = if candidates.is_guess { "master,s_down" } else { "master" };
    let details = [
        ("flags", flags),
        ("role-reported", "master"),
        ("config-epoch", "0"),
        ("num-slaves", "0"),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    Some(describe(name, address, &id_of(address), &details))
}

pub(super) fn sentinels(call: &Call<'_>) -> Decided {
    master_name(call)?;
    let server = Rc::clone(call.server());
    let others = other_sentinels(&server);
    if call.connection.port != Port::Sentinel {
        let sentinels =
            others.iter().map(|(address, info)| describe_sentinel(&server, address, info));
        return Ok(Route::Done(Reply::Array(sentinels.collect())));
    }
    // StackExchange.Redis connects to every listed Sentinel, and fails if one of them is a plain port.
    Ok(Route::Task(Box::pin(async move {
        let peers = others.values().map(|it| it.member.node).filter(|it| server.node.is_up(*it));
        let question = |_| OwnedArguments::of(&["sentinel", "myid"]);
        let ports = server.call_peers(peers.collect(), question, PEER_TIMEOUT).await.replies;
        let sentinels = others.values().filter_map(|info| {
            let port = ports.get(&info.member.node)?.integer().filter(|port| *port > 0)?;
            let (host, _) = info.redis_address.rsplit_once(':')?;
            Some(describe_sentinel(&server, &format!("{host}:{port}"), info))
        });
        Reply::Array(sentinels.collect())
    })))
}

fn describe_sentinel(server: &RedisServer, address: &str, info: &MemberInfo) -> Reply {
    let is_up = server.node.is_up(info.member.node);
    let flags = if is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
    let id = id_of(&info.redis_address);
    describe(&id, address, &id, &[("flags", flags)])
}

/// Describes a server. A Sentinel sends every value as a string.
fn describe(name: &str, address: &str, id: &str, details: &[(&'static str, &str)]) -> Reply {
    let (host, port) = host_and_port(address);
    let common = [("name", name), ("ip", host), ("port", &port.to_string()), ("runid", id)];
    let fields = common.iter().chain(details);
    Reply::Map(fields.map(|(field, value)| (Reply::word(field), Reply::text(*value))).collect())
}

/// All nodes of a server share its plain port, and therefore its id.
fn id_of(address: &str) -> String {
    format!("{:040x}", moim_core::fingerprint(address.as_bytes()))
}

pub(super) fn myid(call: &Call<'_>) -> Decided {
    Ok(Route::Done(Reply::text(id_of(&call.server().node.own().redis_address))))
}

pub(super) fn ckquorum(call: &Call<'_>) -> Decided {
    let Candidates { addresses, is_guess, .. } = Candidates::of(call.server());
    if is_guess || addresses.is_empty() {
        return Err(Reply::error("NOQUORUM this node reaches too few servers; see `moim status`"));
    }
    Ok(Route::Done(Reply::Simple(format!("OK {} usable Sentinels", addresses.len()).into())))
}

impl RedisServer {
    /// Whether this node reaches too few members to serve. The silence of a single server is probably that server's fault.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.has_lost_most_servers()
            || matches!(self.node.outage(), Some(Outage::TooFewMembers { .. }))
    }

    /// Whether at least two other servers are down or silent, as in a split.
    pub(crate) fn has_lost_several_servers(&self) -> bool {
        let is_lost = |node| !self.node.is_up(node) || self.node.is_stuck(node);
        let mut lost = members(self).into_iter().map(|it| it.member).filter(|it| is_lost(it.node));
        lost.next().is_some_and(|first| lost.any(|it| it.machine != first.machine))
    }

    /// Whether most servers have fallen silent, but still count as up.
    fn has_lost_most_servers(&self) -> bool {
        let is_brief = self.node.is_majority_briefly_silent();
        if !is_brief && !self.sentinel.has_lost_most.get() {
            return false;
        }
        let others: Vec<_> = other_sentinels(self).values().map(|it| it.member.node).collect();
        let stuck = others.iter().filter(|&&it| self.node.is_stuck(it)).count();
        // Requests that time out end the brief silence early.
        let goes_on = || {
            2 * others.iter().filter(|&&it| self.is_responsive(it)).count() < others.len()
                && self.node.peers().iter().any(|peer| {
                    let node = peer.info.member.node;
                    // A peer that only waits for its disk says nothing about this node's network.
                    let is_silent = matches!(peer.state, PeerState::Silent | PeerState::Skipped);
                    is_silent && others.contains(&node) && self.node.is_up(node)
                })
        };
        let has_lost_most = stuck > 1 && (is_brief || goes_on());
        self.sentinel.has_lost_most.set(has_lost_most);
        has_lost_most
    }

    /// Whether the Sentinels now send this node's clients elsewhere, because of its network or its disk.
    pub(crate) fn is_unfit_as_master(&self) -> bool {
        self.node.is_stuck(self.node.own().member.node) || self.is_cut_off()
    }

    /// Whether a connection follows a referral, even if it has not been marked yet.
    pub(crate) fn is_sentinel_client(&self, connection: &Connection) -> bool {
        connection.port == Port::Plain
            && (connection.is_referred.get()
                || self.referrals().covers(connection.peer.ip(), connection.created))
    }

    fn referrals(&self) -> RefMut<'_, Referrals> {
        let mut referrals = self.sentinel.referrals.borrow_mut();
        if self.node.is_majority_briefly_silent() {
            referrals.note_silence(Instant::now());
        }
        referrals
    }

    /// Marks the connections that follow the latest referrals.
    pub(crate) fn mark_referred_clients(&self) {
        let mut referrals = self.referrals();
        if referrals.is_empty() {
            return;
        }
        self.each(|connection| {
            if referrals.covers(connection.peer.ip(), connection.created) {
                connection.is_referred.set(true);
            }
        });
        referrals.expire(Instant::now());
    }

    /// Tells each subscriber on this node if its master has failed since the last call, or if the
    /// subscriber must return from another data centre.
    ///
    /// Within a data centre, a server's return is not announced. go-redis would close its busy
    /// connections to a healthy server, and repeat their commands.
    pub(crate) fn announce_new_masters(&self) {
        let new = Candidates::of(self);
        let mut old = self.sentinel.announced.borrow_mut();
        let returning = self.sentinel.returning.take();
        if (new == *old && returning.is_empty()) || new.addresses.is_empty() {
            return;
        }
        let asked = self.sentinel.asked_names.borrow();
        let names: BTreeSet<&String> = asked.iter().chain(&self.settings.sentinel_names).collect();
        let mut masters = self.sentinel.announced_masters.borrow_mut();
        masters.retain(|id, _| self.connection(*id).is_some());
        let switch_of = |id: u64| {
            let client = self.connection(id)?.peer.ip();
            // The client still uses the announced master, unless it has asked again.
            let told = masters.get(&id).or_else(|| returning.get(&client.to_canonical()));
            let possible = [told.map(String::as_str), old.master_for(client)];
            let failed = possible.into_iter().flatten().find(|it| !new.addresses.contains(*it));
            Some((client, failed?, new.master_for(client)?))
        };
        let mut switched = Vec::new();
        for channel in [DOWN_CHANNEL, SWITCH_CHANNEL] {
            let mut message =
                Publication { is_sharded: false, channel: channel.into(), payload: "".into() };
            let mut audiences = self.node.subscriptions_mut(|all| all.audiences(&message, &mut 0));
            // Without Sentinel clients, a subscriber of `*` expects only its application's messages.
            audiences.retain(|audience| audience.pattern.is_none() || !asked.is_empty());
            for Audience { pattern, subscribers } in audiences {
                for id in subscribers {
                    let Some((client, from, to)) = switch_of(id.0) else { continue };
                    // Jedis takes the new address from the announcement, and does not ask.
                    if new.is_remote {
                        notify_master(self, to, client);
                    }
                    switched.push((id.0, to.to_owned()));
                    for name in &names {
                        message.payload = announcement(channel, name, from, to).into();
                        let audience = Audience { pattern: pattern.clone(), subscribers: vec![id] };
                        self.deliver(&message, vec![audience]);
                    }
                }
            }
        }
        masters.extend(switched);
        *old = new;
    }
}

/// The text that a Redis Sentinel publishes on this channel when it replaces a master.
fn announcement(channel: &str, name: &str, from: &str, to: &str) -> String {
    let (old_host, old_port) = host_and_port(from);
    if channel == DOWN_CHANNEL {
        return format!("master {name} {old_host} {old_port}");
    }
    let (host, port) = host_and_port(to);
    format!("{name} {old_host} {old_port} {host} {port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_spread_over_the_servers_and_only_those_of_a_lost_server_move() {
        let servers = |count| Candidates {
            addresses: (1..=count).map(|number| format!("10.0.0.{number}:6379")).collect(),
            ..Candidates::default()
        };
        let (before, after, mut clients) = (servers(3), servers(2), BTreeMap::new());
        for client in (0..=255).map(|number| IpAddr::from([10, 1, 0, number])) {
            let master = before.master_for(client).unwrap();
            assert!(master == "10.0.0.3:6379" || after.master_for(client) == Some(master));
            *clients.entry(master).or_insert(0) += 1;
        }
        assert!(clients.len() == 3 && clients.values().all(|count| *count > 60), "{clients:?}");
    }
}
