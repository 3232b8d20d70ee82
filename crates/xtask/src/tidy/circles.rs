//! Checks that the files of some folders import each other in no circle.
//!
//! The table in the folder's `mod.rs` lists its files from top to bottom, with those of its
//! subfolders. A file may import only the files below it, and never a `mod.rs`. The check sees paths,
//! not method calls.

use super::Findings;
use super::code::{before_tests, is_test, without_comment};
use super::layers::order;
use super::tree::Tree;

/// The checked folders, each as a crate and a module.
const FOLDERS: &[(&str, &str)] = &[("moim-steps", "executor"), ("moim-steps", "wide")];

pub(super) fn files_import_in_no_circle(tree: &Tree) -> Findings {
    FOLDERS.iter().flat_map(|(name, module)| check_folder(tree, name, module)).collect()
}

fn check_folder(tree: &Tree, name: &str, module: &str) -> Findings {
    let folder = format!("crates/{name}/src/{module}/");
    let root = format!("{folder}mod.rs");
    let Some(order) = tree.file(&root).map(order) else {
        return vec![format!("{root} is missing: update the list of folders without circles")];
    };
    let mut findings = Findings::new();
    for (path, text) in tree.below(&folder, ".rs") {
        if path.ends_with("/mod.rs") || is_test(path) {
            continue;
        }
        let from = path[folder.len()..].trim_end_matches(".rs");
        let Some(row) = order.iter().position(|it| *it == from) else {
            findings.push(format!("{path}: add `{from}` to the table in {root}"));
            continue;
        };
        for (line, code) in (1..).zip(before_tests(text).lines().map(without_comment)) {
            for word in code.split(|it: char| !it.is_alphanumeric() && !"_:".contains(it)) {
                if let Some(to) = resolve(word, module, from)
                    && !order[row..].iter().any(|it| to.starts_with(&format!("{it}/")))
                {
                    findings.push(format!(
                        "{path}:{line}: `{word}` names no file below `{from}` in the table in \
                         {root}: move the shared code to a lower file, and import it from there"
                    ));
                }
            }
        }
    }
    findings
}

/// Resolves a path in the file `from`, if it leads into the folder. A slash follows each name.
fn resolve(path: &str, module: &str, from: &str) -> Option<String> {
    if !path.starts_with("super::") && !path.starts_with("crate::") {
        return None;
    }
    let mut names: Vec<&str> = [module].into_iter().chain(from.split('/')).collect();
    for name in path.split("::") {
        match name {
            "crate" => names.clear(),
            "super" => names.truncate(names.len().saturating_sub(1)),
            _ => names.push(name),
        }
    }
    // The folder's own name occurs in `pub(in …)`.
    let inner = names.strip_prefix(&[module]).filter(|it| !it.is_empty())?;
    Some(inner.join("/") + "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(file: &str, text: &str) -> usize {
        let table = "//! | `driver` | |\n//! | `parts/calls` | |\n//! | `step` | |\n";
        let path = format!("crates/steps/src/wide/{file}.rs");
        let tree = Tree::of(&[("crates/steps/src/wide/mod.rs", table), (&path, text)]);
        check_folder(&tree, "steps", "wide").len()
    }

    #[test]
    fn a_file_may_import_lower_files_and_other_modules() {
        assert_eq!(found("driver", "use super::parts::calls::{A, B};\nuse super::step;"), 0);
        assert_eq!(found("parts/calls", "pub(in crate::wide) fn f(_: crate::runner::Run)"), 0);
    }

    #[test]
    fn a_possible_circle_is_found() {
        assert_eq!(found("step", "use super::parts::calls::A;"), 1);
        assert_eq!(found("parts/calls", "crate::wide::driver::f();"), 1);
        assert_eq!(found("driver", "use super::Reexported;"), 1);
        assert_eq!(found("step", "use super::{driver, parts};"), 1);
        assert_eq!(found("unlisted", ""), 1);
    }
}
