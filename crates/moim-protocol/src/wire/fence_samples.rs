//! One sample of each message about fenced steps, for the tests of the codec.

use std::sync::Arc;

use moim_core::clock::Hlc;
use moim_core::merkle::Place;
use moim_core::{NamespaceId, NodeId};

use crate::api::{Action, Failure, Outcome, ReplicaError, Request};
use crate::consensus::{Ballot, RequestKey};
use crate::keyspace;
use crate::message::fence::{
    Accept, Answer, Attempt, Call, CallBody, ClockReading, DiskReport, Doubt, Entry, EntryWrite,
    FenceMessage, GroupMessage, LateMessage, Promise, Recollection, RoundId,
};
use crate::message::{Message, OpId};
use crate::update::{Condition, Update};

const CLOCK: ClockReading = ClockReading { run: 7, mono_ms: 90_000 };
const ID: RequestKey = RequestKey { origin: (NodeId(1), 2), number: 300 };
const ROUND: RoundId =
    RoundId { ballot: Ballot { record: 3, round: 4, node: NodeId(5), run: 6 }, number: u64::MAX };

pub(super) fn messages() -> Vec<Message> {
    let place = Place { partition: keyspace::partition(9).unwrap(), namespace: NamespaceId(3) };
    let call =
        |body| FenceMessage::Call(Call { from: NodeId(1), to: NodeId(2), op: OpId(3), body });
    let others = [
        FenceMessage::Pulse(CLOCK, vec![NodeId(1), NodeId(8)]),
        FenceMessage::Busy(700),
        FenceMessage::Late(LateMessage::Suspect(NodeId(2))),
        FenceMessage::Late(LateMessage::Confirm(NodeId(2))),
        FenceMessage::Late(LateMessage::Bypassed),
        FenceMessage::Late(LateMessage::Yields(5_000)),
        FenceMessage::Late(LateMessage::OtherYields(NodeId(2), 5_000)),
        FenceMessage::Late(LateMessage::Disk(DiskReport { commit_ms: 300, yields: true })),
        FenceMessage::Finished(vec![(place, ROUND)]),
    ];
    let groups = group_messages().into_iter().map(|it| FenceMessage::Group(place, ROUND, it));
    let all = call_bodies(place).map(call).chain(groups).chain(others);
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
    };
    let (begun, writes) = (Hlc::from_millis(5), vec![write("a"), write("b")]);
    let entry = Some(Arc::new(Entry { begun, writes, replies: "replies".into() }));
    vec![
        GroupMessage::Prepare,
        GroupMessage::Promise(Promise { voted: ROUND, entry: entry.clone(), lost_before: 2 }),
        GroupMessage::Confirm,
        GroupMessage::Accept(Accept { entry, source: Some(NodeId(5)), budget_ms: Some(u32::MAX) }),
        GroupMessage::Accept(Accept { entry: None, source: None, budget_ms: None }),
        GroupMessage::Accepted,
        GroupMessage::Commit,
        GroupMessage::Stored,
        GroupMessage::Refused(ReplicaError::ReadAgain),
        GroupMessage::Refused(ReplicaError::Alone),
        GroupMessage::Outranked(ROUND.ballot),
        GroupMessage::Settle,
        GroupMessage::CannotSettle,
        GroupMessage::Recall(ID),
        GroupMessage::Recalled(ID, Recollection::Ran("outcome".into())),
        GroupMessage::Recalled(ID, Recollection::NotWithin(4_000)),
    ]
}
