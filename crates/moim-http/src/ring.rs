//! `/v1/ring` and `/v1/ring/key/{namespace}/{key}`: the owners of each partition, and each owner's copy of a key.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::StatusCode;
use hyper::http::request::Parts;
use moim_commands::KeyType;
use moim_commands::acl::Rights;
use moim_core::NodeId;
use moim_core::object::{Collection, Content, Context, Version};
use moim_core::ring::{self, Copies};
use moim_protocol::api::{Action, Found, Intent, ReplicaCopy};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::{Outcome, Request};

use super::access::Caller;
use super::cluster::copies;
use super::document::{KeyOwners, NextRing, Replica, ReplicaVersion, Ring, RingMember, Verb};
use super::operation::{NamespacedKey, deadline, unexpected};
use super::problem::Kind;
use super::query::Query;
use super::reply::{self, HttpResult};
use super::site::Site;
use super::{collection, value};

/// How much of each string an inspection returns.
const PREVIEW_BYTES_MAX: usize = 4_096;

/// How much of the ring each member holds.
#[derive(Debug)]
pub(super) struct Shares {
    /// Partitions by first owner, and copies.
    by_node: BTreeMap<NodeId, (u32, u32)>,
    copies: u32,
}

impl Shares {
    /// Counts a ring with `n` copies of each partition.
    pub(super) fn of(ring: &ring::Ring, n: &Copies) -> Self {
        let mut by_node = BTreeMap::<NodeId, (u32, u32)>::new();
        let mut copies = 0;
        for partition in ring.partitions().all() {
            for (rank, owner) in ring.holders_of(partition, n).enumerate() {
                let counted = by_node.entry(owner).or_default();
                counted.0 += u32::from(rank == 0);
                counted.1 += 1;
                copies += 1;
            }
        }
        Self { by_node, copies }
    }

    /// Partitions that a node is the first owner of.
    pub(super) fn partitions(&self, node: NodeId) -> u32 {
        self.by_node.get(&node).map_or(0, |counted| counted.0)
    }

    /// Copies that a node holds.
    pub(super) fn copies_of(&self, node: NodeId) -> u32 {
        self.by_node.get(&node).map_or(0, |counted| counted.1)
    }

    /// A node's part of all copies, from 0 to 1.
    pub(super) fn share(&self, node: NodeId) -> f64 {
        f64::from(self.copies_of(node)) / f64::from(self.copies.max(1))
    }
}

/// Answers a request for the ring.
pub(super) fn table(site: &Site, request: &Parts) -> HttpResult {
    Query::parse(request.uri.query(), &[])?;
    let _room = site.report()?;
    site.context.handle.view(|node| match (node.record(), node.readiness()) {
        (Some(record), _) => Ok(reply::json(&document(record, &copies(node)))),
        (None, Err(failure)) => Err(super::failure::problem(&failure, Intent::Read, |_| None)),
        (None, Ok(())) => Err(unexpected()),
    })
}

fn document(record: &ClusterRecord, n: &Copies) -> Ring {
    let ring = &record.ring;
    let next =
        |next: &ring::Ring| NextRing { members: members(next, n), owner_runs: runs(next.owners()) };
    Ring {
        version: ring.version(),
        partitions: ring.partitions().get(),
        slots: ring::SLOTS,
        members: members(ring, n),
        owner_runs: runs(ring.owners()),
        next: record.next.as_ref().map(next),
    }
}

fn members(ring: &ring::Ring, n: &Copies) -> Vec<RingMember> {
    let shares = Shares::of(ring, n);
    let members = ring.members().iter().map(|member| RingMember {
        node: member.node.to_string(),
        machine: member.machine.to_string(),
        dc: member.dc.clone(),
        zone: member.zone.clone(),
        weight: member.weight,
        partitions: shares.partitions(member.node),
        share: shares.share(member.node),
    });
    members.collect()
}

/// Neighbouring partitions with one first owner, as one entry.
fn runs(owners: &[u16]) -> Vec<(u16, u16, u16)> {
    let mut runs = Vec::<(u16, u16, u16)>::new();
    for (partition, &owner) in (0..).zip(owners) {
        match runs.last_mut() {
            Some((_, last, of)) if *of == owner => *last = partition,
            _ => runs.push((partition, partition, owner)),
        }
    }
    runs
}

/// Answers a request for each owner's copy of a key.
pub(super) async fn key_owners(
    site: &Site,
    caller: &Caller,
    request: &Parts,
    path: &[&str],
) -> HttpResult {
    let &[namespace, key] = path else { return Err(unexpected()) };
    let query = Query::parse(request.uri.query(), &["key", "values", "preview", "timeout"])?;
    let (namespace, mut key) = value::decode_path(namespace, key)?;
    // Browsers cannot put the keys `.` and `..` into a path.
    if let Some(named) = query.bytes("key") {
        if !key.is_empty() {
            return Err(
                Kind::BadRequest.because("give the key in the path or in the query, not both")
            );
        }
        key = Bytes::copy_from_slice(named);
    }
    caller.check(site, "an inspection of a key's copies", |permissions| {
        permissions.check_namespace(namespace.as_bytes())?;
        permissions.check_key(&key, Rights::READ)
    })?;
    let with_preview = query.flag("preview")?;
    let with_values = query.flag("values")? || with_preview;
    if with_values {
        caller.check_operation(site, Verb::Get, &namespace, &key)?;
    }
    let room = with_values.then(|| site.gather()).transpose()?;
    let place = NamespacedKey::find(site, &namespace, key)?;
    let asked = Request {
        namespace: place.namespace,
        key: place.key.clone(),
        action: Action::Inspect,
        r: None,
        w: None,
        timeout_ms: query.timeout_ms()?,
    };
    let mut inspection = match site.context.handle.request(asked).await {
        Outcome::Inspected(inspection) => inspection,
        Outcome::Failed(failure) => return Err(site.refuse(&failure, Intent::Read)),
        _ => return Err(unexpected()),
    };
    if with_values {
        complete_copies(site, &place, &mut inspection.copies, query.timeout_ms()?).await;
    }
    let copies = inspection.copies.iter();
    for (_, copy) in copies.clone().filter(|_| with_values) {
        if let ReplicaCopy::Held(_, _, collection) = copy {
            caller.check_collection(site, collection.as_ref())?;
        }
    }
    let replicas: Vec<_> =
        copies.map(|(node, copy)| replica(site, &place, *node, copy, with_values)).collect();
    let preview = match replicas.iter().find_map(|it| it.kind.as_deref()).filter(|_| with_preview) {
        Some(kind) => Some(super::preview::read(site, &place, kind, query.timeout_ms()?).await?),
        None => None,
    };
    let owners =
        KeyOwners { slot: inspection.slot, partition: inspection.partition, replicas, preview };
    Ok(match room {
        Some(room) => reply::json_in(room, StatusCode::OK, &owners),
        None => reply::json(&owners),
    })
}

/// An inspection shows the elements of a collection of up to this many bytes.
const SHOWN_BYTES_MAX: u64 = 16 << 10;

/// Gives the copies their elements, and replaces each bitmap in blocks with its string. Owners send a large collection
/// without its elements, so such a copy gets them only if a read of the key returns the same version.
async fn complete_copies(
    site: &Site,
    place: &NamespacedKey,
    copies: &mut [(NodeId, ReplicaCopy)],
    timeout_ms: Option<u32>,
) {
    let mut current = None;
    for (_, copy) in copies {
        let ReplicaCopy::Held(_, versions, collection) = copy else { continue };
        let is_shown = |it: &mut Collection| {
            it.is_bitmap() || (it.is_large() && it.size().bytes <= SHOWN_BYTES_MAX)
        };
        let Some(held) = collection.take_if(is_shown) else { continue };
        let mut own =
            Found { versions: versions.clone(), collection: Some(held), ..Found::default() };
        own.join_blocks();
        if own.lacks_elements() && current.is_none() {
            let wanted = super::operation::Wanted { timeout_ms, ..Default::default() };
            current = Some(super::operation::read(site, place, wanted).await.unwrap_or_default());
        }
        let dot = |found: &Found| found.versions.first().map(|it| it.dot);
        let found = current.clone().filter(|it| dot(it) == dot(&own)).unwrap_or(own);
        (*versions, *collection) = (found.versions, found.collection);
    }
}

fn replica(
    site: &Site,
    place: &NamespacedKey,
    node: NodeId,
    copy: &ReplicaCopy,
    with_values: bool,
) -> Replica {
    let wall_ms = site.context.handle.now().wall_ms;
    let shown =
        Replica { node: node.to_string(), address: site.peer_address(node), ..Replica::default() };
    match copy {
        ReplicaCopy::Missing => Replica { state: "missing".to_owned(), ..shown },
        ReplicaCopy::Unknown(why) => {
            Replica { state: "unknown".to_owned(), why: Some(why.to_string()), ..shown }
        }
        ReplicaCopy::Held(context, versions, collection) => Replica {
            state: "held".to_owned(),
            context: Some(place.context_text(context)),
            clock: clock(context),
            versions: versions
                .iter()
                .map(|held| version(held, wall_ms, with_values && collection.is_none()))
                .collect(),
            kind: collection
                .as_ref()
                .filter(|held| !held.is_bitmap())
                .and_then(Collection::kind)
                .map(|kind| KeyType::Collection(kind).name().to_owned()),
            collection: collection
                .as_ref()
                .filter(|held| {
                    with_values && held.is_resident() && !held.is_bitmap() && held.is_live(wall_ms)
                })
                .map(|held| collection::document(&held.contents())),
            ..shown
        },
    }
}

fn clock(context: &Context) -> BTreeMap<String, String> {
    match context {
        Context::Lww(written) => {
            BTreeMap::from([("time".to_owned(), written.as_u64().to_string())])
        }
        Context::Siblings(vector) => vector
            .entries()
            .iter()
            .map(|(actor, counter)| {
                let name = format!("{}-{:x}.{}", actor.node, actor.epoch.run, actor.epoch.serial);
                (name, counter.to_string())
            })
            .collect(),
    }
}

fn version(held: &Version, wall_ms: u64, with_value: bool) -> ReplicaVersion {
    let value = held.value().filter(|_| with_value && !held.is_expired(wall_ms));
    let state = match held.content {
        Content::Deleted => "deleted",
        Content::Dropped => "expired",
        Content::Value(_) if held.is_expired(wall_ms) => "expired",
        Content::Value(_) => "value",
    };
    ReplicaVersion {
        dot: held.dot.to_string(),
        version: held.written.as_u64().to_string(),
        state: state.to_owned(),
        created_ms: held.creation_ms(),
        written_ms: held.written.millis(),
        expires_ms: deadline(held),
        value: value.map(|value| STANDARD.encode(&value[..value.len().min(PREVIEW_BYTES_MAX)])),
        value_bytes: value.map(|value| value.len() as u64),
    }
}

#[cfg(test)]
mod tests {
    use moim_core::MachineId;
    use moim_core::ring::{Member, PartitionCount};

    use super::*;

    #[test]
    fn runs_cover_every_partition_once() {
        assert_eq!(runs(&[0, 0, 1, 0]), [(0, 1, 0), (2, 2, 1), (3, 3, 0)]);
        assert_eq!(runs(&[]), []);
    }

    #[test]
    fn shares_add_up() {
        let member = |id| Member {
            node: NodeId(id),
            machine: MachineId(id),
            zone: String::new(),
            dc: String::new(),
            weight: 1,
        };
        let ring =
            ring::Ring::found(PartitionCount::DEFAULT, (1..=4).map(member).collect(), 3).unwrap();
        let shares = Shares::of(&ring, &3.into());
        let sum: f64 = (1..=4).map(|id| shares.share(NodeId(id))).sum();
        assert!((sum - 1.0).abs() < 1e-9, "{sum}");
        assert_eq!((1..=4).map(|id| shares.partitions(NodeId(id))).sum::<u32>(), 4_096);
        assert!(shares.share(NodeId(9)).abs() < 1e-9);
    }
}
