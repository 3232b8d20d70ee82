//! Checks of the source text: no clocks or randomness below the server, file length, and leftovers.

use std::path::Path;

use super::Findings;
use super::crates::STRICT;
use super::tree::Tree;

/// The calls that simulated crates must not use, each with its alternative.
const AMBIENT: [(&str, &str); 6] = [
    ("SystemTime::now", "time is an argument"),
    ("Instant::now", "time is an argument"),
    ("thread::spawn", "one node, one loop; an engine's threads are its own"),
    ("thread::sleep", "waiting is a timer"),
    ("rand::", "randomness comes from the seed"),
    ("env::var(", "configuration is an argument"),
];

/// The paths that a simulated crate must ban in its clippy.toml, because a text search can miss some uses.
const BANS: [&str; 8] = [
    "std::time::SystemTime::now",
    "std::time::Instant::now",
    "std::thread::spawn",
    "std::thread::sleep",
    "std::env::var",
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::hash::RandomState",
];

/// The maximum length of a file, without its tests. Consider splitting a file at 500 lines.
const LINES_MAX: usize = 800;

/// The number of following lines that an `#[expect]` attribute exempts.
const EXCEPTION_REACH: usize = 4;

/// Checks that simulated code uses no clock, randomness, thread or environment variable (INV-1).
pub(super) fn nothing_ambient_below_the_server(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for name in STRICT {
        for (path, text) in tree.below(&format!("crates/{name}/src/"), ".rs") {
            let lines: Vec<&str> = before_tests(text).lines().collect();
            for (index, line) in lines.iter().enumerate() {
                let said = without_comment(line);
                for (word, instead) in AMBIENT {
                    if mentions(said, word) && !is_excepted(&lines[..=index]) {
                        findings.push(format!(
                            "{path}:{}: `{word}`: {instead}, or a simulation cannot be replayed (INV-1)",
                            index + 1
                        ));
                    }
                }
            }
        }
    }
    findings
}

/// A crate's own clippy.toml replaces the one above it, so each strict crate must repeat the bans.
pub(super) fn strict_crates_ban_it_in_clippy_too(tree: &Tree) -> Findings {
    let mut findings = Findings::new();
    for name in STRICT {
        let path = format!("crates/{name}/clippy.toml");
        let Some(text) = tree.file(&path) else {
            findings.push(format!(
                "{path} is missing: clippy then allows clocks and random maps there"
            ));
            continue;
        };
        for ban in BANS.iter().filter(|ban| !text.contains(&format!("path = \"{ban}\""))) {
            findings.push(format!("{path} does not ban {ban}: a simulation could not be replayed"));
        }
    }
    findings
}

/// Checks the length of files. A long file usually mixes several concepts.
pub(super) fn files_are_short(tree: &Tree) -> Findings {
    let sources = tree.below("crates/", ".rs").filter(|(path, _)| !is_test(path));
    sources
        .filter_map(|(path, text)| {
            let lines = before_tests(text).lines().count();
            (lines > LINES_MAX).then(|| {
                format!("{path} has {lines} lines besides its tests, over {LINES_MAX}: split it by concept")
            })
        })
        .collect()
}

/// Checks that no marker of unfinished work remains.
pub(super) fn nothing_is_left_over(tree: &Tree) -> Findings {
    // Each marker is split, so that this check does not report its own source.
    let marks = [concat!("FIX", "ME"), concat!("to", "do!("), concat!("unimple", "mented!(")];
    let mut findings = Findings::new();
    for (path, text) in tree.below("", "").filter(|(path, _)| !is_document(path)) {
        for (index, line) in text.lines().enumerate() {
            for mark in marks.iter().filter(|mark| line.contains(**mark)) {
                let line = index + 1;
                findings
                    .push(format!("{path}:{line}: `{mark}` is left over: do it, or open an issue"));
            }
        }
    }
    findings
}

/// Checks that the server and the command line do not mention mutations. Mutations are deliberate bugs that test the
/// simulator.
pub(super) fn the_simulators_switches_stay_there(tree: &Tree) -> Findings {
    let shipped = ["moim-runtime", "moim-resp", "moim-http", "moim-server", "moim-tools", "moim"]
        .map(|name| format!("crates/{name}/"));
    let sources = shipped.iter().flat_map(|directory| tree.below(directory, ".rs"));
    sources
        .filter(|(_, text)| text.lines().any(|line| mentions(line, "Mutation")))
        .map(|(path, _)| {
            format!("{path} says `Mutation`: rules are broken on purpose in the simulator only")
        })
        .collect()
}

pub(super) fn is_test(path: &str) -> bool {
    ["/tests/", "/tests.rs", "/laws.rs", "/pruning.rs", "/benches/"]
        .iter()
        .any(|part| path.contains(part))
}

fn is_document(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|extension| extension == "md")
}

/// Returns the text before the first inline test module. A declaration such as `mod tests;` does not count, because it
/// may come before the code.
pub(super) fn before_tests(text: &str) -> &str {
    let is_here = |at: &usize| text[*at..].lines().nth(1).is_some_and(|line| !line.ends_with(';'));
    let heads = ["#[cfg(test)]\nmod ", "#[cfg(test)]\npub(crate) mod "].into_iter();
    let modules = heads.flat_map(|head| text.match_indices(head)).map(|(at, _)| at);
    &text[..modules.filter(is_here).min().unwrap_or(text.len())]
}

pub(super) fn without_comment(line: &str) -> &str {
    line.split_once("//").map_or(line, |(code, _)| code)
}

/// Whether a line has `word` and not just a longer name that ends in it.
fn mentions(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        !line[..at].ends_with(|before: char| before.is_alphanumeric() || before == '_')
    })
}

/// Whether an `#[expect]` attribute exempts the last of `lines`.
fn is_excepted(lines: &[&str]) -> bool {
    let near = &lines[lines.len().saturating_sub(EXCEPTION_REACH + 1)..];
    // The lint's name starts a line if rustfmt has wrapped the attribute.
    let exempts = |line: &str| {
        line.contains("expect(clippy::disallowed_methods")
            || line.trim_start().starts_with("clippy::disallowed_methods,")
    };
    near.iter().any(|line| exempts(line))
        || lines.iter().any(|line| line.starts_with("#![") && exempts(line))
}

/// The identifier at the start of a text.
pub(super) fn identifier(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(text: &str) -> Tree {
        Tree::of(&[("crates/moim-node/src/lib.rs", text)])
    }

    #[test]
    fn a_clock_below_the_server_is_found() {
        let found = |text| nothing_ambient_below_the_server(&node(text)).len();
        assert_eq!(found("let now = std::time::Instant::now();"), 1);
        assert_eq!(found("let dice = rand::random();\nlet home = env::var(\"HOME\");"), 2);
        assert_eq!(found("// never Instant::now() here"), 0);
        assert_eq!(found("strand::cut()"), 0);
        assert_eq!(found("#[cfg(test)]\nmod tests;\nfn f() { Instant::now(); }"), 1);
        assert_eq!(found("fn f() {}\n#[cfg(test)]\nmod tests { fn g() { Instant::now(); } }"), 0);
    }

    #[test]
    fn an_exception_with_its_reason_is_allowed() {
        let excepted = "#[expect(clippy::disallowed_methods, reason = \"…\")]\n\
                        let now = Instant::now();\n\n\n\n\nlet later = Instant::now();";
        let findings = nothing_ambient_below_the_server(&node(excepted));
        assert_eq!(findings.len(), 1);
        assert!(findings[0].contains("lib.rs:7"));
    }

    #[test]
    fn an_exception_over_several_lines_is_allowed() {
        let excepted = "#[expect(\n    clippy::disallowed_methods,\n    reason = \"…\"\n)]\n\
                        fn new() {\n    let now = Instant::now();\n}";
        assert_eq!(nothing_ambient_below_the_server(&node(excepted)), Findings::new());
    }

    #[test]
    fn the_server_has_a_clock() {
        let tree = Tree::of(&[("crates/moim-server/src/lib.rs", "Instant::now()")]);
        assert_eq!(nothing_ambient_below_the_server(&tree), Findings::new());
    }

    #[test]
    fn a_missing_ban_is_found() {
        let bans = BANS.map(|ban| format!("path = \"{ban}\"")).join("\n");
        let files: Vec<_> = STRICT
            .iter()
            .map(|name| (format!("crates/{name}/clippy.toml"), bans.clone()))
            .collect();
        let mut files: Vec<_> = files.iter().map(|(path, text)| (&path[..], &text[..])).collect();
        assert_eq!(strict_crates_ban_it_in_clippy_too(&Tree::of(&files)), Findings::new());
        let without_maps = bans.replace("HashMap", "TreeMap");
        files[0].1 = &without_maps;
        assert_eq!(strict_crates_ban_it_in_clippy_too(&Tree::of(&files)).len(), 1);
        files.remove(1);
        assert_eq!(strict_crates_ban_it_in_clippy_too(&Tree::of(&files)).len(), 2);
    }

    #[test]
    fn only_lines_besides_tests_count() {
        let long = "line\n".repeat(LINES_MAX + 1);
        let tested = format!("line\n#[cfg(test)]\nmod tests {{\n{long}}}");
        assert_eq!(files_are_short(&node(&long)).len(), 1);
        assert_eq!(files_are_short(&node(&tested)), Findings::new());
        let suite = Tree::of(&[("crates/moim-node/tests/all.rs", &long)]);
        assert_eq!(files_are_short(&suite), Findings::new());
    }

    #[test]
    fn left_overs_are_found_in_code_and_scripts() {
        let mark = concat!("FIX", "ME");
        let tree = Tree::of(&[("Makefile", mark), ("crates/a/src/lib.rs", mark), ("a.md", mark)]);
        assert_eq!(nothing_is_left_over(&tree).len(), 2);
    }

    #[test]
    fn a_switch_in_what_is_shipped_is_found() {
        let said = "use moim_node::Mutation;";
        let files = [("crates/moim/src/main.rs", said), ("crates/moim-sim/src/lib.rs", said)];
        assert_eq!(the_simulators_switches_stay_there(&Tree::of(&files)).len(), 1);
        let other = Tree::of(&[("crates/moim/src/main.rs", "PermutationOf")]);
        assert_eq!(the_simulators_switches_stay_there(&other), Findings::new());
    }
}
