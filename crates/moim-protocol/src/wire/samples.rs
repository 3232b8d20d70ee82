//! Sample messages of every kind, for the tests of the codec.

use bytes::Bytes;
use moim_commands::OwnedArguments;
use moim_commands::program::{Code, ProgramResult};
use moim_core::clock::{Actor, Dot, Epoch, VersionVector};
use moim_core::merkle::{Cell, GROUPS, Place, Slice};
use moim_core::object::Context;
use moim_core::quorum::Level;
use moim_core::register::{Acceptor, Ballot};
use moim_core::ring::{Member, Partition, PartitionCount};
use moim_core::{MachineId, NodeId};

use super::*;
use crate::api::{
    Action, BatchId, Expiry, Failure, Intent, NotReady, Outcome, Queue, ReplicaError, Request,
};
use crate::exchange::{
    Answer, BulkChunk, ChunkOfEntries, ExchangeQuestion, SliceGroups, SliceSum, Span, Terms,
};
use crate::limits::EvictionTime;
use crate::membership::{ClusterRecord, FeatureLevel, Loss, MemberInfo};
use crate::message::gossip::{GossipEntry, Heartbeat, PublishedState, Suspicion};
use crate::message::{
    AtomicWrite, KeyEntries, KeyWrite, MembershipMessage, OverviewMessage, ReadPart, RelayedWrite,
    ValueSums, Vote,
};
use crate::namespace::{Conflict, Namespace, NamespaceEntry};
use crate::program::{Program, Watched};
use crate::recovery::{
    BlockedRefill, GroupCopy, RawChunk, RawRead, RawRecords, RecoveryMessage, Standing,
};
use crate::status::MoveProgress;
use crate::status::heat::{HeatReport, HotKey, Usage};
use crate::update::{Condition, Reply, Update, UpdateError};

pub(super) fn info(node: u64) -> MemberInfo {
    MemberInfo {
        member: Member {
            node: NodeId(node),
            machine: MachineId(node + 10),
            zone: "a".to_owned(),
            dc: "서울".to_owned(),
            weight: 1,
        },
        peer_address: "127.0.0.1:9001".to_owned(),
        redis_address: "127.0.0.1:7001".to_owned(),
        cluster_address: "127.0.0.1:7101".to_owned(),
        http_address: "127.0.0.1:8001".to_owned(),
    }
}

fn updates() -> Vec<Update> {
    let value = Bytes::from_static(b"v");
    let at = Expiry::At(77);
    vec![
        Update::Set { value: value.clone(), expiry: None, condition: Condition::IfMissing },
        Update::Set { value, expiry: Some(at), condition: Condition::IfPresent },
    ]
}

fn failures() -> Vec<Failure> {
    let whys = [
        ReplicaError::Unreachable,
        ReplicaError::NoAnswer(9),
        ReplicaError::ClockSkew(1 << 40),
        ReplicaError::Disk,
        ReplicaError::Unsupported,
        ReplicaError::DiskFull,
        ReplicaError::Forgotten,
        ReplicaError::TooLarge,
        ReplicaError::CatchUp,
    ];
    let missing = whys.into_iter().map(|why| (NodeId(7), why)).collect();
    vec![
        Failure::Unavailable {
            intent: Intent::Write,
            level: Level::All,
            needed: 3,
            got: 2,
            missing,
        },
        Failure::Timeout { node: NodeId(1), waited_ms: 5 },
        Failure::Outranked { node: NodeId(1), waited_ms: 5 },
        Failure::Overloaded { queue: Queue::UpdatesPerSlot, limit: 3 },
        Failure::Overloaded { queue: Queue::HintStore, limit: 3 },
        Failure::TooLarge { pair_bytes: 10_241, limit_bytes: 10_240 },
        Failure::Conflict { siblings: 2 },
        Failure::NotReady(NotReady::Founding { met: 1, expected: 3 }),
        Failure::NotReady(NotReady::Stopping),
        Failure::NotReady(NotReady::Rejoining { awaited: 2 }),
        Failure::NotReady(NotReady::Refilling { filled: 7, partitions: 4_096 }),
        Failure::DiskFull { node: NodeId(7), limit_percent: 90 },
        Failure::NamespaceFull(crate::limits::Fullness {
            namespace: NamespaceId(3),
            bytes: 9,
            max_bytes: 8,
        }),
        Failure::Stopped("full".to_owned()),
        Failure::NoSuchNamespace,
        Failure::BadContext,
        Failure::NoQuorum { owners: 3, reachable: 1 },
        Failure::Undecided { waited_ms: 1_000 },
        Failure::ConditionFailed,
        Failure::HistoryGone,
        Failure::NotConsistent,
        Failure::Update(UpdateError::NotFinite),
    ]
}

pub(super) fn program(key: &Bytes, context: Option<Context>) -> Program {
    let actor = Actor { node: NodeId(1), epoch: Epoch { run: 2, serial: 3 } };
    let live = Some(Dot { actor, counter: 4 });
    let watched = vec![
        Watched { key: 1, context, live, since_ms: 5 },
        Watched { key: 0, context: None, live: None, since_ms: 6 },
    ];
    let keys = vec![key.clone(), Bytes::from_static(b"{key}")];
    Program::new(keys, Code::single(OwnedArguments::of(&["incr", "key"])), watched)
}

fn actions(key: &Bytes) -> Vec<Action> {
    let context = Some(Context::Siblings(VersionVector::new()));
    let put = Action::Put { value: "v".into(), expiry: Expiry::At(5), context: context.clone() };
    let run = Action::Run(Box::new(program(key, context.clone())));
    let updates = updates().into_iter().map(Action::Update);
    let pipeline = Action::Pipeline(vec![program(key, None); 2]);
    let value = moim_core::object::Draft::with_item(b"v", moim_core::object::ItemMeta::new(7, 9));
    let put_item = Action::Put { value, expiry: Expiry::Default, context: None };
    [put, put_item, run, pipeline, Action::Delete { context }].into_iter().chain(updates).collect()
}

fn outcomes(key: &Bytes) -> Vec<Outcome> {
    let mut outcomes: Vec<_> = failures().into_iter().map(Outcome::Failed).collect();
    outcomes.push(Outcome::Pipeline(vec![
        Outcome::Ran(ProgramResult::WatchedKeyChanged),
        Outcome::Failed(Failure::BadContext),
    ]));
    outcomes.push(Outcome::Written {
        context: Context::Lww(Hlc::from_millis(3)),
        version: Hlc::from_millis(3),
    });
    outcomes.extend([
        Outcome::Ran(ProgramResult::WatchedKeyChanged),
        Outcome::Ran(ProgramResult::of(key.clone())),
    ]);
    let replies = [
        Reply::Integer(-3),
        Reply::Value(None),
        Reply::Set { applied: true, previous: Some(key.clone()) },
    ];
    outcomes.extend(replies.map(Outcome::Updated));
    outcomes
}

fn write_back(op: OpId) -> Message {
    let (namespace, key, object) = (NamespaceId(3), "key".into(), "object".into());
    let write = crate::message::WriteBack { namespace, key, object, budget_ms: 2 };
    Message::WriteBack { op, write: Box::new(write) }
}

/// Returns the messages that open, maintain and end a connection.
fn of_connections() -> [Message; 7] {
    let duplicate = Message::Membership(MembershipMessage::Duplicate {
        peer_address: "a:1".to_owned(),
        known_ms: 7,
    });
    let (join, draining) = (
        Message::Membership(MembershipMessage::Join),
        Message::Membership(MembershipMessage::Draining),
    );
    [
        settings(),
        duplicate,
        join,
        Message::Ping,
        Message::Pong,
        draining,
        Message::Membership(MembershipMessage::DrainHeard),
    ]
}

fn settings() -> Message {
    use crate::namespace::{Namespace, Namespaces};
    let carts = Namespace { ttl_ms: Some(7), n: 2.into(), ..Namespace::new("carts") };
    Message::Membership(MembershipMessage::Settings(Box::new(crate::membership::Settings {
        partitions: PartitionCount::DEFAULT,
        max_clock_skew_ms: 9,
        namespaces: Namespaces::new(
            &Namespace { sloppy: true, ..Namespace::new("0") },
            vec![carts],
        )
        .unwrap(),
    })))
}

fn hint(op: OpId) -> Message {
    let (key, object) = (Bytes::from_static(b"key"), Bytes::from_static(b"object"));
    Message::Hint { op, namespace: NamespaceId(3), key, owner: NodeId(7), object, budget_ms: 1 }
}

fn atomic_write(op: OpId, fallback_for: Option<NodeId>) -> Message {
    let writes = vec![KeyWrite { op, key: "key".into(), object: "object".into() }; 2];
    Message::AtomicWrite(Box::new(AtomicWrite {
        namespace: NamespaceId(3),
        fallback_for,
        uses_margin: fallback_for.is_none(),
        writes,
        budget_ms: 1,
    }))
}

fn relay(op: OpId) -> Message {
    let (key, object) = (Bytes::from_static(b"key"), Bytes::from_static(b"object"));
    let pass_to = vec![NodeId(7), NodeId(u64::MAX)];
    let (asker, namespace) = (NodeId(4), NamespaceId(3));
    let write = RelayedWrite { asker, pass_to, namespace, key, object, budget_ms: 1 };
    Message::Relay { op, write: Box::new(write) }
}

/// A record with two data centres, a ring change in progress, and namespaces that were changed at
/// run time.
fn changed(founded: &ClusterRecord) -> ClusterRecord {
    let mut far = founded.members[0].clone();
    (far.member.node, far.member.dc) = (NodeId(100), "oregon".to_owned());
    let members = vec![founded.members[0].clone(), far];
    let placed = members.iter().map(|info| info.member.clone()).collect();
    let next = founded.ring.with_members(4, placed, 3).expect("two members make a ring");
    assert_eq!(next.centres().len(), 2);
    let carts = Namespace {
        next_n: Some("oregon:2".parse().expect("copies")),
        conflict: Conflict::Siblings,
        r: Level::LocalOne,
        ttl_ms: Some(1),
        made: 3,
        ..Namespace::new("carts")
    };
    let namespaces = [
        (carts.id(), NamespaceEntry::Defined(carts)),
        (NamespaceId(77), NamespaceEntry::Deleted(2)),
    ];
    let next = Some(next);
    let (namespaces, level) = (namespaces.into(), FeatureLevel::FIRST);
    let (disks, gone) = ([(NodeId(1), 5)].into(), [NodeId(6)].into());
    ClusterRecord { version: 4, next, members, disks, gone, namespaces, level, ..founded.clone() }
}

/// A cluster's first record and a later one, in each format.
pub(super) fn records() -> [Message; 5] {
    let partitions = PartitionCount::new(256).unwrap();
    let ring = moim_core::ring::Ring::found(partitions, vec![info(1).member], 3).unwrap();
    let level = FeatureLevel::new(3).expect("level 3 can be read");
    let record = Box::new(ClusterRecord { level, ..ClusterRecord::new(7, ring, vec![info(1)]) });
    let later = changed(&record);
    let events = [(NamespaceId(0), moim_commands::events::Classes::parse("Egx").unwrap())].into();
    let (one_slot, switching) = ([NamespaceId(1)].into(), [NamespaceId(2)].into());
    let losses = vec![Loss {
        since_ms: 9,
        holders: [NodeId(7)].into(),
        namespaces: [NamespaceId(0)].into(),
        partitions: partitions.all().step_by(100).collect(),
    }];
    let user = crate::membership::UserEntry { created: 3, rules: "on nopass ~a:* +get".into() };
    let users = [("app".to_owned(), user)].into_iter().collect();
    let raised = ClusterRecord {
        level: FeatureLevel::new(2).expect("level 2 can be read"),
        one_slot,
        switching,
        losses,
        users,
        backups: crate::membership::Backups {
            last_ms: 5,
            has_failed: false,
            restores: [(
                NamespaceId(4),
                crate::membership::RestoreMark { backup: "id".to_owned(), position: 300 },
            )]
            .into(),
        },
        events,
        libraries: crate::membership::Libraries::default().followed_by("code".into()),
        ..later.clone()
    };
    let first = ClusterRecord { level: FeatureLevel::FIRST, ..(*record).clone() };
    let strict = [NamespaceId(0), NamespaceId(15)].into();
    let seventh = ClusterRecord { level: FeatureLevel::SEVEN, strict, ..(*record).clone() };
    [later, first, raised, *record, seventh]
        .map(|record| Message::Membership(MembershipMessage::Record(Box::new(record))))
}

fn of_backups(op: OpId, last: Partition) -> Vec<Message> {
    use crate::objects::{Answer, Listed, Listing, Part, Question, Span};
    let first = crate::keyspace::partition(9).unwrap();
    let span = Span { from_hash: 3, limit: 9, only: vec![3, 8] };
    let listings = [Part::Hints, Part::Objects, Part::Digests].map(|part| part(span.clone()));
    let questions = listings.into_iter().chain([Part::HintedPartitions, Part::Roots]).map(|part| {
        let question = Question { namespace: NamespaceId(3), first, last, part, budget_ms: 7 };
        Message::Overview(OverviewMessage::Objects { op, question: Box::new(question) })
    });
    let listing = Listing {
        entries: vec![("a".into(), Listed::Digest(7)), ("b".into(), Listed::Object("o".into()))],
        complete_below: Some(4),
        complete_until: Hlc::from_millis(5),
    };
    let roots = Answer::Partitions(vec![(last, Cell { sum: u64::MAX, count: 300 })]);
    let whole = Answer::Listing(Listing { complete_below: None, ..listing.clone() });
    let results = [Ok(Answer::Listing(listing)), Ok(whole), Ok(roots), Err(ReplicaError::NotReady)];
    let replies = results.map(|result| {
        Message::Overview(OverviewMessage::ObjectsReply { op, result: Box::new(result) })
    });
    questions.chain(replies).collect()
}

fn recovery(op: OpId) -> [Message; 15] {
    let place =
        Place { partition: crate::keyspace::partition(9).unwrap(), namespace: NamespaceId(8) };
    let (in_contact, without_vote) = ([NodeId(7)].into(), [place].into());
    let standing = Standing {
        version: 3,
        disk: 4,
        is_busy: true,
        in_contact,
        without_vote,
        blocked_refill: None,
        may_merge: false,
    };
    let blocked_refill =
        Some(BlockedRefill { partitions: [place.partition].into(), is_salvaged: true });
    let merging = Standing { may_merge: true, ..standing.clone() };
    let ask = |holds| RecoveryMessage::Ask { op, holds };
    let read =
        |records| RecoveryMessage::Read(op, RawRead { records, from: "a".into(), to: "b".into() });
    let listed = crate::api::ListedPage::new(vec![("a".into(), "value".into())], true);
    let chunk =
        |copy| RecoveryMessage::Chunk(op, RawChunk { listed: listed.clone(), copy, progress: 7 });
    let damaged_until = Some(Hlc::from_millis(5));
    [
        read(RawRecords::Data),
        read(RawRecords::SetAside),
        read(RawRecords::LostWrites(Some(place))),
        read(RawRecords::LostWrites(None)),
        read(RawRecords::Group(place)),
        chunk(Some(GroupCopy { damaged_until, ..GroupCopy::default() })),
        chunk(Some(GroupCopy { has_accepted: true, ..GroupCopy::default() })),
        chunk(None),
        ask(false),
        ask(true),
        RecoveryMessage::Answer {
            op,
            standing: Standing { blocked_refill: blocked_refill.clone(), ..merging.clone() },
        },
        RecoveryMessage::Answer { op, standing: merging },
        RecoveryMessage::Answer { op, standing: Standing { blocked_refill, ..standing.clone() } },
        RecoveryMessage::Answer { op, standing },
        RecoveryMessage::Release { op },
    ]
    .map(|message| Message::Membership(MembershipMessage::Recovery(Box::new(message))))
}

const BALLOT: Ballot = Ballot { round: 4, node: NodeId(5), run: 6 };

fn ring_changes() -> Vec<Message> {
    let other = Ballot { round: 7, ..BALLOT };
    let vote = |vote| MembershipMessage::Vote { version: 3, ballot: BALLOT, vote: Box::new(vote) };
    let moving = |is_disk_full, is_refilling| MembershipMessage::Moving {
        version: 3,
        progress: MoveProgress { left: 1, total: 2, bytes: 5, is_disk_full, is_refilling },
    };
    let messages = [
        vote(Vote::Prepare),
        vote(Vote::Promise(None)),
        vote(Vote::Promise(Some((other, "record".into())))),
        vote(Vote::Accept("record".into())),
        vote(Vote::Accepted),
        vote(Vote::Refused(other)),
        moving(true, false),
        moving(false, true),
        MembershipMessage::Adopted { version: 3 },
        MembershipMessage::Withdraw,
        MembershipMessage::Lifetimes(Box::new(crate::membership::LifetimeReport {
            version: 3,
            unchanged_ms: 4,
            stable: Hlc::from_millis(5),
            findings: [(
                NamespaceId(6),
                crate::membership::LifetimeFinding { since: Hlc::from_millis(7), until_ms: 8 },
            )]
            .into(),
        })),
    ];
    messages.map(Message::Membership).into()
}

pub(super) fn stored_votes() -> [StoredVotes; 2] {
    [None, Some((Ballot { round: 3, ..BALLOT }, "record".into()))].map(|accepted| StoredVotes {
        disk: 1,
        version: 2,
        acceptor: Acceptor { promised: BALLOT, accepted },
    })
}

pub(super) fn hellos() -> [Hello; 2] {
    [(Some(5), 6), (None, 7)].map(|(cluster, agreed)| Hello {
        protocol: crate::membership::PROTOCOL_MIN,
        cluster,
        settings: 1,
        agreed: Some(agreed),
        run: 2,
        info: info(3),
        record: 4,
        joins: true,
        challenge: cluster.is_none().then_some([9; 32]),
        one_slot: [NamespaceId(7)].into(),
        seen: crate::membership::SeenRuns::default(),
    })
}

pub(super) fn proofs() -> [Proof; 4] {
    let (shares, codes) = (Proof::Shares(vec![[1; 32], [2; 32]]), Proof::Codes(vec![[3; 32]]));
    [Proof::NoSecret, Proof::OtherSecret, shares, codes]
}

fn superseded() -> WriteResult {
    WriteResult::Superseded { by: Hlc::from_millis(5), held_ms: 7 }
}

pub(super) fn messages() -> Vec<Message> {
    [recorded_messages(), fence_samples::messages()].concat()
}

/// Returns the samples whose bytes are in `recorded.txt`.
pub(super) fn recorded_messages() -> Vec<Message> {
    let op = OpId(42);
    let namespace = NamespaceId(3);
    let key = Bytes::from_static(b"key");
    let object = Bytes::from_static(b"object");
    let partition = PartitionCount::DEFAULT.partition(4_095).expect("the last one");
    let request = |action| Request {
        namespace,
        key: key.clone(),
        action,
        r: Some(Level::Quorum),
        w: Some(Level::TWO),
        timeout_ms: Some(9),
    };
    let mut all = vec![
        Message::Membership(MembershipMessage::Checked { version: 3, namespace, is_empty: true }),
        Message::Write { op, namespace, key: key.clone(), object: object.clone(), budget_ms: 1 },
        hint(op),
        write_back(op),
        Message::DiskFull(true),
        Message::DiskFull(false),
        relay(op),
        atomic_write(op, None),
        atomic_write(op, Some(NodeId(7))),
        Message::AtomicWriteReply(vec![
            (op, WriteResult::Superseded { by: Hlc::from_millis(3), held_ms: 4 }),
            (op, WriteResult::Stored),
        ]),
        Message::WriteReply { op, result: WriteResult::Stored },
        Message::WriteReply { op, result: superseded() },
        Message::WriteReply { op, result: WriteResult::Refused(ReplicaError::Overloaded) },
        Message::WriteReply { op, result: WriteResult::Refused(ReplicaError::HintsFull(1 << 40)) },
    ];
    all.extend(overviews(op, namespace, partition, &key).map(Message::Overview));
    all.extend([
        Message::Membership(MembershipMessage::Founding { digest: 8 }),
        Message::Complete { until: Hlc::from_millis(1 << 40) },
        Message::Shrunk(Box::new(crate::message::Shrunk {
            namespace: NamespaceId(3),
            key: Bytes::from_static(b"key"),
            object: Bytes::from_static(b"head"),
        })),
        Message::Gossip(vec![]),
        Message::Gossip(gossip_entries()),
        Message::Handover { op },
        Message::HandedOver { op },
        Message::Unsupported { op },
    ]);
    all.extend(of_connections());
    all.extend(of_backups(op, partition));
    all.extend(recovery(op));
    all.extend(ring_changes());
    all.extend(feature_samples::messages());
    all.extend(consensus_samples::messages(op, outcomes(&key), &request(Action::Get)));
    all.extend(actions(&key).into_iter().map(|action| Message::Forward {
        op,
        request: Box::new(request(action)),
        budget_ms: 3,
        pair_bytes_max: 1 << 20,
    }));
    all.extend(reads(op, namespace, &key, object));
    all.extend(records().into_iter().chain(exchanges()).chain(exchange_replies()));
    all.extend(outcomes(&key).into_iter().map(|outcome| Message::ForwardReply { op, outcome }));
    all
}

fn overviews(
    op: OpId,
    namespace: NamespaceId,
    partition: Partition,
    key: &Bytes,
) -> [OverviewMessage; 13] {
    let entries = KeyEntries {
        keys: vec![(key.clone(), Hlc::from_millis(1), true)],
        complete_below: Some(9),
        ..KeyEntries::default()
    };
    let range = Box::new(crate::listing::KeyRange::of((partition, 1), 10));
    let first = crate::keyspace::partition(1).unwrap();
    let further: Vec<_> = [2, 9].into_iter().filter_map(crate::keyspace::partition).collect();
    let wide_entries = KeyEntries {
        end_partition: Some(further[0]),
        unfilled: vec![first],
        omitted: 3,
        ..entries.clone()
    };
    let wide =
        crate::listing::KeyRange { from: (first, 1), further, prefix: key.clone(), limit: 10 };
    let last_entries = KeyEntries { complete_below: None, ..entries.clone() };
    let cell = Cell { sum: u64::MAX, count: 300 };
    let sums = vec![(partition, Slice::of_life(1, 90_000), cell), (partition, Slice::NEVER, cell)];
    [
        OverviewMessage::Keys { op, namespace, range, budget_ms: 7 },
        OverviewMessage::KeysReply { op, result: Box::new(Ok(entries)) },
        OverviewMessage::KeysReply { op, result: Box::new(Ok(last_entries)) },
        OverviewMessage::KeysReply { op, result: Box::new(Err(ReplicaError::Namespace)) },
        OverviewMessage::Keys { op, namespace, range: Box::new(wide), budget_ms: 7 },
        OverviewMessage::KeysReply { op, result: Box::new(Ok(wide_entries)) },
        OverviewMessage::Count { op, namespace, from: partition, budget_ms: 7 },
        OverviewMessage::CountReply { op, result: Ok(ValueSums { sums, next: Some(partition) }) },
        OverviewMessage::CountReply { op, result: Ok(ValueSums::default()) },
        OverviewMessage::CountReply { op, result: Err(ReplicaError::NotReady) },
        OverviewMessage::Heat { op },
        OverviewMessage::HeatReply { op, report: Box::default() },
        OverviewMessage::HeatReply { op, report: Box::new(heat_report(partition)) },
    ]
}

fn reads(op: OpId, namespace: NamespaceId, key: &Bytes, object: Bytes) -> Vec<Message> {
    let read = |want, is_use| Message::Read {
        op,
        namespace,
        key: key.clone(),
        want,
        is_use,
        budget_ms: 2,
    };
    let reply = |result, from_disk, complete_ms| Message::ReadReply {
        op,
        result,
        from_disk,
        complete: Hlc::from_millis(complete_ms),
    };
    vec![
        read(ReadPart::Object, true),
        read(ReadPart::Digest, true),
        read(ReadPart::Hinted, true),
        reply(ReadResult::Idle { seconds: 3 }, false, 0),
        reply(ReadResult::Regional(None), false, 0),
        reply(ReadResult::Regional(Some("object".into())), false, 0),
        reply(ReadResult::Refused(ReplicaError::Regional(Hlc::from_u64(5))), false, 0),
        reply(ReadResult::Object(None), false, 9),
        reply(ReadResult::Object(Some(object.clone())), true, 0),
        reply(ReadResult::Object(Some(object)), false, 9),
        reply(ReadResult::Digest(None), true, 9),
        reply(ReadResult::Digest(Some(u128::MAX)), false, 0),
        reply(ReadResult::Digest(Some(u128::MAX)), false, 9),
        reply(ReadResult::Refused(ReplicaError::NotReady), true, 0),
    ]
}

fn heat_report(partition: Partition) -> HeatReport {
    let key = HotKey {
        namespace: NamespaceId(7),
        partition,
        fingerprint: u64::MAX,
        key: Bytes::from_static(b"hot"),
        key_bytes: 3,
        rate: 1 << 40,
    };
    let usage = Usage {
        keys: 1,
        data_bytes: 2,
        live_bytes: 9,
        disk_available_bytes: 3,
        disk_size_bytes: 4,
        busy_per_mille: 1_000,
    };
    HeatReport {
        rate: 5,
        replica_rate: 6,
        p99_ms: Some(0),
        shed_per_mille: 8,
        usage,
        keys: vec![key.clone(), key],
        partitions: vec![(partition, 300)],
        fitness: crate::status::heat::Fitness {
            lacks_group_votes: true,
            is_filled: false,
            has_vote: true,
            disk_limit_percent: 90,
            queued_changes: 2,
            keys: vec![(NamespaceId(7), 1 << 40)],
        },
    }
}

pub(super) fn gossip_entries() -> Vec<GossipEntry> {
    let heartbeat = Heartbeat { generation: u64::MAX, counter: 300 };
    let suspects = vec![Suspicion { member: NodeId(9), heartbeat }; 2];
    let low_watermark = Hlc::from_millis(1 << 40);
    let published = PublishedState {
        heartbeat,
        run: 7,
        raised: 1,
        stopping: true,
        refilling: true,
        load: 500,
        low_watermark,
        suspects,
    };
    let (member, durable) = (NodeId(3), BatchId(1 << 50));
    let entry = GossipEntry { member, published, durable, profile: Some(Box::new(info(3))) };
    vec![
        entry.clone(),
        GossipEntry { published: PublishedState::default(), profile: None, ..entry },
    ]
}

fn exchanges() -> Vec<Message> {
    let op = OpId(43);
    let partition = PartitionCount::DEFAULT.partition(9).expect("below 4096");
    let namespace = NamespaceId(3);
    let place = Place { partition, namespace };
    let slice = Slice::from_parts(1 << 20, 17).expect("a slice");
    let terms = Terms {
        ring: 1,
        since: Hlc::from_millis(5),
        theirs: Hlc::from_millis(6),
        horizon_ms: 77,
        namespace: Some(namespace),
        filled: true,
        no_room: true,
        inherits: true,
        skips_receiving: false,
    };
    let last = PartitionCount::DEFAULT.partition(10).expect("below 4096");
    let key = Bytes::from_static(b"key");
    let object = Bytes::from_static(b"object");
    let chunk = ChunkOfEntries {
        place,
        slices: vec![slice, Slice::NEVER],
        from_hash: 5,
        below: None,
        entries: vec![1, u64::MAX],
    };
    let asks = [
        ExchangeQuestion::Spans(vec![Span { first: partition, last, sum: 3 }]),
        ExchangeQuestion::Slices(partition, vec![SliceSum { namespace, slice, sum: 9 }]),
        ExchangeQuestion::Leaves(place, vec![(3, [7; GROUPS])]),
        ExchangeQuestion::Entries(chunk.clone()),
        ExchangeQuestion::SizedEntries(9, chunk.clone()),
        ExchangeQuestion::Entries(ChunkOfEntries { below: Some(8), ..chunk }),
        ExchangeQuestion::Object { namespace, key, object },
        ExchangeQuestion::Done(partition),
        ExchangeQuestion::EvictionTimes(partition, last),
        ExchangeQuestion::Bulk(9, BulkChunk { from: "from".into(), last, empty: [1; 4] }),
        ExchangeQuestion::Size,
    ];
    let begin = |terms| Message::Exchange { op, terms, ask: Box::new(ExchangeQuestion::Begin) };
    let beginnings = [
        begin(Terms { skips_receiving: true, ..terms }),
        begin(Terms { namespace: None, no_room: false, inherits: false, ..terms }),
        begin(Terms { filled: false, inherits: false, ..terms }),
    ];
    let asks = asks.into_iter().map(|ask| Message::Exchange { op, terms, ask: Box::new(ask) });
    asks.chain(beginnings).collect()
}

fn exchange_replies() -> Vec<Message> {
    let namespace = NamespaceId(3);
    let place = Place { partition: crate::keyspace::partition(9).unwrap(), namespace };
    let slice = Slice::from_parts(1 << 20, 17).expect("a slice");
    let (key, object) = (Bytes::from_static(b"key"), Bytes::from_static(b"object"));
    let time =
        EvictionTime { until: Hlc::from_millis(2), cleared: Hlc::from_millis(1), horizon_ms: 3 };
    let answers = [
        Ok(Answer::Spans(vec![0, 300], false, Vec::new())),
        Ok(Answer::Spans(vec![1], true, vec![Hlc::from_millis(9), Hlc::ZERO])),
        Ok(Answer::Slices(vec![SliceGroups { namespace, slice, groups: [7; GROUPS] }])),
        Ok(Answer::Leaves(vec![(3, 0x8001)])),
        Ok(Answer::Entries {
            present: vec![0xff, 1],
            objects: vec![(key, object.clone())],
            complete_below: Some(1),
        }),
        Ok(Answer::Entries { present: Vec::new(), objects: Vec::new(), complete_below: None }),
        Ok(Answer::EvictionTimes(vec![(place, time)])),
        Ok(Answer::Object(None)),
        Ok(Answer::Object(Some(object))),
        Ok(Answer::Done),
        Ok(Answer::Bulk { objects: Vec::new(), next: None }),
        Ok(Answer::Bulk {
            objects: vec![(Bytes::from_static(b"k"), Bytes::from_static(b"o"))],
            next: Some(Bytes::from_static(b"k\0")),
        }),
        Ok(Answer::Passed(99)),
        Ok(Answer::Size(5)),
        Ok(Answer::Receiving),
        Ok(Answer::Begun(Hlc::from_millis(7))),
        Err(ReplicaError::NotReady),
    ];
    answers.map(|result| Message::ExchangeReply { op: OpId(43), result }).into()
}
