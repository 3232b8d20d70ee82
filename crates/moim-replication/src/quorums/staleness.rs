//! Measures how stale reads are. After a sampled read has been answered, the coordinator compares
//! its result with the copies of all owners.
//!
//! A read *missed* a version if the version was stamped before the read began, at least W owners
//! hold it, and the result does not cover it. The read's *lag* is the time from that timestamp to
//! the start of the read. This is the quantity that probabilistically bounded staleness predicts
//! (Bailis et al. 2012).
//!
//! Owners that answered the read are not asked again. With R + W > N, fewer than W others remain,
//! so the stale share must be 0 and anything else is a bug. With weaker levels the share can be
//! slightly too high, because a write that was still in flight and unacknowledged may count as
//! missed. The lag is only as accurate as the nodes' clocks.
//!
//! A sample is counted as unknown if an owner does not answer, or if a newer version hides the one
//! that it held. One read in `staleness_one_in` is sampled, as is the first read of each second,
//! with at most `staleness_checks_max` checks at once. A check repairs nothing, does not count in
//! the read statistics, and ignores fallbacks.

use moim_core::NodeId;
use moim_core::object::{Header, Version};
use moim_protocol::message::{Message, OpId, ReadPart, ReadResult};
use moim_protocol::status::{LAG_BOUNDS_MS, StalenessView};
use moim_protocol::stored::StoredObject;
use moim_protocol::target::Target;
use moim_state::admitted::AdmittedRequest;
use moim_state::node_state::NodeState;

use super::{Operation, Quorums};

/// The longest time between two checks while there are reads, in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// The sampling state and the results so far.
#[derive(Debug)]
pub(crate) struct Staleness {
    random: u64,
    /// The number of reads until the next check.
    left: u64,
    last_mono_ms: Option<u64>,
    /// When a local read last became a request in order to be sampled, until that sample is taken.
    diverted_mono_ms: Option<u64>,
    checks: usize,
    pub(crate) view: StalenessView,
}

/// A check in progress.
#[derive(Debug)]
pub(crate) struct StalenessOp {
    target: Target,
    began_wall_ms: u64,
    answer: Option<Header>,
    needs_w: usize,
    /// The owners that did not take part in the read.
    others: Vec<(NodeId, OwnerReply)>,
}

/// An owner's reply to a check so far.
#[derive(Clone, Debug)]
enum OwnerReply {
    Waiting,
    /// The owner holds the same object that the read returned.
    Same,
    Holds(Option<Header>),
    Failed,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    Fresh,
    Stale { lag_ms: u64 },
    Unknown,
}

impl Staleness {
    pub(crate) fn new(seed: u64) -> Self {
        // The generator's state must not be zero.
        Self {
            random: seed | 1,
            left: 0,
            last_mono_ms: None,
            diverted_mono_ms: None,
            checks: 0,
            view: StalenessView::default(),
        }
    }

    /// Whether a sample is due. If not, the read counts towards the next one.
    fn is_due(&mut self, mono_ms: u64, one_in: u32, checks_max: usize) -> bool {
        if one_in == 0 || self.checks >= checks_max {
            return false;
        }
        let due = self.last_mono_ms.is_none_or(|last_ms| mono_ms >= last_ms + INTERVAL_MS);
        if !due && self.left > 0 {
            self.left -= 1;
            return false;
        }
        true
    }

    /// Whether to sample this read. The distance between samples is random, so that a periodic
    /// access pattern cannot hide staleness.
    pub(crate) fn samples(&mut self, mono_ms: u64, one_in: u32, checks_max: usize) -> bool {
        if !self.is_due(mono_ms, one_in, checks_max) {
            return false;
        }
        self.last_mono_ms = Some(mono_ms);
        self.diverted_mono_ms = None;
        self.left = self.draw() % (2 * u64::from(one_in) - 1);
        true
    }

    /// The next number from Marsaglia's xorshift generator.
    fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random >> 8
    }

    fn count(&mut self, found: Freshness) {
        match found {
            Freshness::Fresh => self.view.samples += 1,
            Freshness::Unknown => self.view.unknown += 1,
            Freshness::Stale { lag_ms } => {
                self.view.samples += 1;
                self.view.stale += 1;
                self.view.lag_ms = self.view.lag_ms.saturating_add(lag_ms);
                let bucket = LAG_BOUNDS_MS.iter().position(|&bound_ms| lag_ms <= bound_ms);
                self.view.lags[bucket.unwrap_or(LAG_BOUNDS_MS.len())] += 1;
                let StalenessView { lags, stale, .. } = &self.view;
                debug_assert_eq!(lags.iter().sum::<u64>(), *stale, "the buckets do not add up");
            }
        }
    }
}

impl StalenessOp {
    /// Creates a check for a read that began at `began_wall_ms` and returned `answer`. `others` are
    /// the owners that did not take part in the read.
    pub(super) fn new(
        admitted: &AdmittedRequest,
        began_wall_ms: u64,
        answer: Option<Header>,
        others: impl Iterator<Item = NodeId>,
    ) -> Self {
        Self {
            target: admitted.target.clone(),
            began_wall_ms,
            answer,
            needs_w: usize::from(admitted.needs_w()),
            others: others.map(|owner| (owner, OwnerReply::Waiting)).collect(),
        }
    }

    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.others
            .iter()
            .any(|(owner, heard)| *owner == node && matches!(heard, OwnerReply::Waiting))
    }

    fn set(&mut self, node: NodeId, heard: OwnerReply) {
        if let Some(slot) = self.others.iter_mut().find(|(owner, _)| *owner == node) {
            slot.1 = heard;
        }
    }

    fn is_complete(&self) -> bool {
        !self.others.iter().any(|(_, heard)| matches!(heard, OwnerReply::Waiting))
    }

    fn held(&self) -> impl Iterator<Item = &Header> {
        self.others.iter().filter_map(|(_, heard)| match heard {
            OwnerReply::Holds(object) => object.as_ref(),
            _ => None,
        })
    }

    fn judge(&self) -> Freshness {
        let early = |version: &Version<()>| version.written.millis() < self.began_wall_ms;
        let missed = self
            .held()
            .flat_map(ranked_versions)
            .filter(early)
            .filter(|version| !self.answer.as_ref().is_some_and(|answer| covers(answer, version)))
            .filter(|version| {
                self.held().filter(|held| covers(held, version)).count() >= self.needs_w
            });
        let lag = missed.map(|version| self.began_wall_ms - version.written.millis()).max();
        let silent = self
            .others
            .iter()
            .any(|(_, heard)| matches!(heard, OwnerReply::Failed | OwnerReply::Waiting));
        // A version written after the read began may have replaced one that the read missed.
        let hidden = self.held().any(|held| {
            held.written().millis() >= self.began_wall_ms
                && !self.answer.as_ref().is_some_and(|answer| answer.covers(held))
        });
        match lag {
            Some(lag_ms) => Freshness::Stale { lag_ms },
            None if silent || hidden => Freshness::Unknown,
            None => Freshness::Fresh,
        }
    }
}

/// The versions of an object, each with the base by which it ranks.
fn ranked_versions(object: &Header) -> Vec<Version<()>> {
    match object {
        Header::Collection(held) => vec![held.summary()],
        _ => object.version_headers().collect(),
    }
}

/// Whether the object contains this version or one that replaced it.
fn covers(object: &Header, version: &Version<()>) -> bool {
    match object {
        Header::Lww(held) => !version.outranks(held),
        Header::Collection(held) => !version.outranks(&held.summary()),
        Header::Siblings(held) => held.context().contains(version.dot),
    }
}

impl Quorums {
    /// Whether a read that needs no operation must have one, so that it is sampled.
    pub(super) fn needs_sample(&mut self, mono_ms: u64, state: &NodeState) -> bool {
        self.staleness.is_due(
            mono_ms,
            state.options.staleness_one_in,
            state.options.staleness_checks_max,
        )
    }

    /// The same for a read between two turns. One such read suffices, although the sample stays due until the next turn.
    pub fn diverts_local_read(&mut self, mono_ms: u64, state: &NodeState) -> bool {
        self.needs_sample(mono_ms, state)
            && self.staleness.diverted_mono_ms.replace(mono_ms) != Some(mono_ms)
    }

    /// Returns the position of the read to sample among so many reads, if there is one.
    pub fn sample_among(&mut self, reads: usize, state: &NodeState) -> Option<usize> {
        let (one_in, checks_max) =
            (state.options.staleness_one_in, state.options.staleness_checks_max);
        (0..reads).find(|_| self.staleness.samples(state.now.mono_ms, one_in, checks_max))
    }

    /// Checks a sampled read that this node and `peer` have answered.
    pub fn check_sample(
        &mut self,
        admitted: &AdmittedRequest,
        (target, answer): (Target, Option<Header>),
        peer: NodeId,
        state: &mut NodeState,
    ) {
        let others = admitted.owners.iter().copied().filter(|&it| it != peer && it != state.own());
        let op = StalenessOp::new(admitted, admitted.admitted_wall_ms, answer, others);
        self.check_staleness(StalenessOp { target, ..op }, state);
    }

    /// Starts a check by asking the owners that did not take part in the read.
    pub(crate) fn check_staleness(&mut self, op: StalenessOp, state: &mut NodeState) {
        let deadline = state.now.mono_ms + u64::from(state.options.request_timeout_ms);
        let others: Vec<NodeId> = op.others.iter().map(|&(owner, _)| owner).collect();
        self.staleness.checks += 1;
        let id = self.register(deadline, Operation::Staleness(Box::new(op)), state);
        for owner in others {
            if state.can_ask(owner) {
                self.ask_staleness(id, owner, ReadPart::Digest, state);
            } else {
                self.hear_staleness(id, owner, OwnerReply::Failed);
            }
        }
        self.end_staleness_if_complete(id);
    }

    fn ask_staleness(&mut self, id: OpId, owner: NodeId, want: ReadPart, state: &mut NodeState) {
        let Some(Operation::Staleness(op)) = self.operations.get_mut(id) else { return };
        let (namespace, key) = (op.target.namespace, op.target.shared_key());
        let budget_ms = state.options.request_timeout_ms;
        state.send_plain(
            owner,
            Message::Read { op: id, namespace, key, want, is_use: false, budget_ms },
        );
    }

    /// Handles an owner's reply to a check.
    pub(crate) fn staleness_reply(
        &mut self,
        from: NodeId,
        id: OpId,
        result: ReadResult,
        state: &mut NodeState,
    ) {
        let Some(Operation::Staleness(op)) = self.operations.get_mut(id) else { return };
        if !op.waits_for(from) {
            return;
        }
        let answered = op.answer.as_ref().map(Header::digest);
        let heard = match result {
            ReadResult::Digest(digest) if digest == answered => OwnerReply::Same,
            ReadResult::Digest(_) => return self.ask_staleness(id, from, ReadPart::Object, state),
            ReadResult::Object(None) => OwnerReply::Holds(None),
            ReadResult::Object(Some(encoded)) => StoredObject::decode(encoded)
                .map_or(OwnerReply::Failed, |stored| OwnerReply::Holds(Some(stored.header))),
            ReadResult::Refused(_) | ReadResult::Idle { .. } | ReadResult::Regional(_) => {
                OwnerReply::Failed
            }
        };
        self.hear_staleness(id, from, heard);
    }

    /// Records that an owner will not answer a check.
    pub(crate) fn staleness_refused(&mut self, id: OpId, node: NodeId) {
        self.hear_staleness(id, node, OwnerReply::Failed);
    }

    fn hear_staleness(&mut self, id: OpId, node: NodeId, heard: OwnerReply) {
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

    /// Counts the result of a check once all owners have answered or its deadline has passed.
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

    /// Checks a read that began at 1,000 ms and returned the version written at `answer`, given the
    /// replies of the other owners.
    fn check(answer: Option<u64>, others: &[OwnerReply], needs_w: usize) -> Freshness {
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

    fn holds(at_ms: u64) -> OwnerReply {
        OwnerReply::Holds(Some(version(at_ms)))
    }

    #[test]
    fn a_version_counts_as_missed_when_it_is_early_newer_and_held_by_enough() {
        assert_eq!(check(Some(10), &[OwnerReply::Same, OwnerReply::Same], 1), Freshness::Fresh);
        assert_eq!(check(Some(10), &[holds(5), OwnerReply::Holds(None)], 1), Freshness::Fresh);
        assert_eq!(
            check(Some(10), &[holds(990), OwnerReply::Same], 1),
            Freshness::Stale { lag_ms: 10 }
        );
        assert_eq!(
            check(None, &[holds(990), OwnerReply::Same], 1),
            Freshness::Stale { lag_ms: 10 }
        );
        assert_eq!(check(Some(10), &[holds(990), OwnerReply::Same], 2), Freshness::Fresh);
        let both = [holds(700), holds(990)];
        assert_eq!(check(Some(10), &both, 2), Freshness::Stale { lag_ms: 300 });
    }

    #[test]
    fn a_missed_collection_counts_too() {
        use moim_core::object::{Author, Collection, Contents, Kind, Stamp};
        let author = Author {
            time: Hlc::from_millis(990),
            wall_ms: 990,
            complete: Hlc::ZERO,
            floor: Stamp { written: Hlc::ZERO, dot: Dot::LAST },
            independent: false,
            kept: None,
            fresh: Actor { node: NodeId(1), epoch: Epoch { run: 1, serial: 0 } },
            writers_max: None,
        };
        let set = Collection::revise_with_history(
            None::<&Header>,
            &Contents::new(Kind::Set),
            &author,
            None,
        );
        let other = OwnerReply::Holds(Some(Header::Collection(set)));
        assert_eq!(check(None, &[other], 1), Freshness::Stale { lag_ms: 10 });
    }

    #[test]
    fn inconclusive_checks_count_as_unknown() {
        assert_eq!(check(Some(10), &[holds(1_000), OwnerReply::Same], 1), Freshness::Unknown);
        assert_eq!(check(Some(10), &[OwnerReply::Failed, OwnerReply::Same], 1), Freshness::Unknown);
        let both = [OwnerReply::Failed, holds(990)];
        assert_eq!(check(Some(10), &both, 1), Freshness::Stale { lag_ms: 10 });
    }

    #[test]
    fn samples_the_configured_share_and_at_least_one_read_per_second() {
        let mut staleness = Staleness::new(7);
        let looked = (0..256_000).filter(|_| staleness.samples(5, 256, 10)).count();
        assert!((900..1_100).contains(&looked), "{looked} of 256,000");
        let mut rare = Staleness::new(7);
        let looked = (0..100).filter(|second| rare.samples(second * 1_000, 1_000_000, 10)).count();
        assert_eq!(looked, 100);
        rare.checks = 10;
        assert!(!rare.samples(1_000_000, 1, 10), "the limit on checks is reached");
        assert!(!Staleness::new(7).samples(0, 0, 10), "switched off");
    }
}
