//! [`Moment`]: makes listings show the keys of one moment, and keeps that moment for a command that changes them.
//!
//! 1. **Begin.** The members record which keys appear or vanish. The caller then lists the keys while clients go on.
//! 2. **Settle.** The router fetches those changes, and reads the changed keys again. The listings are exact once a majority of each
//!    partition's owners has no further change and no open step.
//! 3. **Hold.** If the changes go on, or the caller will write, all members first hold their clients' requests.
//! 4. **Reserve.** Before a write, the members promise to keep the hold until that write's deadline.
//!
//! So a hold lasts for the changes and the caller's write, and not for the listing. A member that does not answer is *absent*. The
//! others defer its messages during a hold, so its clients cannot write either.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use moim_commands::{Deadlines, KeyQuery, Reply};
use moim_core::quorum::Level;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::Action;
use moim_protocol::membership::{ClusterRecord, FeatureLevel};
use moim_protocol::moment::{Answer, LEASE_MS, Question, Step};
use moim_protocol::namespace::Conflict;
use moim_protocol::options::FAR_TIMEOUTS;
use moim_protocol::program::Program;
use moim_protocol::rule::Safeguard;
use moim_protocol::{Outcome, Request};

use super::{Sieve, Walk};

/// The most rounds in which the router fetches changes before a hold. Each round leaves fewer for the hold.
const FREE_ROUNDS_MAX: usize = 2;

/// The longest wait of a command for a hold, in milliseconds.
const TURN_WAIT_MS: u64 = 30_000;

/// The longest wait for silent members if the others are too few, in milliseconds. A hold waits as long for open steps.
const PATIENCE_MS: u64 = 1_000;

/// A reservation exceeds the timeout of its write by this many default timeouts. One is for the members' answers, and the others
/// for the extensions of a deadline.
const RESERVED_TIMEOUTS: u32 = 4;

/// A held write gets at most this many timeouts beyond its default, because the other clients wait as long if its node fails.
const WRITE_TIMEOUTS_MAX: u32 = 2;

/// A program learns the deadlines of the listed keys that expire within this many timeouts. Its step begins sooner.
const EXPIRY_TIMEOUTS: u32 = 2;

/// The reply to a command that has run while some server no longer held its other clients.
pub(crate) const HOLD_LAPSED: &str = "TIMEOUT a server paused or restarted while this command held the other clients of its \
    database; read its keys before you retry";

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The queries of a command, each with its matches.
type Lists = [(KeyQuery, Vec<Bytes>)];

/// The moment of one command. It ends when it is dropped.
pub struct Moment {
    asker: Rc<Asker>,
    /// The members that take part, each with its position in its changes.
    members: BTreeMap<NodeId, u64>,
    /// The changed keys that have not been read again.
    changed: BTreeSet<Bytes>,
    is_holding: bool,
    /// Whether the hold was reserved for a write, and no member has answered a release since.
    is_reserved: bool,
    /// A hold reads the keys that expire within this many milliseconds.
    ahead_ms: u32,
    /// The keys with an expiry that the hold has read, each with its deadline.
    deadlines: BTreeMap<Bytes, u64>,
}

struct Asker {
    walk: Walk,
    id: u64,
    origin: NamespaceId,
    all: Vec<NodeId>,
    /// The length of the reservation, which is renewed with the lease.
    reserved_ms: Cell<Option<u32>>,
}

impl Asker {
    fn request(&self, member: NodeId, step: Step) -> Request {
        let question = Question { id: self.id, origin: self.origin, step };
        Request {
            action: Action::Moment(Box::new((member, question))),
            ..self.walk.template.clone()
        }
    }

    fn tell_all(&self, step: &Step) {
        for &member in &self.all {
            self.walk.node().submit(self.request(member, step.clone()), Box::new(drop));
        }
    }
}

impl Drop for Moment {
    fn drop(&mut self) {
        // An end would also cancel the reservation for a client that has left.
        self.asker.tell_all(&if self.is_reserved { Step::Release } else { Step::End });
    }
}

impl Walk {
    /// The origin of the namespace, if its listings have moments. Levels that allow stale reads or merges promise no order.
    pub fn origin_with_moments(&self) -> Option<NamespaceId> {
        let node = self.node().borrow_node();
        let (record, policy) = (node.record()?, node.namespaces().get(self.template.namespace)?);
        let (r, w) = (self.template.r.unwrap_or(policy.r), self.template.w.unwrap_or(policy.w));
        let copies = policy.n.total();
        let is_majority = |level: Level| {
            level.resolve(copies) > copies / 2 && !(level.is_local() && record.spans_data_centres())
        };
        let is_strict =
            !policy.sloppy && policy.conflict == Conflict::Lww && is_majority(r) && is_majority(w);
        ((policy.is_consistent() || is_strict) && node.feature_level() >= FeatureLevel::SEVEN)
            .then(|| policy.origin())
    }
}

impl Moment {
    /// Lets the members record the changes of the keys with a prefix. Returns `None` if the namespace has no moments.
    pub async fn begin(walk: &Walk, prefix: &[u8]) -> Result<Option<Self>, Reply> {
        let Some(origin) = walk.origin_with_moments() else { return Ok(None) };
        let node = walk.node();
        let ids = node.record(|it| {
            it.map_or_default(|it| it.members.iter().map(|it| it.member.node).collect::<Vec<_>>())
        });
        let own = node.borrow_node().info().member.node;
        let members: BTreeMap<_, _> = ids.into_iter().chain([own]).map(|it| (it, 0)).collect();
        let all = members.keys().copied().collect();
        let (id, reserved_ms) = (walk.router.draw(), Cell::new(None));
        let asker = Rc::new(Asker { walk: walk.clone(), id, origin, all, reserved_ms });
        let (renewed, timer) = (Rc::downgrade(&asker), node.clone());
        node.spawn(Box::pin(async move {
            loop {
                timer.sleep(Duration::from_millis(LEASE_MS / 10)).await;
                let Some(asker) = renewed.upgrade() else { return };
                asker.tell_all(&asker.reserved_ms.get().map_or(Step::Keep, Step::Reserve));
            }
        }));
        let (changed, is_holding, is_reserved, ahead_ms, deadlines) = Default::default();
        let mut this =
            Self { asker, members, changed, is_holding, is_reserved, ahead_ms, deadlines };
        let step = Step::Begin(walk.template.namespace, Bytes::copy_from_slice(prefix));
        this.ask(&|_| step.clone()).await?;
        Ok(Some(this))
    }

    pub(crate) fn walk(&self) -> &Walk {
        &self.asker.walk
    }

    /// Whether the members have been asked for a hold.
    pub fn is_holding(&self) -> bool {
        self.is_holding
    }

    /// Corrects listings that began after the moment, so that they show one state. Holds the namespace only if it must.
    pub(super) async fn settle(&mut self, lists: &mut Lists) -> Result<(), Reply> {
        if self.catch_up(lists).await? { Ok(()) } else { self.hold_settled(lists, false).await }
    }

    /// Like [`Self::settle`], but the listings stay exact until the release. `will_write` keeps other moments out.
    /// No hold stops an expiry, so this returns the deadlines of the keys that expire soon.
    pub(super) async fn keep(
        &mut self,
        lists: &mut Lists,
        will_write: bool,
    ) -> Result<Deadlines, Reply> {
        self.catch_up(lists).await?;
        let node = self.walk().node().clone();
        // A flush deletes an expired key like any other.
        if lists.iter().any(|it| it.0 != KeyQuery::FLUSH) && node.keeps(Safeguard::ListedDeadlines)
        {
            self.ahead_ms =
                node.borrow_node().options().request_timeout_ms.saturating_mul(EXPIRY_TIMEOUTS);
        }
        if node.keeps(Safeguard::HeldListings) {
            self.hold_settled(lists, will_write).await?;
        }
        Ok(std::mem::take(&mut self.deadlines).into_iter().collect())
    }

    /// Makes the hold outlast a write even if this node falls silent. The caller must then submit the write at once.
    /// Returns false and ends the hold if a member has failed or was slow.
    pub(crate) async fn reserve(&mut self, write: &mut Request) -> Result<bool, Reply> {
        if !self.is_holding {
            return Ok(true);
        }
        let node = self.walk().node().clone();
        let usual_ms = node.borrow_node().options().request_timeout_ms;
        let is_far = node.record(|it| it.is_some_and(ClusterRecord::spans_data_centres));
        let extra = write.action.programs().iter().map(Program::extra_time_ms);
        let timeouts = if is_far { FAR_TIMEOUTS } else { 1 };
        let default_ms = extra.fold(usual_ms.saturating_mul(timeouts), u32::saturating_add);
        let longest_ms = default_ms.saturating_add(usual_ms.saturating_mul(WRITE_TIMEOUTS_MAX));
        write.timeout_ms = write.timeout_ms.map(|it| it.min(longest_ms));
        let timeout_ms = write.timeout_ms.unwrap_or(default_ms);
        let lasts_ms = timeout_ms.saturating_add(usual_ms.saturating_mul(RESERVED_TIMEOUTS));
        let (members, deadline) = (self.members.len(), node.deadline(usual_ms.into()));
        self.asker.reserved_ms.set(Some(lasts_ms));
        self.ask(&|_| Step::Reserve(lasts_ms)).await?;
        self.is_reserved = true;
        let is_reserved = self.members.len() == members && Some(node.uptime()) < deadline;
        if !is_reserved {
            self.release().await;
        }
        Ok(is_reserved)
    }

    /// Applies the changes while clients go on. Returns whether the listings are exact.
    async fn catch_up(&mut self, lists: &mut Lists) -> Result<bool, Reply> {
        for _ in 0..FREE_ROUNDS_MAX {
            if self.apply_changes(lists).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Holds the namespace until the listings are exact, and keeps the hold.
    pub(crate) async fn hold_settled(
        &mut self,
        lists: &mut Lists,
        is_exclusive: bool,
    ) -> Result<(), Reply> {
        let node = self.walk().node().clone();
        let deadline = node.deadline(TURN_WAIT_MS);
        while Some(node.uptime()) < deadline {
            let absent = self.asker.all.iter().copied().filter(|it| !self.members.contains_key(it));
            let (step, members) =
                (Step::Hold { is_exclusive, absent: absent.collect() }, self.members.len());
            self.hold(step, is_exclusive).await?;
            self.deadlines.clear();
            let patience = node.deadline(PATIENCE_MS);
            // A member that has become absent meanwhile must be named in a new hold.
            while Some(node.uptime()) < patience && self.members.len() == members {
                if self.apply_changes(lists).await? && self.members.len() == members {
                    return Ok(());
                }
                node.sleep(POLL_INTERVAL).await;
            }
            self.release().await;
        }
        Err(self.failure(BUSY).await)
    }

    /// Lets each member hold the requests of its clients once it has another generation of the namespace.
    pub async fn prepare_switch(&mut self) -> Result<(), Reply> {
        self.hold(Step::Switch(0), true).await
    }

    /// Tells the members that the commit of this replacement follows at once. Returns those that expect it.
    pub async fn announce_commit(&mut self, token: u64) -> Result<Vec<NodeId>, Reply> {
        let answers = self.ask(&|_| Step::Switch(token)).await?;
        if answers.values().any(|it| *it != Answer::Done) {
            return Err(self.failure(BUSY).await);
        }
        Ok(answers.into_keys().collect())
    }

    /// Waits for the requests that have begun in the former generation. It waits only briefly unless that generation `stays_in_use`.
    pub async fn finish_switch(&self, stays_in_use: bool) {
        let (node, step) =
            (self.walk().node(), Step::Hold { is_exclusive: true, absent: Vec::new() });
        let deadline = node.deadline(TURN_WAIT_MS);
        while self.ask_once(&step).await.into_iter().any(|it| answer_of(it) == Answer::Busy)
            && stays_in_use
            && Some(node.uptime()) < deadline
        {}
    }

    async fn ask_once(&self, step: &Step) -> Vec<Outcome> {
        let requests = self.members.keys().map(|&it| self.asker.request(it, step.clone()));
        self.walk().node().all(requests.collect()).await
    }

    /// Waits for a turn, and then for the hold of all members.
    async fn hold(&mut self, step: Step, is_exclusive: bool) -> Result<(), Reply> {
        let node = self.walk().node().clone();
        let deadline = node.deadline(TURN_WAIT_MS);
        while Some(node.uptime()) < deadline {
            // The first member gives the turns, so that two moments do not each hold some of the members.
            let Some(&first) = self.members.keys().next() else { break };
            let turn = node.request(self.asker.request(first, Step::Turn { is_exclusive })).await;
            if answer_of(turn) == Answer::Busy {
                continue;
            }
            self.is_holding = true;
            let answers = self.ask(&|_| step.clone()).await?;
            if answers.values().all(|it| *it == Answer::Done) {
                return Ok(());
            }
            self.release().await;
            node.sleep(POLL_INTERVAL * u32::from(self.walk().router.draw().to_be_bytes()[0])).await;
        }
        Err(self.failure(BUSY).await)
    }

    /// Ends the hold, if there is one. Returns whether it has lasted on all members that answer.
    pub async fn release(&mut self) -> bool {
        if !std::mem::take(&mut self.is_holding) {
            return true;
        }
        self.asker.reserved_ms.set(None);
        let answers: Vec<_> =
            self.ask_once(&Step::Release).await.into_iter().map(answer_of).collect();
        self.is_reserved &= answers.iter().all(|it| *it == Answer::Down);
        !answers.contains(&Answer::Lost)
    }

    /// Reads the changed keys again. Returns whether the listings are exact.
    async fn apply_changes(&mut self, lists: &mut Lists) -> Result<bool, Reply> {
        let (asker, members) = (Rc::clone(&self.asker), self.members.clone());
        let is_held = self.is_holding;
        let ahead_ms = if is_held { self.ahead_ms } else { 0 };
        let answers =
            self.ask(&|it| Step::Changes { since: members[&it], is_held, ahead_ms }).await?;
        let changes = answers.iter().filter_map(|(member, answer)| match answer {
            Answer::Changes { keys, is_settled, .. } => Some((*member, keys, *is_settled)),
            _ => None,
        });
        if !asker.walk.node().keeps(Safeguard::ListedChanges) {
            return Ok(true);
        }
        let keys = changes.clone().flat_map(|it| it.1).filter(|it| asker.walk.has(it));
        self.changed.extend(keys.cloned());
        let mut matches = Vec::new();
        for (query, _) in &*lists {
            let mut sieve = Sieve::of(query.glob(), asker.walk.node())?;
            matches.push(sieve.pick(self.changed.iter().cloned().collect()).await);
        }
        // In a hold, only repair can cause further changes.
        let is_match = |key| matches.iter().any(|it| it.binary_search(key).is_ok());
        let is_quiet = |keys| is_held || !<[Bytes]>::iter(keys).any(is_match);
        let settled: Vec<_> = changes.filter(|it| it.2 && is_quiet(it.1)).map(|it| it.0).collect();
        let is_exact = self.are_enough(&settled);
        // The changes of the other members are later than the moment of the listings.
        if is_exact && !is_held {
            return Ok(true);
        }
        self.changed.clear();
        for ((query, listed), changed) in lists.iter_mut().zip(matches) {
            if !changed.is_empty() {
                listed.retain(|key| changed.binary_search(key).is_err());
                for (key, expires_ms) in asker.walk.existing(changed, query.only).await? {
                    if expires_ms > 0 && ahead_ms > 0 {
                        self.deadlines.insert(key.clone(), expires_ms);
                    } else {
                        self.deadlines.remove(&key);
                    }
                    listed.push(key);
                }
            }
        }
        Ok(is_exact)
    }

    /// Asks all members, and goes on without those that fail.
    async fn ask(
        &mut self,
        step: &dyn Fn(NodeId) -> Step,
    ) -> Result<BTreeMap<NodeId, Answer>, Reply> {
        let node = self.walk().node().clone();
        let (own, deadline) = (node.borrow_node().info().member.node, node.deadline(PATIENCE_MS));
        let (mut answers, mut open) =
            (BTreeMap::new(), self.members.keys().copied().collect::<Vec<_>>());
        let mut cause = ABSENT;
        loop {
            let requests = open.iter().map(|&it| self.asker.request(it, step(it))).collect();
            for (member, outcome) in
                std::mem::take(&mut open).into_iter().zip(node.all(requests).await)
            {
                match answer_of(outcome) {
                    Answer::Silent => open.push(member),
                    Answer::Lost => cause = LOST,
                    Answer::Down => {}
                    answer => drop(answers.insert(member, answer)),
                }
            }
            let present: Vec<_> = answers.keys().copied().collect();
            if present.contains(&own) && self.are_enough(&present) {
                break;
            } else if open.is_empty() || Some(node.uptime()) >= deadline {
                return Err(self.failure(cause).await);
            }
            node.sleep(crate::PAUSE_POLL_INTERVAL).await;
        }
        self.members.retain(|member, since| {
            if let Some(Answer::Changes { until, .. }) = answers.get(member) {
                *since = *until;
            }
            answers.contains_key(member)
        });
        Ok(answers)
    }

    /// Whether these members, in ascending order, are a majority of each partition's owners.
    fn are_enough(&self, present: &[NodeId]) -> bool {
        let Asker { walk, all, .. } = &*self.asker;
        let node = walk.node().borrow_node();
        let Some((record, policy)) =
            node.record().zip(node.namespaces().get(walk.template.namespace))
        else {
            return false;
        };
        let has_majority = |&partition| {
            let votes = record.ring.holders_of(partition, &policy.n);
            votes.map(|it| if present.binary_search(&it).is_ok() { 1 } else { -1 }).sum::<i32>() > 0
        };
        present.len() == all.len() || walk.partitions.iter().all(has_majority)
    }

    /// The error of a command without a moment. A plain count says best which owners are missing.
    async fn failure(&mut self, cause: &str) -> Reply {
        self.release().await;
        let counted = self.walk().clone().size().await;
        counted.err().unwrap_or_else(|| {
            Reply::error(format!(
                "TRYAGAIN the keys cannot be listed at one moment, because {cause}"
            ))
        })
    }
}

const ABSENT: &str =
    "too few servers have answered; nothing was changed. Check `moim status`, and retry";
const BUSY: &str = "other listings or updates have kept the database busy for 30 seconds; nothing was changed. Retry, or use SCAN";
const LOST: &str = "the names that changed meanwhile exceed 32 MiB, or a server has paused; nothing was changed. Retry, or use SCAN";

fn answer_of(outcome: Outcome) -> Answer {
    if let Outcome::Moment(answer) = outcome { *answer } else { Answer::Down }
}
