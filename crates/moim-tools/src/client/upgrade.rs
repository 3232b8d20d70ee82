//! `moim upgrade`: the cluster's feature level, and raising it after a rolling upgrade.

use clap::{Args, Subcommand};
use moim_api::client::Method;
use moim_api::document;

use super::node::{Call, Node};
use crate::Ended;
use crate::ending::Ending;
use crate::options::Connection;
use crate::print;

/// `moim upgrade`.
#[derive(Debug, Args)]
pub struct Upgrade {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the cluster's feature level, and the nodes that keep it from being raised.
    Status(Connection),
    /// Raise the feature level, once every node runs this version. Afterwards no node can go back to an older version.
    Finish(Connection),
}

impl Upgrade {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let (connection, method, path) = match self.verb {
            Verb::Status(connection) => (connection, Method::GET, "/v1/upgrade"),
            Verb::Finish(connection) => (connection, Method::POST, "/v1/upgrade/finish"),
        };
        let node = Node::choose(&connection)?;
        let reply = node.call(Call { method, path: path.to_owned(), ..Call::default() })?;
        let upgrade: document::Upgrade = node.document(&reply)?;
        if node.json() {
            print::json(&upgrade)?;
        } else {
            print::raw(report(&upgrade).as_bytes())?;
        }
        Ok(Ending::Done)
    }
}

/// The level in one line.
pub(super) fn summary(upgrade: &document::Upgrade) -> String {
    let document::Upgrade { level, latest_level, .. } = upgrade;
    match upgrade.blockers.len() {
        _ if level >= latest_level => format!("{level}, the latest"),
        0 => format!("{level}; `moim upgrade finish` raises it to {latest_level}"),
        1 => format!("{level}; 1 node is not ready for {latest_level} (`moim upgrade status`)"),
        count => {
            format!(
                "{level}; {count} nodes are not ready for {latest_level} (`moim upgrade status`)"
            )
        }
    }
}

/// Names the databases that the upgrade makes strict, with the command that makes one sloppy again.
fn strict_databases(upgrade: &document::Upgrade) -> String {
    let Some(first) = upgrade.strict_databases.first() else { return String::new() };
    let when = if upgrade.level < upgrade.latest_level { "then become" } else { "are now" };
    format!(
        "These databases {when} strict: {}. In a split, only the side with most copies of a key serves it.\n\
         To let one serve on both sides again, run `moim namespace set {first} sloppy=true` after the upgrade.\n",
        upgrade.strict_databases.join(", ")
    )
}

fn report(upgrade: &document::Upgrade) -> String {
    if upgrade.blockers.is_empty() {
        return format!("feature level {}\n{}", summary(upgrade), strict_databases(upgrade));
    }
    let document::Upgrade { level, latest_level, .. } = upgrade;
    let mut lines =
        vec![format!("feature level {level}; it cannot be raised to {latest_level} yet:\n")];
    for document::Blocker { node, peer, reason, .. } in &upgrade.blockers {
        lines.push(format!("  node {node} at {peer} {reason}\n"));
    }
    lines.concat()
}
