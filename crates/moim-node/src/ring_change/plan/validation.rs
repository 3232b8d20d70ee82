//! Checks that a requested change is valid for the current cluster record.

use std::collections::BTreeSet;

use moim_core::ring::{Copies, MEMBERS_MAX};
use moim_core::{NamespaceId, NodeId};
use moim_protocol::membership::{Change, ClusterRecord, SHARED_WEIGHT};
use moim_protocol::namespace::{Namespace, Namespaces, Slots};

use super::{is_leaving, namespace, wanted_members};

/// Returns the reason if a change is invalid.
pub(in crate::ring_change) fn check(
    record: &ClusterRecord,
    configured: &Namespaces,
    change: &Change,
) -> Result<(), String> {
    let members = wanted_members(record);
    let is_member = |node: &NodeId| members.iter().any(|member| member.node == *node);
    match change {
        Change::Join(_) if members.len() >= MEMBERS_MAX => {
            Err(format!("a cluster can have at most {MEMBERS_MAX} members"))
        }
        Change::Join(info)
            if info.member.weight == SHARED_WEIGHT
                && members.iter().all(|it| it.machine != info.member.machine) =>
        {
            Err("the server of this shard is not a member".to_owned())
        }
        Change::Leave(node) if record.adds_shards_beside(*node) => {
            Err(format!("the server of node {node} is adding shards: wait until that has finished"))
        }
        // Repeating a command is not an error: it follows the change that is running.
        Change::Leave(node) | Change::Remove(node) if is_leaving(record, *node) => Ok(()),
        Change::Remove(node) if record.gone.contains(node) => Ok(()),
        Change::Weight(node, _) if is_leaving(record, *node) => Err(format!(
            "node {node} is leaving the cluster: to keep it, run `moim node cancel` first"
        )),
        Change::Leave(node) | Change::Weight(node, _) if record.gone.contains(node) => {
            Err(format!("node {node} is being removed from the cluster"))
        }
        Change::Weight(_, 0) => Err("a weight must be at least 1".to_owned()),
        Change::Leave(node) | Change::Remove(node) if is_member(node) && members.len() == 1 => {
            Err("it is the last member: stop it instead".to_owned())
        }
        Change::Leave(node) | Change::Remove(node) | Change::Weight(node, _)
            if !is_member(node) =>
        {
            Err(format!("node {node} is not a member of this cluster"))
        }
        Change::Define(policy) => check_namespace(record, configured, policy),
        Change::Convert(conversion) => {
            record.check_conversion(conversion.before.origin())?;
            check_settings(record, &conversion.after)
        }
        Change::Replace(change) => record.check_replacement(change, &configured.in_record(record)),
        Change::User(user) => record.users.check(user),
        Change::Libraries(next) => next.check(),
        Change::Delete(id) if id.0 < NamespaceId::NUMBERED => {
            Err(format!("namespace {} cannot be deleted: use FLUSHDB to delete its keys", id.0))
        }
        _ => Ok(()),
    }
}

fn check_namespace(
    record: &ClusterRecord,
    configured: &Namespaces,
    policy: &Namespace,
) -> Result<(), String> {
    configured.with(&record.namespaces).check(policy).map_err(|error| error.to_string())?;
    let known = namespace(record, configured, policy.origin());
    if known.is_none() && record.has_generation(policy.origin()) {
        return Err(format!(
            "the id of namespace '{}' is in use: choose another name",
            policy.name
        ));
    }
    if let Some(known) = known.as_ref().filter(|known| known.mode != policy.mode) {
        return Err(format!(
            "mode = '{}' is fixed when a namespace is created: run `moim namespace create NAME mode={}`, and give your \
             clients the database number that it prints",
            known.mode, policy.mode
        ));
    }
    if let Some(known) = known.filter(|known| known.conflict != policy.conflict) {
        return Err(format!(
            "conflict = '{}' is fixed when a namespace is created: create another namespace",
            known.conflict
        ));
    }
    if policy.slots == Slots::ByKey && record.one_slot.contains(&policy.id()) {
        return Err(format!(
            "namespace '{}' has one slot for good: to spread keys over the cluster, use another database or namespace",
            policy.name
        ));
    }
    check_settings(record, policy)
}

/// Checks a policy regardless of the one that it replaces.
fn check_settings(record: &ClusterRecord, policy: &Namespace) -> Result<(), String> {
    policy.check_eviction()?;
    policy.check_leases()?;
    let Copies::Within(centres) = &policy.n else { return Ok(()) };
    let members = wanted_members(record);
    let is_empty = |centre: &&String| members.iter().all(|member| member.dc != **centre);
    let Some(centre) = centres.keys().find(is_empty) else { return Ok(()) };
    let known: BTreeSet<_> = members.iter().map(|member| format!("'{}'", member.dc)).collect();
    let known: Vec<_> = known.into_iter().collect();
    Err(format!("no member is in data centre '{centre}'; the members are in {}", known.join(", ")))
}
