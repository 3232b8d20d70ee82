//! Requests a leave, a removal or a new weight, follows it to its end, and verifies the result.

use std::thread::sleep;
use std::time::{Duration, Instant};

use moim_api::client::Method;
use moim_api::document::{self, Nodes, RingChange, RingPlan};
use serde::de::DeserializeOwned;

use super::bar;
use crate::client::node::{Call, Node, Reply};
use crate::client::path;
use crate::ending::{Ending, Trouble};
use crate::print;

/// The interval at which progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the command keeps trying while no member answers, or while no member knows of the
/// change.
const SILENCE: Duration = Duration::from_secs(30);

/// The kind of change to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Leave,
    Remove,
    Weight(u32),
}

/// Polls one member, and turns to the others if it stops answering.
#[derive(Debug)]
struct Watcher {
    asked: Node,
    /// The HTTP addresses of the other members that stay.
    others: Vec<String>,
}

impl Watcher {
    fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Trouble> {
        let began = Instant::now();
        loop {
            let trouble = match self.asked.get(path) {
                Err(trouble) if trouble.ending == Ending::Unavailable => trouble,
                answered => return answered,
            };
            if began.elapsed() > SILENCE {
                return Err(trouble);
            }
            if !self.others.is_empty() {
                self.others.rotate_left(1);
                self.asked = self.asked.like(self.others[0].clone());
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Shows the progress until no change is running or queued. Also returns whether any was seen.
    fn await_rest(&mut self, shown: &print::Progress) -> Result<(RingChange, bool), Trouble> {
        let mut saw_change = false;
        loop {
            let change: RingChange = self.get("/v1/ring/change")?;
            if change.stage == "rests" && change.asked.is_empty() {
                return Ok((change, saw_change));
            }
            saw_change = true;
            shown.say(&bar(&change));
            sleep(POLL_INTERVAL);
        }
    }
}

/// A change to one server.
#[derive(Debug)]
pub(crate) struct Change {
    watcher: Watcher,
    target: String,
    kind: ChangeKind,
    force: bool,
    /// The members before the change.
    before: Nodes,
    plan: RingPlan,
}

impl Change {
    /// Prepares a change. A leaving server is not asked about its own leave, because it exits.
    pub(crate) fn of(
        asked: Node,
        nodes: &Nodes,
        target: &document::Node,
        kind: ChangeKind,
    ) -> Self {
        let at = &target.addresses.http;
        let stays = |it: &&document::Node| it.addresses.http != *at && it.state == "up";
        let mut others: Vec<_> =
            nodes.nodes.iter().filter(stays).map(|it| it.addresses.http.clone()).collect();
        others.dedup();
        let ends = nodes.nodes.iter().any(|it| it.own && it.addresses.http == *at);
        let asked = match others.first().filter(|_| ends && kind == ChangeKind::Leave) {
            Some(other) => asked.like(other.clone()),
            None => asked,
        };
        let (watcher, target) = (Watcher { asked, others }, target.node.clone());
        Self {
            watcher,
            target,
            kind,
            force: false,
            before: nodes.clone(),
            plan: RingPlan::default(),
        }
    }

    /// Sets whether the change goes ahead although its check refuses it.
    pub(super) fn forced(self, force: bool) -> Self {
        Self { force, ..self }
    }

    fn post(&self, dry_run: Option<&str>) -> Result<Reply, Trouble> {
        let (verb, weight) = match self.kind {
            ChangeKind::Leave => ("leave", None),
            ChangeKind::Remove => ("remove", None),
            ChangeKind::Weight(weight) => ("weight", Some(weight.to_string())),
        };
        let parameters = [
            ("weight", weight.as_deref()),
            ("dry_run", dry_run),
            ("force", self.force.then_some("true")),
        ];
        let path = path(&[b"nodes", self.target.as_bytes(), verb.as_bytes()], &parameters);
        self.watcher.asked.call(Call { method: Method::POST, path, ..Call::default() })
    }

    /// Checks the change, and returns what it would move.
    pub(crate) fn plan(&mut self) -> Result<RingPlan, Trouble> {
        self.plan = self.watcher.asked.document(&self.post(Some("true"))?)?;
        Ok(self.plan.clone())
    }

    /// Names all nodes that the same command changes. Lost nodes were already down during the check,
    /// so their removal does not invalidate it.
    pub(super) fn runs_with(&mut self, affected: &[String]) {
        let own = &self.plan.nodes;
        self.before.nodes.retain(|it| own.contains(&it.node) || !affected.contains(&it.node));
    }

    /// Requests the change.
    pub(crate) fn begin(&self) -> Result<RingChange, Trouble> {
        let asked = &self.watcher.asked;
        let reply = self.post(None)?;
        if reply.status != 504 {
            return asked.document(&reply);
        }
        let mut warnings = self.plan.warnings.clone();
        warnings.push(
            "the change is only queued: repeat the command if the member restarts first".to_owned(),
        );
        Ok(RingChange { warnings, ..asked.get("/v1/ring/change")? })
    }

    /// Shows the progress until the change has taken effect. Fails if it is cancelled or dropped.
    pub(crate) fn follow(&mut self) -> Result<RingChange, Trouble> {
        let shown = print::Progress::on_stderr();
        let (requested_at, mut seen) = (self.watcher.asked.address().to_owned(), Instant::now());
        loop {
            let (change, saw_change) = self.watcher.await_rest(&shown)?;
            let members = self.watcher.get("/v1/nodes")?;
            // A change shows in the list of members as soon as it begins, so none may have begun
            // between the two requests.
            let is_current = self.watcher.get::<RingChange>("/v1/ring/change")? == change;
            if is_current && self.has_happened(&members) {
                return Ok(change);
            }
            if saw_change {
                seen = Instant::now();
            }
            // Only the member that took the request knows of a queued change.
            if is_current
                && (self.watcher.asked.address() == requested_at || seen.elapsed() > SILENCE)
            {
                return Err(self.watcher.asked.as_asked(Trouble::failed(
                    "the change did not take effect: it was cancelled, or it was dropped before it began because a member \
                     restarted or came back. `moim nodes` shows the members",
                )));
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn server<'a>(&self, members: &'a Nodes) -> impl Iterator<Item = &'a document::Node> {
        members.nodes.iter().filter(|member| self.plan.nodes.contains(&member.node))
    }

    fn weight(&self, members: &Nodes) -> u64 {
        self.server(members).map(|member| u64::from(member.weight)).sum()
    }

    fn has_happened(&self, members: &Nodes) -> bool {
        match self.kind {
            ChangeKind::Weight(weight) => self.weight(members) == u64::from(weight),
            ChangeKind::Leave | ChangeKind::Remove => self.server(members).next().is_none(),
        }
    }

    /// Describes the result of a change that has ended.
    pub(super) fn outcome(&mut self) -> Result<String, Trouble> {
        let after = self.watcher.get("/v1/nodes")?;
        Ok(self.describe(&after))
    }

    fn describe(&self, after: &Nodes) -> String {
        let nodes = self.plan.nodes.join(", ");
        let share = |members| print::percent(self.server(members).map(|member| member.share).sum());
        // The checks no longer hold if another member was lost while the data moved.
        let is_alone = self.before.nodes.len() == self.plan.nodes.len() + self.survivors(after);
        match self.kind {
            ChangeKind::Leave => {
                format!("{nodes} has left the cluster; a server that has left exits by itself")
            }
            ChangeKind::Remove if self.plan.partitions_without_copy > 0 => format!(
                "{nodes} is removed. {} partitions had no other live copy, so their keys are missing: keep its data directory",
                self.plan.partitions_without_copy
            ),
            ChangeKind::Remove if self.plan.data_is_elsewhere && is_alone => {
                format!(
                    "{nodes} is removed, and its partitions have been copied from their other owners"
                )
            }
            ChangeKind::Remove => format!(
                "{nodes} is removed. It could not be verified that the others have all its writes: keep its data directory"
            ),
            ChangeKind::Weight(weight) if self.weight(&self.before) == u64::from(weight) => {
                format!("{nodes} already had weight {weight}; its share is {}", share(after))
            }
            ChangeKind::Weight(weight) if share(&self.before) == share(after) => {
                format!(
                    "weight {weight} is recorded for {nodes}, but its share is unchanged at {}",
                    share(after)
                )
            }
            ChangeKind::Weight(weight) => {
                format!(
                    "{nodes} weighs {weight}; its share went from {} to {}",
                    share(&self.before),
                    share(after)
                )
            }
        }
    }

    /// Counts the earlier members that are still members.
    fn survivors(&self, after: &Nodes) -> usize {
        self.before
            .nodes
            .iter()
            .filter(|it| after.nodes.iter().any(|now| now.node == it.node))
            .count()
    }
}

/// Shows the progress until no change is running or queued.
pub(crate) fn follow_changes(node: &Node) -> Result<(), Trouble> {
    let mut watcher = Watcher { asked: node.like(node.address().to_owned()), others: Vec::new() };
    watcher.await_rest(&print::Progress::on_stderr()).map(drop)
}

/// Shows the progress until a member that is not among the `known` ones has its share. Fails if
/// such a member appears and leaves again.
pub(crate) fn follow_join(asked: Node, known: &Nodes) -> Result<RingChange, Trouble> {
    let others = known.nodes.iter().map(|it| it.addresses.http.clone()).collect();
    let (mut watcher, shown) = (Watcher { asked, others }, print::Progress::on_stderr());
    let is_new = |id: &String| known.nodes.iter().all(|known| known.node != *id);
    let mut saw_join = false;
    loop {
        let change: RingChange = watcher.get("/v1/ring/change")?;
        if change.stage != "rests" || !change.asked.is_empty() {
            saw_join |= change.nodes.iter().any(|it| is_new(&it.node));
            shown.say(&bar(&change));
        } else {
            let members: Nodes = watcher.get("/v1/nodes")?;
            let has_joined = members.nodes.iter().any(|it| is_new(&it.node));
            if has_joined && watcher.get::<RingChange>("/v1/ring/change")? == change {
                return Ok(change);
            }
            if saw_join && !has_joined {
                let trouble = Trouble::failed(
                    "the join did not finish: it was cancelled, or the new server went down",
                );
                return Err(watcher.asked.as_asked(trouble));
            }
        }
        sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::three;
    use super::*;

    fn change(nodes: &Nodes, kind: ChangeKind, at: usize) -> Change {
        let mut change = Change::of(
            Node::at("127.0.0.1:8001".to_owned(), SILENCE),
            nodes,
            &nodes.nodes[at],
            kind,
        );
        change.plan.nodes = vec![nodes.nodes[at].node.clone()];
        change
    }

    #[test]
    fn a_leaving_server_is_not_asked_about_its_leave() {
        let mut nodes = three();
        nodes.nodes[0].own = true;
        let asked = |kind, at| change(&nodes, kind, at).watcher.asked;
        assert_eq!(asked(ChangeKind::Leave, 0).address(), "127.0.0.1:8002");
        assert_eq!(asked(ChangeKind::Leave, 1).address(), "127.0.0.1:8001");
        assert_eq!(asked(ChangeKind::Weight(1), 0).address(), "127.0.0.1:8001");
    }

    #[test]
    fn a_removal_claims_only_what_was_verified() {
        let mut removal = change(&three(), ChangeKind::Remove, 2);
        let mut after = three();
        after.nodes.pop();
        assert!(removal.describe(&after).contains("could not be verified"));
        removal.plan.data_is_elsewhere = true;
        assert!(removal.describe(&after).contains("have been copied"));
        after.nodes.pop();
        assert!(
            removal.describe(&after).contains("could not be verified"),
            "another was removed too"
        );
        removal.plan.partitions_without_copy = 7;
        assert!(removal.describe(&after).contains("7 partitions had no other live copy"));
    }

    #[test]
    fn a_weight_reports_the_share_that_was_reached() {
        let (weighing, mut after) = (change(&three(), ChangeKind::Weight(50), 1), three());
        assert!(!weighing.has_happened(&after));
        after.nodes[1].weight = 50;
        assert!(weighing.has_happened(&after));
        assert!(weighing.describe(&after).contains("its share is unchanged"));
        after.nodes[1].share = 0.2;
        assert!(weighing.describe(&after).ends_with("to 20.0 %"));
    }
}
