//! Divides the instructions of a profile among the stages of a request.
//!
//! A function belongs to a stage by its module. Any other function, such as the allocator or a map, passes its
//! instructions to its callers, in proportion to the cost of their calls. So every instruction counts once.

use std::collections::BTreeMap;

use crate::callgrind::Profile;

/// The stage of the memory engine, which a server does not use.
pub(crate) const UNCOUNTED: &str = "uncounted";

/// mimalloc's functions that get and release its pages. They are not counted either: depending on the layout of the heap,
/// a request calls them never or every time.
const ALLOCATOR_PAGES: [&str; 2] = ["_mi_page_fresh_alloc", "_mi_page_free"];

/// The stage that encodes the pages of collections.
pub(crate) const PAGES: &str = "pages";

/// The crates of the node. Their modules are listed without the crate.
const NODE_CRATES: [&str; 5] =
    ["moim_node", "moim_steps", "moim_replication", "moim_state", "moim_protocol"];

/// The stages and their modules. If several modules contain a function, the innermost one decides.
const STAGES: &[(&str, &[&str])] = &[
    ("connection and loop", &["moim_budgets"]),
    ("router", &["moim_router"]),
    ("turn", &["node", "node_state"]),
    ("quorums", &["quorums", "node::batched_reads", "node::local_reads"]),
    ("leases", &["leases", "node::leases", "node_state::lease_gate"]),
    ("delivery", &["delivery", "coordinator", "fence::attempts"]),
    ("executor", &["executor", "runner"]),
    ("wide steps", &["wide", "locks"]),
    ("votes", &["fence"]),
    ("consensus", &["consensus"]),
    ("commands", &["moim_commands"]),
    ("Lua", &["moim_script"]),
    ("objects", &["moim_core::object"]),
    (
        PAGES,
        &[
            "moim_core::object::collection::tree::page",
            "moim_core::object::collection::tree::patch",
            "moim_core::object::collection::tree::summary",
            "moim_core::object::collection::tree::write",
            "moim_core::object::collection::paged::garbage",
            "moim_core::object::collection::paged::version",
            "pages",
        ],
    ),
    ("replica", &["replica"]),
    ("store and cache", &["store", "cache", "rows"]),
    ("Merkle trees and sizes", &["moim_core::merkle", "store::sizes", "store::journal"]),
    ("wire", &["wire", "moim_budgets::link"]),
    (
        "periodic work",
        &["anti_entropy", "gossip", "metering", "ring_change", "stability", "node::gossip"],
    ),
    (UNCOUNTED, &["moim_budgets::disk", "moim_storage::memory"]),
];

/// Instructions are passed on until no function has more than this many left.
const RESIDUE: f64 = 0.001;

fn stage_of(function: &str) -> Option<&'static str> {
    if ALLOCATOR_PAGES.contains(&function) {
        return Some(UNCOUNTED);
    }
    // The name of a trait's method has the form `<Type as Trait>::method`.
    let path = function.trim_start_matches(['<', '&']);
    let (of_crate, rest) = path.split_once("::")?;
    let path = match of_crate {
        _ if NODE_CRATES.contains(&of_crate) => rest,
        _ if of_crate.starts_with("moim_") => path,
        _ => return None,
    };
    let modules =
        STAGES.iter().flat_map(|(stage, modules)| modules.iter().map(move |it| (*stage, *it)));
    let is_within = |module: &str| path.strip_prefix(module).is_some_and(|it| it.starts_with("::"));
    let innermost = modules.filter(|(_, it)| is_within(it)).max_by_key(|(_, it)| it.len());
    innermost.map(|(stage, _)| stage)
}

/// Returns the instructions of each stage that has any, in the order of a request's path.
pub(crate) fn divide(profile: &Profile) -> Vec<(&'static str, f64)> {
    let functions = &profile.functions;
    let stages: Vec<_> = functions.iter().map(|function| stage_of(&function.name)).collect();
    let mut left: Vec<_> = functions.iter().map(|function| function.instructions).collect();
    let mut sums = BTreeMap::new();
    // Recursive functions pass instructions round in a circle, and lose a part of them each time.
    while left.iter().any(|&instructions| instructions > RESIDUE) {
        for (at, function) in functions.iter().enumerate() {
            let instructions = std::mem::take(&mut left[at]);
            let called: f64 = function.callers.values().sum();
            if stages[at].is_some() || called == 0.0 {
                *sums.entry(stages[at].unwrap_or(STAGES[0].0)).or_insert(0.0) += instructions;
                continue;
            }
            for (&caller, cost) in &function.callers {
                left[caller] += instructions * cost / called;
            }
        }
    }
    let sum = |(stage, _): &(&'static str, _)| Some((*stage, *sums.get(stage)?));
    STAGES.iter().filter_map(sum).filter(|(_, instructions)| *instructions > 0.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_module_decides_the_stage() {
        assert_eq!(stage_of("moim_state::store::Store::put"), Some("store and cache"));
        assert_eq!(stage_of("moim_state::store::sizes::add"), Some("Merkle trees and sizes"));
        assert_eq!(
            stage_of("<moim_steps::executor::Step as core::ops::Drop>::drop"),
            Some("executor")
        );
        assert_eq!(stage_of("moim_state::stored::StoredObject::new"), None);
        assert_eq!(stage_of("moim_core::ring::slot::hash_tag"), None);
        assert_eq!(stage_of("core::ptr::drop_in_place<moim_steps::executor::Step>"), None);
    }

    #[test]
    fn library_code_counts_towards_the_stages_that_call_it() {
        let profile = "fn=(1) moim_router::start\n0 10\ncfn=(2) malloc\ncalls=1 0\n0 30\n\
            cfn=(3) moim_node::node::turn\ncalls=1 0\n0 110\n\
            fn=(3)\n0 20\ncfn=(2)\ncalls=3 0\n0 90\n\
            fn=(2)\n0 80\ncfn=(4) mmap\ncalls=1 0\n0 40\nfn=(4)\n0 40\ntotals: 150\n";
        let stages = divide(&Profile::parse(profile).unwrap());
        assert_eq!(stages, [("router", 40.0), ("turn", 110.0)]);
    }
}
