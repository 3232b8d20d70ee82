//! Checks that all commands share one compiled copy of each crate.
//!
//! Cargo chooses the features of a dependency again for each selection of packages. If the choices
//! differ, it compiles the dependency and every crate above it once for each choice.
//! `moim-features` turns on the features that would vary.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context, Result, bail};

use super::Findings;

/// The feature `full` changes the server's dependencies. It must not change those of these crates.
const SAME_WITH_FULL: [&str; 2] = ["moim-node", "moim-router"];

/// The dependencies that one command compiles. Each is a name with its version, and its features.
/// A build dependency may occur a second time with other features.
struct Selection {
    /// The arguments of Cargo that select the packages.
    arguments: String,
    dependencies: BTreeSet<(String, BTreeSet<String>)>,
}

impl Selection {
    fn of(checkout: &Path, arguments: &str, edges: &str) -> Result<Self> {
        let output = Command::new("cargo")
            .args(["tree", "--locked", "--color=never", "--prefix=none", "--format={p}|{f}|"])
            .args(["--edges", edges])
            .args(arguments.split(' '))
            .current_dir(checkout)
            .output()
            .context("run `cargo tree`")?;
        if !output.status.success() {
            bail!("`cargo tree` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(Self::parse(arguments, &String::from_utf8_lossy(&output.stdout)))
    }

    fn parse(arguments: &str, tree: &str) -> Self {
        let dependency = |line: &str| {
            let (package, features) = line.rsplit_once('|')?.0.rsplit_once('|')?;
            let name = package.split(" (").next()?;
            Some((name.to_owned(), features.split_terminator(',').map(str::to_owned).collect()))
        };
        let dependencies = tree.lines().filter_map(dependency).collect();
        Self { arguments: arguments.to_owned(), dependencies }
    }
}

/// Compares the features that each of our crates gets alone with those that it gets in `make test`.
pub(super) fn dependencies_have_one_set(checkout: &Path, ours: &[&str]) -> Result<Findings> {
    let tested = Selection::of(checkout, "--workspace --no-default-features", "normal,build,dev")?;
    let full = Selection::of(checkout, "--workspace", "normal,build,dev")?;
    let check = |name: &str| -> Result<Findings> {
        let arguments = format!("-p {name} --no-default-features");
        let built = Selection::of(checkout, &arguments, "no-dev")?;
        let mut findings = differences(&built, &tested);
        findings.extend(differences(
            &Selection::of(checkout, &arguments, "normal,build,dev")?,
            &tested,
        ));
        if SAME_WITH_FULL.contains(&name) {
            findings.extend(differences(&built, &full));
        }
        Ok(findings)
    };
    let findings = thread::scope(|scope| {
        let threads: Vec<_> = ours.iter().map(|name| scope.spawn(|| check(name))).collect();
        let results = threads.into_iter().map(|it| it.join().expect("the check does not panic"));
        results.collect::<Result<Vec<_>>>()
    })?;
    // Many crates usually lack the same features, and one example is enough.
    let mut findings = findings.concat();
    findings.sort_unstable();
    findings.dedup_by(|one, other| one.split(" with `").next() == other.split(" with `").next());
    Ok(findings)
}

/// Reports the dependencies of `part` that have more features in `whole`.
fn differences(part: &Selection, whole: &Selection) -> Findings {
    let mut findings = Findings::new();
    for (name, features) in part.dependencies.difference(&whole.dependencies) {
        let variants = whole.dependencies.iter().filter(|(other, _)| other == name);
        let added: BTreeSet<_> = variants.flat_map(|(_, more)| more.difference(features)).collect();
        findings.push(format!(
            "{name} has the features {added:?} with `{}`, but not with `{}`, so Cargo \
             compiles it several times: add them to crates/moim-features/Cargo.toml",
            whole.arguments, part.arguments
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str =
        "moim v0.7.0 (/a|b)||\nsyn v3.0.9|full,parsing|\nsyn v3.0.9|full,parsing| (*)";

    fn findings(part: &str) -> Findings {
        differences(&Selection::parse("-p moim", part), &Selection::parse("--workspace", WHOLE))
    }

    #[test]
    fn equal_features_pass() {
        assert_eq!(findings("moim v0.7.0 (/a|b)||\n\nsyn v3.0.9|full,parsing|"), Findings::new());
    }

    #[test]
    fn a_feature_that_only_the_workspace_has_is_named() {
        let findings = findings("syn v3.0.9|parsing| (*)");
        assert_eq!(findings.len(), 1);
        assert!(findings[0].starts_with(r#"syn v3.0.9 has the features {"full"}"#), "{findings:?}");
    }
}
