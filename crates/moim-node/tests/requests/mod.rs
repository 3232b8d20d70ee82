//! The script commands that send client requests and print their outcomes.

use bytes::Bytes;
use moim_commands::KeyType;
use moim_commands::program::ProgramResult;
use moim_core::clock::{Actor, Dot, Epoch, VersionVector};
use moim_core::object::{Context, Version};
use moim_core::quorum::Level;
use moim_core::ring::PartitionCount;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::RequestId;
use moim_protocol::api::{
    Action, Expiry, Failure, HeatAnswer, Input, Outcome, ReplicaCopy, Request,
};
use moim_protocol::objects::{Objects, Query};
use moim_protocol::program::Watched;
use moim_protocol::update::{Condition, Reply, Update};
use moim_storage::{Engine, Family, PageLimit};

use crate::World;
use crate::programs::{self, single};

impl World {
    fn request(&mut self, node: u64, request: Request) -> String {
        self.next_request += 1;
        let id = RequestId(self.next_request);
        let key = String::from_utf8_lossy(&request.key).into_owned();
        self.input(node, Input::Request(id, request));
        if self.collects {
            return format!("(#{})", id.0);
        }
        self.settle();
        match self.answers.remove(&id) {
            Some(outcome) => self.show(&key, outcome),
            None => format!("(no answer yet to #{})", id.0),
        }
    }

    /// Reads keys in one turn.
    pub(crate) fn get_together(&mut self, node: u64, keys: &[&str]) -> String {
        let first = self.next_request + 1;
        for key in keys {
            self.next_request += 1;
            let request = Request {
                namespace: NamespaceId::of_name("0"),
                key: Bytes::copy_from_slice(key.as_bytes()),
                action: Action::Get,
                r: None,
                w: None,
                timeout_ms: None,
            };
            self.input(node, Input::Request(RequestId(self.next_request), request));
        }
        self.settle();
        let ids = first..=self.next_request;
        let show = |(id, key): (u64, &&str)| {
            let outcome = self.answers.remove(&RequestId(id)).expect("an answer");
            self.show(key, outcome)
        };
        let answers: Vec<_> = ids.zip(keys).map(show).collect();
        answers.join(", ")
    }

    pub(crate) fn show(&mut self, key: &str, outcome: Outcome) -> String {
        match outcome {
            Outcome::Found(found) => {
                let (seen, key_type) = (found.context.is_some(), found.key_type());
                self.watched.insert(key.to_owned(), Watched::new(0, &found, self.time_ms));
                if let Some(context) = found.context {
                    self.contexts.insert(key.to_owned(), context);
                }
                if let Some(KeyType::Collection(kind)) = key_type {
                    return format!("({kind:?})");
                }
                let values: Vec<_> = found.versions.iter().map(text).collect();
                if values.is_empty() {
                    format!("(nothing{})", if seen { ", but written once" } else { "" })
                } else {
                    values.join(" | ")
                }
            }
            Outcome::Written { context, .. } => {
                self.contexts.insert(format!("{key}'"), context);
                "written".to_owned()
            }
            Outcome::Strings(values) => {
                strings(&values.into_iter().map(|it| Some(it?.bytes)).collect::<Vec<_>>())
            }
            Outcome::Idle { seconds } => format!("unread for {seconds} s"),
            Outcome::Changes(changes) => format!("{changes:?}"),
            Outcome::Ran(ProgramResult::WatchedKeyChanged) => "changed meanwhile".to_owned(),
            Outcome::Pipeline(outcomes) => {
                let shown = outcomes.into_iter().map(|outcome| self.show(key, outcome));
                shown.collect::<Vec<_>>().join("; ")
            }
            Outcome::Ran(ProgramResult::Done { reply, .. }) => programs::show(reply.as_bytes()),
            Outcome::Ran(ProgramResult::Needs(need)) => format!("needs {need:?}"),
            Outcome::Updated(Reply::Set { applied, previous }) => {
                format!(
                    "applied {applied}, before {:?}",
                    previous.map(|v| String::from_utf8_lossy(&v).into_owned())
                )
            }
            Outcome::Updated(other) => format!("{other:?}"),
            Outcome::Inspected(inspection) => {
                let copy = |(node, copy): (NodeId, ReplicaCopy)| match copy {
                    ReplicaCopy::Missing => format!("{} missing", node.0),
                    ReplicaCopy::Held(_, versions, _) => {
                        format!("{} holds {}", node.0, versions.len())
                    }
                    ReplicaCopy::Unknown(why) => format!("{} unknown: {why}", node.0),
                };
                inspection.copies.into_iter().map(copy).collect::<Vec<_>>().join(", ")
            }
            Outcome::Keys(page) => names(&page.keys),
            Outcome::Counts(page) => {
                let values = page.partitions.iter().flat_map(|partition| &partition.slices);
                let values = values.map(|(_, count)| count).sum::<u64>();
                let disputed = page.partitions.iter().filter(|partition| !partition.agreed).count();
                format!("{values} in {} partitions, {disputed} disputed", page.partitions.len())
            }
            Outcome::Objects(objects) => self.show_objects(*objects),
            Outcome::Confirmed => "confirmed".to_owned(),
            Outcome::Moment(answer) => format!("{answer:?}"),
            Outcome::Heat(members) => heat(members),
            Outcome::Failed(Failure::Unavailable { level, needed, got, missing, .. }) => {
                let missing: Vec<_> =
                    missing.iter().map(|(node, why)| format!("{} {why}", node.0)).collect();
                format!("unavailable: {level} needs {needed}, got {got}; {}", missing.join(", "))
            }
            Outcome::Failed(failure) => format!("failed: {failure:?}"),
        }
    }

    fn show_objects(&mut self, objects: Objects) -> String {
        match objects {
            Objects::Cut { id, .. } => {
                self.last_cut = Some(id);
                "taken".to_owned()
            }
            Objects::Chunk(chunk) if chunk.entries.is_empty() => "(no keys)".to_owned(),
            Objects::Chunk(chunk) => {
                let values = chunk.entries.iter().map(|(_, it)| it.versions[0].value().cloned());
                strings(&values.collect::<Vec<_>>())
            }
            other => format!("{other:?}"),
        }
    }

    /// Restarts nodes and writes a cart after each start, using the latest context. Every start
    /// adds a new actor to the clock.
    pub(crate) fn generations(&mut self, key: &str, count: u64) {
        for number in 0..count {
            let id = 1 + number % 3;
            self.crash(id);
            self.start(id);
            self.pass(200);
            let id = id.to_string();
            self.ask(&["get", &id, key], &|name| (name == "ns").then_some("carts"));
            let known = |name: &str| match name {
                "ns" => Some("carts"),
                "context" => Some(key),
                _ => None,
            };
            self.ask(&["put", &id, key, &format!("v{number}")], &known);
        }
    }

    /// Writes a number of new keys each second for a number of seconds. Returns how many keys are
    /// on the node's disk afterwards.
    pub(crate) fn sessions<'a>(
        &mut self,
        node: u64,
        counts: &[&str],
        option: &impl Fn(&str) -> Option<&'a str>,
    ) -> String {
        let [each, seconds] = [0, 1].map(|at| counts[at].parse::<u64>().expect("a number"));
        for _ in 0..seconds {
            for number in 0..each {
                let key = format!("session-{}-{number}", self.time_ms);
                self.ask(&["put", &node.to_string(), &key, "value"], option);
            }
            self.pass(1_000);
        }
        let limit = PageLimit { entries_max: usize::MAX, bytes_max: usize::MAX };
        let page =
            self.machines[&node].disk.engine().scan(Family::Data, b""..&[0xff; 2], limit).unwrap();
        format!("{} keys on disk", page.entries.len())
    }

    /// A forged context that contains a node's next `epochs` epochs, each at its highest counter.
    pub(crate) fn made_up(&self, node: u64, epochs: u32) -> Context {
        let run = node * 0x10 + self.machines[&node].starts;
        let dot = |serial| {
            let actor = Actor { node: NodeId(node), epoch: Epoch { run, serial } };
            Dot { actor, counter: 1 << 53 }
        };
        Context::Siblings((1..=epochs).map(dot).collect())
    }

    pub(crate) fn ask<'a>(
        &mut self,
        words: &[&str],
        option: &impl Fn(&str) -> Option<&'a str>,
    ) -> String {
        let node: u64 = words[1].parse().expect("a node");
        let level = |name: &str| option(name).map(|text| text.parse::<Level>().expect("a level"));
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let context = option("context").map(|name| match name {
            "none" => Context::Siblings(VersionVector::new()),
            name => self.contexts[name].clone(),
        });
        let ttl = option("ttl").map(|ms| self.time_ms + ms.parse::<u64>().expect("ms"));
        let expiry = ttl.map_or(Expiry::Default, Expiry::At);
        let key = words.get(2).copied().unwrap_or_default();
        let action = match words[0] {
            "get" => Action::Get,
            "put" => Action::Put { value: value(words[3]).into(), expiry, context },
            "del" => Action::Delete { context },
            "setnx" => Action::Update(Update::Set {
                value: bytes(words[3]),
                expiry: Some(expiry),
                condition: Condition::IfMissing,
            }),
            "incr" | "getdel" => single(&[words[0], key]),
            "mget" => single(&[&["mget"], &words[2..]].concat()),
            "pipeline" => programs::pipeline(&words[2..]),
            "remove" => single(&["del", key]),
            "append" => single(&["append", key, words[3]]),
            "expire" => {
                let at_ms = self.time_ms + words[3].parse::<u64>().expect("ms");
                single(&["pexpireat", key, &at_ms.to_string()])
            }
            "add" | "exec" => {
                let watched = option("watched").map(|key| (bytes(key), self.watched[key].clone()));
                Action::Run(Box::new(programs::parse(words[0], &words[2..], watched)))
            }
            "get-each" | "get-at-once" => get_each(words),
            "peek" => Action::Peek,
            "idle" => Action::Idle,
            "inspect" => Action::Inspect,
            "heat" => Action::Heat,
            "keys" => {
                let count = PartitionCount::new(256).expect("a power of two");
                let partition = count.of(moim_core::ring::Slot::of_key(key.as_bytes()));
                Action::Keys(Box::new(moim_protocol::listing::KeyRange::of((partition, 0), 100)))
            }
            "take-cut" => Action::Objects {
                query: Query::Cut { is_whole: true },
                cut: None,
                allow_incomplete: false,
            },
            "read-cut" => {
                let count = PartitionCount::new(256).expect("a power of two");
                let partition = count.of(moim_core::ring::Slot::of_key(key.as_bytes()));
                let query = Query::Chunk { partition, from_hash: 0, limit: 16 };
                Action::Objects { query, cut: self.last_cut, allow_incomplete: false }
            }
            "count" => {
                let count = PartitionCount::new(256).expect("a power of two");
                Action::Count { from: count.all().next().expect("a partition") }
            }
            other => panic!("no command '{other}'"),
        };
        let namespace = self.namespace(node, option("ns").unwrap_or("0"));
        let key = action.programs().first().map_or_else(|| bytes(key), |it| it.keys[0].clone());
        let request = Request {
            namespace,
            key,
            action,
            r: level("r"),
            w: level("w"),
            timeout_ms: option("timeout").map(|ms| ms.parse().expect("milliseconds")),
        };
        self.request(node, request)
    }
}

fn get_each(words: &[&str]) -> Action {
    Action::GetEach(moim_commands::OwnedArguments::of(&words[2..]), words[0] == "get-at-once")
}

fn names(keys: &[Bytes]) -> String {
    format!("{:?}", keys.iter().map(|key| String::from_utf8_lossy(key)).collect::<Vec<_>>())
}

/// Parses a value in a script. `a*9` means `a` repeated nine times.
pub(crate) fn value(text: &str) -> Bytes {
    match text.split_once('*') {
        Some((text, times)) => text.repeat(times.parse().expect("a number")).into(),
        None => Bytes::copy_from_slice(text.as_bytes()),
    }
}

fn strings(values: &[Option<Bytes>]) -> String {
    if values.is_empty() {
        return "(read them separately)".to_owned();
    }
    let texts = values.iter().map(|it| String::from_utf8_lossy(it.as_deref().unwrap_or(b"nil")));
    texts.collect::<Vec<_>>().join(" ")
}

fn text(version: &Version) -> String {
    const SHOWN_BYTES_MAX: usize = 1_000;
    let value = version.value().expect("live");
    match value.first() {
        Some(&first) if value.len() > SHOWN_BYTES_MAX => {
            format!("{}*{}", char::from(first), value.len())
        }
        _ => String::from_utf8_lossy(value).into_owned(),
    }
}

/// Formats one line per member with its load and its two hottest keys.
fn heat(members: Vec<(NodeId, HeatAnswer)>) -> String {
    let of = |(node, report): (NodeId, HeatAnswer)| {
        let report = match report {
            Ok(report) => report,
            Err(why) => return format!("{}: {why}", node.0),
        };
        let hot = report.keys.iter().take(2);
        let hot = hot
            .map(|hot| format!(", {} {}/s", String::from_utf8_lossy(&hot.key), hot.rate / 1_000));
        let (asked, copies) = (report.rate / 1_000, report.replica_rate / 1_000);
        format!("{}: {asked}/s, its copies {copies}/s{}", node.0, hot.collect::<String>())
    };
    members.into_iter().map(of).collect::<Vec<_>>().join("\n")
}
