//! Checks the links between Markdown pages, and the pages of the manual that other files name.

use std::collections::BTreeSet;
use std::path::Path;

use super::Findings;
use super::documents::{headings, prose};
use super::tree::Tree;

const SUMMARY: &str = "docs/SUMMARY.md";

/// Checks that each link leads to a file or directory, and to a heading if it has an anchor.
pub(super) fn links_have_targets(tree: &Tree) -> Findings {
    let mut targets = BTreeSet::new();
    for (path, _) in tree.all() {
        targets.insert(path.to_owned());
        targets.extend(path.match_indices('/').map(|(end, _)| path[..end].to_owned()));
    }
    for (path, text) in tree.below("", ".md") {
        for heading in headings(text) {
            let first = format!("{path}#{}", anchor(heading.text));
            let mut target = first.clone();
            let mut repeats = 0;
            while !targets.insert(target) {
                repeats += 1;
                target = format!("{first}-{repeats}");
            }
        }
    }
    let mut findings = Findings::new();
    // The tests in this file have broken links on purpose.
    for (path, text) in tree.all().filter(|(path, _)| !path.ends_with("tidy/links.rs")) {
        let is_page = Path::new(path).extension().is_some_and(|extension| extension == "md");
        let found = if is_page { links(path, text) } else { mentions(text) };
        let broken = found.into_iter().filter(|link| !targets.contains(link));
        findings.extend(broken.map(|link| format!("{path} links to {link}, which does not exist")));
    }
    findings
}

/// Checks that the site's table of contents is complete.
pub(super) fn the_site_has_every_page(tree: &Tree) -> Findings {
    let listed = links(SUMMARY, tree.file(SUMMARY).unwrap_or_default());
    tree.below("docs/", ".md")
        .filter(|(path, _)| *path != SUMMARY)
        .filter(|(path, _)| !listed.iter().any(|link| link == path))
        .map(|(path, _)| format!("{SUMMARY} does not list {path}, so the site would lack it"))
        .collect()
}

/// Returns the anchor that GitHub and mdBook give a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|it| it.is_alphanumeric() || "-_".contains(it));
    anchor
}

/// Returns the targets of a page's relative links, as paths from the root.
fn links(path: &str, page: &str) -> Vec<String> {
    let text = prose(page).collect::<Vec<_>>().join("\n");
    let outside_code = text.split("\n\n").flat_map(|block| block.split('`').step_by(2));
    outside_code
        .flat_map(|part| part.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|link| !link.contains(':'))
        .map(|link| resolve(path, link))
        .collect()
}

fn resolve(path: &str, link: &str) -> String {
    if link.starts_with('#') {
        return format!("{path}{link}");
    }
    let mut parts: Vec<_> = path.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Returns the paths of pages in a file that is not Markdown. A path with a placeholder does not count.
fn mentions(text: &str) -> Vec<String> {
    let is_in_path = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '/' | '-' | '_' | '.' | '#');
    text.match_indices("docs/")
        .filter(|(start, _)| !text[..*start].ends_with(is_in_path))
        .filter_map(|(start, _)| text[start..].split(|it| !is_in_path(it)).next())
        .filter(|path| path.contains(".md"))
        .map(|path| path.trim_end_matches(['.', '#']).to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(path: &str, text: &str) -> usize {
        let page = "# A\n## `GET /v1`\n## 시작 하기\n## A\n```\n# code\n```\n";
        links_have_targets(&Tree::of(&[("docs/a.md", page), (path, text)])).len()
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let count = |link| broken("docs/b/c.md", &format!("# C\n[`x`]({link})"));
        for link in
            ["../a.md#get-v1", "../a.md#시작-하기", "../a.md#a-1", "#c", "../b/", "https://x"]
        {
            assert_eq!(count(link), 0, "{link}");
        }
        for link in ["a.md", "../a.md#code", "../a.md#a-2", "#a", "../../../docs/a.md"] {
            assert_eq!(count(link), 1, "{link}");
        }
        assert_eq!(broken("b.md", "`f[0](x)`\n```\ng[0](y)\n```\n"), 0);
    }

    #[test]
    fn other_files_name_only_existing_pages() {
        assert_eq!(broken("a.rs", "See docs/a.md#a. docs/{name}.md https://x/docs/b.md"), 0);
        assert_eq!(broken("a.yaml", "(docs/b.md), docs/a.md#b."), 2);
    }

    #[test]
    fn the_contents_must_list_each_page() {
        let tree = Tree::of(&[(SUMMARY, "[A](a.md)"), ("docs/a.md", ""), ("docs/b.md", "")]);
        let findings = the_site_has_every_page(&tree);
        assert!(findings.len() == 1 && findings[0].contains("docs/b.md"), "{findings:?}");
    }
}
