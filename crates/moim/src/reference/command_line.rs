//! The page of the command line, from the definitions that also produce `--help`.

use std::collections::BTreeMap;

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, Args as _, Command, CommandFactory as _};
use moim_tools::options::Connection;

use super::{Page, code_list, prose, sentence};

/// The rows of the flags that the page has described within one command of `moim`, each with its subcommand.
type Described = BTreeMap<[String; 2], String>;

pub(super) fn page() -> Page {
    let mut root = crate::Arguments::command();
    root.build();
    let mut page = Page::new("Command line");
    page.add("## Common flags");
    page.add(
        "Every command takes `--help`, and most take these flags. Without `--password-file`, the password comes from the \
         variable `MOIM_PASSWORD`.",
    );
    let mut connection = Connection::augment_args(Command::new("common"));
    connection.build();
    let common: Vec<_> = arguments(&connection).collect();
    page.table(["Argument", "Description"], common.iter().cloned());
    add_command(&mut page, &root, "moim", &common, &mut Described::new());
    page
}

/// Returns the syntax and the description of each visible argument.
fn arguments(command: &Command) -> impl Iterator<Item = [String; 2]> {
    let visible = command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help");
    visible.map(|it| [syntax(it), description(it)])
}

fn add_command(
    page: &mut Page,
    command: &Command,
    name: &str,
    common: &[[String; 2]],
    described: &mut Described,
) {
    let depth = name.matches(' ').count();
    if depth == 1 {
        described.clear();
    }
    page.add(format!("## {name}"));
    page.add(sentence(&text(command.get_long_about().or_else(|| command.get_about()))));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let usage = usage.join("\n");
    // A command with only optional flags needs no synopsis.
    if usage.trim_end_matches(" [OPTIONS]") != name {
        page.add(format!("```text\n{usage}\n```"));
    }
    let (shared, own): (Vec<_>, Vec<_>) = arguments(command).partition(|row| common.contains(row));
    add_arguments(page, name, own, described);
    if shared.len() == common.len() {
        page.add("[Common flags](#common-flags): all.");
    } else if !shared.is_empty() {
        let flags: Vec<_> = shared.into_iter().map(|[flag, _]| flag).collect();
        page.add(format!("[Common flags](#common-flags): {}.", flags.join(", ")));
    }
    let below = || {
        let all = command.get_subcommands();
        all.filter(|below| !below.is_hide_set() && below.get_name() != "help")
    };
    let link_to = |below: &Command| link(&format!("{name} {}", below.get_name()));
    if depth == 0 {
        let rows = below().map(|below| [link_to(below), sentence(&text(below.get_about()))]);
        page.table(["Command", "Description"], rows);
    } else if below().next().is_some() {
        page.add(format!("Subcommands: {}.", below().map(link_to).collect::<Vec<_>>().join(", ")));
    }
    if let Some(notes) = command.get_after_long_help().or_else(|| command.get_after_help()) {
        page.add(format!("```text\n{}\n```", notes.to_string().trim_end()));
    }
    for below in below() {
        add_command(page, below, &format!("{name} {}", below.get_name()), common, described);
    }
}

/// Describes a command's arguments. A flag that a related command has described gets a link instead.
fn add_arguments(page: &mut Page, name: &str, rows: Vec<[String; 2]>, described: &mut Described) {
    let mut own = Vec::new();
    let mut repeated = BTreeMap::<String, Vec<String>>::new();
    for row in rows {
        if let Some(first) = described.get(&row) {
            let [flag, _] = row;
            repeated.entry(first.clone()).or_default().push(flag);
        } else {
            if row[0].starts_with("`-") {
                described.insert(row.clone(), name.to_owned());
            }
            own.push(row);
        }
    }
    page.table(["Argument", "Description"], own.into_iter());
    for (first, flags) in repeated {
        page.add(format!("As in {}: {}.", link(&first), flags.join(", ")));
    }
}

fn link(command: &str) -> String {
    format!("[`{command}`](#{})", command.replace(' ', "-"))
}

fn text(styled: Option<&StyledStr>) -> String {
    styled.map_or_default(StyledStr::to_string)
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
