//! Checks that the parts of a node are independent.
//!
//! Each part owns its state and can be tested alone. Parts communicate only through the node or the
//! shared state, so a reader of one part need not know the others. The exception is the
//! coordinator, which is a stack of parts.

use super::Findings;
use super::code::{identifier, without_comment};
use super::tree::Tree;

/// The parts of a node: the crate, the module, and the struct with its state.
const PARTS: [(&str, &str, &str); 18] = [
    ("replication", "anti_entropy", "AntiEntropy"),
    ("replication", "eviction", "Eviction"),
    ("replication", "lag", "Lag"),
    ("replication", "leases", "Leases"),
    ("replication", "metering", "Metering"),
    ("replication", "quorums", "Quorums"),
    ("replication", "replica", "Replica"),
    ("replication", "stability", "Stability"),
    ("steps", "consensus", "Consensus"),
    ("steps", "coordinator", "Coordinator"),
    ("steps", "delivery", "Delivery"),
    ("steps", "fence", "Fence"),
    ("steps", "executor", "Queues"),
    ("steps", "wide", "Wide"),
    ("node", "channels", "Channels"),
    ("node", "invalidation", "Invalidation"),
    ("node", "salvage_merge", "SalvageMerge"),
    ("node", "ring_change", "RingChange"),
];

/// The parts of the coordinator. Each may use those after it.
const STACK: [&str; 5] = ["coordinator", "wide", "delivery", "executor", "quorums"];

/// Whether code of the module `from` may name the module `to`.
fn may_see(from: &str, to: &str) -> bool {
    let level = |part| STACK.iter().position(|it| *it == part);
    let is_below = level(from).zip(level(to)).is_some_and(|(from, to)| from < to);
    let is_shared = to != "node" && PARTS.iter().all(|part| part.1 != to);
    from == to || from == "lib" || from == "node" || is_below || is_shared
}

/// Checks that no part imports another part, and that only the module `node` has `impl Node` blocks.
pub(super) fn parts_of_a_node_stand_alone(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for name in ["replication", "steps", "node"] {
        let source = format!("crates/moim-{name}/src/");
        for (path, text) in tree.below(&source, ".rs") {
            let from = identifier(&path[source.len()..]);
            for (line, code) in (1..).zip(text.lines().map(without_comment)) {
                if code.starts_with("impl Node ") && from != "node" {
                    findings.push(format!(
                        "{path}:{line}: extends `Node`: give the part that it is about a method, or write it in `node`"
                    ));
                }
                let roots = ["crate::", "moim_replication::", "moim_steps::"].into_iter();
                let named = roots.flat_map(|root| code.split(root).skip(1)).map(identifier);
                for to in named.filter(|to| to.is_empty() || !may_see(from, to)) {
                    findings.push(format!(
                        "{path}:{line}: `{from}` names `{to}` or a list of modules: return the work to the caller, or queue a task in `NodeState`"
                    ));
                }
            }
        }
    }
    findings
}

/// Checks that each part keeps its state in a struct with private fields. The compiler then keeps other modules from
/// changing that state.
pub(super) fn parts_keep_their_fields(tree: &Tree) -> Findings {
    let exposes = |(name, part, state): (&str, &str, &str)| {
        let folder = format!("crates/moim-{name}/src/{part}/");
        let head = format!(" struct {state} {{\n");
        let find = |(path, text)| Some((path, str::split_once(text, &head)?.1));
        let Some((path, body)) = tree.below(&folder, ".rs").find_map(find) else {
            return Some(format!("{folder} has no struct `{state}`, which is the part's state"));
        };
        // In any other file, `super` lies within the part.
        let is_root = path == format!("{folder}mod.rs");
        let field = body.lines().take_while(|line| *line != "}").map(str::trim).find(|field| {
            (field.starts_with("pub ") || field.starts_with("pub("))
                && (is_root || !field.starts_with("pub(super) "))
        })?;
        Some(format!("{path}: others can write `{field}`: give the part a method"))
    };
    PARTS.into_iter().filter_map(exposes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(name: &str, path: &str, text: &str) -> usize {
        let path = format!("crates/moim-{name}/src/{path}");
        parts_of_a_node_stand_alone(&Tree::of(&[(&path, text)])).len()
    }

    #[test]
    fn parts_see_the_shared_state_and_not_each_other() {
        let of_replica = |text| found("replication", "replica/mod.rs", text);
        assert_eq!(of_replica("use moim_state::node_state::NodeState;"), 0);
        assert_eq!(of_replica("use crate::quorums::Quorums;"), 1);
        assert_eq!(of_replica("use crate::{quorums, leases};"), 1);
        assert_eq!(of_replica("// as crate::quorums does"), 0);
        assert_eq!(found("steps", "fence/mod.rs", "use moim_replication::replica::Work;"), 1);
        assert_eq!(
            found("node", "salvage_merge/mod.rs", "crate::salvage_merge::f(crate::node::Node);"),
            1
        );
        assert_eq!(found("node", "node/inputs.rs", "use moim_steps::fence::Fence;"), 0);
    }

    #[test]
    fn a_part_of_the_coordinator_sees_only_the_parts_below_it() {
        assert_eq!(found("steps", "executor/mod.rs", "use moim_replication::quorums::Job;"), 0);
        assert_eq!(found("steps", "executor/mod.rs", "use crate::delivery::Delivery;"), 1);
        assert_eq!(found("steps", "wide/mod.rs", "use crate::fence::Fence;"), 1);
    }

    #[test]
    fn shared_modules_see_no_part() {
        assert_eq!(found("steps", "runner.rs", "use crate::executor::Queues;"), 1);
        assert_eq!(found("steps", "executor/step.rs", "use crate::runner::Runner;"), 0);
    }

    #[test]
    fn a_field_that_others_can_write_is_found() {
        let found = |field: &str| {
            let text = format!("pub(crate) struct RingChange {{\n    {field}: u8,\n}}\npub fn f()");
            let tree = Tree::of(&[("crates/moim-node/src/ring_change/mod.rs", &text)]);
            parts_keep_their_fields(&tree).len()
        };
        assert_eq!(found("votes"), PARTS.len() - 1, "the other parts are missing");
        assert_eq!(found("pub(crate) votes"), PARTS.len());
        assert_eq!(found("pub(super) votes"), PARTS.len());
    }

    #[test]
    fn only_the_node_extends_itself() {
        assert_eq!(found("node", "salvage_merge/mod.rs", "impl Node {"), 1);
        assert_eq!(found("node", "node/status.rs", "impl Node {"), 0);
    }
}
