//! `moim namespace place`: changes the copies of all namespaces.
//!
//! The command checks every change before it makes the first. It skips the namespaces that already
//! have their settings, so a second run finishes an interrupted one.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use moim_api::client::Method;
use moim_api::document::{ChangedNamespace, Copies, Namespace, Namespaces, RingPlan};
use moim_api::words::namespaces_of;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Checks;
use super::tables::show;
use crate::client::members::{follow_changes, warn};
use crate::client::node::{Call, Node};
use crate::ending::{Ending, Trouble};
use crate::options::Connection;
use crate::{Ended, print};

/// The number of attempts to change one namespace while the cluster is unavailable.
const ATTEMPTS_MAX: usize = 6;

/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct Place {
    /// The copies in each data centre, as `seoul:3,oregon:3`. A consistent namespace gets an odd
    /// number of them.
    copies: Copies,
    /// Also change `QUORUM` to `LOCAL_QUORUM` in sloppy namespaces and caches, so that each data
    /// centre serves them by itself.
    #[arg(long)]
    local: bool,
    /// Leave these namespaces as they are.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    except: Vec<String>,
    #[command(flatten)]
    checks: Checks,
    #[command(flatten)]
    connection: Connection,
}

impl Place {
    pub(super) fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let mut all: Namespaces = node.get("/v1/namespaces")?;
        let is_unknown = |name: &&String| all.namespaces.iter().all(|it| it.name != **name);
        if let Some(name) = self.except.iter().find(is_unknown) {
            return Err(node.as_asked(Trouble::failed(format!("there is no namespace '{name}'"))));
        }
        let changes = self.changes(&all);
        let mut plans = BTreeMap::new();
        for policy in &changes {
            let plan: RingPlan = put(&node, policy, &Checks { dry_run: true, ..self.checks })?;
            plans.insert(&policy.name, plan);
        }
        if !node.json() {
            let mut warnings: Vec<_> = plans.values().flat_map(|it| it.warnings.clone()).collect();
            warnings.dedup();
            warn(&warnings);
        }
        if self.checks.dry_run {
            all.namespaces = all.namespaces.iter().map(|it| self.target(it)).collect();
        } else {
            all = self.apply(&node, &changes)?;
        }
        if node.json() {
            print::json(&json!({ "namespaces": all.namespaces, "plans": plans }))?;
        } else {
            show(&all.namespaces, &all.databases)?;
            let verb = if self.checks.dry_run { "would change" } else { "changed" };
            print::line(&format!("{verb} {}", print::counted(changes.len(), "namespace")))?;
        }
        Ok(Ending::Done)
    }

    /// Makes the changes, and returns the namespaces after their data has moved.
    fn apply(&self, node: &Node, changes: &[Namespace]) -> Result<Namespaces, Trouble> {
        for (done, policy) in changes.iter().enumerate() {
            let change = || put::<ChangedNamespace>(node, policy, &self.checks);
            let pause = || {
                if !node.json() {
                    let name = print::visible(policy.name.as_bytes());
                    print::note(&format!(
                        "the change of namespace {name} is not confirmed; retrying"
                    ));
                }
                std::thread::sleep(RETRY_PAUSE);
            };
            with_retries(change, pause).inspect_err(|_| {
                if !node.json() {
                    let left: Vec<_> = changes[done..].iter().map(|it| it.name.clone()).collect();
                    let left = namespaces_of(&left);
                    let done = print::counted(done, "namespace");
                    print::note(&format!(
                        "stopped after {done}; run the command again to continue with {left}"
                    ));
                }
            })?;
        }
        follow_changes(node)?;
        let all = node.get("/v1/namespaces")?;
        let Some(Namespace { name, .. }) = self.changes(&all).pop() else { return Ok(all) };
        Err(node.as_asked(Trouble::failed(format!(
            "namespace '{name}' has other settings, because the move was cancelled or another \
             command has changed it: run this command again"
        ))))
    }

    /// The new policies of the namespaces that must change.
    fn changes(&self, all: &Namespaces) -> Vec<Namespace> {
        let change = |old: &Namespace| {
            let new = self.target(old);
            (new.wanted_n() != old.wanted_n() || new.r != old.r || new.w != old.w).then_some(new)
        };
        all.namespaces.iter().filter_map(change).collect()
    }

    fn target(&self, policy: &Namespace) -> Namespace {
        if self.except.contains(&policy.name) {
            return policy.clone();
        }
        let mut placed = policy.placed_like(&self.copies);
        if self.local && (policy.sloppy || policy.evicts()) {
            for level in [&mut placed.r, &mut placed.w] {
                if level == "QUORUM" {
                    "LOCAL_QUORUM".clone_into(level);
                }
            }
        }
        placed
    }
}

/// Retries an idempotent change while the cluster is unavailable. The members are busy moving the
/// earlier namespaces, so their agreement can time out.
fn with_retries<T>(
    mut change: impl FnMut() -> Result<T, Trouble>,
    pause: impl Fn(),
) -> Result<T, Trouble> {
    for _ in 1..ATTEMPTS_MAX {
        match change() {
            Err(trouble) if trouble.ending == Ending::Unavailable => pause(),
            result => return result,
        }
    }
    change()
}

/// Sends only the copies and the levels, so that a concurrent change of other settings stays.
fn put<T: DeserializeOwned>(
    node: &Node,
    policy: &Namespace,
    checks: &Checks,
) -> Result<T, Trouble> {
    let Namespace { name, n, r, w, .. } = policy;
    let settings =
        if policy.is_consistent() { json!({ "n": n }) } else { json!({ "n": n, "r": r, "w": w }) };
    let body = settings.to_string().into_bytes();
    let call = Call { method: Method::PUT, path: checks.path(name), body, ..Call::default() };
    node.document(&node.call_again(call)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unavailable_cluster_gets_a_limited_number_of_retries() {
        for (ending, failures, expected) in [
            (Ending::Unavailable, 2, (true, 3)),
            (Ending::Unavailable, ATTEMPTS_MAX, (false, ATTEMPTS_MAX)),
            (Ending::Failed, 1, (false, 1)),
        ] {
            let mut attempts = 0;
            let change = || {
                attempts += 1;
                if attempts > failures { Ok(()) } else { Err(Trouble::new(ending, "failed")) }
            };
            let result = with_retries(change, || {});
            assert_eq!((result.is_ok(), attempts), expected);
        }
    }
}
