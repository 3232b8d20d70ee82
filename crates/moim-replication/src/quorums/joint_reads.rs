//! The short path of the reads of wide steps. The reads of a turn form a *round*, which sends one message to each replica.
//!
//! A round ends only the reads whose copies are cached, free and equal. Any other read starts again as an ordinary operation
//! (`read`), so repair, hedging, fallbacks and deadlines need no code here.
//!
//! Each answer has a [`Report`], which the next question to that replica quotes. A read is *old* if all its copies are old by
//! reports that had arrived before its step began. Its value was then current at the start of the step.

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::maps::VecMap;
use moim_protocol::copies::{Content, CopiesMessage, FreeCopy, Report};
use moim_protocol::digests::READS_MAX;
use moim_protocol::membership::FeatureLevel;
use moim_protocol::message::{Message, OpId};
use moim_protocol::stored::StoredObject;
use moim_state::node_state::{NodeState, Timer};
use moim_state::owners::Owners;

use super::batched_reads::plausible;
use super::read::LAGGING;
use super::{Job, Quorums};

/// The reports of more replicas are forgotten, because some of those have left the cluster.
const REPORTS_MAX: usize = 1_024;

/// After a round in which most copies were not cached, this many rounds are left out.
const SKIPPED_ROUNDS: u8 = 8;

/// The reads that wait for their round, and the rounds that wait for replicas.
#[derive(Debug, Default)]
pub(super) struct JointReads {
    queued: Vec<Job>,
    rounds: Vec<Round>,
    /// The last report of each replica, with an id that was issued at its arrival.
    reports: VecMap<NodeId, (Report, OpId)>,
    rounds_to_skip: u8,
}

#[derive(Debug)]
struct Round {
    id: OpId,
    asked_mono_ms: u64,
    /// A read is removed when it leaves the round.
    reads: Vec<Option<JointRead>>,
    /// The replicas that have not answered.
    asked: Vec<Asked>,
}

#[derive(Debug)]
struct Asked {
    node: NodeId,
    /// The positions of its reads in the round.
    reads: Vec<usize>,
    /// When the quoted report has arrived.
    quoted: Option<OpId>,
}

#[derive(Debug)]
struct JointRead {
    job: Job,
    awaited: usize,
    /// The digest of the copies so far, or 0 for a missing key. A step that reads a key again knows it from the start.
    digest: Option<u128>,
    stored: Option<StoredObject>,
    complete: Hlc,
    is_old: bool,
}

impl JointReads {
    fn jobs(&self) -> impl Iterator<Item = &Job> {
        let sent = self.rounds.iter().flat_map(|round| round.reads.iter().flatten());
        self.queued.iter().chain(sent.map(|read| &read.job))
    }

    /// An upper bound of the number of reads in progress.
    pub(super) fn len(&self) -> usize {
        self.queued.len() + self.rounds.iter().map(|round| round.reads.len()).sum::<usize>()
    }

    /// When the oldest read began.
    pub(super) fn oldest(&self) -> Option<Hlc> {
        self.jobs().map(|job| job.admitted.begun).min()
    }

    pub(super) fn has_round(&self, id: OpId) -> bool {
        self.rounds.iter().any(|round| round.id == id)
    }
}

impl JointRead {
    /// Adds a copy. Returns `None` if it is invalid, or differs from the others.
    fn add(&mut self, copy: FreeCopy, state: &NodeState) -> Option<()> {
        let digest = match copy.content {
            Content::Missing => 0,
            Content::Digest(digest) => digest,
            Content::Object(it) => {
                self.stored.insert(StoredObject::decode(it).ok()?).header.digest()
            }
        };
        self.awaited -= 1;
        self.complete = self.complete.max(plausible(copy.complete, state));
        self.is_old &= copy.is_old;
        (*self.digest.get_or_insert(digest) == digest).then_some(())
    }
}

impl Quorums {
    /// Starts the read of a wide step. If the step allows it, the read waits for [`Self::send_joint_reads`].
    pub fn begin_joint_read(&mut self, mut job: Job, state: &mut NodeState) {
        if job.origin.key_read().is_some_and(|read| read.step_began.is_some())
            && job.has_short_path(state)
            && state.feature_level() >= FeatureLevel::SEVEN
        {
            self.joint.queued.push(job);
        } else {
            self.begin_read(job, state);
        }
    }

    /// Starts the queued reads, and returns whether there were any.
    pub fn send_joint_reads(&mut self, state: &mut NodeState) -> bool {
        if self.joint.queued.is_empty() {
            return false;
        }
        let mut queued = std::mem::take(&mut self.joint.queued).into_iter();
        if self.joint.rounds_to_skip > 0 {
            self.joint.rounds_to_skip -= 1;
            queued.by_ref().for_each(|job| self.begin_read(job, state));
        }
        while queued.len() > 0 {
            self.send_joint_round(queued.by_ref().take(READS_MAX), state);
        }
        true
    }

    /// The replicas that a read would ask first, if all are near and healthy.
    fn near_replicas(&self, job: &Job, state: &NodeState) -> Option<Owners> {
        let order = self.short_path_order(&job.admitted, state);
        let first = order.get(..job.admitted.needs_r().into())?;
        let is_near = |&(distance, node)| distance <= LAGGING && state.can_ask(node);
        first.iter().all(is_near).then(|| first.iter().map(|&(_, node)| node).collect())
    }

    fn send_joint_round(&mut self, jobs: impl Iterator<Item = Job>, state: &mut NodeState) {
        let mut reads = Vec::with_capacity(jobs.size_hint().0);
        let mut questions = VecMap::<NodeId, (Vec<usize>, Vec<_>)>::new();
        for mut job in jobs {
            let Some(replicas) = self.near_replicas(&job, state) else {
                self.begin_read(job, state);
                continue;
            };
            let digest = job.origin.key_read().and_then(|read| read.known_digest);
            for (rank, &node) in replicas.iter().enumerate() {
                let (positions, keys) = questions.entry(node).or_default();
                positions.push(reads.len());
                keys.push((job.admitted.target.data_key.clone(), rank == 0 && digest.is_none()));
                state.addressed.note(node);
            }
            let (awaited, complete) = (replicas.len(), Hlc::ZERO);
            reads.push(Some(JointRead {
                job,
                awaited,
                digest,
                stored: None,
                complete,
                is_old: true,
            }));
        }
        if reads.is_empty() {
            return;
        }
        let (id, asked_mono_ms) = (state.next_op(), state.now.mono_ms);
        let ask = |(node, (reads, keys))| {
            let (report, quoted) = self.joint.reports.get(&node).copied().unzip();
            let question = CopiesMessage::Ask(report.unwrap_or_default(), keys);
            state.send_plain(node, Message::Copies(id, Box::new(question)));
            Asked { node, reads, quoted }
        };
        let asked = questions.into_iter().map(ask).collect();
        self.joint.rounds.push(Round { id, asked_mono_ms, reads, asked });
        let late_ms = asked_mono_ms + u64::from(state.options.read_retry_ms);
        state.timers.set(late_ms, Timer::ReadBatch(id));
    }

    /// Handles the answer of a replica.
    pub fn on_copies(
        &mut self,
        (from, id): (NodeId, OpId),
        report: Report,
        copies: Vec<Option<FreeCopy>>,
        state: &mut NodeState,
    ) {
        if self.joint.reports.len() > REPORTS_MAX {
            self.joint.reports.clear();
        }
        self.joint.reports.insert(from, (report, state.next_op()));
        let Some(at) = self.joint.rounds.iter().position(|it| it.id == id) else { return };
        let mut round = self.joint.rounds.swap_remove(at);
        if let Some(at) = round.asked.iter().position(|it| it.node == from) {
            let asked = round.asked.swap_remove(at);
            self.observe_read(from, round.asked_mono_ms, state);
            if copies.len() > 2 * copies.iter().flatten().count() + 1 {
                self.joint.rounds_to_skip = SKIPPED_ROUNDS;
            }
            let mut copies = copies.into_iter();
            for at in asked.reads {
                let copy = copies.next().flatten();
                self.take_copy(&mut round.reads[at], copy, asked.quoted, state);
            }
        }
        if !round.asked.is_empty() {
            self.joint.rounds.push(round);
        }
    }

    fn take_copy(
        &mut self,
        place: &mut Option<JointRead>,
        copy: Option<FreeCopy>,
        quoted: Option<OpId>,
        state: &mut NodeState,
    ) {
        let Some(read) = place else { return };
        let began = read.job.origin.key_read().and_then(|it| it.step_began);
        let is_earlier =
            |(quoted, began): (OpId, OpId)| quoted.0.wrapping_sub(began.0).cast_signed() < 0;
        read.is_old &= quoted.zip(began).is_some_and(is_earlier);
        let is_valid = copy.and_then(|it| read.add(it, state)).is_some()
            && read.job.admitted.record == state.placement.version();
        let Some(mut read) = place.take_if(|it| it.awaited == 0 || !is_valid) else { return };
        if !is_valid {
            return self.begin_read_at(read.job, None, state);
        }
        read.job.note_read(read.complete);
        if let Some(result) = read.job.origin.key_read() {
            (result.is_old, result.is_same) = (read.is_old, result.known_digest.is_some());
            if !result.is_same {
                self.note_use(&read.job, read.stored.as_ref(), state);
            }
        }
        let reader = (read.job.origin, read.job.admitted.admitted_wall_ms);
        self.finish_read(reader, read.stored.as_ref(), false, state);
    }

    /// Turns the reads of some rounds into operations, because their replicas are late or an event concerns all operations.
    pub(super) fn dissolve_rounds(&mut self, only: Option<OpId>, state: &mut NodeState) {
        let is_chosen = |round: &mut Round| only.is_none_or(|id| id == round.id);
        for round in self.joint.rounds.extract_if(.., is_chosen).collect::<Vec<_>>() {
            for asked in round.asked.iter().filter(|_| only.is_some()) {
                self.observe_read(asked.node, round.asked_mono_ms, state);
            }
            for read in round.reads.into_iter().flatten() {
                self.begin_read_at(read.job, None, state);
            }
        }
        for job in std::mem::take(&mut self.joint.queued) {
            self.begin_read_at(job, None, state);
        }
    }
}
