//! One sample of each message about fenced steps, for the tests of the codec.

use std::sync::Arc;

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use crate::api::{Action, Failure, Outcome, ReplicaError, Request};
use crate::consensus::{Ballot, RequestKey};
use crate::keyspace;
use crate::message::fence::{
    Accept, Answer, Attempt, Call, CallBody, Check, CheckedRead, ClockReading, Detour, DiskReport,
    Doubt, Entry, EntryWrite, FenceMessage, GroupMessage, GroupRef, LateMessage, Omissions, Pass,
    Previous, Promise, Recollection, RoundId, VoteLoss,
};
use crate::message::wide::marked;
use crate::message::{Message, OpId, ReadPart, WriteResult};
use crate::scope::{GroupId, Scope};
use crate::update::{Condition, Update};

const CLOCK: ClockReading = ClockReading { run: 7, mono_ms: 90_000 };
const ID: RequestKey = RequestKey { origin: (NodeId(1), 2), number: 300 };
const ROUND: RoundId =
    RoundId { ballot: Ballot { record: 3, round: 4, node: NodeId(5), run: 6 }, number: u64::MAX };
const SEAL: Accept = Accept {
    entry: None,
    source: None,
    budget_ms: None,
    previous: Previous { chosen: 0, is_unfinished: false, released: None },
    check: None,
    omissions: None,
};

fn of_regions(single: GroupId) -> Vec<FenceMessage> {
    let regional = GroupId { is_regional: true, ..single };
    let mut all: Vec<FenceMessage> = of_level_4(single).collect();
    for message in &mut all {
        if let FenceMessage::Group(GroupRef { id, .. }, ..)
        | FenceMessage::Passing(Pass::Step(id, _), _) = message
        {
            id.is_regional = true;
        }
    }
    for mut body in call_bodies(single.place()) {
        if let CallBody::Attempt(attempt) = &mut body {
            attempt.is_regional = true;
            all.push(FenceMessage::Call(Call {
                from: NodeId(1),
                to: NodeId(2),
                op: OpId(3),
                body,
            }));
        }
    }
    all.extend([
        FenceMessage::Group(regional.into(), ROUND, GroupMessage::Prepare),
        FenceMessage::Finished(vec![(single, ROUND), (regional, ROUND)]),
        FenceMessage::Regroups(7),
        FenceMessage::Regrouped(7),
    ]);
    all
}

pub(super) fn messages() -> Vec<Message> {
    let place = Place { partition: keyspace::partition(9).unwrap(), namespace: NamespaceId(3) };
    let single = GroupId::of_one(place);
    let with_body = |body| Call { from: NodeId(1), to: NodeId(2), op: OpId(3), body };
    let call = |body| FenceMessage::Call(with_body(body));
    let detour = |message| {
        FenceMessage::Detour(Box::new(Detour {
            from: NodeId(1),
            to: NodeId(2),
            record: 4,
            message,
        }))
    };
    let others = [
        FenceMessage::Pulse(CLOCK, vec![NodeId(1), NodeId(8)], None),
        FenceMessage::Pulse(CLOCK, vec![NodeId(8)], Some(450)),
        detour(Message::Write {
            op: OpId(3),
            namespace: place.namespace,
            key: "key".into(),
            object: "object".into(),
            budget_ms: 900,
        }),
        detour(marked(Message::WriteReply { op: OpId(3), result: WriteResult::Stored }, true)),
        FenceMessage::Busy(700),
        FenceMessage::LongWork(4_000),
        FenceMessage::Calls(vec![with_body(CallBody::Undeliverable); 2]),
        FenceMessage::Late(LateMessage::Suspect(NodeId(2))),
        FenceMessage::Late(LateMessage::Confirm(NodeId(2))),
        FenceMessage::Late(LateMessage::Bypassed),
        FenceMessage::Late(LateMessage::Yields(5_000)),
        FenceMessage::Late(LateMessage::OtherYields(NodeId(2), 5_000)),
        FenceMessage::Late(LateMessage::Disk(DiskReport { commit_ms: 300, yields: true })),
        FenceMessage::Finished(vec![(single, ROUND)]),
        FenceMessage::VotesLost(VoteLoss { before: 3, record: 4 }),
        FenceMessage::NoEarlierVotes(VoteLoss { before: 3, record: 4 }),
    ];
    let groups =
        group_messages().into_iter().map(|it| FenceMessage::Group(single.into(), ROUND, it));
    let all = call_bodies(place).map(call).chain(groups).chain(others);
    let all = all
        .chain([call(CallBody::Answer(CLOCK, Answer::SpansGroups))])
        .chain(of_level_4(single))
        .chain(of_regions(single));
    all.map(|message| Message::Fence(Box::new(message))).collect()
}

fn call_bodies(place: Place) -> impl Iterator<Item = CallBody> {
    let update = Update::Set { value: "v".into(), expiry: None, condition: Condition::IfMissing };
    let (namespace, key, action) = (place.namespace, "key".into(), Action::Update(update));
    let attempt = Attempt {
        id: ID,
        request: Request { namespace, key, action, r: None, w: None, timeout_ms: None },
        pair_bytes_max: 1 << 20,
        record: 12,
        heard: CLOCK,
        sent_mono_ms: 90_100,
        budget_ms: 600,
        doubt: Some(Doubt { age_ms: 400, record: 11 }),
        checks_expiry: false,
        insists: true,
        is_regional: false,
    };
    let failure = Failure::Timeout { node: NodeId(4), waited_ms: 5 };
    let answers = [
        Answer::Done(Outcome::Failed(Failure::BadContext)),
        Answer::Failed(failure.clone()),
        Answer::Again,
        Answer::Unknown,
        Answer::Declined(failure.clone()),
        Answer::NoMajority(failure.clone()),
        Answer::Unsettled(failure),
        Answer::Locked,
    ];
    let others =
        [CallBody::Attempt(Box::new(attempt)), CallBody::Poll(place, ID), CallBody::Undeliverable];
    answers.into_iter().map(|answer| CallBody::Answer(CLOCK, answer)).chain(others)
}

fn group_messages() -> Vec<GroupMessage> {
    let write = |key: &'static str| EntryWrite {
        key: key.into(),
        object: "object".into(),
        frees_room: true,
        same_value_as: None,
        read: (key == "b").then_some((Hlc::from_millis(4), NodeId(2))),
    };
    let (begun, writes) = (Hlc::from_millis(5), vec![write("a"), write("b")]);
    let entry = Some(Arc::new(Entry { begun, writes, replies: "replies".into() }));
    vec![
        GroupMessage::Prepare,
        GroupMessage::Promise(Promise { voted: ROUND, entry: entry.clone(), lost_before: 2 }),
        GroupMessage::Confirm,
        GroupMessage::Accept(Accept {
            entry,
            source: Some(NodeId(5)),
            budget_ms: Some(u32::MAX),
            ..SEAL
        }),
        GroupMessage::Accept(SEAL),
        GroupMessage::Accept(Accept {
            omissions: Some(Arc::new(Omissions { writes: vec![1], gaps: vec![(300, 0)] })),
            ..SEAL
        }),
        GroupMessage::LacksValues,
        GroupMessage::Accepted,
        GroupMessage::Commit,
        GroupMessage::Stored,
        GroupMessage::Refused(ReplicaError::ReadAgain),
        GroupMessage::Refused(ReplicaError::Alone),
        GroupMessage::Outranked(ROUND.ballot),
        GroupMessage::Settle,
        GroupMessage::CannotSettle,
        GroupMessage::Recall(ID, None),
        GroupMessage::Recalled(ID, Recollection::Ran("outcome".into())),
        GroupMessage::Recalled(ID, Recollection::NotWithin(4_000)),
    ]
}

fn of_level_4(single: GroupId) -> impl Iterator<Item = FenceMessage> {
    let (namespace, op) = (single.namespace, OpId(4));
    let scope = Scope::new(&[0, 1, 2, 9, 16_383].map(|it| keyspace::partition(it).unwrap()));
    let id = scope.id(namespace);
    let previous = Previous { chosen: 7, is_unfinished: true, released: Some(300) };
    let reads = vec![
        CheckedRead { key: "a".into(), digest: Some(u128::MAX), complete: None },
        CheckedRead { key: "b".into(), digest: None, complete: Some(Hlc::from_millis(4)) },
    ];
    let check = Arc::new(Check { step: 301, ran_wall_ms: 5, reads, replies_early: true });
    let entry = Entry { begun: Hlc::ZERO, writes: Vec::new(), replies: "replies".into() };
    let of_groups = [
        GroupMessage::Accept(Accept { previous, check: Some(Arc::clone(&check)), ..SEAL }),
        GroupMessage::Accept(Accept { previous, ..SEAL }),
        GroupMessage::Recall(ID, Some(900)),
        GroupMessage::Compare(previous, check),
        GroupMessage::Differs(vec![0, 70_000]),
        GroupMessage::LacksPrevious,
        GroupMessage::Chosen(None),
        GroupMessage::Chosen(Some(Arc::new(entry))),
        GroupMessage::Awaited,
        GroupMessage::Release,
        GroupMessage::Unmark,
    ];
    let (key, want) = ("key".into(), ReadPart::Digest);
    let read = Message::Read { op, namespace, key, want, is_use: true, budget_ms: 9 };
    let write =
        Message::Write { op, namespace, key: "key".into(), object: "v".into(), budget_ms: 9 };
    let reply = Message::WriteReply { op, result: WriteResult::Stored };
    let others = [
        FenceMessage::Group(GroupRef { id, scope: Some(scope) }, ROUND, GroupMessage::Prepare),
        FenceMessage::Finished(vec![(single, ROUND), (id, ROUND)]),
        FenceMessage::Passing(Pass::Step(id, ROUND), Box::new(read)),
        FenceMessage::Passing(Pass::Repair, Box::new(write)),
        FenceMessage::Unsettled(Box::new(reply.clone())),
        FenceMessage::Unsettled(Box::new(marked(reply, true))),
    ];
    of_groups.into_iter().map(move |it| FenceMessage::Group(id.into(), ROUND, it)).chain(others)
}
