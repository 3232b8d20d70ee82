//! `moim namespace`: lists, creates, changes and deletes namespaces.

mod place;
mod preset;
mod tables;

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document::{ChangedNamespace, Namespaces, RingPlan};
use serde_json::Value;

use self::preset::Preset;
use self::tables::{show, usage_table};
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
    /// Create a namespace while the cluster serves, or give a preset to a database from 0 to 15.
    Create(Change),
    /// Change a namespace while the cluster serves. A new `n` moves data in the background; `moim
    /// status` shows the progress.
    Set(Change),
    /// Change the copies of all namespaces, and wait until the data has moved. After an
    /// interruption, run it again.
    Place(place::Place),
    /// Delete a namespace and all its keys.
    Delete(Deletion),
}

#[derive(Debug, Args)]
struct Change {
    /// Choose the settings for sessions, cache, queue, locks or siblings. The copies go to the data centres of namespace 0.
    /// A KEY=VALUE overrides the preset.
    #[arg(long = "for", value_name = "PRESET", hide_possible_values = true)]
    preset: Option<Preset>,
    /// The namespace.
    name: String,
    /// Settings by the names of moim.toml, as `n=3`, `w=ALL`, `ttl_ms=30m`, `slots=one`,
    /// `mode=consistent` or `n=seoul:3,oregon:2`. docs/reference/settings.md lists all of them.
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
            Verb::Place(place) => place.run(),
            Verb::Delete(deletion) => deletion.apply(),
        }
    }
}

impl Change {
    /// Creates or changes a namespace. `create` fails if it exists, and `set` fails if it does not.
    /// A numbered database always exists, so both give it a preset.
    fn apply(self, exists: bool) -> Ended {
        let is_numbered = (0..16).any(|number: u8| number.to_string() == self.name);
        let exists = exists || (is_numbered && self.preset.is_some());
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
            (200 | 404, _) => return self.put(&node, !exists),
            _ => return Err(node.refused(&known)),
        };
        Err(node.as_asked(Trouble::failed(problem)))
    }

    fn put(&self, node: &Node, only_creates: bool) -> Ended {
        let preset = self.preset.map(|it| ("preset".to_owned(), it.name().into()));
        let settings = Value::Object(preset.into_iter().chain(self.settings.clone()).collect());
        let path = self.checks.path(&self.name);
        let body = settings.to_string().into_bytes();
        let reply =
            node.call(Call { method: Method::PUT, path, body, only_creates, ..Call::default() })?;
        if self.checks.dry_run {
            return show_plan(node, &node.document(&reply)?);
        }
        let made: ChangedNamespace = node.document(&reply)?;
        if node.json() {
            print::json(&made)?;
        } else {
            warn(&made.warnings);
            // The change is made, also if the user may not list the namespaces.
            let all: Namespaces = node.get("/v1/namespaces").unwrap_or_default();
            show(&[made.namespace], &all.databases)?;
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
    show(&found.namespaces, &found.databases)?;
    Ok(Ending::Done)
}
