//! The grouped list of commands, shell completions, man pages, and advice for commands that other programs have.

use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use moim_tools::ending::{Ending, Trouble};
use moim_tools::{Ended, print};

/// The commands in the order of `moim --help`.
const GROUPS: [(&str, &str); 4] = [
    ("Try", "dev"),
    ("Data", "get put del keys namespace backup import export"),
    (
        "Operate",
        "server status doctor ready nodes node ring user upgrade repair scrub cluster advise autoscale kubernetes",
    ),
    ("Tools", "certificate secret bench plan version completions man-pages"),
];

/// Returns the command line with a help text that lists the commands in groups. clap itself has only one list.
pub(crate) fn command() -> clap::Command {
    let root = crate::Arguments::command();
    let mut lines = Vec::new();
    for (title, names) in GROUPS {
        lines.push(format!("  ── {title} ──"));
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map_or_default(ToString::to_string);
            let sentence = about.split(". ").next().unwrap_or_default();
            lines.push(format!("  {:<11}  {sentence}", command.get_name()));
        }
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:\n{}\n\nOptions:\n{{options}}{{after-help}}",
        lines.join("\n")
    ))
}

/// Returns advice if a user is likely to try `word` as a command. The parser suggests only similar spellings.
pub(crate) fn advice(word: &str) -> Option<Trouble> {
    let instead = match word {
        "set" => "use `moim put KEY VALUE`",
        "delete" | "rm" => "use `moim del KEY`",
        "list" | "ls" | "scan" => "use `moim keys`",
        "start" | "run" | "up" => {
            "use `moim server` for one server, or `moim dev` for a cluster on this machine"
        }
        "stop" | "down" => "send a server SIGTERM, or use `moim dev stop`",
        "restore" => "use `moim backup restore`",
        "logs" => "a server logs to standard error; for a development cluster, use `moim dev logs`",
        "info" => "use `moim status`",
        "ping" => "use `moim ready`",
        _ => return None,
    };
    Some(Trouble::usage(format!("there is no command '{word}': {instead}")))
}

/// `moim completions`.
#[derive(Debug, clap::Args)]
pub(crate) struct Completions {
    /// The shell that will read the script.
    shell: clap_complete::Shell,
}

impl Completions {
    pub(crate) fn run(self) -> Ended {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut crate::Arguments::command(), "moim", &mut script);
        print::raw(&script)?;
        Ok(Ending::Done)
    }
}

/// `moim man-pages`.
#[derive(Debug, clap::Args)]
pub(crate) struct ManPages {
    /// The directory for the pages. It is created if necessary.
    directory: PathBuf,
}

impl ManPages {
    pub(crate) fn run(self) -> Ended {
        let mut command = crate::Arguments::command().disable_help_subcommand(true);
        command.build();
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| write_pages(&command, &self.directory))
            .map_err(|error| Trouble::failed(format!("{}: {error}", self.directory.display())))?;
        Ok(Ending::Done)
    }
}

/// Writes the pages of a command and its subcommands. Each footer has the program's name and version.
fn write_pages(command: &clap::Command, directory: &Path) -> std::io::Result<()> {
    let source = concat!("moim ", env!("CARGO_PKG_VERSION"));
    clap_mangen::Man::new(command.clone()).source(source).generate_to(directory)?;
    let mut shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.try_for_each(|subcommand| write_pages(subcommand, directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_command_once() {
        let help = command().render_help().to_string();
        for name in command().get_subcommands().map(clap::Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name}");
        }
    }
}
