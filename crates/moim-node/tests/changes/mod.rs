//! The script commands that change the cluster record: its ring, its namespaces and its feature level.

use std::fmt::Write as _;

use moim_core::ring::{Member, Ring};
use moim_core::{NamespaceId, NodeId};
use moim_node::Node;
use moim_protocol::RequestId;
use moim_protocol::api::Input;
use moim_protocol::membership::{Change, Conversion, Definition, FeatureLevel};
use moim_protocol::namespace::{Mode, Namespace, Slots};

use crate::World;

impl World {
    /// Asks a node to change or confirm the record. Returns `false` for any other command.
    pub(crate) fn change_record(&mut self, words: &[&str]) -> bool {
        let node = |at: usize| words[at].parse::<u64>().expect("a node");
        if words[0] == "confirm" {
            self.next_request += 1;
            self.input(node(1), Input::ConfirmRecord(RequestId(self.next_request)));
            return true;
        }
        let change = match words[0] {
            "leave" => Change::Leave(NodeId(node(2))),
            "give-up" => Change::Remove(NodeId(node(2))),
            "weigh" => Change::Weight(NodeId(node(2)), words[3].parse().expect("a weight")),
            "define" => Change::Define(Box::new(self.definition(node(1), words[2], &words[3..]))),
            "convert" => Change::Convert(Box::new(Conversion {
                before: self.definition(node(1), words[2], &[]),
                after: self.definition(node(1), words[2], &words[3..]),
            })),
            "delete" => Change::Delete(self.namespace(node(1), words[2])),
            "one-slot" => Change::OneSlot(self.namespace(node(1), words[2])),
            "raise" => Change::Raise(FeatureLevel::LATEST),
            "cancel" => Change::Cancel(self.node(node(1)).record().expect("in a cluster").version),
            _ => return false,
        };
        self.change(node(1), change);
        true
    }

    pub(crate) fn node(&self, node: u64) -> &Node {
        self.machines[&node].node.as_ref().expect("up")
    }

    /// Describes what a node's queued or running change waits for.
    pub(crate) fn waiting(&self, node: u64) -> String {
        match self.node(node).ring_change_waiting() {
            waiting if waiting.obstacles.is_empty() => "nothing".to_owned(),
            waiting => format!("{}{waiting}", if waiting.is_stalled { "ALARM: " } else { "" }),
        }
    }

    /// The id of a namespace according to one node. A deleted namespace's name may be reused with a
    /// new id.
    pub(crate) fn namespace(&self, node: u64, name: &str) -> NamespaceId {
        let known =
            self.machines[&node].node.as_ref().and_then(|node| node.namespaces().by_name(name));
        known.map_or_else(|| NamespaceId::of_name(name), Namespace::id)
    }

    fn definition(&self, node: u64, name: &str, settings: &[&str]) -> Namespace {
        let node = self.machines[&node].node.as_ref().expect("up");
        let version = node.record().expect("in a cluster").version;
        let known = node.namespaces().by_name(name).map(Namespace::wanted);
        let made = || Namespace { made: version + 1, ..Namespace::new(name) };
        let mut policy = known.unwrap_or_else(made);
        for setting in settings {
            let (key, value) = setting.split_once(':').expect("key:value");
            match key {
                "n" => policy.n = value.parse().expect("copies"),
                "r" => policy.r = value.parse().expect("a level"),
                "slots" => policy.slots = if value == "one" { Slots::One } else { Slots::ByKey },
                "mode" if value == "consistent" => policy = policy.consistent(),
                "mode" if value == "available" => policy.mode = Mode::Available,
                "sloppy" => policy.sloppy = value == "yes",
                "w" => policy.w = value.parse().expect("a level"),
                other => panic!("no setting '{other}'"),
            }
        }
        policy
    }

    /// Asks a node to change the ring.
    fn change(&mut self, node: u64, change: Change) {
        match (self.node(node).check_change(&change), change) {
            (Ok(()), Change::Define(after)) => {
                let before = self.node(node).namespaces().by_name(&after.name).cloned();
                self.input(node, Input::Define(Box::new(Definition { before, after: *after })));
            }
            (Ok(()), change) => self.input(node, Input::ChangeRing(change)),
            (Err(why), _) => writeln!(self.out, "refused: {why}").unwrap(),
        }
    }

    /// How a node places the keys of a namespace.
    pub(crate) fn slots(&self, node: u64, name: &str) -> String {
        let node = self.machines[&node].node.as_ref().expect("up");
        let policy = node.namespaces().by_name(name).expect("defined");
        let is_switching = node.record().is_some_and(|it| it.switching.contains(&policy.id()));
        format!("{}{}", policy.slots, if is_switching { ", switching" } else { "" })
    }

    /// Each member's share of the ring, according to one node.
    pub(crate) fn ring(&self, node: u64) -> String {
        let Some(record) = self.machines[&node].node.as_ref().and_then(Node::record) else {
            return "none".to_owned();
        };
        let shares = |ring: &Ring| {
            let share = |(at, member): (u16, &Member)| {
                let owned = ring.owners().iter().filter(|&&owner| owner == at).count();
                format!("{}: {owned}", member.node.0)
            };
            (0..).zip(ring.members()).map(share).collect::<Vec<_>>().join(", ")
        };
        let next = record.next.as_ref().map(|ring| format!(", then {}", shares(ring)));
        format!("version {}, {}{}", record.version, shares(&record.ring), next.unwrap_or_default())
    }
}
