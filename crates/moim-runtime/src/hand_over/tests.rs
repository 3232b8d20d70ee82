use bytes::Bytes;
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Found};

use super::*;
use crate::shards::Shards;

/// Returns a sender and an owner. The sender has handed over one request at the time 0.
fn with_request() -> (HandOver, HandOver) {
    let shards = Shards::new(vec![NodeId(1), NodeId(2)]);
    let [mut sender, owner] = [0, 1].map(|it| HandOver::new(shards.shard(it), 1_000));
    assert!(!send(&mut sender), "the owner is not ready yet");
    owner.take_requests(1);
    assert!(send(&mut sender));
    (sender, owner)
}

/// Returns whether the request was handed over.
fn send(sender: &mut HandOver) -> bool {
    let (namespace, key, action) = (NamespaceId(0), Bytes::from_static(b"key"), Action::Get);
    let request = Request { namespace, key, action, r: None, w: None, timeout_ms: None };
    let mut inputs = vec![Input::Stop, Input::Request(RequestId(7), request)];
    sender.send_requests(&mut inputs, |_| Some(NodeId(2)), 0);
    matches!(inputs[..], [Input::Stop])
}

/// Returns the numbers of the requests that were taken back, and of those that timed out.
fn check(sender: &mut HandOver, mono_ms: u64) -> (usize, usize) {
    let mut inputs = Vec::new();
    sender.check(&mut inputs, |_| true, mono_ms);
    let is_timeout = |it: &(_, Outcome)| matches!(it.1, Outcome::Failed(Failure::Timeout { .. }));
    (inputs.len(), sender.take_outcomes().filter(is_timeout).count())
}

#[test]
fn an_outcome_reaches_only_the_run_that_has_sent_the_request() {
    let (sender, owner) = with_request();
    let ticket = owner.take_requests(1)[0].0;
    let answer = || {
        owner.outcomes().push(ticket, Outcome::Found(Found::default()));
        owner.send_outcomes();
    };
    answer();
    assert_eq!(sender.take_outcomes().map(|it| it.0).collect::<Vec<_>>(), [RequestId(7)]);
    let shard = sender.shard.clone();
    drop(sender);
    answer();
    assert_eq!(HandOver::new(shard, 1_000).take_outcomes().count(), 0);
}

#[test]
fn a_busy_owner_loses_its_requests_and_gets_none_until_its_next_pass() {
    let (mut sender, owner) = with_request();
    assert_eq!(check(&mut sender, 0), (0, 0));
    assert_eq!(sender.wake_mono_ms(), Some(TAKE_BACK_MS));
    assert_eq!(check(&mut sender, TAKE_BACK_MS), (1, 0));
    assert_eq!(sender.wake_mono_ms(), None);
    assert!(!send(&mut sender));
    assert!(owner.take_requests(1).is_empty());
    assert!(send(&mut sender));
}

#[test]
fn a_taken_request_times_out_if_its_owner_hangs_or_ends() {
    let (mut sender, owner) = with_request();
    owner.take_requests(1);
    assert_eq!(check(&mut sender, 3_000), (0, 0));
    owner.take_requests(1);
    assert_eq!(check(&mut sender, 30_000), (0, 0), "a running owner may wait for a lock");
    assert_eq!(check(&mut sender, 34_000), (0, 1));

    let (mut sender, owner) = with_request();
    owner.take_requests(1);
    drop(owner);
    assert_eq!(check(&mut sender, TAKE_BACK_MS), (0, 1));
}

#[test]
fn an_owner_takes_only_the_requests_that_fit() {
    let (mut sender, owner) = with_request();
    assert!(send(&mut sender));
    assert_eq!(owner.take_requests(1).len(), 1);
    assert!(owner.take_requests(0).is_empty() && !send(&mut sender));
    assert_eq!(check(&mut sender, TAKE_BACK_MS), (1, 0));
}

#[test]
fn a_request_from_before_a_stall_returns_to_its_sender() {
    let (mut sender, owner) = with_request();
    owner.shard.tray(1).requests.lock()[0].0.sent -= STALL;
    assert!(owner.take_requests(1).is_empty());
    assert_eq!(check(&mut sender, TAKE_BACK_MS), (1, 0));
}
