//! The text for the plan of a change, its warnings and its progress.

use moim_api::document::{RingChange, RingPlan};

use crate::client::node::Node;
use crate::ending::Trouble;
use crate::print;

/// The width of the progress bar, in characters.
const BAR: u64 = 24;

/// Prints warnings to standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        print::note(&format!("warning: {}", print::visible(warning.as_bytes())));
    }
}

/// Describes how much a change moves.
pub(crate) fn amount(plan: &RingPlan) -> String {
    let RingPlan { copies_moved, copies, bytes, members_before, members_after, .. } = plan;
    let detail = match plan.share_before.zip(plan.share_after) {
        Some((before, after)) => {
            format!(" (share {}, then {})", print::percent(before), print::percent(after))
        }
        None if members_before == members_after => String::new(),
        None => format!(" ({members_before} members, then {members_after})"),
    };
    // The estimate is also 0 for data that the servers have not measured yet.
    let size =
        if *bytes == 0 { String::new() } else { format!(", about {}", print::bytes(*bytes)) };
    format!("{copies_moved} of {copies} copies of partitions{size}{detail}")
}

/// Describes the progress of a change in one line, followed by the reason if it waits.
pub(crate) fn bar(change: &RingChange) -> String {
    let alarm = if change.stalled { "; ALARM: the change is stuck" } else { "" };
    let waits = change.waits_for.as_ref().map_or(String::new(), |what| format!("; waits: {what}"));
    format!("{}{alarm}{waits}", progress(change))
}

/// Prints the state of a change if it is waiting. A node that is not in a cluster has no change to
/// show.
pub(crate) fn show_if_waiting(node: &Node) -> Result<(), Trouble> {
    let change = node.get::<RingChange>("/v1/ring/change").ok();
    if let Some(change) = change.filter(|change| change.waits_for.is_some()) {
        print::line(&format!("\nchange: {}", bar(&change)))?;
    }
    Ok(())
}

fn progress(change: &RingChange) -> String {
    if change.stage == "rests" {
        return match change.asked.as_slice() {
            [] => "no change is running".to_owned(),
            asked => format!("queued: {}", asked.join(", ")),
        };
    }
    let RingChange { copies, copies_left, members_before, members_after, .. } = change;
    let done = copies.saturating_sub(*copies_left);
    let letter = |at: u64| if at * copies < done * BAR { '#' } else { '.' };
    let bar: String = (0..BAR).map(letter).collect();
    let progress = match copies {
        // A new replication factor may leave every partition with the same owners.
        0 => "no copies have to move".to_owned(),
        _ => format!("[{bar}] {done} of {copies} copies are in place"),
    };
    let owed: u64 =
        change.nodes.iter().filter(|it| it.role == "leaves").map(|node| node.left).sum();
    let owed = if owed > 0 { format!(", {owed} objects to hand over") } else { String::new() };
    let members = if members_before == members_after {
        String::new()
    } else {
        format!(", {members_before} → {members_after} members")
    };
    format!("{progress}{owed}{members}")
}

#[cfg(test)]
mod tests {
    use moim_api::document::MovingNode;

    use super::*;

    #[test]
    fn an_unknown_size_is_left_out() {
        let mut plan = RingPlan { copies_moved: 2, copies: 8, ..RingPlan::default() };
        assert_eq!(amount(&plan), "2 of 8 copies of partitions");
        plan.bytes = 2_048;
        assert_eq!(amount(&plan), "2 of 8 copies of partitions, about 2.0 KiB");
    }

    #[test]
    fn progress_says_what_it_waits_for() {
        let mut change = RingChange {
            stage: "moving".to_owned(),
            copies: 8,
            copies_left: 6,
            members_before: 4,
            members_after: 3,
            nodes: vec![MovingNode { role: "leaves".to_owned(), left: 5, ..Default::default() }],
            ..RingChange::default()
        };
        let words = "[######..................] 2 of 8 copies are in place, 5 objects to hand over, 4 → 3 members";
        assert_eq!(bar(&change), words);
        change.waits_for = Some("node a is down".to_owned());
        assert_eq!(bar(&change), format!("{words}; waits: node a is down"));
        let queued = RingChange {
            stage: "rests".to_owned(),
            asked: vec!["join b".to_owned()],
            stalled: true,
            ..change
        };
        assert_eq!(
            bar(&queued),
            "queued: join b; ALARM: the change is stuck; waits: node a is down"
        );
        let unmoved = RingChange { stage: "moving".to_owned(), ..RingChange::default() };
        assert_eq!(bar(&unmoved), "no copies have to move");
    }
}
