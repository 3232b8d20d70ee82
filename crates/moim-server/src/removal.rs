//! The messages of a node that was removed or excluded while it was away, about the data in its
//! directory.

use moim_protocol::recovery::RemovalView;
use tracing::info;

/// Logs the progress of a hand-over that is not finished.
pub(super) fn log_progress(removal: &RemovalView) {
    let waits = removal.wait.as_ref().map(|wait| format!("; it is waiting because {wait}"));
    info!(
        handed_over = removal.handed_over,
        "this node {}, and serves no clients. It exits when it has handed over the data that only it has{}",
        fate(removal),
        waits.unwrap_or_default()
    );
}

/// Logs that the owners have acknowledged everything that the node had to hand over.
pub(super) fn log_end(removal: &RemovalView) {
    info!(
        handed_over = removal.handed_over,
        "this node {}. The hand-over is finished: the new owners have acknowledged all {} objects that it sent",
        fate(removal),
        removal.handed_over
    );
}

/// Says which data the node has not handed over, and why. Returns `None` if the cluster has all of
/// it.
pub(super) fn kept(removal: &RemovalView) -> Option<String> {
    let RemovalView { kept_only_copies: only, kept_newer_copies: newer, .. } = removal;
    let parts = [
        (*only > 0).then(|| {
            format!(
                "It may hold the only copy of {only} partitions, because none of their other owners is still a member. The cluster \
                 takes such partitions back only for a week after the removal. It never takes back those of a cache or a \
                 consistent namespace."
            )
        }),
        (*newer > 0).then(|| {
            format!(
                "It holds {newer} partitions of which the cluster has another copy, but that copy may lack writes which only the \
                 removed servers acknowledged."
            )
        }),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| format!("{}. {}", fate(removal), parts.join(" ")))
}

fn fate(removal: &RemovalView) -> &'static str {
    if removal.is_excluded {
        "was fenced by `moim cluster recover`"
    } else {
        "was removed from its cluster"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_kinds_of_data_that_are_kept_are_named() {
        let done = RemovalView { is_done: true, handed_over: 9, ..RemovalView::default() };
        assert_eq!(kept(&done), None);
        let only = kept(&RemovalView { kept_only_copies: 3, ..done.clone() }).unwrap();
        assert!(only.starts_with("was removed") && only.contains("only copy of 3 partitions"));
        assert!(!only.contains("another copy"), "{only}");
        let newer = kept(&RemovalView { kept_newer_copies: 4, is_excluded: true, ..done }).unwrap();
        assert!(newer.starts_with("was fenced") && newer.contains("holds 4 partitions"));
        assert!(!newer.contains("only copy"), "{newer}");
    }
}
