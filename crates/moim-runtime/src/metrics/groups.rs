//! The metrics of the consistent groups that a node owns.

use moim_protocol::consistent::GroupsView;

use super::{Metric, count};

/// One gauge for each field of the view.
pub fn of_groups(groups: &GroupsView) -> [Metric; 9] {
    let GroupsView {
        owned,
        led,
        behind,
        lag_entries,
        copying,
        without_vote,
        without_majority,
        log_bytes,
        diverged,
    } = *groups;
    [
        ("moim_groups", "Consistent groups that this node owns. A group is one partition of a consistent namespace.", owned),
        ("moim_groups_led", "Consistent groups that this node leads.", led),
        ("moim_groups_behind", "Consistent groups in which another owner is known to have later log entries.", behind),
        ("moim_groups_lag_entries", "Log entries that this node lacks in those groups in which it is behind.", lag_entries),
        ("moim_groups_copying", "Consistent groups whose keys are being copied to this node.", copying),
        ("moim_groups_without_vote", "Consistent groups in which this node cannot vote yet, because it has lost its disk.", without_vote),
        ("moim_groups_without_majority", "Consistent groups in which this node reaches no majority of the owners.", without_majority),
        ("moim_groups_log_bytes", "Bytes of the log entries of consistent groups in memory.", log_bytes),
        ("moim_groups_diverged", "Times since its start that this node has found a different history on another owner of a consistent group. Acknowledged writes were lost.", diverged),
    ]
    .map(|(name, help, value)| Metric::gauge(name, help, count(value)))
}
