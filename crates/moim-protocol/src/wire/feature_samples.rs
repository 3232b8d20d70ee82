//! Sample messages of pub/sub, client-side caching, size limits, leases, snapshot reads, catch-ups, wide steps, clocks and regions.
//! Each of them becomes invalid if it is cut short.

use moim_core::clock::Hlc;
use moim_core::hidden::Hidden;
use moim_core::merkle::Place;
use moim_core::ring::Slot;
use moim_core::{NamespaceId, NodeId};

use super::samples::program;
use crate::api::{Action, Failure, Now, Outcome, ReplicaError, Request};
use crate::consensus::RequestKey;
use crate::copies::{self, CopiesMessage, FreeCopy};
use crate::cut::{CutMessage, Stage};
use crate::digests::{SnapshotDigest, SnapshotKeys};
use crate::keyspace;
use crate::lease::{Ask, Grant, LeaseMessage};
use crate::limits::{EvictedPage, EvictionTime, LimitMessage, Traffic, UsageReport};
use crate::message::clock::{ClockMessage, ClockQuestion, ClockReport, Trust};
use crate::message::fence::{ClockReading, FenceMessage};
use crate::message::regions::{LagMessage, ReceiverReport, RelayedStep, SenderReport};
use crate::message::wide::{Delegation, WideMessage};
use crate::message::{
    AtomicWrite, CatchUpMessage, ChunkRequest, ElementChunk, KeyWrite, LoadRequest, Message, OpId,
    WriteResult,
};
use crate::objects::{Part, Question};
use crate::pubsub::{
    Batch, ChannelMessage, Item, Kind, MessageTicket, Publication, Selection, Survey, Topic,
    WaitedKeyHash,
};
use crate::tracking::{Caller, Notice, Redirection, TrackingMessage, VersionHash};

pub(super) fn messages() -> Vec<Message> {
    let mut all = Vec::new();
    all.extend(channels().into_iter().map(|it| Message::Channels(Box::new(it))));
    all.extend(tracking().into_iter().map(|it| Message::Tracking(Box::new(it))));
    all.extend(limits().into_iter().map(|it| Message::Limits(Box::new(it))));
    all.extend(leases().into_iter().map(|it| Message::Lease(9, Box::new(it))));
    all.extend(cuts().into_iter().map(|it| Message::Cut(9, Box::new(it))));
    all.extend(copies().into_iter().map(|it| Message::Copies(OpId(9), Box::new(it))));
    all.push(Message::ReadSnapshot(OpId(9), SnapshotKeys("keys".into())));
    all.extend([None, Some(SnapshotDigest(5))].map(|it| Message::Snapshot(OpId(9), it)));
    all.extend(catch_ups().into_iter().map(|it| Message::CatchUp(Box::new(it))));
    all.extend(wide_steps().into_iter().map(|it| Message::Fence(Box::new(FenceMessage::Wide(it)))));
    let question = ClockQuestion { mono_ms: 7_000, jumps: 2 };
    let report = ClockReport { machine_ms: 1 << 41, node_ms: 1 << 40, trust: Trust::Corrected };
    all.push(Message::Clock(ClockMessage::Question(question)));
    all.push(Message::Clock(ClockMessage::Answer(question, report)));
    all.extend(regions());
    all
}

fn regions() -> Vec<Message> {
    let asked = ClockReading { run: 7, mono_ms: 9 };
    let sent = SenderReport {
        record: 3,
        gap_age_ms: None,
        delivered_age_ms: Some(5),
        has_hints: true,
        has_backlog: false,
    };
    let received = ReceiverReport {
        region: "a".into(),
        record: 3,
        lag_ms: Some(4),
        compared_age_ms: None,
        idle_age_ms: Some(6),
        has_backlog: true,
    };
    let writes = vec![KeyWrite { op: OpId(9), key: "k".into(), object: "o".into() }];
    let step = AtomicWrite {
        namespace: NamespaceId(3),
        fallback_for: None,
        uses_margin: true,
        writes,
        budget_ms: 5,
    };
    vec![
        Message::Lag(Box::new(LagMessage::Question { asked, wants_comparisons: true })),
        Message::Lag(Box::new(LagMessage::Sent(asked, sent))),
        Message::Lag(Box::new(LagMessage::Received(asked, vec![received]))),
        Message::WriteReply { op: OpId(9), result: WriteResult::Refused(ReplicaError::LacksValue) },
        Message::RelayStep(Box::new(RelayedStep {
            asker: NodeId(1),
            pass_to: vec![NodeId(2)],
            abridged: vec![0],
            step,
        })),
    ]
}

fn channels() -> Vec<ChannelMessage> {
    let publication = Publication { is_sharded: true, channel: "c".into(), payload: "m".into() };
    let survey =
        |kind, selection| ChannelMessage::Survey { id: 9, survey: Survey { kind, selection } };
    let ticket = MessageTicket { serial: 1, publisher: (NodeId(2), 3), position: 4 };
    let items = vec![
        Item::Plain(publication.clone()),
        Item::Program(ticket, vec![publication.clone()]),
        Item::Receipt(5),
    ];
    vec![
        ChannelMessage::Batch(Batch { run: 1, first: 2, after: vec![((NodeId(3), 4), 5)], items }),
        ChannelMessage::Order(vec![((NodeId(3), 4), 5)]),
        ChannelMessage::Census(Some(vec![Topic {
            kind: Kind::Shard,
            name: "c".into(),
            subscribers: 2,
        }])),
        ChannelMessage::Published { run: 1, first: 2, publications: vec![publication; 2] },
        ChannelMessage::Position { run: 1, next: 2, quiet_ms: 3 },
        ChannelMessage::Delivered { run: 1, first: 2, counts: vec![0, 300] },
        survey(Kind::Pattern, Selection::All),
        survey(Kind::Channel, Selection::Matching("a*".into())),
        survey(Kind::Shard, Selection::Named(vec!["a".into(), "".into()])),
        ChannelMessage::Mute { serial: 1, run: 2, until_mono_ms: 3 },
        ChannelMessage::Unmute { serial: 1 },
        ChannelMessage::Resumed { serial: 1, run: 2, withheld_before: 3 },
        ChannelMessage::Detour {
            from: NodeId(1),
            to: NodeId(2),
            message: Box::new(ChannelMessage::Surveyed { id: 9, result: None }),
        },
        ChannelMessage::Relayed("call".into()),
        ChannelMessage::CensusUpdate(crate::pubsub::CensusUpdate {
            run: 1,
            base: 2,
            version: 3,
            topics: Some(vec![Topic { kind: Kind::Shard, name: "c".into(), subscribers: 2 }]),
        }),
        ChannelMessage::CensusWanted,
        ChannelMessage::Expiries(crate::pubsub::ExpiryReport {
            until_ms: 1,
            handled: vec![(2, "a".into())],
            overdue: vec![(3, "b".into())],
        }),
        ChannelMessage::WakeUp(vec![WaitedKeyHash(7)]),
        ChannelMessage::Surveyed { id: 9, result: None },
        ChannelMessage::Surveyed { id: 9, result: Some(vec![("a".into(), 2)]) },
    ]
}

fn tracking() -> Vec<TrackingMessage> {
    let caller =
        Caller { node: NodeId(1), client: 2, position: 3, wants_reads: true, wants_writes: false };
    let notices = vec![
        Notice::Changed(NamespaceId(4), "k".into(), VersionHash(5)),
        Notice::Wrote(caller, VersionHash(6)),
        Notice::Read(caller, "r".into()),
        Notice::Redirected(7, Some("".into())),
        Notice::Redirected(8, None),
    ];
    vec![
        TrackingMessage::Subscribe,
        TrackingMessage::Unsubscribe,
        TrackingMessage::Notices { stream: 1, number: 2, notices },
        TrackingMessage::Redirection(Redirection::Attach { request: 1, target: 2 }),
        TrackingMessage::Redirection(Redirection::Attached(1)),
        TrackingMessage::Redirection(Redirection::NotFound(1)),
        TrackingMessage::Redirection(Redirection::Detach(2)),
        TrackingMessage::Redirection(Redirection::Closed(2)),
        TrackingMessage::Notices { stream: 1, number: 3, notices: vec![Notice::UnnamedExpiry] },
    ]
}

fn limits() -> Vec<LimitMessage> {
    let (partition, namespace) = (keyspace::partition(7).unwrap(), NamespaceId(99));
    let place = Place { partition, namespace };
    let (previous, until) = (Hlc::from_millis(1), Hlc::from_millis(2));
    let traffic = Traffic { requests: 4, hits: 5, misses: 6, evictions: 7, rejections: 8 };
    let report = UsageReport { partitions: 1, keys: 2, bytes: u64::MAX, traffic };
    let page = EvictedPage { place, previous, until, hashes: 3..=9, keys: vec!["key".into()] };
    vec![
        LimitMessage::Usage(vec![(namespace, report)]),
        LimitMessage::Behind(true),
        LimitMessage::Behind(false),
        LimitMessage::Hits(namespace, vec![(partition, u32::MAX)]),
        LimitMessage::Evicted(page),
        LimitMessage::TimesDigest(namespace, 5),
        LimitMessage::Times(vec![(
            place,
            EvictionTime { until, cleared: previous, horizon_ms: 3 },
        )]),
    ]
}

fn leases() -> Vec<LeaseMessage> {
    let renewal = Some(Now { mono_ms: 1, wall_ms: 2 });
    let grant =
        Grant { previous: Some(4), number: 5, renewal, recalled: vec![6], promised: vec![(7, 8)] };
    vec![
        LeaseMessage::Ask(Ask { record: 3, applied: Some(4), renewal, keys: vec!["key".into()] }),
        LeaseMessage::Ask(Ask { record: 3, applied: None, renewal: None, keys: Vec::new() }),
        LeaseMessage::Grant(grant),
        LeaseMessage::Grant(Grant::default()),
        LeaseMessage::Revoke,
        LeaseMessage::Release,
    ]
}

fn catch_ups() -> Vec<CatchUpMessage> {
    let namespace = NamespaceId(3);
    let request = |known, spans| ChunkRequest {
        namespace,
        key: "k".into(),
        wanted: "wanted".into(),
        known,
        from: 300,
        spans,
    };
    let chunk = ElementChunk { stub: "stub".into(), elements: "elements".into() };
    let load = LoadRequest { namespace, key: "key".into(), wanted: "stub".into(), budget_ms: 900 };
    vec![
        CatchUpMessage::Request(OpId(1), request(None, None)),
        CatchUpMessage::Request(OpId(2), request(Some("known".into()), None)),
        CatchUpMessage::Request(OpId(2), request(None, Some("spans".into()))),
        CatchUpMessage::Chunk(OpId(3), Some(chunk)),
        CatchUpMessage::Chunk(OpId(4), None),
        CatchUpMessage::Load(OpId(5), load),
        CatchUpMessage::Release(OpId(5), namespace, "key".into()),
    ]
}

fn wide_steps() -> Vec<WideMessage> {
    let (op, node) = (OpId(42), NodeId(4));
    let id = RequestKey { origin: (NodeId(1), 2), number: 300 };
    let deadline = ClockReading { run: 7, mono_ms: 90_000 };
    let key = "key".into();
    let action = Action::Run(Box::new(program(&key, None)));
    let request =
        Request { namespace: NamespaceId(3), key, action, r: None, w: None, timeout_ms: None };
    let receipt = Hidden::Receipt.key(Slot::of_key(b"key"), b"id");
    let delegation = Delegation { request, receipt, pair_bytes_max: 1 << 20, age_ms: 5, deadline };
    vec![
        WideMessage::Locked(Box::new(Message::WriteReply { op, result: WriteResult::Stored })),
        WideMessage::Prepared(Box::new(Message::WriteReply { op, result: WriteResult::Stored })),
        WideMessage::Probe(id, node),
        WideMessage::Probed(id, node, true),
        WideMessage::Delegate(op, Box::new(delegation)),
        WideMessage::Poll(op, deadline),
        WideMessage::Done(op, Box::new(Outcome::Failed(Failure::BadContext))),
        WideMessage::Declined(op, Some(node)),
        WideMessage::Declined(op, None),
        WideMessage::Unknown(op),
        WideMessage::WantPages(op, vec!["name".into()]),
        WideMessage::Pages(op, vec!["page".into(), "".into()]),
    ]
}

fn copies() -> [CopiesMessage; 2] {
    use copies::Content::{Digest, Missing, Object};
    let report = copies::Report { era: 5, loads: 6, batch: 300 };
    let copy = |content| Some(FreeCopy { content, complete: Hlc::from_millis(7), is_old: true });
    let copies = vec![None, copy(Missing), copy(Digest(8)), copy(Object("object".into()))];
    [CopiesMessage::Ask(report, vec![("key".into(), true)]), CopiesMessage::Answer(report, copies)]
}

fn cuts() -> Vec<CutMessage> {
    let (namespace, first) =
        (NamespaceId(1), moim_core::ring::PartitionCount::DEFAULT.partition(5).unwrap());
    let part = Part::Elements("key".into(), 7);
    vec![
        CutMessage::Hold { only: Some(namespace), limit_ms: 80 },
        CutMessage::Pin { wall_ms: 5, record: 2 },
        CutMessage::Release(vec![NodeId(3)]),
        CutMessage::Done(Stage::Pin),
        CutMessage::Busy,
        CutMessage::Abstains,
        CutMessage::Keep(30),
        CutMessage::Ask(OpId(9), Question { namespace, first, last: first, part, budget_ms: 4 }),
    ]
    .into_iter()
    .chain(moments())
    .collect()
}

fn moments() -> impl Iterator<Item = CutMessage> {
    use crate::moment::{Answer, Ends, Question, Step};
    let ends = Ends { router: NodeId(1), member: NodeId(2) };
    let steps = [
        Step::Begin(NamespaceId(2), "seat:".into()),
        Step::Turn { is_exclusive: true },
        Step::Hold { is_exclusive: false, absent: vec![NodeId(3)] },
        Step::Changes { since: 5, is_held: true, ahead_ms: 7 },
        Step::Release,
        Step::Keep,
        Step::End,
        Step::Switch(9),
        Step::Reserve(5),
    ];
    let changes = Answer::Changes { keys: vec!["seat:1".into()], until: 6, is_settled: true };
    let answers = [Answer::Done, changes, Answer::Busy, Answer::Lost, Answer::Silent, Answer::Down];
    let ask = |step| CutMessage::Moment(ends, Question { id: 7, origin: NamespaceId(1), step });
    steps.map(ask).into_iter().chain(answers.map(|it| CutMessage::MomentAnswer(ends, it)))
}
