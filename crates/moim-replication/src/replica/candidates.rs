//! Predicts from a summary whether `forget` would change an object, so that the sweep loads only
//! those objects. `forget` judges each loaded object again, so a wrong prediction loses no data.

use moim_core::merkle::{Place, Slice};
use moim_protocol::summary::{Form, Summary};
use moim_state::node_state::NodeState;

use super::Replica;

impl Replica {
    /// Whether the sweep should load an object of this tree now.
    pub fn may_forget(place: Place, summary: &Summary, state: &NodeState) -> bool {
        let rules = Self::moment(place, state);
        let evicted = state.store.evicted.of(place);
        if summary.is_hidden_by(evicted) {
            return true;
        }
        let is_gone = summary
            .version_headers()
            .all(|it| it.value().is_none() || rules.has_passed(Slice::of(it)));
        if !is_gone {
            return matches!(summary.form, Form::Siblings { pairs, .. } if pairs > rules.clock_pairs_max);
        }
        let unstable_ms = rules.refreshes_known_ms.saturating_add(1)..=rules.wall_ms;
        let may_be_refreshed = matches!(summary.form, Form::Collection { .. })
            && summary.version_headers().any(|it| unstable_ms.contains(&it.expires_ms));
        (summary.written <= rules.stable.max(evicted.until) && !may_be_refreshed)
            || Self::is_outlived(place.namespace, summary.written, state)
            || summary.collection_deadline_ms().is_some_and(|it| Self::may_shrink(place, it, state))
    }
}
