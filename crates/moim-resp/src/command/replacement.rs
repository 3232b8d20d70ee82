//! `SWAPDB`, and the changes of the cluster record with which it and a large flush replace all keys of a database.
//!
//! A server with an older record would use the wrong keys. So a replacement commits only after all members have stored its
//! preparation, and returns only after they have stored its commit. They hold the clients of its namespaces during the commit.
//!
//! A flush can do without one failed server, if that server cannot serve the old keys alone. The others then drop the old keys before the
//! reply, so the failed server finds no quorum in them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use moim_commands::{Arguments, number};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::api::Action;
use moim_protocol::membership::{
    Change, ClusterRecord, Replace, Replacement, ReplacementChange, ReplacementStage,
};
use moim_protocol::moment::SWITCH_MS;
use moim_protocol::namespace::Namespace;
use moim_protocol::{Input, Request};
use moim_router::keyspace::Walk;
use moim_router::keyspace::moment::Moment;
use moim_runtime::handle::NodeHandle;

use super::super::connection::Connection;
use super::super::encode::Reply;
use super::super::redis_server::RedisServer;
use super::{Call, Decided, Route};

/// The time between two looks at the cluster record.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long a stage waits for the members. A node drops a request that is not decided within ten seconds.
const STAGE_WAIT: Duration = Duration::from_millis(SWITCH_MS);

/// How long a flush waits for all members before it goes on without them.
const FLUSH_WAIT: Duration = Duration::from_secs(2);

/// The time that running requests have to finish in a flushed generation if a server has failed. The client waits for it.
const FINISH_WAIT: Duration = Duration::from_millis(200);

/// The time that a transaction has to fill a spare, in milliseconds.
const PREPARED_MS: u64 = 90_000;

/// The time that running requests have to finish in a flushed generation, in milliseconds.
const COMMITTED_MS: u64 = 15_000;

/// The same if a member does not expect the commit. The generation is then dropped before the holds end, even if this node fails.
const UNEXPECTED_COMMIT_MS: u64 = SWITCH_MS / 2;

/// The moments of this many namespaces begin at once, because each waits for the slowest disk.
pub(super) const MOMENTS_AT_ONCE: usize = 16;

/// The error for a replacement that a member has ended before its commit.
const ENDED: &str = "TRYAGAIN a server has restarted or was slow while the database was being replaced; nothing was changed";

/// `SWAPDB index1 index2`.
pub(super) fn swapdb(call: &Call<'_>) -> Decided {
    if call.on_cluster_port() {
        return Err(Reply::error("ERR SWAPDB is not allowed in cluster mode"));
    }
    let routing = &call.connection.routing;
    let find = |at| routing.namespace_named(call.get(at)).map(|id| routing.origin_of(id));
    for (at, place) in [(1, "first"), (2, "second")] {
        let is_index = number::integer(call.get(at)).is_some_and(|it| i32::try_from(it).is_ok());
        if !is_index && find(at).is_err() {
            return Err(Reply::error(format!("ERR invalid {place} DB index")));
        }
    }
    let origins = [find(1)?, find(2)?];
    if origins[0] == origins[1] {
        return Ok(Route::Done(Reply::OK));
    }
    let server = Rc::clone(call.server());
    Ok(Route::Task(Box::pin(async move {
        let swap = async { Prepared::new(&server, Replace::Swap(origins)).await?.commit().await };
        swap.await.map_or_else(|error| error, |()| Reply::OK)
    })))
}

/// Checks a queued `SWAPDB`. The command itself reports an invalid index.
pub(crate) fn check_swap(connection: &Connection, arguments: Arguments<'_>) -> Result<(), Reply> {
    let routing = &connection.routing;
    match [1, 2]
        .map(|at| routing.namespace_named(arguments.get(at)).map(|id| routing.origin_of(id)))
    {
        [Ok(one), Ok(other)] if one != other => {
            Prepared::checked(&connection.server, Replace::Swap([one, other])).map(drop)
        }
        _ => Ok(()),
    }
}

/// A replacement that the members have prepared. It ends if it is dropped before its commit.
pub(super) struct Prepared<'a> {
    server: &'a RedisServer,
    token: u64,
    purpose: Replace,
    /// The nodes of the failed server for which a flush does not wait.
    failed: Vec<NodeId>,
    holds: BTreeMap<NamespaceId, Moment>,
    /// When the commit was proposed.
    proposed: Option<Instant>,
}

impl<'a> Prepared<'a> {
    /// Prepares a replacement. After an error, nothing has changed.
    pub(super) async fn new(server: &'a RedisServer, purpose: Replace) -> Result<Self, Reply> {
        let mut this = Self::checked(server, purpose)?;
        let change = this.change(ReplacementStage::Prepare(this.now_ms() + PREPARED_MS));
        server.node.handle().input(Input::ChangeRing(change));
        if !wait_until(this.patience(), || this.state().is_some()).await {
            return Err(unavailable(&[]));
        }
        this.failed = this.await_members(this.patience()).await;
        this.check_failed()?;
        Ok(this)
    }

    /// Fails if this node already knows an obstacle.
    pub(super) fn checked(server: &'a RedisServer, purpose: Replace) -> Result<Self, Reply> {
        // In `Step::Switch`, 0 stands for no token.
        let token = server.router.draw().max(1);
        let (failed, holds) = Default::default();
        let mut this = Self { server, token, purpose, failed, holds, proposed: None };
        this.check(&this.change(ReplacementStage::Prepare(0)))?;
        this.failed = this.behind(0);
        this.check_failed()?;
        Ok(this)
    }

    fn check_failed(&self) -> Result<(), Reply> {
        if self.can_do_without(&self.failed) { Ok(()) } else { Err(unavailable(&self.failed)) }
    }

    /// Whether these nodes may miss the replacement. They must be on one machine, which can neither block a vote
    /// nor serve the old keys alone. A namespace whose reads can be stale anyway may be read alone.
    fn can_do_without(&self, behind: &[NodeId]) -> bool {
        let Replace::Flush(origins) = &self.purpose else { return behind.is_empty() };
        let node = &self.server.node;
        let machine = |&id: &NodeId| node.record(|it| Some(it?.member(id)?.member.machine));
        let needs_two = |&origin: &NamespaceId| {
            node.namespaces(|all| all.by_origin(origin).is_none_or(needs_two_machines))
        };
        let voters = node.record(|record| record.map_or_default(ClusterRecord::voters));
        let missing_votes = voters.iter().filter(|it| behind.contains(it)).count();
        behind.is_empty()
            || (behind.iter().map(machine).collect::<BTreeSet<_>>().len() == 1
                && origins.iter().all(needs_two)
                && 2 * missing_votes < voters.len())
    }

    /// The id of a namespace's empty generation.
    pub(super) fn spare(&self, origin: NamespaceId) -> Option<NamespaceId> {
        self.state()?.spares.get(&origin).copied()
    }

    /// Whether a member has ended the replacement.
    pub(super) fn has_ended(&self) -> bool {
        self.state().is_none()
    }

    fn origins(&self) -> BTreeSet<NamespaceId> {
        match &self.purpose {
            Replace::Flush(origins) => origins.iter().copied().collect(),
            Replace::Swap(origins) => BTreeSet::from(*origins),
        }
    }

    /// Exchanges the generations. Only after a `TIMEOUT` is the result unknown.
    pub(super) async fn commit(mut self) -> Result<(), Reply> {
        self.begin_moments().await?;
        // The fixed order prevents a deadlock.
        for origin in self.origins() {
            self.hold(origin).await?;
        }
        let absent = self.announce_commit().await?;
        if self.has_ended() {
            return Err(Reply::error(ENDED));
        }
        // A swap drops no generation, so a member that does not expect it could use the wrong keys for good.
        if !absent.is_empty() && matches!(self.purpose, Replace::Swap(_)) {
            return Err(unavailable(&absent));
        }
        let is_expected = absent.is_empty() && self.failed.is_empty();
        let lasts_ms = if is_expected { COMMITTED_MS } else { UNEXPECTED_COMMIT_MS };
        let change = self.change(ReplacementStage::Commit(self.now_ms() + lasts_ms));
        self.check(&change)?;
        self.proposed = Some(Instant::now());
        self.server.node.handle().input(Input::ChangeRing(change));
        // A member that has lost its link to this node ends the replacement.
        wait_until(STAGE_WAIT, || self.state().is_none_or(|it| it.is_committed)).await;
        if !self.state().is_some_and(|it| it.is_committed) {
            self.end();
            return Err(Reply::error(
                "TIMEOUT a majority of the servers has not agreed in time, so the command may or may not take effect; check \
                 `moim status`, and read the database before you retry",
            ));
        }
        let behind = self.await_members(self.patience()).await;
        for hold in self.holds.values() {
            hold.finish_switch(matches!(self.purpose, Replace::Swap(_))).await;
        }
        // The holds last until a failed server can no longer read the old keys.
        if behind.is_empty() || self.exclude_failed_server().await {
            self.holds.clear();
            return Ok(());
        }
        Err(Reply::error(format!(
            "TIMEOUT the command has taken effect, but {} has not confirmed it and may still use the old keys; check `moim \
             status`, and do not retry",
            describe(&behind)
        )))
    }

    /// Begins the moments of the namespaces that have none yet.
    pub(super) async fn begin_moments(&mut self) -> Result<(), Reply> {
        let server = self.server;
        let current =
            |origin| server.node.namespaces(|all| Some((origin, all.by_origin(origin)?.id())));
        let missing = self.origins().into_iter().filter(|it| !self.holds.contains_key(it));
        let begin = async |(origin, namespace)| {
            let (key, r, w, timeout_ms) = Default::default();
            let template = Request { namespace, key, action: Action::Get, r, w, timeout_ms };
            let moment = Moment::begin(&Walk::everywhere(&server.router, template)?, b"").await?;
            Ok::<_, Reply>(moment.map(|it| (origin, it)))
        };
        let begun = stream::iter(missing.filter_map(current)).map(begin).buffered(MOMENTS_AT_ONCE);
        let begun: Vec<_> = begun.try_collect().await?;
        self.holds.extend(begun.into_iter().flatten());
        Ok(())
    }

    /// A server that has switched holds the clients of the namespaces until all have. So no client sees the old keys after another
    /// has seen the new ones.
    pub(super) async fn hold(&mut self, origin: NamespaceId) -> Result<(), Reply> {
        match self.holds.get_mut(&origin).filter(|it| !it.is_holding()) {
            Some(moment) => moment.prepare_switch().await,
            None => Ok(()),
        }
    }

    /// Announces the commit in all moments at once. Returns the members that have missed that.
    async fn announce_commit(&mut self) -> Result<Vec<NodeId>, Reply> {
        let (token, mut absent) = (self.token, self.behind(u64::MAX));
        let told =
            try_join_all(self.holds.values_mut().map(|it| it.announce_commit(token))).await?;
        absent.retain(|member| told.iter().any(|it| !it.contains(member)));
        Ok(absent)
    }

    /// Drops the flushed generations early. Returns whether at most one server has missed that, and can reach no quorum in them.
    async fn exclude_failed_server(&self) -> bool {
        if !matches!(self.purpose, Replace::Flush(_)) {
            return false;
        }
        let version = self.version();
        if wait_until(FINISH_WAIT, || self.behind(version).is_empty()).await {
            return true;
        }
        self.end();
        wait_until(STAGE_WAIT, || self.state().is_none()).await
            && self.can_do_without(&self.await_members(FLUSH_WAIT).await)
    }

    /// Waits until all members except the failed ones have this node's record. Returns all members that lack it.
    async fn await_members(&self, patience: Duration) -> Vec<NodeId> {
        let version = self.version();
        let is_failed = |node: &NodeId| self.failed.contains(node);
        wait_until(patience, || self.behind(version).iter().all(is_failed)).await;
        self.behind(version)
    }

    fn version(&self) -> u64 {
        self.server.node.record(|record| record.map_or(0, |it| it.version))
    }

    fn behind(&self, version: u64) -> Vec<NodeId> {
        self.server.node.handle().view(|node| node.members_behind(version))
    }

    fn patience(&self) -> Duration {
        if matches!(self.purpose, Replace::Flush(_)) { FLUSH_WAIT } else { STAGE_WAIT }
    }

    fn now_ms(&self) -> u64 {
        self.server.node.now().wall_ms
    }

    fn state(&self) -> Option<Replacement> {
        self.server.node.record(|record| record?.replacements.open.get(&self.token).cloned())
    }

    fn change(&self, stage: ReplacementStage) -> Change {
        Change::Replace(Box::new(ReplacementChange {
            token: self.token,
            purpose: self.purpose.clone(),
            stage,
        }))
    }

    fn check(&self, change: &Change) -> Result<(), Reply> {
        let checked = self.server.node.handle().view(|node| node.check_change(change));
        checked.map_err(|why| {
            Reply::error(format!("ERR the database cannot be replaced, because {why}"))
        })
    }

    fn end(&self) {
        self.server.node.handle().input(Input::ChangeRing(self.change(ReplacementStage::End)));
    }
}

impl Drop for Prepared<'_> {
    fn drop(&mut self) {
        match self.proposed {
            None if !self.has_ended() => self.end(),
            // The command has failed, or its client has left. A member may still use the old keys.
            Some(proposed) if !self.holds.is_empty() => {
                let (holds, node) =
                    (std::mem::take(&mut self.holds), self.server.node.handle().clone());
                let (token, is_swap) = (self.token, matches!(self.purpose, Replace::Swap(_)));
                tokio::task::spawn_local(async move {
                    let patience = STAGE_WAIT.saturating_sub(proposed.elapsed());
                    if wait_until(patience, || is_decided_everywhere(&node, token)).await {
                        for hold in holds.values() {
                            hold.finish_switch(is_swap).await;
                        }
                    }
                });
            }
            _ => {}
        }
    }
}

/// Whether all members have a record in which this replacement has committed or ended.
fn is_decided_everywhere(node: &NodeHandle, token: u64) -> bool {
    node.view(|node| {
        node.record().is_some_and(|record| {
            record.replacements.open.get(&token).is_none_or(|it| it.is_committed)
                && node.members_behind(record.version).is_empty()
        })
    })
}

/// Whether one machine can neither write in a namespace, nor answer a read that must see the latest write.
fn needs_two_machines(policy: &Namespace) -> bool {
    let copies = policy.n.total();
    let readers = policy.r.resolve(copies);
    let writers = policy.w.resolve(copies);
    let may_read_alone = policy.r.is_local() || readers == 1;
    let has_strong_reads = u16::from(readers) + u16::from(writers) > u16::from(copies);
    !policy.w.is_local() && writers > 1 && !(may_read_alone && has_strong_reads)
}

fn unavailable(behind: &[NodeId]) -> Reply {
    Reply::error(format!(
        "UNAVAILABLE all servers must take part, and {} did not answer; nothing was changed. Check `moim status`, and \
         start or remove the servers that are down",
        describe(behind)
    ))
}

fn describe(behind: &[NodeId]) -> String {
    behind.first().map_or_else(|| "a majority".to_owned(), |node| format!("node {node}"))
}

async fn wait_until(patience: Duration, holds: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + patience;
    while !holds() && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    holds()
}
