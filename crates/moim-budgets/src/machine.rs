//! One node with its router, its disk and its links.

use std::rc::Rc;

use moim_core::NodeId;
use moim_node::Node;
use moim_protocol::consistent::Token;
use moim_protocol::options::KEPT_BYTES_MAX;
use moim_protocol::pubsub::ChannelEvent;
use moim_protocol::{Boot, Effect, Input, RequestId};
use moim_router::{Host as _, LocalNode, PipelineOrder, Router, Settings};

use crate::connection::Connection;
use crate::counts::Totals;
use crate::disk::Disk;
use crate::host::{Clock, NodeHost};
use crate::link::Link;

/// The settings of a server with 1 GiB of memory.
const ROUTER_SETTINGS: Settings = Settings {
    pipeline_order: PipelineOrder::Full,
    query_bytes_max: 64 << 20,
    output_bytes_max: 64 << 20,
    buffers_bytes_max: 64 << 20,
    dbsize_keys_max: 1_000_000,
    transaction_bytes_max: 64 << 20,
    loaded_bytes_max: KEPT_BYTES_MAX,
    long_timeout_ms: 10_000,
};

pub(crate) struct Machine {
    pub(crate) host: Rc<NodeHost>,
    pub(crate) router: Rc<Router>,
    /// The outgoing links, indexed by [`position`].
    pub(crate) links: Vec<Link>,
    /// The connections that wait for replies.
    pub(crate) waiting: Vec<Rc<Connection>>,
    /// The messages of the last hop, indexed by the syncs in a row that came before them.
    pub(crate) arrivals: Vec<Vec<Input>>,
    /// The syncs in a row that came before the node's latest inputs.
    pub(crate) chained_syncs: usize,
    disk: Disk,
    effects: Vec<Effect>,
    /// The tokens of the replies that follow in this turn.
    tokens: Vec<(RequestId, Token)>,
}

/// The position of a node in the cluster.
pub(crate) fn position(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("the cluster is small")
}

impl Machine {
    pub(crate) fn new(boot: Boot, links: Vec<Link>, clock: &Rc<Clock>) -> Self {
        let disk = Disk::new();
        let seed = boot.seed;
        let node = Node::new(clock.now(), Boot { pages: disk.pages(), ..boot });
        let node = node.expect("a node starts on an empty disk");
        let host = Rc::new(NodeHost::new(node, Rc::clone(clock)));
        let local = LocalNode::new(Rc::<NodeHost>::clone(&host));
        Self {
            host,
            router: Router::new(local, ROUTER_SETTINGS, seed),
            links,
            waiting: Vec::new(),
            arrivals: Vec::new(),
            chained_syncs: 0,
            disk,
            effects: Vec::new(),
            tokens: Vec::new(),
        }
    }

    /// Runs the router, the node and the disk until they wait for a peer or a timer. The current round of requests has
    /// taken `hops` so far.
    ///
    /// The node takes its inputs in the order in which they would arrive if syncs were slow. So a reply shows how many
    /// syncs it has waited for.
    pub(crate) fn run(&mut self, hops: u64, totals: &mut Totals) {
        let mono_ms = self.host.now().mono_ms;
        let mut is_due = self.host.node.borrow().wake_mono_ms().is_some_and(|at| at <= mono_ms);
        self.chained_syncs = self.first_arrivals().unwrap_or(self.chained_syncs);
        loop {
            if let Some(arrived) = self.arrivals.get_mut(self.chained_syncs) {
                self.host.inputs.borrow_mut().append(arrived);
            }
            self.host.poll_tasks();
            while std::mem::take(&mut is_due) || !self.host.inputs.borrow().is_empty() {
                self.turn(totals);
                self.host.poll_tasks();
            }
            for _ in self.waiting.extract_if(.., |connection| !connection.is_waiting()) {
                totals.waits += 1;
                totals.hops += hops;
                totals.chained_syncs += self.chained_syncs as u64;
            }
            if let Some((batch, has_request_writes)) = self.disk.sync() {
                self.host.inputs.borrow_mut().push(Input::Durable(batch));
                totals.syncs += u64::from(has_request_writes);
                self.chained_syncs += usize::from(has_request_writes);
            } else if let Some(next) = self.first_arrivals() {
                self.chained_syncs = next;
            } else {
                return;
            }
        }
    }

    fn first_arrivals(&self) -> Option<usize> {
        self.arrivals.iter().position(|inputs| !inputs.is_empty())
    }

    fn turn(&mut self, totals: &mut Totals) {
        let host = &*self.host;
        let push = |input| host.inputs.borrow_mut().push(input);
        host.node.borrow_mut().turn(
            host.now(),
            &mut host.inputs.borrow_mut(),
            &mut self.effects,
            &mut &host.scripts,
        );
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Commit(id, batch) => self.disk.commit(id, &batch, totals),
                Effect::Load(id, family, key) => push(self.disk.load(id, family, &key)),
                Effect::ListSummaries(id, read) => {
                    push(self.disk.list_summaries(id, &read, totals));
                }
                Effect::List { id, family, from, to, limit } => {
                    push(self.disk.list(id, family, &from..&to, limit, totals));
                }
                Effect::Send(to, message) => {
                    self.links[position(to)].send(message, self.chained_syncs, totals);
                }
                Effect::Token(id, token) => self.tokens.push((id, token)),
                Effect::Reply(id, outcome) => {
                    let at = self.tokens.iter().position(|(request, _)| *request == id);
                    host.conclude(id, outcome, at.map(|at| self.tokens.swap_remove(at).1));
                }
                Effect::Channels(event) => {
                    if let ChannelEvent::WakeUp(keys) = *event {
                        for key in keys {
                            self.router.waits.wake(key);
                        }
                    }
                }
                Effect::Pin(_)
                | Effect::Adopted(_)
                | Effect::Introduced(_)
                | Effect::Learned(_) => {}
                Effect::Disconnect(_, why) | Effect::Warning(why) | Effect::Halted(why) => {
                    panic!("a node of a healthy cluster reported a problem: {why}")
                }
            }
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.host.stop();
    }
}
