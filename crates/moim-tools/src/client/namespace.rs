//! `moim namespace`: lists, creates, changes and deletes namespaces.

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document::{self, ChangedNamespace, Namespaces, RingPlan};
use moim_api::duration::print_ms;
use moim_api::words;
use serde_json::Value;

use super::members::{amount, warn};
use super::node::{Call, Node};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// `moim namespace`.
#[derive(Debug, Args)]
pub struct Namespace {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show all namespaces with their policies.
    List {
        /// Show each namespace's keys, size, requests, hits, evictions and rejections instead.
        #[arg(long)]
        usage: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Create a namespace while the cluster serves.
    Create(Change),
    /// Change a namespace while the cluster serves. A new `n` moves data in the background; `moim
    /// status` shows the progress.
    Set(Change),
    /// Delete a namespace and all its keys.
    Delete(Deletion),
}

#[derive(Debug, Args)]
struct Change {
    /// The namespace.
    name: String,
    /// Settings by the names of moim.toml, as `n=3`, `w=ALL`, `ttl_ms=30m`, `slots=one`,
    /// `mode=consistent` or `n=seoul:3,oregon:2`.
    #[arg(value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, Value)>,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct Deletion {
    /// The namespace.
    name: String,
    /// Confirm that all its keys are deleted for good. Without this flag, nothing is deleted.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct Checks {
    /// Check the change and print its effects, without making it.
    #[arg(long)]
    dry_run: bool,
    /// Go ahead even if the change evicts stored keys, rejects writes at once, or cannot finish.
    #[arg(long)]
    force: bool,
}

impl Checks {
    /// Returns the path of a request that changes a namespace.
    fn path(&self, name: &str) -> String {
        let flags =
            [("dry_run", self.dry_run.then_some("true")), ("force", self.force.then_some("true"))];
        super::path(&[b"namespaces", name.as_bytes()], &flags)
    }
}

/// Prints the result of a dry run.
fn show_plan(node: &Node, plan: &RingPlan) -> Ended {
    if node.json() {
        print::json(plan)?;
    } else {
        warn(&plan.warnings);
        match plan.copies_moved {
            0 => print::line("would move no data")?,
            _ => print::line(&format!("would move {}", amount(plan)))?,
        };
    }
    Ok(Ending::Done)
}

/// Parses `key=value` into a JSON value. The node checks whether the setting accepts that type.
fn setting(text: &str) -> Result<(String, Value), String> {
    let (key, value) = text.split_once('=').ok_or("a setting has the form key=value")?;
    let value = match value {
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        text => text.parse::<u64>().map_or_else(|_| Value::from(text), Value::from),
    };
    Ok((key.trim().to_owned(), value))
}

impl Namespace {
    /// Runs the command.
    pub fn run(self) -> Ended {
        match self.verb {
            Verb::List { usage, connection } => list(&connection, usage),
            Verb::Create(change) => change.apply(false),
            Verb::Set(change) => change.apply(true),
            Verb::Delete(deletion) => deletion.apply(),
        }
    }
}

impl Change {
    /// Creates or changes a namespace. `create` fails if it exists, and `set` fails if it does not.
    fn apply(self, exists: bool) -> Ended {
        let node = Node::choose(&self.connection)?;
        let (name, path) = (&self.name, super::path(&[b"namespaces", self.name.as_bytes()], &[]));
        let known = node.call(Call { path, ..Call::default() })?;
        let problem = match (known.status, exists) {
            (200, false) => {
                format!("namespace '{name}' already exists: change it with `moim namespace set`")
            }
            (404, true) => {
                format!("there is no namespace '{name}': create it with `moim namespace create`")
            }
            (200 | 404, _) => return self.put(&node, self.checks.path(name)),
            _ => return Err(node.refused(&known)),
        };
        Err(node.as_asked(Trouble::failed(problem)))
    }

    fn put(&self, node: &Node, path: String) -> Ended {
        let settings: serde_json::Map<_, _> = self.settings.iter().cloned().collect();
        let body = Value::Object(settings).to_string().into_bytes();
        let reply = node.call(Call { method: Method::PUT, path, body, ..Call::default() })?;
        if self.checks.dry_run {
            return show_plan(node, &node.document(&reply)?);
        }
        let made: ChangedNamespace = node.document(&reply)?;
        if node.json() {
            print::json(&made)?;
        } else {
            warn(&made.warnings);
            show(&[made.namespace])?;
        }
        Ok(Ending::Done)
    }
}

impl Deletion {
    fn apply(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        if !self.yes && !self.checks.dry_run {
            return Err(node.as_asked(Trouble::failed(format!(
                "this deletes all keys of namespace '{}' on all nodes: add --yes to confirm",
                self.name
            ))));
        }
        let path = self.checks.path(&self.name);
        let reply = node.call(Call { method: Method::DELETE, path, ..Call::default() })?;
        if self.checks.dry_run {
            return show_plan(&node, &node.document(&reply)?);
        }
        if reply.status == 204 { Ok(Ending::Done) } else { Err(node.refused(&reply)) }
    }
}

fn list(connection: &Connection, usage: bool) -> Ended {
    let node = Node::choose(connection)?;
    let found: Namespaces = node.get("/v1/namespaces")?;
    if node.json() {
        print::json(&found)?;
        return Ok(Ending::Done);
    }
    if usage {
        return print::raw(usage_table(&found).as_bytes()).map(|_reader| Ending::Done);
    }
    // Scripts expect one row for each namespace.
    show(&if print::is_terminal() { merge_numbered(&found.namespaces) } else { found.namespaces })?;
    Ok(Ending::Done)
}

/// Merges consecutive numbered namespaces that have the same settings into one, with a name such as `0-15`.
fn merge_numbered(namespaces: &[document::Namespace]) -> Vec<document::Namespace> {
    let runs = namespaces.chunk_by(|one, next| {
        one.name.parse::<u32>().is_ok_and(|number| next.name == (u64::from(number) + 1).to_string())
            && row(one)[1..] == row(next)[1..]
    });
    let merge = |run: &[document::Namespace]| match run {
        [first, .., last] => {
            document::Namespace { name: format!("{}-{}", first.name, last.name), ..first.clone() }
        }
        _ => run[0].clone(),
    };
    runs.map(merge).collect()
}

fn show(namespaces: &[document::Namespace]) -> Result<(), Trouble> {
    let heading = [
        "namespace",
        "conflict",
        "n",
        "r",
        "w",
        "sloppy",
        "ttl",
        "max ttl",
        "max pair bytes",
        "slots",
        "mode",
        "limit",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(namespaces.iter().map(row));
    // The last three columns are left out while they have only defaults, so scripts that read the table of
    // release 2 go on working.
    let unused = if namespaces.iter().any(|namespace| namespace.when_full.is_some()) {
        0
    } else if namespaces.iter().any(document::Namespace::is_consistent) {
        1
    } else if namespaces.iter().any(|namespace| namespace.slots == "one") {
        2
    } else {
        3
    };
    for row in &mut rows {
        row.truncate(heading.len() - unused);
    }
    print::raw(print::table(&rows).as_bytes()).map(|_reader| ())
}

fn row(namespace: &document::Namespace) -> Vec<String> {
    let life = |ms: Option<u64>| ms.map_or_else(|| "–".to_owned(), print_ms);
    let if_available =
        |setting: &str| if namespace.is_consistent() { "–" } else { setting }.to_owned();
    vec![
        print::visible(namespace.name.as_bytes()),
        if_available(&namespace.conflict),
        match &namespace.next_n {
            Some(next) => format!("{} → {next}", namespace.n),
            None => namespace.n.to_string(),
        },
        if_available(&namespace.r) + if namespace.read_leases { "+leases" } else { "" },
        if_available(&namespace.w),
        if_available(if namespace.sloppy { "yes" } else { "no" }),
        life(namespace.ttl_ms),
        life(namespace.max_ttl_ms),
        namespace.max_pair_bytes.to_string(),
        namespace.slots.clone(),
        namespace.mode.clone(),
        limit(namespace),
    ]
}

fn limit(namespace: &document::Namespace) -> String {
    let size = namespace.max_bytes.map_or_else(|| "–".to_owned(), words::bytes);
    match &namespace.when_full {
        Some(action) => format!("{size} ({action})"),
        None => size,
    }
}

/// Formats the figures of the namespaces that have a limit or are in use.
fn usage_table(found: &Namespaces) -> String {
    let heading =
        ["namespace", "keys", "size", "limit", "requests", "hit ratio", "evictions", "rejections"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    for namespace in &found.namespaces {
        let Some(figures) = found.figures.get(&namespace.name) else { continue };
        let percent = figures
            .hits
            .saturating_mul(100)
            .checked_div(figures.hits.saturating_add(figures.misses));
        rows.push(vec![
            print::visible(namespace.name.as_bytes()),
            figures.keys.to_string(),
            words::bytes(figures.bytes),
            limit(namespace),
            figures.requests.to_string(),
            percent.map_or_else(|| "–".to_owned(), |it| format!("{it} %")),
            figures.evictions.to_string(),
            figures.rejections.to_string(),
        ]);
    }
    print::table(&rows)
}
