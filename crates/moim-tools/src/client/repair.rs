//! `moim repair`: starts an immediate comparison of all replicas, and shows its progress.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use moim_api::client::Method;
use moim_api::document::{Nodes, Repair as Progress, Repairs};
use moim_api::duration::print_ms;

use super::node::{Call, Node};
use super::path;
use crate::Ended;
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::print;

/// The interval between progress requests.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of one request to another node.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a repair must make no progress before the command looks for unreachable members.
const IDLE_MAX: Duration = Duration::from_secs(3);

/// `moim repair`.
#[derive(Debug, Args)]
pub struct Repair {
    /// Repair only this namespace.
    #[arg(long)]
    namespace: Option<String>,
    /// Repair only this partition.
    #[arg(long)]
    partition: Option<u16>,
    /// Repair only the partitions that the node at --addr owns.
    #[arg(long)]
    here: bool,
    /// Start the repair and return without waiting for it.
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A repair that runs on one node.
#[derive(Debug)]
struct Running {
    node: Node,
    /// The node's id, if its server has several shards.
    shard: Option<String>,
    id: u64,
    last: Progress,
    /// When the repair last made progress.
    active_at: Instant,
    /// The HTTP addresses of the unreachable members, if the repair waits only for them.
    waits_for: Vec<String>,
}

impl Repair {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = if self.here {
            Node::single(&self.connection)?
        } else {
            Node::choose(&self.connection)?
        };
        let json = node.json();
        let others = if self.here { Vec::new() } else { Self::others(&node)? };
        let nodes = 1 + others.len();
        let mut running = vec![self.begin(node, None)?];
        for (other, shard) in others {
            let address = other.address().to_owned();
            match self.begin(other, shard) {
                Ok(begun) => running.push(begun),
                Err(trouble) => print::note(&format!("{address}: {trouble}")),
            }
        }
        if !self.detach {
            let progress = print::Progress::on_stderr();
            let is_incomplete = running.len() < nodes;
            Self::follow(&mut running, is_incomplete, &progress)?;
        }
        for one in running.iter().filter(|one| one.is_idle() && !json) {
            print::line(&format!("{}  {}{}", one.node.address(), line(&one.last), one.obstacle()))?;
        }
        if json && !self.detach {
            print::json(&running.iter().map(|one| &one.last).collect::<Vec<_>>())?;
        }
        match nodes - running.len() {
            0 => Ok(Ending::Done),
            missed => Err(running[0].node.as_asked(incomplete(missed, nodes))),
        }
    }

    /// Shows the combined progress until all repairs are done. A command that `is_incomplete`
    /// fails in any case, so it does not wait for unreachable members.
    fn follow(
        running: &mut [Running],
        is_incomplete: bool,
        shown: &print::Progress,
    ) -> Result<(), Trouble> {
        loop {
            running.iter_mut().try_for_each(Running::look)?;
            let all: Vec<&Progress> = running.iter().map(|one| &one.last).collect();
            if running.iter().all(|one| one.last.done || (is_incomplete && one.is_idle())) {
                return Ok(());
            }
            let obstacle = running.iter().map(Running::obstacle).find(|it| !it.is_empty());
            shown.say(&format!("{}{}", bar(&all), obstacle.unwrap_or_default()));
            sleep(POLL_INTERVAL);
        }
    }

    /// Returns the HTTP addresses of all other nodes, with a node's id if its server has several
    /// shards. Unreachable nodes are included, so that the user learns that they were not repaired.
    fn others(node: &Node) -> Result<Vec<(Node, Option<String>)>, Trouble> {
        let Nodes { nodes } = node.get("/v1/nodes")?;
        let at = |address: &str| nodes.iter().filter(|it| it.addresses.http == address).count();
        let named = nodes.iter().filter(|it| !it.own).map(|it| {
            let several = at(&it.addresses.http) > 1;
            (node.member(it, TIMEOUT), several.then(|| it.node.clone()))
        });
        Ok(named.collect())
    }

    fn begin(&self, node: Node, shard: Option<String>) -> Result<Running, Trouble> {
        let partition = self.partition.map(|at| at.to_string());
        let state: Repairs = node.get(&path(&[b"repair"], &[("node", shard.as_deref())]))?;
        if let Some(same) = state.repairs.into_iter().rev().find(|it| !it.done && self.is(it)) {
            return Ok(Running::new(node, shard, same));
        }
        let parameters = [
            ("namespace", self.namespace.as_deref()),
            ("partition", partition.as_deref()),
            ("node", shard.as_deref()),
        ];
        let path = path(&[b"repair"], &parameters);
        let reply = node.call(Call { method: Method::POST, path, ..Call::default() })?;
        let state: Repairs = node.document(&reply)?;
        let last = state.repairs.into_iter().last().unwrap_or_default();
        Ok(Running::new(node, shard, last))
    }

    /// Whether a running repair has the requested scope, so that this command can follow it instead
    /// of starting another.
    fn is(&self, running: &Progress) -> bool {
        running.namespace == self.namespace && running.partition == self.partition
    }
}

impl Running {
    fn new(node: Node, shard: Option<String>, last: Progress) -> Self {
        Self { node, shard, id: last.id, last, active_at: Instant::now(), waits_for: Vec::new() }
    }

    /// Whether the node has no reachable owner left to compare with.
    fn is_idle(&self) -> bool {
        self.last.done || !self.waits_for.is_empty()
    }

    /// The end of a line of progress, which names the unreachable members.
    fn obstacle(&self) -> String {
        if self.waits_for.is_empty() {
            return String::new();
        }
        format!("; the rest waits for {}", self.waits_for.join(", "))
    }

    /// Fetches the progress.
    fn look(&mut self) -> Result<(), Trouble> {
        if self.last.done {
            return Ok(());
        }
        let path = path(&[b"repair"], &[("node", self.shard.as_deref())]);
        let state: Repairs = self.node.get(&path)?;
        let found = state.repairs.into_iter().find(|repair| repair.id == self.id);
        let found = found.ok_or_else(|| self.node.as_asked(forgotten(self.node.address())))?;
        if found.done || found.partitions_done != self.last.partitions_done {
            self.active_at = Instant::now();
            self.waits_for.clear();
        }
        self.last = found;
        // A node without an exchange starts one with any reachable owner that is left.
        if state.exchanges.is_empty()
            && self.active_at.elapsed() >= IDLE_MAX
            && let Ok(Nodes { mut nodes }) = self.node.get("/v1/nodes")
        {
            nodes.retain(|it| it.state != "up");
            if self.last.peers <= self.last.peers_done + nodes.len() as u64 {
                self.waits_for = nodes.into_iter().map(|it| it.addresses.http).collect();
                self.waits_for.sort_unstable();
                self.waits_for.dedup();
            }
        }
        Ok(())
    }
}

/// The failure when the repair could not be started on some nodes.
fn incomplete(missed: usize, nodes: usize) -> Trouble {
    let words = format!(
        "{missed} of {nodes} nodes could not be asked to repair; run the command again when they \
         are back (it follows repairs that are still running)"
    );
    Trouble::new(Ending::Unavailable, words)
}

/// The failure when a node has lost a repair. Nodes keep repairs only in memory.
fn forgotten(address: &str) -> Trouble {
    let words = format!(
        "{address} no longer knows of its repair, probably because it restarted; run the command \
         again (it follows repairs that are still running)"
    );
    Trouble::new(Ending::Unavailable, words)
}

/// The width of the progress bar, in characters.
const BAR: u64 = 24;

/// Formats the combined progress of all nodes.
fn bar(all: &[&Progress]) -> String {
    let sum = |figure: fn(&Progress) -> u64| all.iter().map(|it| figure(it)).sum::<u64>();
    let (done, total) = (sum(|it| it.partitions_done), sum(|it| it.partitions).max(1));
    let letter = |at: u64| if at * total < done * BAR { '#' } else { '.' };
    let bar: String = (0..BAR).map(letter).collect();
    let (keys, bytes) = (sum(|it| it.keys), print::bytes(sum(|it| it.bytes)));
    let why = all.iter().find_map(|it| it.last_failure.as_ref().filter(|_| !it.done));
    let why = why.map_or(String::new(), |why| format!("; retrying after: {why}"));
    format!("[{bar}] {done} of {total} comparisons, {keys} keys differed, {bytes}{why}")
}

fn line(progress: &Progress) -> String {
    let Progress { partitions_done, partitions, keys, bytes, .. } = progress;
    let so_far = format!("{partitions_done}/{partitions} partitions, {keys} keys, {bytes} bytes");
    match (&progress.last_failure, progress.done) {
        (_, true) => format!("done in {}: {so_far}", print_ms(progress.running_ms)),
        (Some(why), false) => format!("{so_far} (retrying after: {why})"),
        (None, false) => so_far,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_sums_all_nodes() {
        let one = Progress { partitions: 8, partitions_done: 3, keys: 2, ..Progress::default() };
        let other = Progress { partitions: 8, partitions_done: 8, bytes: 2_048, ..one.clone() };
        let words = "[#################.......] 11 of 16 comparisons, 4 keys differed, 2.0 KiB";
        assert_eq!(bar(&[&one, &other]), words);
    }

    #[test]
    fn progress_is_one_line() {
        let mut progress = Progress { partitions: 8, partitions_done: 3, ..Progress::default() };
        assert_eq!(line(&progress), "3/8 partitions, 0 keys, 0 bytes");
        progress.done = true;
        progress.running_ms = 2_000;
        assert_eq!(line(&progress), "done in 2s: 3/8 partitions, 0 keys, 0 bytes");
    }
}
