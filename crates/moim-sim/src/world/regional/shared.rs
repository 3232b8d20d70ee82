//! Clients in all regions write the same keys. Each transaction must take effect once and as a
//! whole, or not at all, and all regions must end with the same values.
//!
//! The home region also draws *tickets*, from keys that no other region writes meanwhile. They must
//! keep the order of one Redis across a switch without faults. In the end, each region draws one.

use std::collections::BTreeMap;

use moim_commands::program::Code;
use moim_core::object::Draft;
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::program::Program;
use moim_protocol::{Outcome, Request};

use super::{MS, Verdict};
use crate::check::appends::{self, End, Transaction};
use crate::check::{Property, serial};
use crate::world::World;
use crate::world::across::{texts, transaction};
use crate::world::clients::is_definite;

/// For each collection, the commands that add an element and count it, and those that read both.
/// `#` stands for the element. The first three collections share a slot.
const COLLECTIONS: [[&str; 3]; 6] = [
    ["rpush {s}list #;incr {s}n", "lrange {s}list 0 -1", "get {s}n"],
    ["hset {s}hash # v;hincrby {s}counts n 1", "hkeys {s}hash", "hget {s}counts n"],
    ["xadd {s}stream * f #;incr {s}entries", "xrange {s}stream - +", "get {s}entries"],
    ["sadd set #;incr {set}n", "smembers set", "get {set}n"],
    ["zadd zset 1 #;zincrby scores 1 n", "zrange zset 0 -1", "zscore scores n"],
    ["rpush {t}list #;incr {t}n;append {t}text .", "lrange {t}list 0 -1", "get {t}n"],
];

/// The position of the tickets in [`COLLECTIONS`].
const TICKETS: usize = 5;

/// A string whose last write wins, and the updates that compete with its plain writes.
const TEXT: &str = "{s}text";
const TEXT_UPDATES: [&str; 4] =
    ["append {s}text #", "expire {s}text 9000", "getdel {s}text", "set {s}text # nx"];

const LEVELS: [Level; 4] = [Level::LocalQuorum, Level::Quorum, Level::EachQuorum, Level::All];

/// Every running node has answered a request after this many microseconds.
const PATIENCE_US: u64 = 20_000 * MS;

/// The requests of these clients.
#[derive(Debug, Default)]
pub(super) struct History {
    transactions: Vec<Transaction>,
    tickets: Vec<serial::Request>,
    open: BTreeMap<u64, Sent>,
    /// The first error that no fault explains.
    needless_error: Option<String>,
}

/// A request that has not ended.
#[derive(Debug)]
struct Sent {
    id: usize,
    node: usize,
    /// Whether only a fault of its own node may fail the request.
    must_succeed: bool,
}

impl History {
    /// The number of requests, and of those that got a reply.
    pub(super) fn requests(&self) -> (usize, usize) {
        let done = self.transactions.iter().filter(|it| it.end == End::Done);
        (self.transactions.len(), done.count())
    }
}

impl World {
    fn shared_request(&self, commands: &str) -> Request {
        let program = Program::of(Code { may_span: true, ..transaction(commands) }, []);
        Request {
            namespace: self.regional_plan().namespace,
            key: program.keys[0].clone(),
            action: Action::Run(Box::new(program)),
            r: None,
            w: None,
            timeout_ms: None,
        }
    }

    /// Sends a random request through a random server.
    pub(super) fn send_shared(&mut self) {
        let plan = self.regional_plan();
        let node = self.regional.random.index(self.plan.nodes);
        if !self.servers[node].serves() {
            return;
        }
        let tickets = if self.regional.is_switching { 600 } else { 100 };
        if self.is_home(node) && self.regional.random.chance(tickets) {
            self.draw_ticket(node);
            return;
        }
        let random = &mut self.regional.random;
        let mut keys: Vec<_> = (0..random.index(3)).map(|_| random.index(TICKETS)).collect();
        keys.dedup();
        let mut commands: Vec<_> = keys.iter().map(|&key| COLLECTIONS[key][0]).collect();
        if keys.is_empty() || random.chance(200) {
            commands.push(*random.pick(&TEXT_UPDATES));
        }
        let is_plain = keys.is_empty() && random.chance(500);
        // A switch without faults allows no error, but its merging steps would wait behind
        // requests at higher levels.
        let is_strict = self.regional.is_switching && !plan.has_faulty_switch;
        let own_levels = if is_strict { 0 } else { 2 * plan.own_levels };
        let level = random.chance(own_levels).then(|| *random.pick(&LEVELS));
        let element = self.next_element();
        let mut request = self.shared_request(&commands.join(";").replace('#', &element));
        if is_plain {
            let value = Draft::new(element.as_bytes());
            request.action = Action::Put { value, expiry: Expiry::Never, context: None };
        }
        self.begin_shared(node, Request { r: level, w: level, ..request }, keys);
    }

    fn next_element(&self) -> String {
        format!("e{}", self.regional.shared.transactions.len())
    }

    fn draw_ticket(&mut self, node: usize) -> u64 {
        let shared = &mut self.regional.shared;
        shared.tickets.push(serial::Request {
            id: shared.transactions.len() as u64,
            node,
            call: serial::Call::Write,
            start_us: self.now_us,
            end_us: u64::MAX,
            end: serial::End::Unknown,
        });
        let commands = COLLECTIONS[TICKETS][0].replace('#', &self.next_element());
        self.begin_shared(node, self.shared_request(&commands), vec![TICKETS])
    }

    fn begin_shared(&mut self, node: usize, request: Request, appends: Vec<usize>) -> u64 {
        let plan = self.regional_plan();
        let is_switching = self.regional.is_switching;
        if is_switching && self.faults_on {
            self.plan_local_fault(node, &request.key);
        }
        let planned = self.plan.by_centre;
        let copies =
            if self.has_planned_copies() { planned } else { plan.founding_copies(planned) };
        let is_independent = match copies[self.plan.region_of(node)] {
            0 => false,
            // A merging step waits behind the requests of its slot that cross the long link.
            1 | 2 => plan.own_levels == 0 && plan.founding_copies(planned) == planned,
            _ => true,
        };
        let is_local = is_independent && request.w.is_none_or(|it| it == Level::LocalQuorum);
        let must_succeed = is_local && !(is_switching && plan.has_faulty_switch);
        let look = self.begin_request(node, request);
        let shared = &mut self.regional.shared;
        let sent = Sent { id: shared.transactions.len(), node, must_succeed };
        self.trace.line(self.now_us, format_args!("request {look}: shared {sent:?}"));
        shared.open.insert(look, sent);
        shared.transactions.push(Transaction {
            appends,
            start_us: self.now_us,
            ..Transaction::default()
        });
        look
    }

    /// Records an outcome. Returns false if the request belongs to another client.
    pub(in crate::world) fn record_shared(&mut self, look: u64, outcome: &Outcome) -> bool {
        let Some(sent) = self.regional.shared.open.remove(&look) else { return false };
        let start_us = self.regional.shared.transactions[sent.id].start_us;
        let must_succeed = sent.must_succeed && !self.was_faulty(sent.node, start_us);
        let shared = &mut self.regional.shared;
        let replies = texts(outcome);
        shared.transactions[sent.id].end = match outcome {
            _ if replies.is_some() => End::Done,
            Outcome::Failed(failure) if !is_definite(failure) => End::Unknown,
            _ => End::Refused,
        };
        if replies.is_none() && (must_succeed || !matches!(outcome, Outcome::Failed(_))) {
            let what =
                format!("shared request {look} at n{} at {start_us} us: {outcome:?}", sent.node);
            shared.needless_error.get_or_insert(what);
        }
        let ticket = shared.tickets.iter_mut().find(|it| it.id == sent.id as u64);
        if let Some((ticket, replies)) = ticket.zip(replies) {
            ticket.end_us = self.now_us;
            ticket.end =
                serial::End::Saw(replies.iter().map(|it| it.parse().unwrap_or(0)).collect());
        }
        true
    }

    /// Judges the keys in every region. The regions must have converged.
    pub(super) fn audit_shared(&mut self) -> Verdict {
        // Server `n` is the first one of region `n`.
        let firsts: Vec<_> = (0..self.plan.regions()).map(|it| it * self.plan.shards).collect();
        for &node in &firsts {
            let look = self.draw_ticket(node);
            self.run_until(PATIENCE_US, |world| !world.regional.shared.open.contains_key(&look));
            self.converge_regions()?;
        }
        let values = self.read_shared(0)?;
        for &node in &firsts[1..] {
            let other = self.read_shared(node)?;
            if other != values {
                let what = format!("n0 reads {values:?}, but n{node} reads {other:?}");
                return Err((Property::CopiesConverge, what));
            }
        }
        let shared = &self.regional.shared;
        let writers = check_elements(&shared.transactions, &values)?;
        if !self.regional_plan().has_faulty_switch {
            let order: Vec<_> = writers[TICKETS].iter().map(|&id| id as u64).collect();
            serial::check(&shared.tickets, &order, true)
                .map_err(|what| (Property::AnswersHaveAnOrder, format!("tickets: {what}")))?;
        }
        shared.needless_error.clone().map_or(Ok(()), |what| Err((Property::RequestsSucceed, what)))
    }

    /// Reads each collection and its count, and then the string.
    fn read_shared(&mut self, node: usize) -> Verdict<Vec<String>> {
        let reads = COLLECTIONS.map(|it| it[1..].join(";")).join(";");
        let look = self.begin_request(node, self.shared_request(&format!("{reads};get {TEXT}")));
        self.run_until(PATIENCE_US, |world| world.looked.contains_key(&look));
        let outcome = self.looked.remove(&look);
        outcome.as_ref().and_then(texts).ok_or_else(|| {
            (Property::RequestsSucceed, format!("the last shared read at n{node}: {outcome:?}"))
        })
    }
}

/// Checks pairs of a collection and its count. Returns the writers of each collection.
fn check_elements(history: &[Transaction], values: &[String]) -> Verdict<Vec<Vec<usize>>> {
    let id = |word: &str| word.strip_prefix('e')?.parse().ok();
    let pairs = values.as_chunks::<2>().0.iter();
    let writers: Vec<Vec<usize>> =
        pairs.clone().map(|pair| pair[0].split(' ').filter_map(id).collect()).collect();
    appends::check_whole(history, &writers)
        .map_err(|what| (Property::ElementsAreKept, format!("shared {what}")))?;
    for (key, (pair, ids)) in pairs.zip(&writers).enumerate() {
        if pair[1].parse().unwrap_or(0) != ids.len() {
            let what =
                format!("shared key {key} has {} elements, but the count {}", ids.len(), pair[1]);
            return Err((Property::SumsAreRight, what));
        }
    }
    Ok(writers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_repeated_element_or_increment_is_noticed() {
        let history =
            vec![Transaction { appends: vec![0], end: End::Done, ..Transaction::default() }; 2];
        let is_right = |pair: [&str; 2]| check_elements(&history, &pair.map(str::to_owned)).is_ok();
        assert!(is_right(["e1 e0", "2"]));
        for wrong in [["e1", "1"], ["e1 e0 e1", "3"], ["e1 e0", "1"], ["e1 e0", "3"]] {
            assert!(!is_right(wrong), "{wrong:?}");
        }
    }
}
