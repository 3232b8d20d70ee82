//! A cluster in one thread.
//!
//! The nodes move in lockstep. Each runs until it waits for a peer, and then all messages travel one *hop*. A sync takes
//! no time. The clock advances only between two rounds of requests, and while no node has work.

use std::rc::Rc;

use moim_commands::OwnedArguments;
use moim_core::ring::Member;
use moim_core::{MachineId, NodeId};
use moim_protocol::membership::MemberInfo;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::options::Options;
use moim_protocol::status::NodeStats;
use moim_protocol::{Boot, Input};
use moim_router::Host as _;

use crate::connection::Connection;
use crate::counts::Totals;
use crate::host::Clock;
use crate::link::Link;
use crate::machine::{Machine, position};

/// The time in which the nodes finish the work that they defer, such as the end of a vote, in milliseconds.
pub(crate) const SETTLE_MS: u64 = 300;

/// A new node starts to count its keys within this many milliseconds. Writes cost more until it has finished.
const FIRST_COUNT_MS: u64 = 1_000;

/// A round of requests that takes longer is stuck, in milliseconds.
const ROUND_MS_MAX: u64 = 60_000;

const ZONES: u64 = 3;

/// The size of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) servers: u64,
    /// The nodes of each server.
    pub(crate) shards: u64,
}

pub(crate) struct Cluster {
    machines: Vec<Machine>,
    clock: Rc<Clock>,
    /// The hops since the current round of requests began.
    hops: u64,
    pub(crate) totals: Totals,
}

fn info(node: u64, layout: Layout) -> MemberInfo {
    let server = (node - 1) / layout.shards + 1;
    let member = Member {
        node: NodeId(node),
        machine: MachineId(server),
        zone: format!("zone-{}", server % ZONES),
        dc: "dc".to_owned(),
        weight: 1,
    };
    let address = |port: u64| format!("10.0.0.{server}:{}", node * 10 + port);
    MemberInfo {
        member,
        peer_address: address(1),
        redis_address: address(2),
        cluster_address: address(3),
        http_address: address(4),
    }
}

/// The options that a server derives from its default settings. Its memory limits depend on the machine.
fn options() -> Options {
    let defaults = Options::default();
    Options { log_bytes_max: Some(defaults.cache_bytes / 4), ..defaults }
}

impl Cluster {
    /// Founds a cluster. Its numbered databases have this policy.
    pub(crate) fn founded(layout: Layout, policy: &Namespace) -> Self {
        let clock = Rc::new(Clock::default());
        clock.advance_to(1_000);
        let nodes = 1..=layout.servers * layout.shards;
        let infos: Vec<_> = nodes.map(|node| info(node, layout)).collect();
        let start = |own: &MemberInfo| {
            let boot = Boot {
                run: own.member.node.0,
                seed: own.member.node.0,
                options: options(),
                founding_members: infos.len(),
                namespaces: Namespaces::new(policy, Vec::new()).expect("the policy is valid"),
                ..Boot::on_empty_disk(own.clone())
            };
            let link = |peer: &MemberInfo| Link::new(peer.member.machine == own.member.machine);
            Machine::new(boot, infos.iter().map(link).collect(), &clock)
        };
        let machines: Vec<_> = infos.iter().map(start).collect();
        for machine in &machines {
            machine.host.hosts.replace(machines.iter().map(|it| Rc::downgrade(&it.host)).collect());
        }
        let mut cluster = Self { machines, clock, hops: 0, totals: Totals::default() };
        cluster.connect_nodes();
        let is_ready = |it: &Self| it.machines.iter().all(|it| it.host.readiness().is_ok());
        cluster.run_until(ROUND_MS_MAX, is_ready);
        // The nodes exchange their clocks and hand over their slots after they have become ready.
        cluster.wait(FIRST_COUNT_MS + SETTLE_MS);
        cluster
    }

    /// Connects all nodes.
    fn connect_nodes(&self) {
        for (at, machine) in self.machines.iter().enumerate() {
            let hello = machine.host.node.borrow().hello();
            for (_, peer) in self.machines.iter().enumerate().filter(|(other, _)| *other != at) {
                peer.host.inputs.borrow_mut().push(Input::PeerUp(Box::new(hello.clone())));
            }
        }
    }

    pub(crate) fn nodes(&self) -> usize {
        self.machines.len()
    }

    /// The positions of a key's owners. The first one leads the key's slot.
    pub(crate) fn owners(&self, key: &str) -> Vec<usize> {
        let node = self.machines[0].host.node.borrow();
        node.leaders_of(moim_core::NamespaceId(0), key.as_bytes())
            .into_iter()
            .map(position)
            .collect()
    }

    pub(crate) fn stats(&self) -> Vec<NodeStats> {
        self.machines.iter().map(|machine| machine.host.node.borrow().stats()).collect()
    }

    /// Opens a connection that will send these commands to the node at this position.
    pub(crate) fn connect(
        &mut self,
        node: usize,
        commands: Vec<OwnedArguments>,
        output_bytes: usize,
    ) -> Rc<Connection> {
        let machine = &mut self.machines[node];
        let connection = Connection::new(&machine.router, commands, output_bytes);
        machine.host.spawn(Box::pin(Rc::clone(&connection).serve()));
        machine.host.poll_tasks();
        connection
    }

    /// Lets a connection of the node at this position send its next commands in the coming round.
    pub(crate) fn send(&mut self, node: usize, connection: &Rc<Connection>, commands: usize) {
        connection.send(commands);
        self.machines[node].waiting.push(Rc::clone(connection));
    }

    /// Runs until the clients have all their replies. A round begins a millisecond after the one before.
    pub(crate) fn run_round(&mut self) {
        self.clock.advance_to(self.clock.now().mono_ms + 1);
        self.hops = 0;
        for machine in &mut self.machines {
            machine.chained_syncs = 0;
            machine.links.iter_mut().for_each(Link::begin_round);
        }
        let before = self.totals.messages;
        let mut arrived = before;
        self.run_until(self.clock.now().mono_ms + ROUND_MS_MAX, |cluster| {
            let is_done = cluster.machines.iter().all(|machine| machine.waiting.is_empty());
            if !is_done {
                arrived = cluster.totals.messages;
            }
            is_done
        });
        self.totals.messages_before_reply += arrived - before;
    }

    /// Lets time pass, and delivers all messages.
    pub(crate) fn wait(&mut self, duration_ms: u64) {
        let until_ms = self.clock.now().mono_ms + duration_ms;
        self.run_until(until_ms, |it| it.clock.now().mono_ms == until_ms && !it.has_messages());
    }

    fn has_messages(&self) -> bool {
        self.machines.iter().flat_map(|machine| &machine.links).any(|link| !link.is_empty())
    }

    fn run_until(&mut self, deadline_ms: u64, mut is_done: impl FnMut(&Self) -> bool) {
        loop {
            for machine in &mut self.machines {
                machine.run(self.hops, &mut self.totals);
            }
            if self.machines.iter().any(|it| it.host.has_work()) {
                continue;
            }
            if is_done(self) {
                return;
            }
            if self.has_messages() {
                self.hop();
            } else {
                assert!(self.clock.now().mono_ms < deadline_ms, "the cluster makes no progress");
                self.skip_to_next_timer(deadline_ms);
            }
        }
    }

    fn skip_to_next_timer(&self, deadline_ms: u64) {
        let of_nodes = self.machines.iter().filter_map(|it| it.host.node.borrow().wake_mono_ms());
        let due_ms = of_nodes.chain(self.clock.wake_mono_ms()).fold(deadline_ms, u64::min);
        self.clock.advance_to(due_ms.max(self.clock.now().mono_ms + 1));
    }

    /// Delivers the messages of all links.
    fn hop(&mut self) {
        let mut has_request_messages = false;
        for to in 0..self.nodes() {
            for from in 0..self.nodes() {
                if let Ok([sender, receiver]) = self.machines.get_disjoint_mut([from, to])
                    && !sender.links[to].is_empty()
                {
                    let link = &mut sender.links[to];
                    has_request_messages |= std::mem::take(&mut link.has_request_messages);
                    link.deliver(NodeId(from as u64 + 1), &mut receiver.arrivals);
                }
            }
        }
        self.hops += u64::from(has_request_messages);
    }
}
