//! Takes cuts while clients write and nodes fail, and checks that each cut shows one moment.
//!
//! Each write puts its number into one or two keys. A cut must have:
//!
//! - all of a write or none of it;
//! - each write that was acknowledged before the cut was requested, or before another write in the cut was sent;
//! - no write that was sent after the cut was taken.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use moim_commands::program::{Code, ProgramResult};
use moim_commands::transfer::PartReader;
use moim_commands::{Content, OwnedArguments};
use moim_core::NamespaceId;
use moim_core::object::Kind;
use moim_core::object::paged::attempt;
use moim_core::ring::Partition;
use moim_protocol::api::{Action, Expiry, Found};
use moim_protocol::membership::FeatureLevel;
use moim_protocol::namespace::{Conflict, Namespace};
use moim_protocol::objects::{Objects, Query};
use moim_protocol::program::Program;
use moim_protocol::{Outcome, Request};

use super::TIMEOUT_MS;
use crate::random::Random;
use crate::run::SETTLING_US_MAX;
use crate::world::{GROUPS, SLOPPY, World};

/// The cuts that are taken during faults.
const CUTS: usize = 5;

/// The most writes around one cut, and the most that run at once.
const WRITES_MAX: usize = 80;
const CLIENTS: usize = 5;

/// How long a request for a cut may take, in microseconds.
const CUT_US_MAX: u64 = 60_000_000;

const PREFIX: &str = "cut";
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];

/// The keys of a cut, each with the numbers of the writes that it has.
type Contents = BTreeMap<(NamespaceId, Bytes), BTreeSet<usize>>;

struct Write {
    namespace: NamespaceId,
    keys: Vec<Bytes>,
    /// The number of writes that had been sent when this one was acknowledged.
    acknowledged_before: Option<usize>,
}

struct Act<'world> {
    world: &'world mut World,
    random: Random,
    policies: Vec<Namespace>,
    writes: Vec<Write>,
    /// The numbers of the writes that await their answers.
    open: BTreeMap<u64, usize>,
}

/// Plays the act on a cluster that is healed.
pub(super) fn play(world: &mut World, random: Random) -> Result<(), String> {
    let Some(node) = world.latest_node().filter(|it| it.feature_level() >= FeatureLevel::SEVEN)
    else {
        return Ok(());
    };
    let named = ["0", SLOPPY, GROUPS].into_iter().filter_map(|it| node.namespaces().by_name(it));
    let keeps_keys =
        |it: &&Namespace| it.conflict == Conflict::Lww && !it.is_cache() && it.max_ttl_ms.is_none();
    let policies: Vec<_> = named.filter(keeps_keys).cloned().collect();
    if policies.is_empty() {
        return Ok(());
    }
    let mut act = Act { world, random, policies, writes: Vec::new(), open: BTreeMap::new() };
    act.world.begin_faults();
    for _ in 0..CUTS {
        let pause_us = act.random.delay(100_000, 3_000_000);
        act.world.run_until(pause_us, |_| false);
        act.cut(true)?;
    }
    act.world.heal_all();
    let end_us = act.world.now_us() + SETTLING_US_MAX;
    while !act.cut(false)? {
        if act.world.now_us() >= end_us || act.world.broken.is_some() {
            return Err(format!("no cut succeeds after healing: {}", act.world.unready()));
        }
        act.world.run_until(1_000_000, |_| false);
    }
    Ok(())
}

impl Act<'_> {
    fn any_node(&mut self) -> Option<usize> {
        let mut running = self.world.members();
        running.retain(|&node| self.world.servers[node].is_up());
        (!running.is_empty()).then(|| *self.random.pick(&running))
    }

    fn send(
        &mut self,
        namespace: NamespaceId,
        key: Bytes,
        action: Action,
        timeout_ms: Option<u32>,
    ) -> Option<u64> {
        let node = self.any_node()?;
        Some(
            self.world.begin_request(
                node,
                Request { namespace, key, action, r: None, w: None, timeout_ms },
            ),
        )
    }

    /// Starts a plain write, or a transaction that sets a key and pushes to a list.
    fn write(&mut self) {
        let (number, policy) = (self.writes.len(), self.random.pick(&self.policies).clone());
        let mut keys = vec![format!("{PREFIX}{}{number}", self.random.pick(&TAGS))];
        let is_atomic = !policy.sloppy
            && 2 * policy.w.resolve(policy.n.total()) > policy.n.total()
            && !policy.w.is_local();
        let value = number.to_string();
        let action = if is_atomic && self.random.chance(600) {
            keys.push(format!("{PREFIX}{}list", self.random.pick(&TAGS)));
            let commands = [["set", &keys[0], &value], ["rpush", &keys[1], &value]];
            let code =
                Code::transaction(commands.iter().map(|it| OwnedArguments::of(it)).collect());
            Action::Run(Box::new(Program::of(code, [])))
        } else {
            Action::Put { value: Bytes::from(value).into(), expiry: Expiry::Never, context: None }
        };
        let keys: Vec<Bytes> = keys.into_iter().map(Bytes::from).collect();
        let first = action.programs().first().map_or(&keys[0], |it| &it.keys[0]).clone();
        if let Some(look) = self.send(policy.id(), first, action, None) {
            self.open.insert(look, number);
            self.writes.push(Write { namespace: policy.id(), keys, acknowledged_before: None });
        }
    }

    /// Lets a moment pass, and keeps the clients busy until there are `writes_max` writes.
    fn work(&mut self, writes_max: usize) {
        let is_busy = self.writes.len() < writes_max;
        let pause_us = if is_busy { self.random.delay(100, 1_500) } else { 20_000 };
        self.world.run_until(pause_us, |_| false);
        let sent = self.writes.len();
        self.open.retain(|look, number| {
            let Some(outcome) = self.world.looked.remove(look) else { return true };
            let is_done = match outcome {
                Outcome::Ran(ProgramResult::Done { reply, .. }) => {
                    reply.as_bytes().starts_with(b"*2\r\n+OK\r\n:")
                }
                other => matches!(other, Outcome::Written { .. }),
            };
            self.writes[*number].acknowledged_before = is_done.then_some(sent);
            false
        });
        // A request to a node that has failed may never be answered.
        let recent = self.open.values().filter(|&&number| number + 4 * CLIENTS > sent).count();
        if is_busy && (recent < CLIENTS || self.random.chance(30)) {
            self.write();
        }
    }

    /// Takes, reads and judges a cut. Returns whether that has succeeded.
    fn cut(&mut self, may_fail: bool) -> Result<bool, String> {
        let writes_max = self.writes.len() + WRITES_MAX;
        for _ in 0..self.random.between(5, 40) {
            self.work(writes_max);
        }
        let action = Action::Objects {
            query: Query::Cut { is_whole: true },
            cut: None,
            allow_incomplete: false,
        };
        let Some(look) = self.send(NamespaceId(0), Bytes::new(), action, None) else {
            return Ok(false);
        };
        let (asked, end_us) = (self.writes.len(), self.world.now_us() + CUT_US_MAX);
        let mut turns_to_fault =
            (may_fail && self.random.chance(400)).then(|| self.random.index(15));
        while !self.world.looked.contains_key(&look)
            && self.world.now_us() < end_us
            && self.world.broken.is_none()
        {
            self.work(writes_max);
            if turns_to_fault == Some(0) {
                self.fail_node();
            }
            turns_to_fault = turns_to_fault.and_then(|it| it.checked_sub(1));
        }
        let (answer, taken) = (self.world.looked.remove(&look), self.writes.len());
        for _ in 0..10 {
            self.work(taken + 10);
        }
        let contents = match answer {
            Some(Outcome::Objects(objects)) if let Objects::Cut { id, .. } = *objects => {
                self.read(id)
            }
            _ => None,
        };
        self.world.count(if contents.is_some() { "cuts" } else { "cuts given up" });
        contents.map_or(Ok(false), |it| self.judge(&it, asked..taken).map(|()| true))
    }

    /// Pauses a node or fails one of its links, while the cut is being taken.
    fn fail_node(&mut self) {
        let (Some(node), lasts_us) = (self.any_node(), self.random.delay(20_000, 3_000_000)) else {
            return;
        };
        match self.random.index(4) {
            0 => self.world.pause(node, lasts_us),
            1 => self.world.crash(node, lasts_us),
            2 => self.world.one_way(node, lasts_us),
            _ => self.world.duel(node, lasts_us),
        }
    }

    /// Reads the keys of a cut through any nodes, and ends it.
    fn read(&mut self, cut: u64) -> Option<Contents> {
        let contents = self.read_keys(cut);
        self.ask((cut, NamespaceId(0)), &Bytes::new(), Query::Keep(0));
        contents
    }

    fn read_keys(&mut self, cut: u64) -> Option<Contents> {
        let mut contents = Contents::new();
        for (id, tag) in self.policies.clone().iter().flat_map(|it| TAGS.map(|tag| (it.id(), tag)))
        {
            let partition = self.world.latest_record()?.partition_of(id, tag.as_bytes());
            let mut next = Some(0);
            while let Some(from_hash) = next {
                let query = Query::Chunk { partition, from_hash, limit: 32 };
                let Objects::Chunk(chunk) = self.ask((cut, id), &PREFIX.into(), query)? else {
                    return None;
                };
                for (key, found) in chunk.entries {
                    let numbers = self.numbers((cut, id), (partition, &key), &found)?;
                    contents.insert((id, key), numbers);
                }
                next = chunk.next_hash;
            }
        }
        Some(contents)
    }

    /// The numbers in a string or a list. A list that has arrived as a stub is read in parts.
    fn numbers(
        &mut self,
        at: (u64, NamespaceId),
        (partition, key): (Partition, &Bytes),
        found: &Found,
    ) -> Option<BTreeSet<usize>> {
        let number = |text: &Bytes| str::from_utf8(text).ok()?.parse().ok();
        let Some(list) = &found.collection else {
            return found.versions.iter().map(|it| number(it.value()?)).collect();
        };
        if list.has_elements() {
            let Ok(Content::List(items)) = attempt(|| Content::of(&list.contents())) else {
                return None;
            };
            return items.iter().map(number).collect();
        }
        let (holder, mut next, mut numbers) = (list.location()?.node, Some(0), BTreeSet::new());
        while let Some(from) = next {
            let query = Query::Elements { partition, holder, from };
            let Objects::Elements(part, rank) = self.ask(at, key, query)? else {
                return None;
            };
            let Content::List(items) = PartReader::new(Kind::List).read(part)?.next()? else {
                return None;
            };
            numbers.extend(items.iter().filter_map(number));
            next = rank;
        }
        self.world.count("lists read from cuts in parts");
        Some(numbers)
    }

    fn ask(
        &mut self,
        (cut, namespace): (u64, NamespaceId),
        key: &Bytes,
        query: Query,
    ) -> Option<Objects> {
        (0..3).find_map(|_| {
            let action = Action::Objects { query, cut: Some(cut), allow_incomplete: false };
            let look = self.send(namespace, key.clone(), action, Some(TIMEOUT_MS))?;
            match self.world.end_query(look, TIMEOUT_MS)? {
                Outcome::Objects(objects) => Some(*objects),
                _ => None,
            }
        })
    }

    /// `during` has the writes that were sent while the cut was being taken.
    fn judge(&self, contents: &Contents, during: std::ops::Range<usize>) -> Result<(), String> {
        let keys_with = |number: usize| {
            let Write { namespace, keys, .. } = &self.writes[number];
            let has = |key: &&Bytes| {
                contents.get(&(*namespace, (*key).clone())).is_some_and(|it| it.contains(&number))
            };
            keys.iter().filter(has).count()
        };
        let last = (0..self.writes.len()).rfind(|&number| keys_with(number) > 0);
        let moment = last.unwrap_or(0).max(during.start.saturating_sub(1));
        for (number, Write { namespace, keys, acknowledged_before }) in
            self.writes.iter().enumerate()
        {
            let fault = match keys_with(number) {
                0 if acknowledged_before.is_some_and(|sent| sent <= moment) => {
                    "lacks the earlier write"
                }
                0 => continue,
                count if count < keys.len() => "has a part of the write",
                _ if number >= during.end => "has the later write",
                _ => continue,
            };
            return Err(format!(
                "the cut during {during:?} with the write {last:?} {fault} {number} of {keys:?} in {namespace:?}"
            ));
        }
        Ok(())
    }
}
