//! One message of each kind about consistent groups, for the tests of the encoding.

use std::sync::Arc;

use bytes::Bytes;
use moim_core::NodeId;
use moim_core::clock::Hlc;
use moim_core::merkle::Place;

use crate::api::{Action, Expiry, Failure, Outcome, Request};
use crate::consensus::{
    Answer, Ballot, Chunk, ConsensusMessage, Contents, Entry, GroupMessage, LoggedChange,
    LoggedKind, Promise, Reply, RequestKey, Round, Route, RowWrite, State, Submission,
};
use crate::consistent::{Change, ChangeKind, Changes, Operation, Precondition, Watch};
use crate::keyspace;
use crate::message::{Message, OpId};

const ID: RequestKey = RequestKey { origin: (NodeId(1), 2), number: 3 };

fn time() -> Hlc {
    Hlc::from_u64(1 << 50)
}

fn state() -> State {
    State { index: 9, time: time(), record: 4, keys: 300, next_deadline_ms: 1 << 40 }
}

pub(super) fn messages(op: OpId, outcomes: Vec<Outcome>, request: &Request) -> Vec<Message> {
    let place = Place { partition: keyspace::partition(9).unwrap(), namespace: request.namespace };
    let submit = |(request, route)| {
        let (stamp, pair_bytes_max) = (time(), 1 << 20);
        let submission =
            Submission { place, id: ID, stamp, request, pair_bytes_max, budget_ms: 7, route };
        ConsensusMessage::Submit(op, submission)
    };
    // A submission has no levels, and its budget replaces the timeout.
    let request = Request { r: None, w: None, timeout_ms: None, ..request.clone() };
    let requests = actions().map(|action| Some(Arc::new(Request { action, ..request.clone() })));
    let routes =
        [Route::Direct, Route::Relayed(NodeId(5)), Route::Local(time())].into_iter().cycle();
    let submissions = requests.chain([None]).zip(routes).map(submit);
    let answers = answers(outcomes).map(|answer| ConsensusMessage::Answer(op, answer));
    let of_owners = of_owners(op).map(|message| ConsensusMessage::Group(place, message));
    let progress = ConsensusMessage::Progress(vec![(place, 1 << 40)]);
    let all = submissions.chain(answers).chain(of_owners).chain([progress]);
    all.map(|message| Message::Consensus(Box::new(message))).collect()
}

fn actions() -> impl Iterator<Item = Action> {
    let value = Some((Bytes::from("v").into(), Expiry::At(5)));
    let operations = [
        Operation::WriteIf { value: value.clone(), condition: Precondition::Missing },
        Operation::WriteIf { value, condition: Precondition::Version(vec![time(), Hlc::ZERO]) },
        Operation::WriteIf { value: None, condition: Precondition::Exists },
        Operation::Changes(Watch { after: Some(time()), is_prefix: true, wait_ms: 1_000 }),
        Operation::Changes(Watch { after: None, is_prefix: false, wait_ms: 0 }),
        Operation::Delta(Some(time())),
        Operation::Delta(None),
    ];
    operations.into_iter().map(|it| Action::Consistent(Box::new(it))).chain([Action::Get])
}

fn answers(outcomes: Vec<Outcome>) -> impl Iterator<Item = Answer> {
    let kinds = [
        ChangeKind::Set("v".into()),
        ChangeKind::Collection,
        ChangeKind::Deleted,
        ChangeKind::Expired,
    ];
    let changes = kinds.map(|kind| Change { stamp: time(), key: "k".into(), kind }).into();
    let outcomes =
        outcomes.into_iter().chain([Outcome::Changes(Changes { changes, position: time() })]);
    let replies = outcomes.map(Reply::Outcome).chain([
        Reply::Object(Some("object".into()), 5),
        Reply::Object(None, 5),
        Reply::Current(NodeId(6)),
    ]);
    replies.map(|reply| Answer::Done(time(), reply)).chain([
        Answer::Refused,
        Answer::Rejected(Failure::NoQuorum { owners: 5, reachable: 2 }),
        Answer::Restamp(time()),
        Answer::Unknown,
        Answer::Gap,
        Answer::Locked,
    ])
}

fn of_owners(op: OpId) -> impl Iterator<Item = GroupMessage> {
    let name = Bytes::from(vec![7; 20]);
    let contents = Contents {
        state: state(),
        changes: vec![LoggedChange { stamp: time(), key: "k".into(), kind: LoggedKind::Expired }],
        rows: vec![
            RowWrite::Put(name.clone(), "v".into()),
            RowWrite::Delete(name),
            RowWrite::DeleteAll(8),
        ],
        replies: vec![(ID, "reply".into())],
        ..Contents::default()
    };
    let entry = Arc::new(Entry::decode(contents.encode()).unwrap());
    let ballot = Ballot { record: 1 << 40, round: 2, node: NodeId(3), run: u64::MAX };
    let round = Round { ballot, number: 4, sent_mono_ms: 5 };
    let promise = |accepted: Option<_>| {
        let (has_lost_votes, is_copying) = (accepted.is_some(), accepted.is_none());
        GroupMessage::Promise(
            round,
            6,
            Promise { applied: state(), accepted, has_lost_votes, is_copying },
        )
    };
    let rows = vec![("key".into(), "value".into())];
    [
        GroupMessage::Prepare(round),
        promise(None),
        promise(Some((ballot, Arc::clone(&entry)))),
        GroupMessage::Accept(round, 8, None),
        GroupMessage::Accept(round, 8, Some(Arc::clone(&entry))),
        GroupMessage::Accepted(round, 6),
        GroupMessage::Reject(ballot, Ballot::default()),
        GroupMessage::Chosen(ballot, 9),
        GroupMessage::Fetch(8),
        GroupMessage::Entries(vec![entry], 9),
        GroupMessage::WantEntry(8),
        GroupMessage::WantSweep(8),
        GroupMessage::WantChunk(op, "key".into()),
        GroupMessage::Chunk(op, None),
        GroupMessage::Chunk(
            op,
            Some(Chunk { rows: Vec::new(), next: None, before: state(), after: 10 }),
        ),
        GroupMessage::Chunk(
            op,
            Some(Chunk { rows, next: Some("next".into()), before: state(), after: 10 }),
        ),
    ]
    .into_iter()
}
