//! Checks that the parts of a node are independent.
//!
//! Each part owns its state and can be tested alone. Parts communicate only through the node or the
//! shared turn, so a reader of one part need not know the others.

use super::Findings;
use super::tree::Tree;

/// The source directory of `moim-node`.
const NODE: &str = "crates/moim-node/src/";

/// The parts of a node. Only the module `node` may import them.
const PARTS: [&str; 13] = [
    "anti_entropy",
    "channels",
    "consensus",
    "coordinator",
    "eviction",
    "fence",
    "invalidation",
    "leases",
    "mending",
    "metering",
    "replica",
    "ring_change",
    "stability",
];

/// Returns the top-level module that contains a file.
fn module(path: &str) -> &str {
    let path = path.strip_prefix(NODE).unwrap_or(path);
    path.split(['/', '.']).next().unwrap_or(path)
}

/// Whether code of `from` may name the module `to`.
fn may_see(from: &str, to: &str) -> bool {
    match to {
        _ if from == to || from == "lib" || from == "node" => true,
        "node" => false,
        "turn" => PARTS.contains(&from),
        _ => !PARTS.contains(&to),
    }
}

/// Checks that no part or lower module imports another part, and that only the module `node` has `impl Node` blocks.
pub(super) fn parts_of_a_node_stand_alone(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for (path, text) in tree.below(NODE, ".rs") {
        let from = module(path);
        for (index, line) in text.lines().enumerate() {
            let code = line.split_once("//").map_or(line, |(code, _)| code);
            let line = index + 1;
            if code.starts_with("impl Node ") && from != "node" {
                findings.push(format!(
                    "{path}:{line}: extends `Node`: give the part that it is about a method, or write it in `node`"
                ));
            }
            for (_, named) in code.match_indices("crate::").map(|(at, _)| code.split_at(at + 7)) {
                let to = named.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
                let to = to.into_iter().next().unwrap_or_default();
                if !may_see(from, to) {
                    findings.push(format!(
                        "{path}:{line}: `{from}` names `{to}`: return what it is to do, or leave it as a task of the turn"
                    ));
                }
            }
        }
    }
    findings
}

/// Checks that each part keeps its state in a struct of the same name with private fields. The compiler then keeps
/// other modules from changing that state.
pub(super) fn parts_keep_their_fields(tree: &Tree) -> Findings {
    let exposes = |part: &str| {
        let path = format!("{NODE}{part}/mod.rs");
        let head = format!("pub(crate) struct {} {{", part.replace('_', ""));
        let mut lines = tree.file(&path).unwrap_or_default().lines();
        if !lines.any(|line| line.eq_ignore_ascii_case(&head)) {
            return Some(format!("{path} has no struct of the part's name, which is its state"));
        }
        let mut fields = lines.take_while(|line| *line != "}").map(str::trim);
        let field = fields.find(|field| field.starts_with("pub ") || field.starts_with("pub("))?;
        Some(format!("{path}: others can write `{field}`: give the part a method"))
    };
    PARTS.into_iter().filter_map(exposes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> usize {
        parts_of_a_node_stand_alone(&Tree::of(&[(&format!("{NODE}{path}"), text)])).len()
    }

    #[test]
    fn parts_see_the_turn_and_not_each_other() {
        assert_eq!(found("replica/mod.rs", "use crate::turn::Turn;"), 0);
        assert_eq!(found("replica/mod.rs", "use crate::coordinator::Coordinator;"), 1);
        assert_eq!(found("replica/join.rs", "let a = crate::replica::b(crate::node::Node);"), 1);
        assert_eq!(found("node/inputs.rs", "use crate::coordinator::Coordinator;"), 0);
        assert_eq!(found("replica/mod.rs", "// as crate::coordinator does"), 0);
    }

    #[test]
    fn what_they_work_with_knows_nothing_of_them() {
        assert_eq!(found("turn/mod.rs", "use crate::replica::Work;"), 1);
        assert_eq!(found("store.rs", "use crate::turn::Turn;"), 1);
        assert_eq!(found("store.rs", "use crate::stored::Stored;"), 0);
    }

    #[test]
    fn a_field_that_others_can_write_is_found() {
        let found = |field: &str| {
            let text = format!("pub(crate) struct RingChange {{\n    {field}: u8,\n}}\npub fn f()");
            let tree = Tree::of(&[(&format!("{NODE}ring_change/mod.rs"), &text)]);
            parts_keep_their_fields(&tree).len()
        };
        assert_eq!(found("votes"), PARTS.len() - 1, "the other parts are missing");
        assert_eq!(found("pub(crate) votes"), PARTS.len());
    }

    #[test]
    fn only_the_node_extends_itself() {
        assert_eq!(found("stability/mod.rs", "impl Node {"), 1);
        assert_eq!(found("node/status.rs", "impl Node {"), 0);
    }
}
