//! Quick checks of the guide's pages, which start no process.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use moim_e2e::checkout;

use crate::guide::SCENARIOS;
use crate::guide::page::{LANGUAGES, Page, directory};
use crate::guide::varying::normalize;

const INDEX: &str = "README";

fn concepts() -> impl Iterator<Item = String> {
    SCENARIOS.iter().map(|name| name.replace('_', "-"))
}

fn pages() -> impl Iterator<Item = String> {
    concepts().chain([INDEX.to_owned()])
}

#[test]
fn every_page_has_a_diagram_a_scenario_and_a_place_in_the_index() -> Result<()> {
    let diagrams = concepts().map(|name| format!("{name}.svg"));
    let files: BTreeSet<_> = pages().map(|name| format!("{name}.md")).chain(diagrams).collect();
    for language in LANGUAGES {
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(directory(language))? {
            found.insert(entry?.file_name().to_string_lossy().into_owned());
        }
        assert_eq!(found, files, "the files in docs/guide/{language}");
        let index = Page::open(language, INDEX)?;
        ensure!(index.steps.is_empty(), "no scenario runs the commands of the index");
        for name in concepts() {
            let page = Page::open(language, &name)?;
            let links_to = |page: &Page, start: &str| {
                let is_linked = page.links().iter().any(|(_, target)| target.starts_with(start));
                ensure!(is_linked, "{} has no link to {start}", page.path.display());
                Ok(())
            };
            links_to(&index, &format!("{name}.md"))?;
            links_to(&page, &format!("{name}.svg"))?;
            links_to(&page, "../../../crates/")?;
            links_to(&page, "http://127.0.0.1:800")?;
            let shows_output =
                page.steps.iter().any(|it| it.output.iter().any(|it| !it.is_empty()));
            ensure!(shows_output, "{} shows no output", page.path.display());
        }
    }
    Ok(())
}

#[test]
fn both_languages_have_the_same_commands_output_sections_and_links() -> Result<()> {
    let headings = |page: &Page| page.prose.iter().filter(|line| line.starts_with('#')).count();
    let targets = |page: &Page| -> BTreeSet<String> {
        let neutral = |target: &str| {
            let target = target.replace("README.ko.md#시작하기", "README.md#try-it");
            target.replace("../ko/", "../en/").replace("=ko", "=en")
        };
        page.links().into_iter().map(|(_, target)| neutral(target)).collect()
    };
    for name in pages() {
        let (english, korean) = (Page::open("en", &name)?, Page::open("ko", &name)?);
        assert_eq!(english.steps, korean.steps, "the commands and output of {name}.md");
        assert_eq!(headings(&english), headings(&korean), "the sections of {name}.md");
        assert_eq!(targets(&english), targets(&korean), "the links of {name}.md");
    }
    Ok(())
}

#[test]
fn links_to_the_code_and_the_manual_resolve() -> Result<()> {
    for language in LANGUAGES {
        for name in pages() {
            let page = Page::open(language, &name)?;
            for (text, target) in page.links() {
                check_link(language, text, target)
                    .with_context(|| format!("the link to {target} in {language}/{name}.md"))?;
            }
        }
    }
    Ok(())
}

/// Checks that the target exists with its heading. If the link's text is a function or type, the
/// target must define it.
fn check_link(language: &str, text: &str, target: &str) -> Result<()> {
    if target.starts_with("http://127.0.0.1:") {
        return Ok(());
    }
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let content = fs::read_to_string(directory(language).join(file))?;
    let mut headings = content.lines().filter(|line| line.starts_with('#'));
    ensure!(anchor.is_empty() || headings.any(|it| anchor_of(it) == anchor), "no such heading");
    let code = text.strip_prefix('`').and_then(|text| text.strip_suffix('`'));
    if let Some(item) = code.filter(|_| file.contains("/crates/")) {
        let item = item.rsplit("::").next().unwrap_or(item);
        let words: Vec<_> = content.split(|it: char| !it.is_alphanumeric() && it != '_').collect();
        let defines = |it: &[&str]| ["fn", "struct", "enum"].contains(&it[0]) && it[1] == item;
        ensure!(words.windows(2).any(defines), "the file does not define {item}");
    }
    Ok(())
}

/// The section on the dashboard cites its panels in bold.
#[test]
fn the_dashboard_has_the_names_that_the_pages_cite() -> Result<()> {
    let directory = checkout().join("crates/moim-http/src/assets/dashboard/text");
    for (language, heading) in [("en", "## In the dashboard"), ("ko", "## 대시보드에서 보기")]
    {
        let texts = fs::read_to_string(directory.join(format!("{language}.js")))?;
        for name in concepts() {
            let prose = Page::open(language, &name)?.prose.join("\n");
            let (_, rest) = prose.split_once(heading).context("no section on the dashboard")?;
            let section = rest.split("\n## ").next().unwrap_or(rest);
            for cited in section.split("**").skip(1).step_by(2) {
                let exists = texts.contains(&format!("\"{cited}\""));
                ensure!(exists, "{language}/{name}.md cites {cited:?}, which {language}.js lacks");
            }
        }
    }
    Ok(())
}

/// The anchor that GitHub gives a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|&letter| letter.is_alphanumeric() || "-_".contains(letter)).collect()
}

#[test]
fn a_block_declares_only_the_varying_values_that_it_shows() -> Result<()> {
    for name in concepts() {
        let steps = Page::open("en", &name)?.steps;
        for block in steps.chunk_by(|one, next| one.varying == next.varying) {
            let outputs: Vec<_> = block.iter().filter_map(|step| step.output.as_deref()).collect();
            let output = outputs.join("\n");
            for kind in &block[0].varying {
                let masked = normalize(&output, std::slice::from_ref(kind));
                ensure!(masked != normalize(&output, &[]), "{name}.md: no {kind:?} in\n{output}");
            }
        }
    }
    Ok(())
}
