//! The file that lists the nodes that have proven the cluster's secret. These nodes must prove it
//! on every later connection.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use moim_core::NodeId;
use moim_runtime::links::{PROVEN_MAX, ProofHistory};
use toml::{Table, Value};

use super::directory::{bad, fault, write};
use super::error::ServerError;

const PROVEN_FILE: &str = "proven.toml";

/// Version of the file.
const PROVEN_FORMAT: i64 = 1;

/// The path and contents of the file in a data directory.
#[derive(Debug)]
pub(crate) struct Proven {
    directory: PathBuf,
    nodes: BTreeSet<NodeId>,
}

impl Proven {
    /// Reads the file in a data directory. If it is missing, no peer has given a proof yet.
    pub(crate) fn read(directory: &Path) -> Result<Self, ServerError> {
        let path = directory.join(PROVEN_FILE);
        let nodes = match std::fs::read_to_string(&path) {
            Ok(text) => parse(&text).map_err(|what| {
                bad(
                    &path,
                    format!("{what}: delete it once all nodes of the cluster run this version"),
                )
            })?,
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeSet::new(),
            Err(error) => return Err(fault(&path, &error)),
        };
        Ok(Self { directory: directory.to_owned(), nodes })
    }

    pub(crate) fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }

    /// Adds a node, durably.
    pub(crate) fn add(&mut self, node: NodeId) -> Result<(), ServerError> {
        if self.nodes.len() >= PROVEN_MAX || !self.nodes.insert(node) {
            return Ok(());
        }
        let nodes: Vec<_> = self.nodes.iter().map(|node| format!("    \"{node}\",\n")).collect();
        let text = format!(
            "# Nodes that have proven that they know the cluster's secret, and must always do so. Moim writes this file;\n\
             # never edit it.\n\
             format = {PROVEN_FORMAT}\n\
             nodes = [\n{}]\n",
            nodes.concat()
        );
        write(&self.directory, PROVEN_FILE, &text)
    }
}

impl From<Proven> for ProofHistory {
    fn from(mut file: Proven) -> Self {
        let nodes = file.nodes().clone();
        let record = move |node| file.add(node).map_err(|error| error.to_string());
        Self { nodes, record: Box::new(record) }
    }
}

fn parse(text: &str) -> Result<BTreeSet<NodeId>, String> {
    let table: Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
    let format = table.get("format").and_then(Value::as_integer);
    if format != Some(PROVEN_FORMAT) {
        return Err(format!(
            "has format {format:?}, but this version of Moim reads format {PROVEN_FORMAT}"
        ));
    }
    let node = |node: &Value| u64::from_str_radix(node.as_str()?, 16).ok().map(NodeId);
    let nodes = table.get("nodes").and_then(Value::as_array);
    let nodes = nodes.and_then(|nodes| nodes.iter().map(node).collect());
    nodes.ok_or_else(|| "has no valid list of node ids".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_has_proven_the_secret_is_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let mut history = ProofHistory::from(Proven::read(directory.path()).unwrap());
        assert!(history.nodes.is_empty());
        for node in [7, u64::MAX, 7] {
            (history.record)(NodeId(node)).unwrap();
        }
        let again = ProofHistory::from(Proven::read(directory.path()).unwrap());
        assert!(again.nodes.iter().eq(&[NodeId(7), NodeId(u64::MAX)]));
    }

    #[test]
    fn a_damaged_file_is_an_error_instead_of_an_empty_list() {
        let directory = tempfile::tempdir().unwrap();
        for text in ["", "format = 2", "format = 1", "format = 1\nnodes = ['x']", "nodes"] {
            std::fs::write(directory.path().join(PROVEN_FILE), text).unwrap();
            let refused = Proven::read(directory.path()).unwrap_err().to_string();
            assert!(
                refused.contains("proven.toml") && refused.contains("delete it once"),
                "{refused}"
            );
        }
    }
}
