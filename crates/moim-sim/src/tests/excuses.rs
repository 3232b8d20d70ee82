//! Checks that the manual contains each sentence that the simulator's comments quote.
//!
//! An excuse names its page in backticks, followed by `says:` and one or more quotations. A quotation
//! leaves out the page's emphasis and the targets of its links.

use std::fs;
use std::path::Path;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

/// The comments of all source files below a directory.
fn comments(directory: &Path) -> Vec<String> {
    let mut all = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.extend(comments(&path));
        } else {
            let text = fs::read_to_string(path).unwrap();
            let lines = text.lines().filter_map(|line| line.trim().strip_prefix("//"));
            all.extend(lines.map(|line| line.trim_start_matches(['/', '!']).trim().to_owned()));
        }
    }
    all
}

/// The words of a page on one line, without emphasis and the targets of links.
fn plain_text(page: &str) -> String {
    let mut text = fs::read_to_string(Path::new(CRATE).join("../..").join(page)).unwrap();
    while let Some(start) = text.find("](") {
        text.replace_range(start..=start + text[start..].find(')').unwrap(), "");
    }
    text.replace("**", "").replace('[', "").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn each_excuse_quotes_a_sentence_of_the_manual() {
    let comments = comments(&Path::new(CRATE).join("src")).join(" ");
    let (mut quoted, mut missing) = (0, Vec::new());
    for (at, marker) in comments.match_indices(".md` says:") {
        let page = format!("{}.md", comments[..at].rsplit('`').next().unwrap());
        let (text, mut rest) = (plain_text(&page), &comments[at + marker.len()..]);
        while let Some((quote, after)) = rest.strip_prefix(" \"").and_then(|it| it.split_once('"'))
        {
            if !text.contains(quote) {
                missing.push(format!("{page}: {quote}"));
            }
            (quoted, rest) = (quoted + 1, after);
        }
    }
    assert!(quoted > 0, "no comment quotes the manual");
    assert!(missing.is_empty(), "remove these excuses, or update their quotations: {missing:#?}");
}
