//! The page of the command line, from the definitions that also produce `--help`.

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Command, CommandFactory as _};

use super::{Page, code_list, prose, sentence};

pub(super) fn page() -> Page {
    let mut root = crate::Arguments::command();
    root.build();
    let mut page = Page::new("Command line");
    page.add(
        "Every command also takes `--help`. Commands that connect to a node read the password from \
         `--password-file`, or else from the variable `MOIM_PASSWORD`.",
    );
    add_command(&mut page, &root, "moim");
    page
}

fn add_command(page: &mut Page, command: &Command, name: &str) {
    page.add(format!("## {name}"));
    page.add(sentence(&text(command.get_long_about().or_else(|| command.get_about()))));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    page.add(format!("```text\n{}\n```", usage.join("\n")));
    let arguments = command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help");
    page.table(["Argument", "Description"], arguments.map(|it| [syntax(it), description(it)]));
    let below = || {
        let all = command.get_subcommands();
        all.filter(|below| !below.is_hide_set() && below.get_name() != "help")
    };
    let links = below().map(|below| {
        let name = format!("{name} {}", below.get_name());
        [format!("[`{name}`](#{})", name.replace(' ', "-")), sentence(&text(below.get_about()))]
    });
    page.table(["Command", "Description"], links);
    if let Some(notes) = command.get_after_long_help().or_else(|| command.get_after_help()) {
        page.add(format!("```text\n{}\n```", notes.to_string().trim_end()));
    }
    for below in below() {
        add_command(page, below, &format!("{name} {}", below.get_name()));
    }
}

fn text(styled: Option<&StyledStr>) -> String {
    styled.map(StyledStr::to_string).unwrap_or_default()
}

fn syntax(argument: &Arg) -> String {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    code_list(short.map(|short| format!("-{short}")).into_iter().chain([argument.to_string()]))
}

fn description(argument: &Arg) -> String {
    let help = text(argument.get_long_help().or_else(|| argument.get_help()));
    let mut sentences = vec![sentence(&help.replace("\n\n", " "))];
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values.iter().filter(|it| !it.is_hide_set()).map(value).collect();
        if !values.is_empty() {
            sentences.push(format!("Values: {}.", values.join(", ")));
        }
        let defaults = argument.get_default_values();
        if !defaults.is_empty() {
            sentences
                .push(format!("Default: {}.", code_list(defaults.iter().map(|it| it.display()))));
        }
    }
    sentences.extend(argument.get_env().map(|name| format!("Variable: `{}`.", name.display())));
    sentences.join(" ")
}

fn value(value: &PossibleValue) -> String {
    let help = value.get_help().map(|help| format!(" ({})", prose(&help.to_string())));
    format!("`{}`{}", value.get_name(), help.unwrap_or_default())
}
