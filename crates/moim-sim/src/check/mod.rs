//! The checkers. Each one examines the history of one key and reports the guarantees that it
//! violates.
//!
//! | checker | checks |
//! |---|---|
//! | [`register`] | keys with one value: the order of reads and writes, by real time and by version |
//! | [`deadline`] | expiry, and values that disappear |
//! | [`cart`] | keys with siblings: none is lost, and none is false |
//! | [`counter`] | the sums of increments |
//! | [`grants`] | writes that apply only if the key is missing |
//! | [`text`] | keys that all commands change: the replies are linearizable (`order`) |
//! | [`lineage`] | the same keys: no acknowledged blind write is undone |
//! | [`delivery`] | pub/sub: each message once and in order, or the connection closes |
//! | [`bundle`] | keys that one program wrote: after healing, all exist or none |
//! | [`bank`] | programs on several keys: isolation, and the order of a pipeline |
//! | [`appends`] | programs across slots: each is whole, and all are strictly serializable |
//! | [`races`] | plain reads, plain writes, steps and expiry on several keys: all have one order |
//! | [`elements`] | collections: added elements stay, removed ones stay away, and increments add up |
//! | [`queues`] | streams, blocking pops and a counter: nothing acknowledged is lost, and ids are unique |
//! | [`consistent`] | consistent namespaces: requests on several keys are linearizable, and watchers miss nothing |
//! | [`visits`] | hashes with deadlines: a refreshed key keeps its fields |
//!
//! The guarantees depend on the levels of the requests involved ([`Levels`]). If the quorums of a
//! read and a write do not overlap, nothing is promised about them. An exception to a property that
//! was not promised is counted rather than reported, and the `levels` command shows those counts.

pub mod appends;
pub mod bank;
pub mod bundle;
pub mod cached;
pub mod cart;
pub mod consistent;
pub mod counter;
pub mod deadline;
pub mod delivery;
pub mod elements;
pub mod grants;
mod levels;
pub mod lineage;
mod order;
pub mod queues;
pub mod races;
pub mod register;
pub mod serial;
pub mod text;
pub mod visits;

use std::collections::BTreeMap;
use std::fmt;

use moim_protocol::options::Options;

use self::bank::Isolation;
use crate::history::{Answer, CENTRES, Call, Key, Needed, Operation, Use};
use levels::FORGOTTEN_AFTER_US;
pub use levels::Levels;

/// A property that the simulator checks. Each checker states the conditions under which it must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    /// A read returns only values that were written to that key, and never a rejected one.
    OnlyWrittenValues,
    /// A read that starts after an acknowledged write sees it or something newer.
    ReadsSeeWrites,
    /// A read never sees something older than a read before it.
    ReadsNeverGoBack,
    /// A write that starts after another was acknowledged or read outranks it, regardless of the
    /// clocks.
    LaterWritesWin,
    /// An acknowledged value stays until it is overwritten, is deleted or expires.
    NothingVanishes,
    /// A value is never served after its deadline.
    ExpiredIsGone,
    /// An acknowledged sibling remains until a write or delete that knew of it removes it.
    SiblingsAreKept,
    /// A sibling that an acknowledged write or deletion covered is gone, and no sibling appears
    /// twice.
    NoFalseSiblings,
    /// A counter, field or score includes every acknowledged increment, and none twice, whatever fails.
    SumsAreRight,
    /// Without failures, only one put-if-missing succeeds until the value is removed.
    GrantsExclude,
    /// While all nodes agree on the node that serialises a key, its answers match those of a single
    /// copy, in an order that agrees with real time.
    AnswersHaveAnOrder,
    /// An acknowledged blind write never yields to an older write, or to a revision of one.
    WritesStand,
    /// After healing, the keys that one program wrote are all written, or none is.
    StepsAreWhole,
    /// While nothing fails, a program sees all of another program or nothing of it.
    ProgramsAreIsolated,
    /// The programs of a pipeline take effect in their order.
    PipelinesKeepOrder,
    /// A program that is refused changes nothing.
    RefusedLeavesNothing,
    /// An acknowledged element is there until a request removes it or deletes its key.
    ElementsAreKept,
    /// An element that was removed, deleted with its key or left behind by an expired key does not come back.
    RemovedStaysAway,
    /// A deletion that removes an element also removes those that were added by requests which still saw it.
    DeletionsLeaveNoFragment,
    /// An item comes after the items that were in the list when it was pushed.
    PushesKeepOrder,
    /// The bytes that a write of a large collection stores do not grow with the collection.
    WritesStaySmall,
    /// A collection keeps all its elements until its latest deadline.
    RefreshedKeysStayWhole,
    /// A consumer group of a stream gets every acknowledged entry at least once.
    GroupsGetEveryEntry,
    /// No two acknowledged entries of a stream have the same generated id.
    IdsAreUnique,
    /// While nothing fails, a client in a blocking pop is woken if its list has an element.
    WaitersAreWoken,
    /// The pipelined commands of one connection take effect in the promised order.
    ConnectionsKeepOrder,
    /// Every request succeeds without faults and after healing. It also succeeds once all nodes
    /// have detected the absent ones, if enough owners remain.
    RequestsSucceed,
    /// After healing, all owners hold the same, within a bounded time.
    CopiesConverge,
    /// After healing, all owners' Merkle trees agree within a bounded time, so repair ends.
    TreesAgree,
    /// Within a bounded time after healing, a vector clock is no longer than its bound and the
    /// key's versions require.
    ClocksAreSmall,
    /// Members do not consider a running member down while several of them receive its heartbeats.
    TheHeardAreNotDown,
    /// A region has each acknowledged write that is older than the lag that it reports.
    LagIsNotTooLow,
    /// Without crashes, an acknowledged write reaches every owner without a read.
    CopiesArrive,
    /// After healing, hints are delivered within a bounded time.
    HintsAreHandedOver,
    /// After healing, manually requested repairs finish within a bounded time.
    RepairsEnd,
    /// A ring change that needs no room on full disks finishes while they are full.
    FullDisksAreRescued,
    /// After healing, the data of deleted namespaces is removed within a bounded time.
    DeletedIsGone,
    /// A forced recovery leaves one cluster, which consists of the survivors and their successors.
    RecoveryMakesOneCluster,
    /// After a forced recovery, every acknowledged write that a surviving owner held is still there, as is every write that a
    /// returning member had to hand over. No write of the fenced members and no deleted value appears.
    RecoveryKeepsWrites,
    /// At the moment of its acknowledgement a write is on the synced disks of W owners (INV-2, INV-5).
    AcknowledgedIsHeld,
    /// A subscriber gets each message once and in order, or its connection closes.
    MessagesArriveInOrder,
    /// An expiry is never announced early. While nothing fails, it is announced once and within a second.
    ExpiriesAreAnnounced,
    /// A backup has each write that was acknowledged before it began, or a later one, and no deleted or expired value.
    BackupsAreComplete,
    /// A watcher of a consistent namespace gets each write once and in order, or is told that its position has left the log.
    WatchersSeeEveryWrite,
    /// A listing of keys has every live key, and no other.
    ListingsAreRight,
    /// An eviction acts like a deletion: no read returns a replaced value or a part of a collection.
    EvictionsOnlyDelete,
    /// A namespace stays within its size limit, and its stored size matches its objects.
    SizesAreBounded,
    /// A node starts from any state of its disk, and never panics.
    NodesRun,
}

impl Property {
    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::OnlyWrittenValues => "only written values are read",
            Self::ReadsSeeWrites => "reads see acknowledged writes",
            Self::ReadsNeverGoBack => "reads never go back",
            Self::LaterWritesWin => "later writes win",
            Self::NothingVanishes => "nothing acknowledged vanishes",
            Self::ExpiredIsGone => "expired values are gone",
            Self::SiblingsAreKept => "siblings are kept",
            Self::NoFalseSiblings => "no false siblings",
            Self::SumsAreRight => "sums are right",
            Self::GrantsExclude => "a key is granted once",
            Self::AnswersHaveAnOrder => "replies are linearizable",
            Self::WritesStand => "acknowledged writes are not undone",
            Self::StepsAreWhole => "steps are atomic",
            Self::ProgramsAreIsolated => "programs are isolated",
            Self::PipelinesKeepOrder => "pipelines keep their order",
            Self::RefusedLeavesNothing => "refused programs leave nothing",
            Self::ElementsAreKept => "elements are kept",
            Self::RemovedStaysAway => "removed elements stay away",
            Self::DeletionsLeaveNoFragment => "deletions leave no fragment",
            Self::PushesKeepOrder => "pushes keep their order",
            Self::WritesStaySmall => "writes of large collections stay small",
            Self::RefreshedKeysStayWhole => "refreshed keys stay whole",
            Self::GroupsGetEveryEntry => "groups get every entry",
            Self::IdsAreUnique => "generated ids are unique",
            Self::ConnectionsKeepOrder => "a connection's commands keep their order",
            Self::WaitersAreWoken => "nobody waits beside an element",
            Self::RequestsSucceed => "requests succeed",
            Self::CopiesConverge => "copies converge",
            Self::TreesAgree => "trees agree",
            Self::ClocksAreSmall => "clocks are small",
            Self::LagIsNotTooLow => "the replication lag is never too low",
            Self::TheHeardAreNotDown => "members with heartbeats are not declared down",
            Self::CopiesArrive => "copies arrive everywhere",
            Self::HintsAreHandedOver => "hints are handed over",
            Self::FullDisksAreRescued => "full disks are rescued",
            Self::RepairsEnd => "repairs end",
            Self::RecoveryMakesOneCluster => "a recovery makes one cluster",
            Self::RecoveryKeepsWrites => "a recovery keeps the survivors' writes",
            Self::DeletedIsGone => "deleted namespaces are gone",
            Self::AcknowledgedIsHeld => "acknowledged writes are durable",
            Self::MessagesArriveInOrder => "messages arrive once and in order",
            Self::ExpiriesAreAnnounced => "expiries are announced once and on time",
            Self::BackupsAreComplete => "backups are complete",
            Self::WatchersSeeEveryWrite => "watchers see every write once",
            Self::ListingsAreRight => "listings are right",
            Self::EvictionsOnlyDelete => "evictions only delete",
            Self::SizesAreBounded => "sizes are right and bounded",
            Self::NodesRun => "nodes run",
        }
    }
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A violation of a property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated property.
    pub property: Property,
    /// The description.
    pub what: String,
    /// The requests that show it.
    pub operations: Vec<Operation>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.property, self.what)?;
        self.operations.iter().try_for_each(|operation| write!(f, "\n    {operation}"))
    }
}

/// The results of the checkers.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Broken promises.
    pub violations: Vec<Violation>,
    /// The number of violations of each property that was not promised.
    pub unpromised: BTreeMap<Property, u64>,
}

impl Findings {
    /// A property did not hold; it is a violation if it was promised.
    pub fn add(&mut self, promised: bool, property: Property, what: String, shown: &[&Operation]) {
        if promised {
            let operations = shown.iter().map(|&operation| operation.clone()).collect();
            self.violations.push(Violation { property, what, operations });
        } else {
            *self.unpromised.entry(property).or_default() += 1;
        }
    }
}

/// The circumstances of a run that affect its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// The namespaces' levels.
    pub levels: Levels,
    /// Nothing failed but nodes that were stopped properly and started again.
    pub undisturbed: bool,
    /// Whether all owners stay reachable, even if slowly. The node that serialises a key then never changes.
    pub owners_stay: bool,
    /// The steps of a strict namespace are fenced, whatever fails.
    pub is_fenced: bool,
    /// Pairs of a clock beyond which the oldest are pruned.
    pub clock_pairs_max: usize,
}

impl Conditions {
    /// Whether none of these requests, which are all of one slot, can have run in a merging step.
    fn fences(self, operations: &[&Operation]) -> bool {
        let is_majority = |it: Needed| 2 * it.all > self.levels.n && it.by_centre == [0; CENTRES];
        self.is_fenced
            && !self.levels.sloppy
            && operations.iter().all(|it| is_majority(it.r) && is_majority(it.w))
    }

    /// Whether a read may have seen a failed write that only the destroyed disks had. A write level above a majority lets a run
    /// destroy that many. `docs/guarantees.md` says: "If most copies of a key are destroyed, any namespace can lose acknowledged writes."
    fn may_lose_read(self, operations: &[&Operation]) -> bool {
        let is_open = |it: &&Operation| {
            it.call != Call::Read && matches!(it.answer, Answer::None | Answer::Unknown(_))
        };
        let Levels { n, disks_lost, .. } = self.levels;
        n > 1 && 2 * disks_lost > n && operations.iter().any(is_open)
    }

    /// Whether the answers to these requests on one key must have an order. That requires
    /// overlapping quorums, and reads that return only values which a quorum holds. In a sloppy
    /// namespace, no request may be slow enough to use a fallback.
    /// `docs/reference/merge-rules.md` says: "Such a command is not isolated from plain reads and
    /// writes, and a failure can leave a part of it."
    fn orders_answers(self, operations: &[&Operation]) -> bool {
        let Levels { n, r, w, sloppy, .. } = self.levels;
        // Nodes count whole milliseconds, so a wait can be up to one millisecond shorter than configured.
        let patience_us = 1_000 * u64::from(Options::default().stand_in_after_ms - 1);
        let is_quick =
            |of: &&Operation| of.end.is_some_and(|end| end.at_us - of.start.at_us < patience_us);
        let owners_alone = self.owners_stay && operations.iter().all(is_quick);
        let agreed = if sloppy { owners_alone } else { self.owners_stay || self.undisturbed };
        (agreed || self.fences(operations)) && r + w > n && 2 * w > n && (r > 1 || n == 1)
    }
}

/// The requests for each key, in the order in which they began.
pub(crate) fn by_key(history: &[Operation]) -> BTreeMap<&Key, Vec<&Operation>> {
    let mut keys: BTreeMap<&Key, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        keys.entry(&operation.key).or_default().push(operation);
    }
    keys
}

/// Judges a whole history, key by key.
pub fn judge(history: &[Operation], conditions: Conditions) -> Findings {
    let mut findings = Findings::default();
    for (key, operations) in by_key(history) {
        let levels = Levels { sloppy: key.sloppy, ..conditions.levels };
        let undisturbed = conditions.undisturbed || (conditions.owners_stay && !key.sloppy);
        let conditions = Conditions { levels, undisturbed, ..conditions };
        match key.usage {
            Use::Register => {
                register::check(&operations, conditions.levels, &mut findings);
                deadline::check(&operations, conditions.levels, &mut findings);
                grants::check(
                    &operations,
                    conditions.levels,
                    conditions.undisturbed || conditions.fences(&operations),
                    &mut findings,
                );
            }
            Use::Cart => cart::check(&operations, conditions, &mut findings),
            Use::Counter => {
                register::check_versions(&operations, conditions.levels, &mut findings);
                counter::check(&operations, conditions, &mut findings);
            }
            Use::Text => {
                if conditions.orders_answers(&operations) && !conditions.may_lose_read(&operations)
                {
                    text::check(&operations, &mut findings);
                }
                lineage::check(&operations, conditions.levels, &mut findings);
            }
            Use::Bank => {
                let isolation = match () {
                    () if conditions.fences(&operations) => Isolation::Always,
                    () if conditions.orders_answers(&operations) => Isolation::UntilUnknownOutcome,
                    () => Isolation::Unpromised,
                };
                bank::check(&operations, isolation, &mut findings);
            }
            Use::Collection(layout) => {
                elements::check(&operations, layout, conditions.levels, &mut findings);
                if conditions.orders_answers(&operations) {
                    elements::check_linearizable(&operations, layout, &mut findings);
                }
            }
            Use::Visit => visits::check(&operations, conditions.levels, &mut findings),
            // The audit judges them by what the disks hold.
            Use::Bundle | Use::SiblingBundle => {}
        }
    }
    findings
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use moim_core::clock::{Dot, Hlc, VersionVector};

    use super::*;
    use crate::history::{Answer, Call, Clocks, Moment, Seen, Value};

    /// A scripted history with N=3 and R=W=2. Times are in microseconds, and all clocks show 1,000 ms.
    #[derive(Default)]
    pub(crate) struct Story {
        pub(crate) operations: Vec<Operation>,
    }

    impl Story {
        /// A request on the only key, from `start` to `end`.
        pub(crate) fn tell(
            &mut self,
            (start, end): (u64, u64),
            call: Call,
            answer: Answer,
        ) -> &mut Operation {
            let moment = |at_us| Moment { at_us, step: at_us };
            let unknown = matches!(answer, Answer::Unknown(_) | Answer::None);
            self.operations.push(Operation {
                id: self.operations.len() as u64,
                client: 0,
                key: Key::strict(Use::Register, "k"),
                coordinator: 0,
                timeout_ms: None,
                r: 2.into(),
                w: 2.into(),
                above: Hlc::ZERO,
                call,
                start: moment(start),
                end: (!unknown).then_some(moment(end)),
                answer,
                clocks: Clocks {
                    own: (1_000, 1_000),
                    any: (1_000, 1_000),
                    usual: (1_000, 1_000),
                    reclaimed_ms: 0,
                },
                due_us: None,
                may_meet_old_disk: false,
                by_fallbacks: false,
                has_one_slot: false,
                orders_plain_writes: true,
            });
            self.operations.last_mut().unwrap()
        }

        /// An acknowledged write of `value` as `version`.
        pub(crate) fn put(
            &mut self,
            times: (u64, u64),
            value: u64,
            version: u64,
        ) -> &mut Operation {
            self.tell(times, put(value, &[]), written(version))
        }

        /// A read that saw `value`, or nothing for 0, at `version`.
        pub(crate) fn read(
            &mut self,
            times: (u64, u64),
            value: u64,
            version: u64,
        ) -> &mut Operation {
            let values = if value == 0 { vec![] } else { vec![value] };
            self.tell(times, Call::Read, read(&values, version))
        }

        /// Returns the violations of promised and of unpromised properties.
        pub(crate) fn judge(
            &self,
            check: impl Fn(&[&Operation], Levels, &mut Findings),
        ) -> (Vec<Property>, Vec<Property>) {
            let mut findings = Findings::default();
            let operations: Vec<_> = self.operations.iter().collect();
            check(&operations, Levels::strict(3, 2, 2), &mut findings);
            let broken = findings.violations.iter().map(|violation| violation.property).collect();
            (broken, findings.unpromised.into_keys().collect())
        }
    }

    /// Returns an arbitrary dot.
    pub(crate) fn dot() -> Dot {
        Dot::LAST
    }

    pub(crate) fn values(of: &[u64]) -> BTreeSet<Value> {
        of.iter().copied().map(Value).collect()
    }

    pub(crate) fn put(value: u64, covers: &[u64]) -> Call {
        let covers = (!covers.is_empty()).then(|| values(covers));
        Call::Put { value: Value(value), expires_ms: 0, covers }
    }

    pub(crate) fn put_until(value: u64, expires_ms: u64) -> Call {
        Call::Put { value: Value(value), expires_ms, covers: None }
    }

    pub(crate) fn written(version: u64) -> Answer {
        Answer::Written { version: Hlc::from_u64(version), context: VersionVector::new() }
    }

    pub(crate) fn unknown() -> Answer {
        Answer::Unknown("timeout".to_owned())
    }

    pub(crate) fn read(of: &[u64], version: u64) -> Answer {
        read_until(of, version, 0)
    }

    pub(crate) fn read_until(of: &[u64], version: u64, expires_ms: u64) -> Answer {
        let version = Hlc::from_u64(version);
        let seen = |&value: &u64| {
            let value = Value(value);
            Seen {
                value: Some(value),
                bytes: value.bytes(),
                version,
                base: version,
                changed: None,
                expires_ms,
                dot: dot(),
            }
        };
        Answer::Read { seen: of.iter().map(seen).collect(), version, context: VersionVector::new() }
    }
}
