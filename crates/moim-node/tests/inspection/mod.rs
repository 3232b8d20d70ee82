//! The script commands that print a node's state or start a repair.

use bytes::Bytes;
use moim_core::object::Context;
use moim_protocol::api::{Failure, Input, NotReady};
use moim_protocol::exchange::Repair;
use moim_storage::{Engine, Family, PageLimit};

use crate::World;

impl World {
    /// Runs the commands that show a node's state, and those that start a repair and show its
    /// result.
    pub(crate) fn look<'a>(
        &mut self,
        words: &[&str],
        option: &impl Fn(&str) -> Option<&'a str>,
    ) -> String {
        let node: u64 = words.get(1).and_then(|word| word.parse().ok()).unwrap_or(0);
        match words[0] {
            "members" => return self.members(node),
            "ring" => return self.ring(node),
            "waiting" => return self.waiting(node),
            "level" => return self.level(node),
            "mark" => return self.mark(node),
            "slots" => return self.slots(node, words[2]),
            "hints" => return self.hints(node),
            "stored" => return self.stored(node, words[2]),
            "base" => return self.base(node, words[2]),
            "loads" => return self.loads(),
            "form" => return self.form(node, words[2]),
            "compact" => self.compact(node),
            "recover" => return self.recover(node, &words[2..]),
            "removal" => return self.removal(node),
            "repair" => {
                let limit = self.machines[&node].node.as_ref().expect("up").repairs_exhausted();
                if let Some(limit) = limit {
                    return format!("refused: {limit} run");
                }
                self.input(node, Input::Repair(Repair::default()));
                self.settle();
                return self.repairs(node);
            }
            "repairs" => return self.repairs(node),
            "gets" => return self.get_together(node, &words[2..]),
            "exchanged" => {
                let bytes = std::mem::take(&mut self.exchanged_bytes);
                return format!("{bytes} bytes");
            }
            "pairs" => {
                let context = match &self.contexts[words[2]] {
                    Context::Siblings(vector) => vector.len(),
                    Context::Lww(_) => 0,
                };
                return format!("{context} pairs");
            }
            "make-up" => {
                let context = self.made_up(node, words[3].parse().expect("a number"));
                self.contexts.insert(words[2].to_owned(), context);
            }
            "generations" => self.generations(words[2], words[3].parse().expect("a number")),
            "sessions" => return self.sessions(node, &words[2..], option),
            "many" => {
                for number in 0..words[2].parse::<u64>().expect("a number") {
                    let key = format!("key-{number}");
                    match words.get(3) {
                        Some(one) => self.ask(&["incr", words[1], one], option),
                        None => self.ask(&["put", words[1], &key, "value"], option),
                    };
                }
            }
            "present" | "ready" | "serves" | "copies" | "forgotten" | "settled" | "tasks"
            | "old-disks" => {
                return self.state(node, words[0]);
            }
            _ => return self.ask(words, option),
        }
        String::new()
    }

    /// Describes one aspect of a running node's state.
    fn state(&self, node: u64, respect: &str) -> String {
        let node = self.machines[&node].node.as_ref().expect("up");
        let stats = node.stats();
        match respect {
            "present" => {
                let numbers: Vec<_> =
                    node.present().iter().map(|node| node.0.to_string()).collect();
                numbers.join(" ")
            }
            "ready" => match node.readiness() {
                Ok(()) => "ready".to_owned(),
                Err(Failure::NotReady(NotReady::Refilling { filled, partitions })) => {
                    format!("not ready: filling {filled} of {partitions}")
                }
                Err(failure) => format!("{failure:?}"),
            },
            "serves" => node.outage().map_or_else(|| "serves".to_owned(), |why| why.to_string()),
            "copies" => {
                let describe = |counts: &moim_protocol::status::CopyCounts| {
                    let (all, some, none) =
                        (counts.complete(), counts.lacking(), counts.without_copy());
                    format!(
                        "{}: {all} complete, {some} lacking, {none} without",
                        counts.namespaces[0]
                    )
                };
                node.copy_counts().iter().map(describe).collect::<Vec<_>>().join("; ")
            }
            "old-disks" => format!(
                "{} found, {} after serving, {} merges",
                stats.old_disks, stats.old_disks_served, stats.old_disk_merges
            ),
            "forgotten" => format!(
                "{} forgotten, {} refused, {} pairs pruned",
                stats.forgotten, stats.forgotten_refused, stats.clock_pairs_pruned
            ),
            "settled" => {
                let view = node.stability_view();
                let waits = view.held_back_by.map(|node| format!(", waits for {}", node.0));
                let lag = if view.lag_ms > 100_000 { "long ago" } else { "soon" };
                format!("settled {lag}{}", waits.unwrap_or_default())
            }
            _ => format!("{} owed", stats.tasks),
        }
    }

    /// The last repair of a node.
    fn repairs(&self, id: u64) -> String {
        let (_, repairs) = self.machines[&id].node.as_ref().expect("up").repairs();
        let Some(last) = repairs.last() else { return "(none)".to_owned() };
        let ended = if last.ended_mono_ms.is_some() { "done" } else { "running" };
        format!(
            "{ended}: {}/{} peers, {}/{} partitions, {} keys",
            last.peers_done, last.peers, last.partitions_done, last.partitions, last.keys
        )
    }

    /// A node's view of the members: each one's state, and the members that suspect it.
    fn members(&self, node: u64) -> String {
        let node = self.machines[&node].node.as_ref().expect("up");
        let describe = |member: moim_protocol::status::MemberView| {
            let reporters: Vec<_> =
                member.reporters.iter().map(|reporter| reporter.0.to_string()).collect();
            let reported = if reporters.is_empty() { "" } else { ", reported by " };
            let reporters = reporters.join(" and ");
            format!("{} {:?}{reported}{reporters}", member.info.member.node.0, member.state)
        };
        node.members().into_iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// A node's hints, and the number of records on its disk.
    fn hints(&self, id: u64) -> String {
        let machine = &self.machines[&id];
        let records = |family| {
            let limit = PageLimit { entries_max: 100, bytes_max: 1 << 20 };
            let (from, to) = (Bytes::new(), Bytes::from_static(&[0xff; 4]));
            let page = machine.disk.engine().scan(family, &from..&to, limit);
            page.expect("memory does not fail").entries.len()
        };
        let (data, hints) = (records(Family::Data), records(Family::Hints));
        let disk = format!("on disk {data} objects, {hints} hints");
        let Some(node) = &machine.node else { return disk };
        let waits = |peer: &moim_protocol::status::PeerView| {
            let hints = peer.hints;
            (hints > 0).then(|| format!("{hints} for {}", peer.info.member.node.0))
        };
        let waiting: Vec<_> = node.peers().iter().filter_map(waits).collect();
        let kept = node.stats().hints;
        format!("keeps {kept} ({}); {disk}", waiting.join(", "))
    }
}
