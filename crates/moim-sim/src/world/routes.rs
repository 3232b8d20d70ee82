//! Sums up the routes that the nodes have counted. Some runs end with commands on the routes that
//! the other workloads rarely take.

use moim_commands::Reply;
use moim_core::quorum::Level;
use moim_protocol::NodeApi as _;
use moim_protocol::program::{BULK_SLOTS, GROUP_BYTES_MAX};
use moim_protocol::route::RouteCounts;

use super::{CARTS, World};
use crate::check::Property;

type Verdict = Result<(), (Property, String)>;

impl World {
    /// The number of requests on each route since the run began.
    pub(crate) fn routes(&self) -> RouteCounts {
        let sums = self.earlier_routes.clone();
        for (route, count) in self.nodes().flat_map(|it| it.routes().all()) {
            sums.add(route, count);
        }
        sums
    }

    /// Keeps the counts of a node that is about to crash.
    pub(super) fn save_routes(&self, node: usize) {
        for (route, count) in self.servers[node].node.iter().flat_map(|it| it.routes().all()) {
            self.earlier_routes.add(route, count);
        }
    }

    /// Plays the act on a cluster that is at rest. Tight limits would reject its large commands.
    pub(crate) fn play_rare_routes(&mut self) -> Verdict {
        if !self.suits_expiry() || self.plan.tight {
            return Ok(());
        }
        self.count("runs with rare routes");
        self.expect_count(CARTS, Level::All, "mset r:a 1 r:b 2;del r:a r:b r:c", 2)?;
        self.expect_count("0", Level::All, "msetnx r:a 1 r:b 2 r:c 3 r:d 4", 1)?;
        self.expect_count("0", Level::ONE, "exists r:a r:b r:c r:d r:e", 4)?;
        self.expect_count("0", Level::Quorum, "del r:b r:c r:e", 2)?;
        // The item makes the transaction large, although it writes little.
        let item = "x".repeat(GROUP_BYTES_MAX);
        let large = format!("multi;lrem r:e 0 {item};incr r:a;incr r:b;exec;incr r:a");
        self.expect_count("0", Level::Quorum, &large, 3)?;
        let missing: Vec<_> = (0..BULK_SLOTS * 9 / 8).map(|it| format!("r:{it}")).collect();
        let bulk = format!("exists r:a r:b r:c r:d {}", missing.join(" "));
        // `docs/reference/limits.md` says: "A command with a thousand keys needs several round trips, and can time out
        // on slow links."
        let has_slow_links = self.plan.latency_us.1 > 100_000;
        match self.expect_count("0", Level::Quorum, &bulk, 3) {
            Err((_, what)) if has_slow_links && what.contains("TIMEOUT") => Ok(()),
            verdict => verdict,
        }
    }

    /// Sends commands that `;` separates. All must succeed, and the last must return `count`.
    fn expect_count(&mut self, namespace: &str, level: Level, text: &str, count: i64) -> Verdict {
        let node = self.members()[0];
        let namespace = self.policy_at(node, namespace).expect("the namespaces are restored").id();
        let client = self.connect(node, namespace).expect("all members run");
        client.set_level(level);
        let replies = self.call(&client, &text.split(';').collect::<Vec<_>>());
        self.hang_up(&client);
        if replies.iter().any(Reply::is_error) || replies.last() != Some(&Reply::Integer(count)) {
            return Err((Property::RequestsSucceed, format!("{text:.60} returned {replies:?}")));
        }
        Ok(())
    }
}
