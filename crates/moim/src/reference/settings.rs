//! The page of settings, from the server's table of keys and the autoscaler's policy.

use moim_runtime::config::SettingReference;
use toml::Value;

use super::{Page, sentence, written};

const INTRODUCTION: &str = "\
A server reads `moim.toml`, or the file that `--config` names. Environment variables override the \
file, and the flags of `moim server` override both; `--set node.zone=a` sets any key. In a variable \
or flag, a list is separated by commas. `moim server --print-config` prints the values in effect. \
If nothing else sets the password, the server takes it from `MOIM_PASSWORD_FILE` or \
`MOIM_PASSWORD`. The variable `MOIM_LOG` sets the log level, for example to `debug`.

A setting with `_ms` in its name also takes a duration, such as `30m`, `1.5 s` or `1d 4h`. It is \
rounded up to whole milliseconds. A setting with `bytes` in \
its name also takes a size, such as `500MB` or `1.5 GiB`. `KB` to `TB` are powers of ten, and `KiB` \
to `TiB` and `K` to `T` are powers of two.

A range applies while all other settings have their defaults. Some settings limit each other, as \
their descriptions say.";

const HEAD: [&str; 4] = ["Setting", "Default", "Values", "Description"];

/// The end of the description of a setting for tests.
const TEST_ONLY: &str = " Do not use it in production.";

const TABLES: [(&str, &str, &str); 3] = [
    (
        "cluster",
        "cluster",
        "These settings must be the same on every node, unless their description says otherwise.",
    ),
    ("node", "node", "These settings may differ between servers."),
    (
        "namespace",
        "cluster.namespaces.NAME",
        "Each table defines one namespace. The flag `--namespace NAME:key=value,key=value` does the \
         same, and so does the variable `MOIM_CLUSTER_NAMESPACES`, with spaces between namespaces.",
    ),
];

pub(super) fn page() -> Page {
    let all = SettingReference::all();
    assert!(all.iter().all(|setting| TABLES.iter().any(|(table, ..)| *table == setting.table)));
    let mut page = Page::new("Settings");
    page.add(INTRODUCTION);
    let (for_tests, for_users): (Vec<_>, Vec<_>) =
        all.iter().partition(|it| it.description.ends_with(TEST_ONLY));
    assert!(for_tests.iter().all(|setting| setting.table == "node"));
    for (table, heading, introduction) in TABLES {
        page.add(format!("## `[{heading}]`"));
        page.add(introduction);
        let rows =
            for_users.iter().filter(|setting| setting.table == table).map(|it| row(it, &all));
        page.table(HEAD, rows);
    }
    page.add(written("settings_notes.txt"));
    page.add("## Settings for tests");
    page.add("These settings belong to `[node]`. Do not use them in production.");
    page.table(HEAD, for_tests.iter().map(|it| row(it, &all)));
    page.add("## Policy of `moim autoscale`");
    page.add(
        "The autoscaler has a file of its own, which `--policy` names. These are its defaults.",
    );
    page.add(format!("```toml\n{}```", moim_tools::autoscale::default_policy()));
    page
}

fn row(setting: &SettingReference, all: &[SettingReference]) -> [String; 4] {
    let name = setting.name;
    let is_inherited = setting.variable.is_none()
        && all.iter().any(|other| other.table == "cluster" && other.name == name);
    let default =
        if is_inherited { format!("`cluster.{name}`") } else { format!("`{}`", setting.default) };
    let values = match setting.default {
        Value::Integer(_) => range(|number| setting.accepts(number)),
        Value::Boolean(_) => "`true`, `false`".to_owned(),
        Value::Array(_) => "list of strings".to_owned(),
        _ => setting.default.type_str().to_owned(),
    };
    let variable = setting.variable.iter().map(|variable| format!(" Variable: `{variable}`."));
    let description = [sentence(setting.description.trim_end_matches(TEST_ONLY))]
        .into_iter()
        .chain(variable)
        .collect();
    [format!("`{name}`"), default, values, description]
}

/// Describes the numbers that a setting accepts. It finds them by asking the server's own checks,
/// so the page cannot disagree with those.
fn range(accepts: impl Fn(i64) -> bool) -> String {
    let powers: Vec<i64> = (0..63).map(|bit| 1 << bit).filter(|power| accepts(*power)).collect();
    let (Some(&first), Some(&last)) = (powers.first(), powers.last()) else {
        panic!("the setting accepts no power of two, so its range cannot be found");
    };
    if first < last && last > 2 && !accepts(last - 1) {
        return format!("a power of two from {first} to {last}");
    }
    // Bisects between an accepted and a rejected number, and returns the last accepted one.
    let edge = |mut inside: i64, mut outside: i64| {
        while inside.abs_diff(outside) > 1 {
            let middle = inside.midpoint(outside);
            *(if accepts(middle) { &mut inside } else { &mut outside }) = middle;
        }
        inside
    };
    let low = match (edge(first, 0), accepts(0)) {
        (1, true) => "0".to_owned(),
        (low, true) => format!("0, or {low}"),
        (low, false) => low.to_string(),
    };
    if accepts(i64::MAX) {
        return format!("{low} or more");
    }
    format!("{low} to {}", edge(last, i64::MAX))
}

#[test]
fn ranges_are_found_exactly() {
    assert_eq!(range(|number| (1..=1_000).contains(&number)), "1 to 1000");
    assert_eq!(range(|number| number <= 100), "0 to 100");
    assert_eq!(range(|number| number >= 2_000), "2000 or more");
    assert_eq!(range(|number| number == 0 || (70..=500).contains(&number)), "0, or 70 to 500");
    assert_eq!(range(|number| [8, 16, 32].contains(&number)), "a power of two from 8 to 32");
}
