//! Checks that imports between the modules of a crate run one way, so that they form no circle.
//!
//! The table in the crate's `lib.rs` lists the modules from top to bottom. A module may import only
//! the modules below it. Tests may import any module.

use super::Findings;
use super::code::{before_tests, identifier, is_test, without_comment};
use super::crates::NODE_CRATES;
use super::tree::Tree;

/// No module of the node's crates or of the runtime imports a module above it.
pub(super) fn imports_run_one_way(tree: &Tree) -> Findings {
    let crates = NODE_CRATES.into_iter().chain(["moim-runtime"]);
    crates.flat_map(|name| check_crate(tree, &format!("crates/{name}/src/"))).collect()
}

fn check_crate(tree: &Tree, source: &str) -> Findings {
    let root = format!("{source}lib.rs");
    let order = order(tree.file(&root).unwrap_or_default());
    let row = |module: &str| order.iter().position(|listed| *listed == module);
    let mut findings = Findings::new();
    for (path, text) in tree.below(source, ".rs") {
        if path == root || is_test(path) || path.ends_with("/fixture.rs") {
            continue;
        }
        let from = identifier(&path[source.len()..]);
        let Some(from_row) = row(from) else {
            findings.push(format!(
                "{path}: add `{from}` to the table in {root}, below the modules that import it"
            ));
            continue;
        };
        // In a module's own file, `super` is the crate.
        let is_top = [".rs", "/mod.rs"].iter().any(|end| path == format!("{source}{from}{end}"));
        for (line, code) in (1..).zip(before_tests(text).lines().map(without_comment)) {
            let siblings = code.split("super::").skip(1).filter(|_| is_top);
            for to in code.split("crate::").skip(1).chain(siblings).flat_map(modules) {
                match row(to) {
                    Some(to_row) if to_row >= from_row => {}
                    Some(_) => findings.push(format!(
                        "{path}:{line}: `{from}` imports `{to}`, which is above it in the table in \
                         {root}: move the shared code to a lower module"
                    )),
                    None => findings.push(format!(
                        "{path}:{line}: `crate::` must be followed by a module from the table in \
                         {root}, not by a long list or a re-export"
                    )),
                }
            }
        }
    }
    findings
}

/// The modules that a path names. A list in braces names several.
fn modules(path: &str) -> Vec<&str> {
    match path.strip_prefix('{').and_then(|list| list.split_once('}')) {
        Some((list, _)) => list.split(", ").map(identifier).collect(),
        None => vec![identifier(path)],
    }
}

/// The modules in the table of a file's header, from top to bottom.
pub(super) fn order(root: &str) -> Vec<&str> {
    let cells = root.lines().filter_map(|line| line.strip_prefix("//! | ")?.split('|').next());
    cells.filter_map(|cell| cell.split('`').nth(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNTIME: &str = "crates/moim-runtime/src/";
    const ROOT: &str = "//! | module | contents |\n//! |---|---|\n\
                        //! | [`turn`] | uses `disk` |\n//! | `disk` | the disk |\n";

    fn check(path: &str, text: &str) -> Findings {
        let (root, path) = (format!("{RUNTIME}lib.rs"), format!("{RUNTIME}{path}"));
        imports_run_one_way(&Tree::of(&[(&root, ROOT), (&path, text)]))
    }

    #[test]
    fn a_module_may_import_itself_and_the_modules_below() {
        assert_eq!(check("turn/mod.rs", "use crate::disk::Disk;\ncrate::turn::f();"), [""; 0]);
    }

    #[test]
    fn an_import_from_above_is_found() {
        let findings = check("disk.rs", "\nlet kind = crate::turn::Kind::Counter;");
        assert!(findings[0].contains("disk.rs:2: `disk` imports `turn`"), "{findings:?}");
        assert_eq!(check("disk.rs", "use crate::{disk, turn};").len(), 1);
        assert_eq!(check("disk.rs", "use crate::Reexported;").len(), 1);
        assert_eq!(check("disk/mod.rs", "use super::turn::Turn;").len(), 1);
        assert_eq!(check("disk/file.rs", "use super::Disk;").len(), 0);
    }

    #[test]
    fn tests_and_comments_may_name_any_module() {
        assert_eq!(check("disk/tests.rs", "use crate::turn;"), [""; 0]);
        assert_eq!(check("disk.rs", "#[cfg(test)]\nmod tests {\nuse crate::turn;\n}"), [""; 0]);
        assert_eq!(check("disk.rs", "/// See [`crate::turn`]."), [""; 0]);
    }

    #[test]
    fn a_module_that_is_not_in_the_table_is_found() {
        assert!(check("backup/mod.rs", "")[0].contains("add `backup` to the table"));
    }
}
