//! Runs the commands of a runbook exactly as the page shows them.
//!
//! ```no_run
//! # use moim_e2e::{Cluster, Runbook};
//! # let (cluster, id) = (Cluster::new(4)?, "1a2b3c4d");
//! let mut runbook = Runbook::open("replace-a-server")?;
//! runbook.substitute("NODE_ID", &id);
//! runbook.run_next(&cluster)?;       // The first `sh` block. It must exit with 0.
//! runbook.launch_next(&cluster, 4)?; // The second block starts a server, which becomes server 4.
//! runbook.run_rest(&cluster)?;
//! # anyhow::Ok(())
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::{fmt, fs};

use anyhow::{Context as _, Result, ensure};

use crate::process::Finished;
use crate::{Cluster, checkout_root, input, step};

/// The `sh` blocks of a page that have not been run yet.
///
/// Each block runs in a new `sh -e` in the scenario's directory. `moim` is the binary under test,
/// and it talks to the running server with the lowest number unless the command names another.
pub struct Runbook {
    name: String,
    blocks: VecDeque<String>,
    placeholders: BTreeMap<String, String>,
    server: Option<u16>,
}

impl Runbook {
    /// Reads `docs/runbooks/NAME.md`.
    pub fn open(name: &str) -> Result<Self> {
        let path = input(checkout_root().join(format!("docs/runbooks/{name}.md")));
        let page = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let blocks = VecDeque::from(code_blocks(&page, "sh"));
        ensure!(!blocks.is_empty(), "the runbook {name} has no `sh` block");
        Ok(Self { name: name.to_owned(), blocks, placeholders: BTreeMap::new(), server: None })
    }

    /// Replaces a placeholder, such as `NODE_ID` or `10.0.0.1:8379`, in all later blocks.
    pub fn substitute(&mut self, placeholder: &str, value: impl fmt::Display) {
        assert!(!placeholder.is_empty(), "a placeholder has a name");
        self.placeholders.insert(placeholder.to_owned(), value.to_string());
    }

    /// Makes `moim` talk to this server in all later blocks.
    pub fn use_server(&mut self, server: u16) {
        self.server = Some(server);
    }

    /// Runs the next block. Fails unless it exits with 0.
    pub fn run_next(&mut self, cluster: &Cluster) -> Result<Finished> {
        self.try_next(cluster)?.successful()
    }

    /// Runs the next block, and returns any exit code.
    pub fn try_next(&mut self, cluster: &Cluster) -> Result<Finished> {
        let block = self.take_next()?;
        cluster.shell(self.server.unwrap_or_else(|| cluster.first_running()), &block)
    }

    /// Starts the next block as a server's process, and does not wait for it.
    ///
    /// The block must be one `moim server` command. See [`Cluster::launch_shell`] for its defaults.
    pub fn launch_next(&mut self, cluster: &Cluster, server: u16) -> Result<()> {
        let block = self.take_next()?;
        step!("$ {}", block.trim_end());
        let is_code = |line: &&str| !line.trim().is_empty() && !line.trim().starts_with('#');
        let joined = block.replace("\\\n", " ");
        let commands: Vec<&str> = joined.lines().filter(is_code).collect();
        ensure!(commands.len() == 1, "a block that starts a server must be one command: {block}");
        cluster.launch_shell(server, commands[0])
    }

    /// Returns the next block with its placeholders replaced, for a scenario to run by itself:
    /// in a polling loop with [`Cluster::shell`], or once for each of several servers.
    pub fn take_next(&mut self) -> Result<String> {
        let block = self.blocks.pop_front();
        let block =
            block.with_context(|| format!("the runbook {} has no more blocks", self.name))?;
        Ok(replace(&block, &self.placeholders))
    }

    /// Runs all remaining blocks. Fails unless each exits with 0.
    pub fn run_rest(mut self, cluster: &Cluster) -> Result<()> {
        while !self.blocks.is_empty() {
            self.run_next(cluster)?;
        }
        Ok(())
    }

    /// Fails if a block has not been run.
    pub fn finish(self) -> Result<()> {
        ensure!(self.blocks.is_empty(), "blocks of {} were not run: {:?}", self.name, self.blocks);
        Ok(())
    }
}

/// The fenced code blocks of one language in a Markdown page, without their indentation.
pub fn code_blocks(page: &str, language: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(info) = line.trim_start().strip_prefix("```") else { continue };
        let indent = &line[..line.len() - line.trim_start().len()];
        let mut block = String::new();
        for line in lines.by_ref().take_while(|line| line.trim() != "```") {
            block.extend([line.strip_prefix(indent).unwrap_or(line), "\n"]);
        }
        if info.trim() == language {
            blocks.push(block);
        }
    }
    blocks
}

/// Replaces placeholders in one pass. The longest match wins, and it must be a whole word.
fn replace(text: &str, placeholders: &BTreeMap<String, String>) -> String {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let (mut replaced, mut rest) = (String::new(), text);
    while let Some(first) = rest.chars().next() {
        let is_inside_word = is_word(first) && text[..text.len() - rest.len()].ends_with(is_word);
        // Of two names that match here, one is a prefix of the other and sorts first.
        let found = placeholders.iter().rev().find_map(|(name, value)| {
            let after = rest.strip_prefix(name.as_str())?;
            let is_cut_short = name.ends_with(is_word) && after.starts_with(is_word);
            (!is_inside_word && !is_cut_short).then_some((value.as_str(), after))
        });
        let (output, after) = found.unwrap_or_else(|| rest.split_at(first.len_utf8()));
        replaced.push_str(output);
        rest = after;
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_one_language_are_found_in_order() {
        let page =
            "```sh\none\n```\n```\n```sh\n```\n1. Step\n\n   ```sh\n   a \\\n     b\n   ```\n";
        assert_eq!(code_blocks(page, "sh"), ["one\n", "a \\\n  b\n"]);
    }

    #[test]
    fn only_whole_placeholders_are_replaced_and_only_once() {
        let pairs = [("ID", "ADDR"), ("ADDR", "a"), ("ADDR:1", "b"), ("<dir>", "d")];
        let placeholders = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let replaced = replace("ID ADDR,ADDR:1 MOIM_ADDR IDS x<dir>y", &placeholders);
        assert_eq!(replaced, "ADDR a,b MOIM_ADDR IDS xdy");
    }
}
