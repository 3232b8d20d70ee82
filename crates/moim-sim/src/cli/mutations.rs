//! Checks that every mutation is caught. The file `mutations.txt` names the run or the test that catches each one.

use std::collections::BTreeMap;
use std::path::Path;

use crate::check::{Property, Violation};
use crate::plan::Settings;
use crate::run::{Report, mutation_name, run};
use moim_protocol::mutations::Mutation;

use super::arguments::{self, Arguments};
use super::commands::{Progress, say, tell_violations};
use super::sweep::each;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mutations.txt");

/// A line of the table.
struct Row {
    /// The index of the line.
    line: usize,
    mutation: Mutation,
    catcher: Catcher,
}

/// The place where a mutation is caught.
enum Catcher {
    /// A file with a fixed scenario, relative to the directory `crates`.
    Test(String),
    /// A run with the mutation, and the name of the property that it violates. An empty name accepts any wrong reply.
    Run(Settings, String),
}

fn parse(table: &str) -> Result<Vec<Row>, String> {
    let lines = table.lines().enumerate();
    let lines = lines.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    let row = |(line, text): (usize, &str)| {
        let columns: Vec<&str> = text.split('|').map(str::trim).collect();
        let mutation = arguments::mutation(columns[0])?;
        let catcher = match columns[1..] {
            [file] => Catcher::Test(file.to_owned()),
            [options, property] => {
                let options = Arguments::parse(options.split_whitespace().map(str::to_owned))?;
                let settings = options.settings(options.seed.unwrap_or(0));
                Catcher::Run(Settings { mutation: Some(mutation), ..settings }, property.to_owned())
            }
            _ => return Err(format!("line {} needs two or three columns", line + 1)),
        };
        Ok(Row { line, mutation, catcher })
    };
    lines.map(row).collect()
}

/// Returns the names of the mutations that have no row, or whose test does not mention them.
fn uncovered(rows: &[Row]) -> Vec<&'static str> {
    let is_covered = |mutation: &Mutation| {
        let mut own = rows.iter().filter(|row| row.mutation == *mutation).peekable();
        own.peek().is_some()
            && own.all(|row| match &row.catcher {
                Catcher::Test(file) => mentions(file, *mutation),
                Catcher::Run(..) => true,
            })
    };
    Mutation::all().filter(|it| !is_covered(it)).map(mutation_name).collect()
}

/// Whether a file contains the name of a mutation's innermost variant.
fn mentions(file: &str, mutation: Mutation) -> bool {
    let name = format!("{mutation:?}");
    let variant = name.trim_end_matches(')').rsplit('(').next().unwrap_or_default();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.split(|it: char| !it.is_alphanumeric()).any(|word| word == variant)
}

/// Runs the table's seeds. With `--record`, it writes the seeds that it had to search for into the table.
pub(crate) fn mutations(arguments: &Arguments) -> bool {
    check(arguments).unwrap_or_else(|why| {
        say!("{TABLE}: {why}");
        false
    })
}

fn check(arguments: &Arguments) -> Result<bool, String> {
    let table = std::fs::read_to_string(TABLE).map_err(|error| error.to_string())?;
    let mut lines: Vec<String> = table.lines().map(str::to_owned).collect();
    let rows = parse(&table)?;
    let uncovered = uncovered(&rows);
    if !uncovered.is_empty() {
        return Err(format!("no run or test catches {}", uncovered.join(", ")));
    }
    let (mut caught, mut missed) = (0, 0);
    for row in rows.iter().filter(|row| arguments.mutation.is_none_or(|it| it == row.mutation)) {
        let Catcher::Run(settings, property) = &row.catcher else { continue };
        let name = mutation_name(row.mutation);
        let Some((seed, violated)) = search(arguments, *settings, property) else {
            missed += 1;
            continue;
        };
        caught += 1;
        let found = Settings { seed, mutation: None, ..*settings };
        lines[row.line] = format!("{name} | {} | {violated}", found.options());
        if seed != settings.seed && !arguments.records {
            say!("{name}: caught at seed {seed} only; run `moim-sim mutations --record`");
        }
    }
    if arguments.records {
        std::fs::write(TABLE, lines.join("\n") + "\n").map_err(|error| error.to_string())?;
    }
    say!("{caught} mutations caught by seeds, {missed} missed");
    Ok(missed == 0)
}

/// Returns the first seed from the recorded one on that violates `property`, provided that it passes without the mutation.
fn search(arguments: &Arguments, recorded: Settings, property: &str) -> Option<(u64, Property)> {
    let name = recorded.mutation.map_or("", mutation_name);
    let seeds = arguments.seeds.unwrap_or(500);
    let mut found = BTreeMap::new();
    let mut note = |report: Report| {
        let violation = report.violations.iter().find(|it| counts(it, property));
        found.extend(violation.map(|it| (report.settings.seed, it.property)));
        found.is_empty()
    };
    if note(run(recorded)) {
        let mut progress = Progress::new(seeds);
        let later = recorded.seed + 1..recorded.seed + seeds;
        each(
            arguments.jobs,
            |seed| Settings { seed, ..recorded },
            later,
            |report| {
                progress.show(report.settings.seed - recorded.seed, name);
                note(report)
            },
        );
        Progress::clear();
    }
    let Some((seed, violated)) = found.pop_first() else {
        say!("{name}: NOT caught in {seeds} seeds");
        return None;
    };
    let unmutated = run(Settings { seed, mutation: None, ..recorded });
    if !unmutated.violations.is_empty() {
        say!("{name}: seed {seed} fails without the mutation too");
        tell_violations(&unmutated);
        return None;
    }
    Some((seed, violated))
}

/// Whether a violation catches a mutation. A panic, or a write that is missing from a disk, shows nothing about the
/// checkers of replies, so it counts only if the table names its property.
fn counts(violation: &Violation, property: &str) -> bool {
    if property.is_empty() {
        return !matches!(violation.property, Property::AcknowledgedIsHeld | Property::NodesRun);
    }
    violation.property.name() == property
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_every_mutation() {
        let rows = parse(&std::fs::read_to_string(TABLE).unwrap()).unwrap();
        assert_eq!(uncovered(&rows), [""; 0]);
    }

    #[test]
    #[ignore = "slow"]
    fn every_recorded_seed_catches_its_mutation() {
        assert_eq!(
            check(&Arguments::parse(["mutations".to_owned()].into_iter()).unwrap()),
            Ok(true)
        );
    }

    #[test]
    fn a_missing_row_and_a_test_without_its_mutation_are_reported() {
        let table = "reuse-epoch | --seed 1 |\ndrop-hints | moim-sim/src/lib.rs";
        let uncovered = uncovered(&parse(table).unwrap());
        assert!(uncovered.contains(&"drop-hints") && uncovered.contains(&"ack-before-sync"));
        assert!(!uncovered.contains(&"reuse-epoch"));
    }
}
