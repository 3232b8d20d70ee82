//! Runs programs and updates, for ordinary steps, wide steps and the batches of consistent namespaces.
//!
//! The caller loads the keys and commits the edits. The runner applies the namespace's rules, checks `WATCH`, and limits the
//! pages of a run. It then decides whether the run counts, must be repeated with more keys, or is rejected.

use bytes::Bytes;
use moim_commands::program::{ProgramResult, ScriptEngine, StepLimit, Unfinished};
use moim_commands::{Edit, Keys, NewValue, Refusal, Reply, Rules};
use moim_core::object::paged::{Allowance, Miss};
use moim_core::object::stream::IdLane;
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::{Intent, Outcome, ReplicaError};
use moim_protocol::mutations::Mutation;
use moim_protocol::namespace::Namespace;
use moim_protocol::options::Options;
use moim_protocol::outcome::outcome_of;
use moim_protocol::program::{Program, Watched};
use moim_protocol::update::Update;
use moim_state::node_state::NodeState;
use moim_state::wanted::Wanted;

/// How often one program may run again because it used keys that it did not declare. It gets more rounds while it has time.
pub(crate) const ROUNDS_MAX: u32 = 100;

/// The commands of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work<'a> {
    Program(&'a Program),
    /// An update and its key.
    Update(&'a Update, &'a [u8]),
}

/// How the caller stores the edits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edits {
    /// Replicas join them with concurrent writes. A write of a watched key must then be a revision.
    Joined,
    /// They replace the stored objects, so the caller must also load the keys that a run only overwrites. After
    /// [`Run::Load`] it must start with new [`Keys`].
    Replacing,
}

/// How a run ended. Only `Done` leaves edits to commit.
#[derive(Debug)]
pub(crate) enum Run {
    Done(Outcome),
    Rejected(Outcome),
    /// The caller must load these keys and run the work again.
    Load(Vec<Bytes>),
    /// The work needs values that were omitted to save memory. [`Keys::wanted`] names the large collections among them.
    Omitted,
    /// A page is not available yet. The caller must run the work again in a later turn.
    Deferred,
    /// A wide step has locked a key. The caller must run the work again when keys have been unlocked.
    Locked,
}

/// The conditions of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runner {
    /// The time that commands see, in Unix milliseconds.
    pub(crate) now_ms: u64,
    /// How often this work has already ended with [`Run::Load`].
    pub(crate) rounds: u32,
    /// Whether the request has time for rounds beyond [`ROUNDS_MAX`].
    pub(crate) has_time: bool,
    pub(crate) edits: Edits,
    /// Whether the run ends with [`Run::Deferred`] instead of waiting for a page.
    pub(crate) may_defer: bool,
    /// Whether another thread may compute the run's large removals.
    pub(crate) may_use_background: bool,
}

/// Returns empty keys with the rules of a namespace, for a step in the slot of `key`. `adapt` may change those rules.
pub(crate) fn new_keys(
    (namespace, key): (NamespaceId, &[u8]),
    is_first_owner: bool,
    adapt: impl FnOnce(Rules) -> Rules,
    state: &NodeState,
) -> Keys {
    let policy = state.placement.policy(namespace);
    let rules = Rules {
        refresh_slack_percent: policy.map_or(0, |it| refresh_slack_percent(it, state)),
        rewrites_members: state.may_miss_writes(namespace),
        limits: state.options.size_limits().in_one_step(),
        name_bytes_max: state.options.kept_bytes_max() / 2,
        collection_bytes_max: state.options.collection_bytes_max,
        renames_pages: true,
        fullness: state.fullness(namespace),
        ..policy.map_or_else(Rules::default, |it| it.rules(it.slot_of(key)))
    };
    let lane =
        if is_first_owner { IdLane::FIRST_OWNER } else { IdLane::of_substitute(state.own()) };
    let mut keys = Keys::new(adapt(rules)).with_id_lane(lane);
    keys.set_notifier(state.notifier(namespace));
    keys
}

/// Returns the slack that applies now. A skipped refresh leaves no trace, so it would lose against
/// an earlier write that has shortened the deadline on the other side of a split.
fn refresh_slack_percent(policy: &Namespace, state: &NodeState) -> u8 {
    let applies =
        policy.refresh_slack_percent > 0 && (policy.is_consistent() || !state.may_be_split());
    if applies { policy.refresh_slack_percent } else { 0 }
}

/// The rules of a merging step. Such a step may have missed a write that shortened a deadline, so it
/// skips no refresh.
pub(crate) fn for_merging(rules: Rules) -> Rules {
    Rules { refresh_slack_percent: 0, ..rules }
}

impl Runner {
    /// The conditions for the first run of some work.
    pub(crate) fn new(now_ms: u64, edits: Edits) -> Self {
        Self {
            now_ms,
            rounds: 0,
            has_time: false,
            edits,
            may_defer: true,
            may_use_background: false,
        }
    }

    /// Runs a client's work. `is_unchanged` says whether a key was stored as its client has watched it.
    pub(crate) fn run(
        self,
        work: Work<'_>,
        (keys, wanted): (&mut Keys, &mut Wanted),
        is_unchanged: &dyn Fn(&Watched, &Bytes, &NodeState) -> bool,
        scripts: &mut dyn ScriptEngine,
        state: &mut NodeState,
    ) -> Run {
        if let Work::Program(program) = work
            && let Some(stopped) = check_watched(program, keys, is_unchanged, state)
        {
            keys.begin(self.now_ms);
            return stopped;
        }
        let run = |keys: &mut Keys| match work {
            Work::Update(update, key) => update.apply(keys, key),
            Work::Program(program) => {
                if self.edits == Edits::Joined {
                    keys.set_may_span(program.code.may_span);
                    program.watched_keys().for_each(|key| keys.depend_on(key));
                }
                Outcome::Ran(program.code.run(keys, scripts))
            }
        };
        let pager = &state.store.pages.pager;
        let computations = pager.computations();
        let mut pages = wanted.allowance(self.may_defer, pager, &state.options);
        if self.may_use_background {
            pages = wanted.allow_background(pages);
        }
        let outcome = if keys.has_preview() {
            state.store.with_shared_cache(|| self.attempt(pages, run, (keys, wanted)))
        } else {
            self.attempt(pages, run, (keys, wanted))
        };
        let run = self.end(outcome, (keys, wanted), state);
        wanted.note_computations(computations, &state.store.pages.pager);
        if let Run::Done(_) | Run::Rejected(_) = run {
            state.store.observed.note_script_reads(keys);
        }
        run
    }

    /// Runs the request of a wide step. It has no limits, because a committed step must get its writes stored.
    pub(crate) fn run_unlimited(
        self,
        run: impl FnOnce(&mut Keys) -> Outcome,
        (keys, wanted): (&mut Keys, &mut Wanted),
        state: &NodeState,
    ) -> Run {
        let allow = if self.may_defer { Allowance::deferring } else { Allowance::blocking };
        let outcome = self.attempt(allow(u64::MAX), run, (keys, wanted));
        self.end(outcome, (keys, wanted), state)
    }

    /// Returns `None` if the work stops early.
    #[inline]
    fn attempt(
        self,
        mut pages: Allowance,
        run: impl FnOnce(&mut Keys) -> Outcome,
        (keys, wanted): (&mut Keys, &mut Wanted),
    ) -> Option<Outcome> {
        keys.begin(self.now_ms);
        let outcome = pages.attempt(|| keys.attempt(run).ok()).ok().flatten();
        wanted.page_bytes = pages.loaded_bytes;
        outcome
    }

    /// Decides whether an attempt counts.
    #[inline]
    fn end(
        self,
        outcome: Option<Outcome>,
        (keys, wanted): (&mut Keys, &mut Wanted),
        state: &NodeState,
    ) -> Run {
        let unread = match keys.end() {
            Err(_) if keys.has_met_lock() => return Run::Locked,
            Ok(()) if self.edits == Edits::Replacing => keys.unloaded(),
            Ok(()) => Vec::new(),
            Err(Unfinished::Unread(unread)) => unread,
            Err(Unfinished::Refused(Refusal::Omitted)) => {
                wanted.deferrals += u32::from(keys.miss() == Some(Miss::Later));
                return match keys.miss() {
                    None => Run::Omitted,
                    Some(Miss::Later) => Run::Deferred,
                    Some(miss) => Run::Rejected(outcome_of_miss(miss, state.own(), &state.options)),
                };
            }
            Err(Unfinished::Refused(refusal)) => return Run::Rejected(outcome_of(refusal)),
        };
        if let Some(outcome) = outcome.filter(|_| unread.is_empty()) {
            Run::Done(outcome)
        } else if self.rounds < ROUNDS_MAX || self.has_time {
            Run::Load(unread)
        } else {
            Run::Rejected(too_many_rounds())
        }
    }
}

/// Returns the end of a program that must not run, because a watched key has changed or is locked.
fn check_watched(
    program: &Program,
    keys: &Keys,
    is_unchanged: &dyn Fn(&Watched, &Bytes, &NodeState) -> bool,
    state: &NodeState,
) -> Option<Run> {
    let has_changed = |(watched, key): (&Watched, &Bytes)| {
        keys.is_changed(key) || !is_unchanged(watched, key, state)
    };
    if program.watched.iter().zip(program.watched_keys()).any(has_changed)
        && !state.has_bug(Mutation::WatchedIgnored)
    {
        return Some(Run::Rejected(Outcome::Ran(ProgramResult::WatchedKeyChanged)));
    }
    program.watched_keys().any(|key| keys.is_locked(key)).then_some(Run::Locked)
}

/// The outcome of a request that has changed nothing, because it could not get its pages.
pub(crate) fn outcome_of_miss(miss: Miss, own: NodeId, options: &Options) -> Outcome {
    if miss != Miss::TooLarge {
        let missing = std::iter::once((own, ReplicaError::Disk));
        return moim_state::admitted::unavailable(
            Intent::Read,
            moim_core::quorum::Level::Count(1),
            (1, 0),
            missing,
        );
    }
    outcome_of(Refusal::Other(Reply::error(format!(
        "{} that running commands, scripts and transactions visit may take {} bytes of memory \
         together, and this one needs more; nothing was changed. Work on a smaller range, or raise node.memory_bytes on \
         all servers",
        StepLimit::Pages,
        options.program_page_bytes()
    ))))
}

fn too_many_rounds() -> Outcome {
    outcome_of(Refusal::Other(Reply::error(format!(
        "{} that it does not declare one after another, and has no time left to read more; \
         nothing was changed. Name them as KEYS, or divide the work between several calls",
        StepLimit::Rounds
    ))))
}

/// The next program of a pipeline whose first programs have these results.
pub(crate) fn next_program<'a>(
    programs: &'a [Program],
    results: &[Outcome],
) -> Option<&'a Program> {
    // A program that returned a `Need` or exceeded a limit is sent again, and later programs must not overtake it.
    let is_sent_again =
        |it: &Outcome| it.needs_more() || it.exceeds_step() || it.exceeds_reply_limit();
    programs.get(results.len()).filter(|_| !results.last().is_some_and(is_sent_again))
}

/// The bytes that an outcome adds to the replies of a step or batch.
pub(crate) fn reply_bytes(outcome: &Outcome) -> u64 {
    if let Outcome::Ran(result) = outcome { result.weight() as u64 } else { 0 }
}

/// Whether an edit needs disk space, because it does more than delete a key or remove elements.
pub(crate) fn adds_data(edit: &Edit) -> bool {
    match &edit.value {
        NewValue::Deleted => false,
        NewValue::String(_) => true,
        NewValue::Collection(contents) => contents.adds_elements(),
    }
}
