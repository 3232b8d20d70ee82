//! Checks a change of the ring or of a namespace before it starts.
//!
//! The node does the assessment ([`moim_protocol::status::changes::Assessment`]). This module gathers the members'
//! reports for it, and turns the result into a refusal or a list of warnings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use moim_api::document::RingPlan;
use moim_core::NamespaceId;
use moim_core::merkle::Place;
use moim_protocol::api::Intent;
use moim_protocol::membership::Change;
use moim_protocol::status::changes::{Assessment, Survey};
use moim_protocol::{NodeApi, Outcome, keyspace};
use moim_runtime::agreement;
use moim_storage::{Engine, Family, PageLimit};
use tokio::time::{Instant, sleep};

use super::operation::unexpected;
use super::problem::{Kind, Refusal};
use super::query::Query;
use super::site::Site;

/// How long the survey is repeated while a member has neither answered nor been declared down.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two attempts at a survey.
const SURVEY_INTERVAL: Duration = Duration::from_millis(200);

/// The age that the disk figures in a member's report can have.
const DISK_FIGURES_AGE: Duration = Duration::from_secs(1);

/// How much of one place is read to estimate the size of objects.
const SAMPLE_LIMIT: PageLimit = PageLimit { entries_max: 32, bytes_max: 256 << 10 };

/// The most places that are read for one estimate.
const SAMPLED_PLACES_MAX: usize = 512;

/// The query parameters that every checked change accepts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mode {
    /// Report the result of the check and change nothing.
    pub(super) dry_run: bool,
    /// Go ahead although the check refuses the change.
    pub(super) force: bool,
}

impl Mode {
    pub(super) fn of(query: &Query) -> Result<Self, Refusal> {
        Ok(Self { dry_run: query.flag("dry_run")?, force: query.flag("force")? })
    }
}

/// Checks changes and returns their plan. `kind` is the kind of problem that a refusal has. With
/// `force`, the reasons for a refusal become warnings.
pub(super) async fn check(
    site: &Site,
    changes: &[Change],
    force: bool,
    kind: Kind,
) -> Result<RingPlan, Refusal> {
    let mut found = assess(site, changes, kind).await?;
    for change in changes {
        super::data_check::check(&site.context.handle, change, &mut found).await;
    }
    if !found.refusals.is_empty() && !force {
        // Clients retry a namespace request that fails for lack of a majority, so it stays a
        // temporary error.
        let is_temporary = found.lacks_majority && kind == Kind::NamespaceRefused;
        let kind = if is_temporary { Kind::Unavailable } else { kind };
        let reasons = found.refusals.join(". ");
        return Err(kind.because(format!(
            "{reasons}. Nothing was changed. To insist, {}",
            how_to_insist(changes)
        )));
    }
    found.refusals.append(&mut found.warnings);
    let mut plan = site.context.handle.view(|node| count_members(node, changes));
    (plan.copies_moved, plan.copies, plan.bytes) =
        (found.plan.moved, found.plan.copies, found.bytes);
    (plan.share_before, plan.share_after) = found.share.unzip();
    plan.partitions_without_copy = found.partitions_without_copy;
    plan.data_is_elsewhere = found.is_data_elsewhere;
    plan.warnings = found.refusals;
    Ok(plan)
}

fn how_to_insist(changes: &[Change]) -> String {
    match changes.first() {
        Some(Change::Remove(node)) => {
            format!("run `moim node remove {node} --force` (HTTP: force=true)")
        }
        Some(Change::Leave(node)) => {
            format!("run `moim node leave {node} --force` (HTTP: force=true)")
        }
        _ => "add --force (HTTP: force=true)".to_owned(),
    }
}

/// Returns a plan with only the affected nodes and the number of members.
fn count_members(node: &dyn NodeApi, changes: &[Change]) -> RingPlan {
    let Some(record) = node.record() else { return RingPlan::default() };
    let wanted = record.next.as_ref().unwrap_or(&record.ring);
    let members_before = wanted.members().len() as u64;
    let mut plan =
        RingPlan { members_before, members_after: members_before, ..RingPlan::default() };
    for change in changes {
        match change {
            Change::Join(_) => plan.members_after += 1,
            Change::Leave(node) | Change::Remove(node) => {
                plan.members_after -= u64::from(wanted.member(*node).is_some());
                plan.nodes.push(node.to_string());
            }
            Change::Weight(node, _) => plan.nodes.push(node.to_string()),
            _ => {}
        }
    }
    plan
}

/// Assesses changes. The first survey is trusted if the result cannot depend on late answers or on
/// old disk figures.
pub(super) async fn assess(
    site: &Site,
    changes: &[Change],
    kind: Kind,
) -> Result<Assessment, Refusal> {
    let handle = &site.context.handle;
    let assess = |survey: &Survey| {
        handle.view(|node| node.assess_changes(changes, survey)).map_err(|why| kind.because(why))
    };
    let mut survey = survey_once(site).await?;
    let first = assess(&survey)?;
    if first.refusals.is_empty()
        && first.plan.moved == 0
        && !matches!(changes, [Change::Remove(_), ..])
    {
        return Ok(first);
    }
    if first.depends_on_disk_space {
        sleep(DISK_FIGURES_AGE).await;
    }
    survey = self::survey(site).await?;
    survey.object_bytes = object_bytes(site).await;
    assess(&survey)
}

/// Asks all members for their reports, and retries for a while if a member that is not known to be
/// down has not answered.
pub(super) async fn survey(site: &Site) -> Result<Survey, Refusal> {
    let deadline = Instant::now() + SURVEY_TIMEOUT;
    loop {
        let survey = survey_once(site).await?;
        let down = site.context.handle.view(NodeApi::down_members);
        let is_complete = survey.reports.iter().all(|(node, it)| it.is_ok() || down.contains(node));
        if is_complete || Instant::now() >= deadline {
            return Ok(survey);
        }
        sleep(SURVEY_INTERVAL).await;
    }
}

async fn survey_once(site: &Site) -> Result<Survey, Refusal> {
    agreement::survey(&site.context.handle).await.map_err(|outcome| match *outcome {
        Outcome::Failed(failure) => site.refuse(&failure, Intent::Read),
        _ => unexpected(),
    })
}

/// Samples the mean size of an object in each namespace of which this node holds keys.
async fn object_bytes(site: &Site) -> BTreeMap<NamespaceId, u64> {
    let places = site.context.handle.view(NodeApi::sample_places);
    let engine = Arc::clone(&site.context.engine);
    tokio::task::spawn_blocking(move || sample(&*engine, &places)).await.unwrap_or_default()
}

/// Reads a few objects of each place, and returns their mean size in each namespace. It blocks.
pub(super) fn sample(engine: &dyn Engine, places: &[Place]) -> BTreeMap<NamespaceId, u64> {
    let mut totals = BTreeMap::<NamespaceId, (u64, u64)>::new();
    for place in places.iter().take(SAMPLED_PLACES_MAX) {
        let (from, to) = keyspace::data_range(place.partition, place.namespace, 0);
        // Without a sample, the estimate falls back to the mean size of all objects.
        let Ok(page) = engine.scan(Family::Data, &from[..]..&to[..], SAMPLE_LIMIT) else {
            continue;
        };
        for (key, value) in &page.entries {
            let (bytes, objects) = totals.entry(place.namespace).or_default();
            *bytes += (key.len() + value.len()) as u64 + keyspace::rows_bytes(value);
            *objects += 1;
        }
    }
    totals.into_iter().map(|(namespace, (bytes, objects))| (namespace, bytes / objects)).collect()
}
