//! Answers a coordinator's questions from this node's pin of a cut.

use std::collections::BTreeSet;

use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::{Cell, Place};
use moim_protocol::api::pin::{PinRead, PinWork};
use moim_protocol::api::{Effect, ReadId, ReplicaError};
use moim_protocol::message::OpId;
use moim_protocol::objects::{Answer, Listing, Part, Question};
use moim_state::node_state::NodeState;

use super::Replica;
use super::objects::{reply, without_root};

/// How long a node leaves cuts to the other owners after it could not read a pin, in milliseconds.
const ABSTENTION_MS: u64 = 600_000;

/// A collection is sent whole up to this many times the size above which it is always paged, and up to this many bytes.
const WHOLE_FACTOR: u64 = 64;
const WHOLE_BYTES_MAX: u64 = 8 << 20;

impl Replica {
    /// The places in which this node has hints, unless it has not read them all yet.
    pub fn hinted_places(&self) -> Option<BTreeSet<Place>> {
        self.hints.is_read().then(|| self.hints.places().collect())
    }

    /// Handles a question about the cut with this id.
    pub fn on_pinned(asker: (NodeId, OpId), cut: u64, question: Question, state: &mut NodeState) {
        if let Some(result) = begin_answer(asker, cut, question, state).transpose() {
            reply(asker, result, state);
        }
    }

    /// Sends what was read from a pin.
    pub fn on_pin_read(
        id: ReadId,
        (asker, result): ((NodeId, OpId), Result<Answer, ReplicaError>),
        state: &mut NodeState,
    ) {
        state.listed(id);
        if result.is_err() {
            state.stats.disk_reads_failed += 1;
            state.pins.abstains_until_mono_ms = state.now.mono_ms + ABSTENTION_MS;
        }
        reply(asker, result, state);
    }
}

/// Returns the answer, unless it has to be read from the pin.
fn begin_answer(
    asker: (NodeId, OpId),
    cut: u64,
    Question { namespace, first, last, part, .. }: Question,
    state: &mut NodeState,
) -> Result<Option<Answer>, ReplicaError> {
    let pin = state.pins.by_id.get(&cut).ok_or(ReplicaError::Forgotten)?;
    let place_of = |partition| Place { partition, namespace };
    let all = state.partitions_in_force().all();
    let range = all.skip(first.get().into()).take_while(|&at| at <= last);
    let place = place_of(first);
    Ok(Some(match part {
        Part::HintedPartitions => {
            let hinted = range.filter(|&at| pin.hinted.contains(&place_of(at)));
            Answer::Partitions(hinted.map(without_root).collect())
        }
        Part::Roots => {
            let root =
                |at| pin.roots.get(&place_of(at)).map_or_else(|| Some(Cell::default()), |it| *it);
            Answer::Partitions(range.filter_map(|at| Some((at, root(at)?))).collect())
        }
        Part::Hints(_) if !pin.hinted.contains(&place) => Answer::Listing(Listing::default()),
        _ if !state.may_list() => return Err(ReplicaError::Overloaded),
        part => {
            let complete_until = pin.complete_until.get(usize::from(first.get()));
            let is_complete = !matches!(part, Part::Hints(_)) && !state.placement.is_lost(place);
            let read = PinRead {
                complete_until: complete_until
                    .copied()
                    .filter(|_| is_complete)
                    .unwrap_or(Hlc::ZERO),
                view: pin.view.clone(),
                id: state.begin_listing(),
                shape: state.options.pages,
                whole_bytes_max: WHOLE_BYTES_MAX
                    .min(state.options.pages.paged_bytes.saturating_mul(WHOLE_FACTOR)),
                asker,
                place,
                part,
            };
            state.effects.push(Effect::Pin(Box::new(PinWork::Read(read))));
            return Ok(None);
        }
    }))
}
