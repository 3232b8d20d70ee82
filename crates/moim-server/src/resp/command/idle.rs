//! `OBJECT IDLETIME`: the seconds since a client last read or wrote a key.

use std::rc::Rc;

use moim_node::Outcome;
use moim_node::api::Action;

use super::super::answer::mismatch;
use super::super::encode::Reply;
use super::super::failure;
use super::{Call, Decided, Step};

pub(super) fn idletime(call: &Call<'_>) -> Decided {
    let requests =
        [Action::Peek, Action::Idle].map(|action| call.connection.request(call.get(2), action));
    let (namespace, server) = (requests[0].namespace, Rc::clone(call.server()));
    Ok(Step::Task(Box::pin(async move {
        match &server.store.all(requests.into()).await[..] {
            [Outcome::Found(found), Outcome::Idle { seconds: unread_s }] => {
                let written_ms =
                    found.versions.iter().map(|version| version.written.millis()).max();
                let unwritten_s = written_ms
                    .map(|at_ms| server.store.now().wall_ms.saturating_sub(at_ms) / 1_000);
                unwritten_s
                    .map_or(Reply::Null, |seconds| Reply::count(seconds.min((*unread_s).into())))
            }
            [Outcome::Failed(why), _] | [_, Outcome::Failed(why)] => {
                failure::reply(why, namespace, &server.store)
            }
            _ => mismatch(),
        }
    })))
}
