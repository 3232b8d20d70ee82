//! How stale reads are: a few are looked at again, after they were answered, with all owners' copies.
//!
//! A read *missed* a version if that was stamped before the read began, at least W of the owners hold it, and what was
//! answered does not cover it; it lagged by the time between that stamp and the read's beginning. The owners that the
//! answer came from are taken at their word of then, so with R + W > N too few others are left for any version to
//! count: the share is 0 by construction of the quorums, and anything else is a fault. A version that is still on its
//! way when a weak read begins may count although nobody was told that it is written: the share is at most that much
//! too high. Times are compared as nodes' clocks stamped them, so the lag is as exact as the clocks are; the share
//! in probabilistically bounded staleness (Bailis et al. 2012) is the same, there predicted and here seen.
//!
//! Where a version that came later hides what was there, or an owner does not answer, nobody can say: counted apart.
//! Bounded: one read in `staleness_one_in`, and the first of each second, never more than `staleness_checks_max` at
//! once. Looking changes nothing: it repairs nothing and the figures of reads do not count it. Left out: fallbacks.

use moim_core::NodeId;
use moim_core::object::{Header, Version};

use super::{Coordinator, Operation};
use crate::admitted::Admitted;
use crate::message::{Message, OpId, ReadResult, Want};
use crate::status::{LAG_BOUNDS_MS, StalenessView};
use crate::stored::Stored;
use crate::target::Target;
use crate::turn::Turn;

/// Time between two checks at the most while there are reads, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// Which reads are looked at, and what came of it.
#[derive(Debug)]
pub(crate) struct Staleness {
    random: u64,
    /// Reads until the next check.
    left: u64,
    last_mono_ms: Option<u64>,
    checks: usize,
    pub(crate) view: StalenessView,
}

/// A check under way.
#[derive(Debug)]
pub(crate) struct StalenessOp {
    target: Target,
    began_wall_ms: u64,
    answer: Option<Header>,
    needs_w: usize,
    /// Owners that the answer did not come from.
    others: Vec<(NodeId, Heard)>,
}

/// What an owner has said so far.
#[derive(Clone, Debug)]
enum Heard {
    Waiting,
    /// It holds what was answered.
    Same,
    Holds(Option<Header>),
    Failed,
}

/// What can be said of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    Fresh,
    Stale { lag_ms: u64 },
    Unknown,
}

impl Staleness {
    pub(crate) fn new(seed: u64) -> Self {
        // Any odd number will do for a generator that must not stay at zero.
        Self {
            random: seed | 1,
            left: 0,
            last_mono_ms: None,
            checks: 0,
            view: StalenessView::default(),
        }
    }

    /// Whether to look at the read at hand. The distance between two varies, so that no rhythm of clients hides.
    pub(crate) fn samples(&mut self, mono_ms: u64, one_in: u32, checks_max: usize) -> bool {
        if one_in == 0 || self.checks >= checks_max {
            return false;
        }
        let due = self.last_mono_ms.is_none_or(|last_ms| mono_ms >= last_ms + INTERVAL_MS);
        if !due && self.left > 0 {
            self.left -= 1;
            return false;
        }
        self.last_mono_ms = Some(mono_ms);
        self.left = self.draw() % (2 * u64::from(one_in) - 1);
        true
    }

    /// The next of Marsaglia's xorshift numbers.
    fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random >> 8
    }

    fn count(&mut self, found: Judgement) {
        match found {
            Judgement::Fresh => self.view.samples += 1,
            Judgement::Unknown => self.view.unknown += 1,
            Judgement::Stale { lag_ms } => {
                self.view.samples += 1;
                self.view.stale += 1;
                self.view.lag_ms = self.view.lag_ms.saturating_add(lag_ms);
                let bucket = LAG_BOUNDS_MS.iter().position(|&bound_ms| lag_ms <= bound_ms);
                self.view.lags[bucket.unwrap_or(LAG_BOUNDS_MS.len())] += 1;
                let StalenessView { lags, stale, .. } = &self.view;
                debug_assert_eq!(lags.iter().sum::<u64>(), *stale, "a lag is in one bucket");
            }
        }
    }
}

impl StalenessOp {
    /// Of a read that began then and was answered with this; `others` are the owners that the answer did not come from.
    pub(super) fn new(
        admitted: &Admitted,
        began_wall_ms: u64,
        answer: Option<Header>,
        others: impl Iterator<Item = NodeId>,
    ) -> Self {
        Self {
            target: admitted.target.clone(),
            began_wall_ms,
            answer,
            needs_w: usize::from(admitted.needs_w()),
            others: others.map(|owner| (owner, Heard::Waiting)).collect(),
        }
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.others.iter().any(|(owner, heard)| *owner == node && matches!(heard, Heard::Waiting))
    }

    fn set(&mut self, node: NodeId, heard: Heard) {
        if let Some(slot) = self.others.iter_mut().find(|(owner, _)| *owner == node) {
            slot.1 = heard;
        }
    }

    fn is_complete(&self) -> bool {
        !self.others.iter().any(|(_, heard)| matches!(heard, Heard::Waiting))
    }

    fn held(&self) -> impl Iterator<Item = &Header> {
        self.others.iter().filter_map(|(_, heard)| match heard {
            Heard::Holds(object) => object.as_ref(),
            _ => None,
        })
    }

    fn judge(&self) -> Judgement {
        let early = |version: &Version<()>| version.written.millis() < self.began_wall_ms;
        let missed = self
            .held()
            .flat_map(Header::version_headers)
            .filter(early)
            .filter(|version| !self.answer.as_ref().is_some_and(|answer| covers(answer, version)))
            .filter(|version| {
                self.held().filter(|held| covers(held, version)).count() >= self.needs_w
            });
        let lag = missed.map(|version| self.began_wall_ms - version.written.millis()).max();
        let silent =
            self.others.iter().any(|(_, heard)| matches!(heard, Heard::Failed | Heard::Waiting));
        // What came after the read's beginning may have replaced what it missed.
        let hidden = self.held().any(|held| {
            held.written().millis() >= self.began_wall_ms
                && !self.answer.as_ref().is_some_and(|answer| answer.covers(held))
        });
        match lag {
            Some(lag_ms) => Judgement::Stale { lag_ms },
            None if silent || hidden => Judgement::Unknown,
            None => Judgement::Fresh,
        }
    }
}

/// Whether this version is in the object, or something that replaced it.
fn covers(object: &Header, version: &Version<()>) -> bool {
    match object {
        Header::Lww(held) => !version.outranks(held),
        Header::Siblings(held) => held.context().contains(version.dot),
    }
}

impl Coordinator {
    /// A read is looked at again: the owners that have not said what they hold are asked.
    pub(crate) fn check_staleness(&mut self, op: StalenessOp, turn: &mut Turn) {
        let deadline = turn.now.mono_ms + u64::from(turn.options.request_timeout_ms);
        let others: Vec<NodeId> = op.others.iter().map(|&(owner, _)| owner).collect();
        self.staleness.checks += 1;
        let id = self.register(deadline, Operation::Staleness(Box::new(op)), turn);
        for owner in others {
            if turn.can_ask(owner) {
                self.ask_staleness(id, owner, Want::Digest, turn);
            } else {
                self.hear_staleness(id, owner, Heard::Failed);
            }
        }
        self.end_staleness_if_complete(id);
    }

    fn ask_staleness(&mut self, id: OpId, owner: NodeId, want: Want, turn: &mut Turn) {
        let Some(Operation::Staleness(op)) = self.operations.get_mut(id) else { return };
        let (namespace, key) = (op.target.namespace, op.target.shared_key());
        let budget_ms = turn.options.request_timeout_ms;
        turn.send_plain(
            owner,
            Message::Read { op: id, namespace, key, want, is_use: false, budget_ms },
        );
    }

    /// An owner has answered a check.
    pub(crate) fn staleness_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: ReadResult,
        turn: &mut Turn,
    ) {
        let Some(Operation::Staleness(op)) = self.operations.get_mut(id) else { return };
        if !op.waits_for(from) {
            return;
        }
        let answered = op.answer.as_ref().map(Header::digest);
        let heard = match result {
            ReadResult::Digest(digest) if digest == answered => Heard::Same,
            ReadResult::Digest(_) => return self.ask_staleness(id, from, Want::Object, turn),
            ReadResult::Object(None) => Heard::Holds(None),
            ReadResult::Object(Some(encoded)) => Stored::decode(encoded)
                .map_or(Heard::Failed, |stored| Heard::Holds(Some(stored.header))),
            ReadResult::Refused(_) | ReadResult::Idle { .. } => Heard::Failed,
        };
        self.hear_staleness(id, from, heard);
    }

    /// An owner will not answer a check.
    pub(crate) fn staleness_refused(&mut self, id: OpId, node: NodeId) {
        self.hear_staleness(id, node, Heard::Failed);
    }

    fn hear_staleness(&mut self, id: OpId, node: NodeId, heard: Heard) {
        if let Some(Operation::Staleness(op)) = self.operations.get_mut(id) {
            op.set(node, heard);
        }
        self.end_staleness_if_complete(id);
    }

    fn end_staleness_if_complete(&mut self, id: OpId) {
        let Some(Operation::Staleness(op)) = self.operations.get_mut(id) else { return };
        if op.is_complete()
            && let Some(Operation::Staleness(op)) = self.operations.remove(id)
        {
            self.end_staleness(&op);
        }
    }

    /// A check is over: all have answered, or its time has passed.
    pub(crate) fn end_staleness(&mut self, op: &StalenessOp) {
        self.staleness.checks -= 1;
        self.staleness.count(op.judge());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use moim_core::NamespaceId;
    use moim_core::clock::{Actor, Dot, Epoch, Hlc};
    use moim_core::ring::PartitionCount;

    use super::*;

    fn version(at_ms: u64) -> Header {
        let actor = Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } };
        let dot = Dot { actor, counter: at_ms };
        Header::Lww(Version::of_value(Hlc::from_millis(at_ms), dot, Bytes::new()).header())
    }

    /// A read that began at 1,000 ms and was answered with what was written at `answer`, while others hold that.
    fn check(answer: Option<u64>, others: &[Heard], needs_w: usize) -> Judgement {
        let partition = PartitionCount::DEFAULT.partition(0).unwrap();
        StalenessOp {
            target: Target::new(NamespaceId(0), b"key", partition),
            began_wall_ms: 1_000,
            answer: answer.map(version),
            needs_w,
            others: others.iter().map(|heard| (NodeId(2), heard.clone())).collect(),
        }
        .judge()
    }

    fn holds(at_ms: u64) -> Heard {
        Heard::Holds(Some(version(at_ms)))
    }

    #[test]
    fn a_version_counts_as_missed_when_it_is_early_newer_and_held_by_enough() {
        assert_eq!(check(Some(10), &[Heard::Same, Heard::Same], 1), Judgement::Fresh);
        assert_eq!(check(Some(10), &[holds(5), Heard::Holds(None)], 1), Judgement::Fresh);
        assert_eq!(check(Some(10), &[holds(990), Heard::Same], 1), Judgement::Stale { lag_ms: 10 });
        assert_eq!(check(None, &[holds(990), Heard::Same], 1), Judgement::Stale { lag_ms: 10 });
        assert_eq!(check(Some(10), &[holds(990), Heard::Same], 2), Judgement::Fresh);
        let both = [holds(700), holds(990)];
        assert_eq!(check(Some(10), &both, 2), Judgement::Stale { lag_ms: 300 });
    }

    #[test]
    fn what_nobody_can_say_is_not_counted() {
        assert_eq!(check(Some(10), &[holds(1_000), Heard::Same], 1), Judgement::Unknown);
        assert_eq!(check(Some(10), &[Heard::Failed, Heard::Same], 1), Judgement::Unknown);
        let both = [Heard::Failed, holds(990)];
        assert_eq!(check(Some(10), &both, 1), Judgement::Stale { lag_ms: 10 });
    }

    #[test]
    fn about_one_in_so_many_is_looked_at_and_one_a_second() {
        let mut staleness = Staleness::new(7);
        let looked = (0..256_000).filter(|_| staleness.samples(5, 256, 10)).count();
        assert!((900..1_100).contains(&looked), "{looked} of 256,000");
        let mut rare = Staleness::new(7);
        let looked = (0..100).filter(|second| rare.samples(second * 1_000, 1_000_000, 10)).count();
        assert_eq!(looked, 100);
        rare.checks = 10;
        assert!(!rare.samples(1_000_000, 1, 10), "enough are under way");
        assert!(!Staleness::new(7).samples(0, 0, 10), "switched off");
    }
}
