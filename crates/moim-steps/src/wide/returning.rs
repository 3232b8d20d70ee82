//! Returns a pipeline to the router, without any effect, if its commands are cheaper one by one.
//!
//! A pipeline need not be atomic, so a short one never locks its slots, merges, or moves to another coordinator. An empty
//! [`Outcome::Pipeline`] says that no program has run.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_core::ring::Slot;
use moim_protocol::api::{Action, Outcome};
use moim_protocol::message::wide::WideMessage;
use moim_protocol::program::SHORT_PIPELINE_MAX;
use moim_protocol::route::{Kind, Reason, Route, Spread};
use moim_state::node_state::NodeState;

use super::probes::owners_of;
use super::requests::Cx;
use super::state::Wide;
use super::step::Step;
use super::work::{Sender, Work};

impl Work {
    /// Whether the request is a pipeline across slots that no other coordinator has seen. Reads that have met locks stay together,
    /// because each lone read would wait for another step.
    pub(super) fn may_return(&self) -> bool {
        matches!((&self.sender, &self.request.action), (Sender::Client(_), Action::Pipeline(_)))
            && self.programs().len() > 1
            && self.facts.spread != Spread::Slot
            && self.receipt.is_none()
            && !self.has_awaited_lock
    }

    pub(super) fn is_short_pipeline(&self) -> bool {
        self.may_return() && self.programs().len() <= SHORT_PIPELINE_MAX
    }

    /// Whether this node knows that it reaches no majority for one of the keys.
    fn lacks_majority(&self, state: &NodeState) -> bool {
        let lacks_majority = |key: &Bytes| {
            let owners =
                owners_of(self.request.namespace, self.facts.voting(), Slot::of_key(key), state);
            2 * owners.iter().filter(|&&it| state.can_ask(it)).count() <= owners.len()
        };
        state.peers.unreachable().next().is_some() && self.keys.iter().any(lacks_majority)
    }
}

impl Wide {
    /// Whether a request that waits for a step should return instead.
    pub(super) fn should_return(&self, work: &Work, state: &NodeState) -> bool {
        let is_costly = || match work.route {
            Route::Parts => work.conflicts > 0 || self.contested.has_key_of(work),
            Route::Locks(reason) | Route::Merging(reason) => {
                matches!(reason, Reason::Conflict | Reason::Owners)
            }
            _ => false,
        };
        work.may_return()
            && ((work.is_short_pipeline() && is_costly()) || work.lacks_majority(state))
    }

    pub(super) fn return_work(&mut self, work: Work, cx: &mut Cx<'_>) {
        self.end_work(work, Outcome::Pipeline(Vec::new()), WideMessage::Done, cx);
    }

    /// Returns the pipelines that need the elements of a large collection on other nodes. Its owners run a lone command
    /// without sending its pages. Returns whether there were any.
    pub(super) fn return_for_elements(
        &mut self,
        step: &mut Step,
        stubs: &BTreeSet<Bytes>,
        cx: &mut Cx<'_>,
    ) -> bool {
        let (terms, state) = (step.txn.terms, &*cx.state);
        let is_remote = |key: &Bytes| {
            stubs.contains(key)
                && !owners_of(terms.namespace, terms.voting, Slot::of_key(key), state)
                    .contains(&state.own())
        };
        let returns = |work: &mut Work| {
            (work.is_short_pipeline() || (work.may_return() && work.facts.kind == Kind::Read))
                && work.keys.iter().any(is_remote)
        };
        let works: Vec<_> = step.works.extract_if(.., returns).collect();
        let has_any = !works.is_empty();
        for work in works {
            self.return_work(work, cx);
        }
        has_any
    }
}
