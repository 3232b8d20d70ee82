//! `moim scrub`: starts a scrub on one server, and shows its progress.

use std::time::{Duration, Instant};

use clap::Args;
use moim_api::client::Method;
use moim_api::document::Status;

use super::node::{Call, Node};
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// How long the command tolerates errors. A server does not answer while it salvages its data.
const ERROR_TIMEOUT: Duration = Duration::from_secs(30);

/// `moim scrub`.
#[derive(Debug, Args)]
pub struct Scrub {
    #[command(flatten)]
    connection: Connection,
}

impl Scrub {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::single(&self.connection)?;
        let before: Status = node.get("/v1/status")?;
        if before.shards.iter().all(|shard| shard.scrub.is_none()) {
            return Err(
                node.as_asked(Trouble::failed("this server cannot scrub: it needs the engine lsm"))
            );
        }
        let reply = node.call(Call {
            method: Method::POST,
            path: "/v1/scrub".to_owned(),
            ..Call::default()
        })?;
        if reply.status != 202 {
            return Err(node.refused(&reply));
        }
        let after = follow(&node, before.shards.len())?;
        let found_damage = last_salvage_s(&after) > last_salvage_s(&before);
        let bytes = read_bytes(&after);
        if node.json() {
            print::json(&serde_json::json!({ "read_bytes": bytes, "found_damage": found_damage }))?;
        } else {
            let result = if found_damage {
                "damage; `moim doctor` shows the state of the repair"
            } else {
                "no damage"
            };
            print::line(&format!(
                "{} read {} and found {result}",
                node.address(),
                print::bytes(bytes)
            ))?;
        }
        Ok(Ending::Done)
    }
}

/// Waits until all shards have finished, and returns the server's status.
fn follow(node: &Node, shards: usize) -> Result<Status, Trouble> {
    let mut worked_at = Instant::now();
    let mut shown_at = Instant::now();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let status = match poll(node) {
            Ok(status) => status,
            Err(trouble) if worked_at.elapsed() >= ERROR_TIMEOUT => return Err(trouble),
            Err(_) => continue,
        };
        worked_at = Instant::now();
        let scrubs = status.shards.iter().flat_map(|shard| &shard.scrub);
        if scrubs.filter(|scrub| !scrub.running).count() >= shards {
            return Ok(status);
        }
        if shown_at.elapsed() >= PROGRESS_INTERVAL {
            shown_at = Instant::now();
            let tables =
                print::bytes(status.shards.iter().map(|shard| shard.local.disk_bytes).sum());
            print::note(&format!(
                "read {}; the tables take {tables}",
                print::bytes(read_bytes(&status))
            ));
        }
    }
}

fn poll(node: &Node) -> Result<Status, Trouble> {
    let status: Status = node.get("/v1/status")?;
    if let Some(error) = status.shards.iter().find_map(|shard| shard.scrub.as_ref()?.error.as_ref())
    {
        let message =
            format!("the scrub cannot continue: {error}; see docs/runbooks/damaged-data.md");
        return Err(node.as_asked(Trouble::failed(message)));
    }
    Ok(status)
}

fn read_bytes(status: &Status) -> u64 {
    status.shards.iter().flat_map(|shard| &shard.scrub).map(|scrub| scrub.read_bytes).sum()
}

fn last_salvage_s(status: &Status) -> Option<&u64> {
    status.shards.iter().flat_map(|shard| &shard.local.set_aside_s).max()
}
