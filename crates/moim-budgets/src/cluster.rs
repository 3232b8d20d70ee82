//! Three nodes in one thread. Peer messages are encoded and decoded as for a socket, and every batch is durable at once.

use bytes::Bytes;
use moim_commands::program::NoScripts;
use moim_core::ring::Member;
use moim_core::{MachineId, NamespaceId, NodeId};
use moim_node::Node;
use moim_protocol::api::{Action, ListedPage};
use moim_protocol::membership::MemberInfo;
use moim_protocol::namespace::{Namespace, Namespaces};
use moim_protocol::options::Options;
use moim_protocol::wire::{self, bundle};
use moim_protocol::{Boot, Effect, Input, Now, Outcome, Request, RequestId};

const NODES: usize = 3;

struct Machine {
    node: Node,
    inputs: Vec<Input>,
    /// The outgoing frames for each peer, indexed by its number minus one.
    links: [(Vec<u8>, bundle::Bundling); NODES],
}

pub(crate) struct Cluster {
    machines: Vec<Machine>,
    now: Now,
    effects: Vec<Effect>,
    replies: Vec<(RequestId, Outcome)>,
    /// The machine that got the last request.
    asked: usize,
}

fn info(node: u64) -> MemberInfo {
    let member = Member {
        node: NodeId(node),
        machine: MachineId(node),
        zone: "z".to_owned(),
        dc: "dc".to_owned(),
        weight: 1,
    };
    let address = |port: u64| format!("10.0.0.{node}:{port}");
    MemberInfo {
        member,
        peer_address: address(1),
        redis_address: address(2),
        cluster_address: address(3),
        http_address: address(4),
    }
}

fn machine(node: u64, now: Now, policy: &Namespace) -> Machine {
    let boot = Boot {
        run: node,
        seed: node,
        options: Options::default(),
        founding_members: NODES,
        namespaces: Namespaces::new(policy, Vec::new()).expect("the policy is valid"),
        ..Boot::on_empty_disk(info(node))
    };
    let node = Node::new(now, boot).expect("a node starts on an empty disk");
    let links = std::array::from_fn(|_| (Vec::new(), bundle::Bundling::default()));
    Machine { node, inputs: Vec::new(), links }
}

/// Decodes the frames that a peer has sent.
fn receive(from: NodeId, mut frames: &[u8], inputs: &mut Vec<Input>) {
    let mut take = |body: &[u8]| {
        let decode = || wire::decode_said(Bytes::copy_from_slice(body)).expect("a node encoded it");
        inputs.push(Input::Peer(from, wire::plain_answer(body).unwrap_or_else(decode)));
    };
    while let Some((length, rest)) = frames.split_first_chunk() {
        let (frame, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        let body = wire::checked(frame).expect("no byte has changed");
        match bundle::messages(body) {
            Some(bodies) => bodies.for_each(|body| take(body.expect("a node encoded it"))),
            None => take(body),
        }
        frames = rest;
    }
}

impl Cluster {
    /// Founds a cluster whose numbered databases have this policy.
    pub(crate) fn founded(policy: &Namespace) -> Self {
        let now = Now { mono_ms: 1_000, wall_ms: 1_700_000_000_000 };
        let mut machines: Vec<_> = (1..).take(NODES).map(|it| machine(it, now, policy)).collect();
        let hellos: Vec<_> = machines.iter().map(|machine| machine.node.hello()).collect();
        for (at, machine) in machines.iter_mut().enumerate() {
            let others = hellos.iter().enumerate().filter(|(other, _)| *other != at);
            machine.inputs.extend(others.map(|(_, hello)| Input::PeerUp(Box::new(hello.clone()))));
        }
        let mut cluster =
            Self { machines, now, effects: Vec::new(), replies: Vec::new(), asked: 0 };
        // The nodes exchange their clocks and hand over their slots after they have become ready.
        let until_ms = now.mono_ms + 210;
        while cluster.now.mono_ms < until_ms
            || cluster.machines.iter().any(|machine| machine.node.readiness().is_err())
        {
            cluster.pass();
        }
        cluster
    }

    /// Spreads requests over the nodes, and passes each outcome to `take` with the position of its request.
    pub(crate) fn ask(
        &mut self,
        requests: impl ExactSizeIterator<Item = (Bytes, Action)>,
        mut take: impl FnMut(usize, Outcome),
    ) {
        let (count, namespace) = (requests.len(), NamespaceId(0));
        for (id, (key, action)) in (0..).zip(requests) {
            let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
            self.asked = (self.asked + 1) % NODES;
            self.machines[self.asked].inputs.push(Input::Request(RequestId(id), request));
        }
        while self.replies.len() < count {
            self.pass();
        }
        for (RequestId(id), outcome) in self.replies.drain(..) {
            take(usize::try_from(id).expect("an id is a position"), outcome);
        }
    }

    /// Delivers the remaining messages.
    pub(crate) fn settle(&mut self) {
        while !self.is_idle() {
            self.pass();
        }
    }

    fn is_idle(&self) -> bool {
        self.machines.iter().all(|machine| machine.inputs.is_empty())
    }

    /// Runs a turn on each node that has work. Time passes only if none has any, so periodic work is not measured.
    fn pass(&mut self) {
        if self.is_idle() {
            self.now = Now { mono_ms: self.now.mono_ms + 1, wall_ms: self.now.wall_ms + 1 };
        }
        for at in 0..NODES {
            let Machine { node, inputs, .. } = &self.machines[at];
            if !inputs.is_empty() || node.wake_mono_ms() <= Some(self.now.mono_ms) {
                self.turn(at);
            }
        }
    }

    fn turn(&mut self, at: usize) {
        let Machine { node, inputs, links } = &mut self.machines[at];
        node.turn(self.now, inputs, &mut self.effects, &mut NoScripts);
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Commit(batch, _) => inputs.push(Input::Durable(batch)),
                Effect::Load(id, ..) => inputs.push(Input::Loaded(id, Ok(None))),
                Effect::List { id, .. } => {
                    inputs.push(Input::Listed(id, Ok(ListedPage::default())));
                }
                Effect::Send(to, message) => {
                    let (frames, bundling) =
                        &mut links[usize::try_from(to.0 - 1).expect("there are three nodes")];
                    if !bundling.push(&message, frames) {
                        bundling.finish(frames);
                        wire::encode(&message, frames);
                    }
                }
                Effect::Reply(id, outcome) => self.replies.push((id, outcome)),
                _ => {}
            }
        }
        for to in 0..NODES {
            if let Ok([sender, receiver]) = self.machines.get_disjoint_mut([at, to]) {
                let (frames, bundling) = &mut sender.links[to];
                bundling.finish(frames);
                receive(NodeId(at as u64 + 1), frames, &mut receiver.inputs);
                frames.clear();
            }
        }
    }
}
