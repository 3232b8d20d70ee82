//! The `moim-sim` command, which runs simulations and prints their results.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool talks on its standard streams"
)]

mod arguments;
mod commands;
mod large;
mod mutations;
mod sweep;

use std::process::ExitCode;
use std::time::Duration;

use arguments::{Arguments, Command, HELP};

/// How long the allocator keeps freed memory. The next seed needs it again.
const FREED_KEPT: Duration = Duration::from_secs(10);

/// Runs the command that the program's arguments name.
pub fn main() -> ExitCode {
    moim_alloc::keep_freed_for(FREED_KEPT);
    if std::env::args().nth(1).is_some_and(|word| word == "large") {
        return large::main(std::env::args().skip(2));
    }
    let arguments = match Arguments::parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(why) => {
            eprintln!("moim-sim: {why}\n\n{HELP}");
            return ExitCode::from(2);
        }
    };
    let passed = match arguments.command {
        Command::Help => {
            println!("{HELP}");
            true
        }
        Command::One => commands::one(&arguments),
        Command::Sweep => sweep::sweep(&arguments),
        Command::Twice => commands::twice(&arguments),
        Command::Mutations => mutations::mutations(&arguments),
        Command::Digests => commands::digests(&arguments),
        Command::Freshness => commands::freshness(&arguments),
        Command::Levels => commands::levels(&arguments),
        Command::Sessions => commands::sessions(&arguments),
        Command::Gossip => commands::gossip(&arguments),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
