//! Asks all nodes about their subscriptions, and adds up their answers. A node that does not answer
//! is left out, as it is from the count of `PUBLISH`.

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::maps::SlabMap;
use moim_protocol::pubsub::{
    ChannelEvent, ChannelMessage, SURVEY_BYTES_MAX, SURVEY_ENTRY_BYTES, Survey, SurveyResult, Topic,
};
use moim_state::node_state::NodeState;

use super::remote_census::RemoteCensuses;
use super::routes::Route;
use super::{Awaited, GivesUp, census, emit};

/// The surveys in progress, by their ids.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    pending: SlabMap<u64, Pending>,
}

#[derive(Debug)]
struct Pending {
    awaited: Awaited,
    survey: Survey,
    sums: SlabMap<Bytes, u64>,
    bytes: usize,
}

impl Surveys {
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn begin(
        &mut self,
        awaited: Awaited,
        survey: &Survey,
        remote: &RemoteCensuses,
        state: &mut NodeState,
    ) {
        let id = state.next_op().0;
        let nodes = awaited.nodes.clone();
        self.pending.insert(
            id,
            Pending { awaited, survey: survey.clone(), sums: SlabMap::new(), bytes: 0 },
        );
        for node in nodes {
            if let Some(counts) = remote.of(node, state).and_then(|it| it.survey(survey)) {
                self.on_result(node, id, Some(counts), state);
            } else {
                let route = Route::find(node, state).unwrap_or_else(|| Route::direct(node));
                route.send(ChannelMessage::Survey { id, survey: survey.clone() }, state);
            }
        }
    }

    pub(super) fn on_result(
        &mut self,
        from: NodeId,
        id: u64,
        result: SurveyResult,
        state: &mut NodeState,
    ) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        if !pending.awaited.hear(from) {
            return;
        }
        if !result.is_some_and(|counts| pending.add(counts)) {
            emit(ChannelEvent::Surveyed(pending.awaited.request, None), state);
            self.pending.remove(&id);
        } else if pending.awaited.is_complete()
            && let Some(pending) = self.pending.remove(&id)
        {
            pending.finish(state);
        }
    }

    /// The oldest request of a client.
    pub(super) fn oldest(&self) -> Option<&Awaited> {
        self.pending.values().next().map(|it| &it.awaited)
    }

    /// Takes the answers of a stalled peer from its census.
    pub(super) fn answer_for(&mut self, peer: NodeId, topics: &[Topic], state: &mut NodeState) {
        let waiting = self.pending.iter().filter(|(_, it)| it.awaited.nodes.contains(&peer));
        let results: Vec<_> =
            waiting.map(|(&id, it)| (id, census::survey(topics, &it.survey))).collect();
        for (id, result) in results {
            self.on_result(peer, id, Some(result), state);
        }
    }

    pub(super) fn stop_waiting(&mut self, gives_up: GivesUp<'_>, state: &mut NodeState) {
        for (_, pending) in self.pending.remove_if(|_, it| it.awaited.give_up(gives_up)) {
            pending.finish(state);
        }
    }
}

impl Pending {
    /// Adds the counts of one node. Returns whether the result is still within its limit.
    fn add(&mut self, counts: Vec<(Bytes, u64)>) -> bool {
        for (name, count) in counts {
            let bytes = name.len() + SURVEY_ENTRY_BYTES;
            let sum = self.sums.entry(name).or_insert_with(|| {
                self.bytes += bytes;
                0
            });
            *sum = sum.saturating_add(count);
        }
        self.bytes <= SURVEY_BYTES_MAX
    }

    fn finish(self, state: &mut NodeState) {
        let sums = self.sums.into_iter().collect();
        emit(ChannelEvent::Surveyed(self.awaited.request, Some(sums)), state);
    }
}
