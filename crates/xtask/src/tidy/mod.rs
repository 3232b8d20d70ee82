//! `cargo xtask tidy`: checks the rules that neither the compiler nor clippy enforces.
//!
//! Each check is a function that returns findings. A finding is one sentence that names the place,
//! the problem and a remedy or reason. The task runs all checks and fails if there is any finding.
//! To add a check, write the function with its tests and call it in [`run`].

mod circles;
mod code;
mod crates;
mod documents;
mod features;
mod layers;
mod links;
mod parts;
mod tree;

use std::path::Path;

use anyhow::{Result, bail};

use self::crates::Graph;
use self::tree::Tree;

/// The messages of failed checks. Each names the place, the problem and the reason.
type Findings = Vec<String>;

/// Runs every check over the checkout.
pub(crate) fn run(checkout: &Path) -> Result<()> {
    let tree = Tree::read(checkout)?;
    let graph = Graph::of(checkout)?;
    let findings = [
        crates::edges(&graph),
        crates::no_runtime_below_the_server(&graph),
        features::dependencies_have_one_set(checkout, &graph.ours())?,
        code::nothing_ambient_below_the_server(&tree),
        code::strict_crates_ban_it_in_clippy_too(&tree),
        code::files_are_short(&tree),
        code::nothing_is_left_over(&tree),
        code::the_simulators_switches_stay_there(&tree),
        parts::parts_of_a_node_stand_alone(&tree),
        parts::parts_keep_their_fields(&tree),
        layers::imports_run_one_way(&tree),
        circles::files_import_in_no_circle(&tree),
        documents::translations_have_the_same_headings(&tree),
        documents::one_title_each(&tree),
        links::links_have_targets(&tree),
        links::the_site_has_every_page(&tree),
    ]
    .concat();
    if findings.is_empty() {
        return Ok(());
    }
    bail!("the code is not tidy:\n- {}", findings.join("\n- "))
}
