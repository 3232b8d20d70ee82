//! `moim namespace`: what the namespaces are, and changes of them.

use clap::{Args, Subcommand};
use moim_api::document::{self, Namespaces};
use moim_api::duration::print_ms;

use moim_api::client::Method;
use serde_json::Value;

use super::node::{Call, Node};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// `moim namespace`.
#[derive(Debug, Args)]
pub(crate) struct Namespace {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show all namespaces with their policies.
    List(Connection),
    /// Make a namespace while the cluster serves.
    Create(Change),
    /// Change a namespace while the cluster serves. More or other copies take a while: `moim status` shows them move.
    Set(Change),
    /// Delete a namespace with all that it holds.
    Delete(Deletion),
}

#[derive(Debug, Args)]
struct Change {
    /// The namespace.
    name: String,
    /// Settings by the names of moim.toml, as `n=3`, `w=ALL`, `ttl_ms=1800000`, `slots=one` or `n=seoul:3,oregon:2`.
    #[arg(value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, Value)>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct Deletion {
    /// The namespace.
    name: String,
    /// Delete its keys and values for good. Without this nothing is done.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Numbers and words as JSON has them: the node says which of them a setting takes.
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
    pub(crate) fn run(self) -> Ended {
        match self.verb {
            Verb::List(connection) => list(&connection),
            Verb::Create(change) => change.apply(false),
            Verb::Set(change) => change.apply(true),
            Verb::Delete(deletion) => deletion.apply(),
        }
    }
}

fn path_of(name: &str) -> String {
    format!("/v1/namespaces/{}", moim_api::percent::encode(name.as_bytes()))
}

impl Change {
    /// Makes a namespace, or changes one: each is refused where the other is meant.
    fn apply(self, exists: bool) -> Ended {
        let node = Node::choose(&self.connection)?;
        let (name, path) = (&self.name, path_of(&self.name));
        let known = node.call(Call { path: path.clone(), ..Call::default() })?;
        let problem = match (known.status, exists) {
            (200, false) => {
                format!("there is a namespace '{name}': change it with `moim namespace set`")
            }
            (404, true) => {
                format!("there is no namespace '{name}': make it with `moim namespace create`")
            }
            (200 | 404, _) => return self.put(&node, path),
            _ => return Err(node.refused(&known)),
        };
        Err(node.as_asked(Trouble::failed(problem)))
    }

    fn put(&self, node: &Node, path: String) -> Ended {
        let settings: serde_json::Map<_, _> = self.settings.iter().cloned().collect();
        let body = Value::Object(settings).to_string().into_bytes();
        let reply = node.call(Call { method: Method::PUT, path, body, ..Call::default() })?;
        let made: document::Namespace = node.document(&reply)?;
        if node.json() {
            print::json(&made)?;
        } else {
            show(&[made])?;
        }
        Ok(Ending::Done)
    }
}

impl Deletion {
    fn apply(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        if !self.yes {
            return Err(node.as_asked(Trouble::failed(format!(
                "this deletes all that namespace '{}' holds, on all nodes: say --yes if you mean it",
                self.name
            ))));
        }
        let path = path_of(&self.name);
        let reply = node.call(Call { method: Method::DELETE, path, ..Call::default() })?;
        if reply.status == 204 { Ok(Ending::Done) } else { Err(node.refused(&reply)) }
    }
}

fn list(connection: &Connection) -> Ended {
    let node = Node::choose(connection)?;
    let found: Namespaces = node.get("/v1/namespaces")?;
    if node.json() {
        print::json(&found)?;
        return Ok(Ending::Done);
    }
    show(&found.namespaces)?;
    Ok(Ending::Done)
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
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(namespaces.iter().map(row));
    // The last column is left out where it says nothing, so scripts that read the table of release 2 go on working.
    if namespaces.iter().all(|namespace| namespace.slots != "one") {
        for row in &mut rows {
            row.pop();
        }
    }
    print::raw(print::table(&rows).as_bytes()).map(|_reader| ())
}

fn row(namespace: &document::Namespace) -> Vec<String> {
    let life = |ms: Option<u64>| ms.map_or_else(|| "–".to_owned(), print_ms);
    vec![
        print::visible(namespace.name.as_bytes()),
        namespace.conflict.clone(),
        match &namespace.next_n {
            Some(next) => format!("{} → {next}", namespace.n),
            None => namespace.n.to_string(),
        },
        namespace.r.clone(),
        namespace.w.clone(),
        if namespace.sloppy { "yes" } else { "no" }.to_owned(),
        life(namespace.ttl_ms),
        life(namespace.max_ttl_ms),
        namespace.max_pair_bytes.to_string(),
        namespace.slots.clone(),
    ]
}
