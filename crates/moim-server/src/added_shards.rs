//! Prepares the shards that are added to a server with data. They join the cluster of the server's first node.

use moim_core::ring::Member;
use moim_protocol::membership::{ClusterRecord, SHARED_WEIGHT};
use moim_protocol::{Boot, wire};
use moim_runtime::config::EngineKind;

use super::node::ShardServer;

/// The server that a shard was added to.
#[derive(Clone, Debug)]
pub(super) struct Host {
    /// The place of its first node in the cluster, unless that node has lost its record.
    place: Option<Member>,
}

impl Host {
    /// Returns `None` if the server belongs to no cluster, so that all its shards may found one.
    pub(super) fn of(first: &ShardServer) -> Option<Self> {
        let place = record_of(first).and_then(|it| Some(it.member(first.id())?.member.clone()));
        (place.is_some() || first.directory.notes().is_former_member()).then_some(Self { place })
    }

    /// Lets a shard join in the place of its server. The configuration may have changed since the server has joined.
    pub(super) fn adopt(&self, boot: &mut Boot) {
        boot.founding_members = 0;
        let own = &mut boot.info.member;
        if let Some(place) = &self.place {
            *own = Member { node: own.node, weight: own.weight, ..place.clone() };
        }
        if boot.stored_record.is_none() {
            own.weight = SHARED_WEIGHT;
        }
    }
}

fn record_of(node: &ShardServer) -> Option<ClusterRecord> {
    wire::decode_record(node.stored_record()?).ok()
}

/// The reason why the server of this first node cannot add shards.
pub(super) fn obstacle(first: &ShardServer) -> Option<&'static str> {
    if first.config.node.engine == EngineKind::Memory {
        return Some("a server with the memory engine cannot add shards");
    }
    let Some(record) = record_of(first) else {
        return Some(
            "it has no cluster record. If it had more shards before it lost its disk, restore their identities and \
             server.toml, or remove the server from the cluster. Otherwise it must be a member before it adds shards",
        );
    };
    let stays = record.next.as_ref().is_none_or(|next| next.member(first.id()).is_some());
    if !(stays && record.is_in_force(first.id())) {
        return Some("a server that is joining or leaving, or has left, cannot add shards");
    }
    // The first node may still reject this start, and the previous version cannot use added shards.
    record.level.is_retired().then_some(
        "the data is from an earlier release: first start all servers with this version and the former number of shards",
    )
}
