//! Commands for forced recoveries, and for nodes that return after they were removed.

use std::fmt::Write as _;

use moim_core::NodeId;
use moim_protocol::api::Input;
use moim_protocol::membership::MemberInfo;
use moim_protocol::recovery::{RecoveryPlan, RecoveryRequest};

use crate::World;

/// Longer than a node waits for the answers of the other survivors, in milliseconds.
const OUTCOME_MS: u64 = 4_000;

impl World {
    /// `recover NODE [dry] [lost:A,B]` asks a node for a recovery, and returns the outcome.
    pub(crate) fn recover(&mut self, node: u64, words: &[&str]) -> String {
        self.next_request += 1;
        let (id, is_dry_run) = (self.next_request, words.contains(&"dry"));
        let named = words.iter().find_map(|word| word.strip_prefix("lost:"));
        let lost = named.map(|it| it.split(',').map(|id| NodeId(id.parse().unwrap())).collect());
        self.input(node, Input::Recover(RecoveryRequest { id, is_dry_run, lost }));
        self.settle();
        for _ in 0..OUTCOME_MS / 10 {
            match self.machines[&node].node.as_ref().expect("up").recovery_outcome(id) {
                Some(Ok(plan)) => return describe(plan),
                Some(Err(refused)) => return format!("refused: {refused}"),
                None => self.pass(10),
            }
        }
        panic!("the recovery has no outcome")
    }

    /// The state of a removed node's hand-over, and the objects on its disk.
    pub(crate) fn removal(&self, node: u64) -> String {
        let removal = self.machines[&node].node.as_ref().expect("up").removal();
        let Some(removal) = removal else {
            return "holds nothing that the cluster lacks".to_owned();
        };
        let fate = if removal.is_excluded { "fenced" } else { "removed" };
        let stage = if removal.is_done { "done" } else { "not done" };
        let wait = removal.wait.map_or_default(|wait| format!(" ({wait})"));
        format!(
            "{fate}, {stage}{wait}: {} objects handed over, keeps {} only copies and {} that may be newer",
            removal.handed_over, removal.kept_only_copies, removal.kept_newer_copies
        )
    }
}

fn describe(plan: &RecoveryPlan) -> String {
    let ids =
        |members: &[MemberInfo]| members.iter().map(|it| it.member.node.0).collect::<Vec<_>>();
    let emptied: Vec<_> = plan.emptied.iter().map(|node| node.0).collect();
    let (survivors, lost) = (ids(&plan.survivors), ids(&plan.lost));
    let mut text = format!("survivors {survivors:?}, emptied {emptied:?}, lost {lost:?}");
    for risk in plan.namespaces.iter().filter(|it| ["0", "7"].contains(&it.name.as_str())) {
        let (name, without, behind) = (&risk.name, risk.without_copy, risk.may_lack_writes);
        write!(text, "; in {name}, {without} without a copy and {behind} may lack writes").unwrap();
    }
    text
}
