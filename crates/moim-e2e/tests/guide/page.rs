//! Reads the commands, output and links of a page of the guide.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use moim_e2e::checkout;

use crate::guide::varying::Varying;

pub(crate) const LANGUAGES: [&str; 2] = ["en", "ko"];

/// The directory of the pages in one language.
pub(crate) fn directory(language: &str) -> PathBuf {
    checkout().join("docs/guide").join(language)
}

/// One command of a page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) command: String,
    /// The output, if the page shows it.
    pub(crate) output: Option<String>,
    /// The values in the output that differ from run to run.
    pub(crate) varying: Vec<Varying>,
}

pub(crate) struct Page {
    pub(crate) path: PathBuf,
    pub(crate) steps: Vec<Step>,
    /// The lines outside code blocks.
    pub(crate) prose: Vec<String>,
    lines: Vec<String>,
    /// For each step, the lines that hold its output.
    output_lines: Vec<Range<usize>>,
}

impl Page {
    pub(crate) fn open(language: &str, name: &str) -> Result<Self> {
        let path = directory(language).join(format!("{name}.md"));
        let parse = || Self::parse(path.clone(), &fs::read_to_string(&path)?);
        parse().with_context(|| format!("read {}", path.display()))
    }

    fn parse(path: PathBuf, text: &str) -> Result<Self> {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let mut page =
            Self { path, steps: Vec::new(), prose: Vec::new(), lines, output_lines: Vec::new() };
        let mut at = 0;
        while let Some(line) = page.lines.get(at).cloned() {
            at += 1;
            let Some(kind) = line.trim_start().strip_prefix("```") else {
                page.prose.push(line);
                continue;
            };
            let length = page.lines[at..].iter().position(|line| line == "```");
            let block = at..at + length.context("a code block has no end")?;
            let varying = Varying::parse_comment(page.prose.last().map_or("", String::as_str))?;
            at = block.end + 1;
            match kind {
                "sh" => page.add_steps(block, "", &[])?,
                "console" => page.add_steps(block, "$ ", &varying)?,
                _ => bail!("a code block must be `sh` or `console`, so that it is tested: {line}"),
            }
        }
        Ok(page)
    }

    /// Adds the commands of a block. A block without a prompt shows no output.
    fn add_steps(&mut self, block: Range<usize>, prompt: &str, varying: &[Varying]) -> Result<()> {
        let mut at = block.start;
        while at < block.end {
            let first = self.lines[at].strip_prefix(prompt);
            let mut command = first.context("a block must begin with a command")?.to_owned();
            at += 1;
            while command.ends_with('\\') {
                ensure!(at < block.end, "the command is incomplete: {command}");
                command.extend(["\n", &self.lines[at]]);
                at += 1;
            }
            let rest = self.lines[at..block.end].iter();
            let output_lines = at..at + rest.take_while(|line| !line.starts_with(prompt)).count();
            let output = (!prompt.is_empty()).then(|| self.lines[output_lines.clone()].join("\n"));
            at = output_lines.end;
            self.steps.push(Step { command, output, varying: varying.to_vec() });
            self.output_lines.push(output_lines);
        }
        Ok(())
    }

    /// The text and the target of each link and image.
    pub(crate) fn links(&self) -> Vec<(&str, &str)> {
        let mut links = Vec::new();
        for line in &self.prose {
            for (at, separator) in line.match_indices("](") {
                let text = line[..at].rsplit('[').next().unwrap_or_default();
                let target = line[at + separator.len()..].split(')').next().unwrap_or_default();
                links.push((text, target));
            }
        }
        links
    }

    /// Replaces the output that the page shows. `outputs` has one entry for each step.
    pub(crate) fn record(mut self, outputs: &[String]) -> Result<()> {
        ensure!(outputs.len() == self.steps.len(), "{} has other commands", self.path.display());
        for ((step, lines), output) in self.steps.iter().zip(self.output_lines).zip(outputs).rev() {
            if step.output.is_some() {
                self.lines.splice(lines, output.lines().map(str::to_owned));
            }
        }
        Ok(fs::write(&self.path, self.lines.join("\n") + "\n")?)
    }
}

#[test]
fn commands_are_paired_with_their_output() -> Result<()> {
    let text =
        "```sh\na\nb \\\n c\n```\n<!-- varies: ages -->\n```console\n$ d\n$ e\nx\n\ny\n```\n";
    let steps = Page::parse(PathBuf::new(), text)?.steps;
    let pairs: Vec<_> = steps.iter().map(|it| (&it.command[..], it.output.as_deref())).collect();
    assert_eq!(pairs, [("a", None), ("b \\\n c", None), ("d", Some("")), ("e", Some("x\n\ny"))]);
    assert_eq!(steps[3].varying, [Varying::Ages]);
    assert!(Page::parse(PathBuf::new(), "```\nmoim status\n```\n").is_err());
    Ok(())
}
