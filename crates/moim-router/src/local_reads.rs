//! Answers reads in the connection's task, if the node needs no other owner for them.
//!
//! The command has passed the checks of its client by then, and its keys are tracked. Its reply takes the usual way.

use moim_commands::Reply;
use moim_commands::program::reply_too_large;
use moim_protocol::api::Found;
use moim_protocol::lease::LocalRead;
use moim_protocol::{Outcome, Request};

use crate::answer::{self, Shape};
use crate::node::WINDOW;
use crate::order::LaneId;
use crate::{Call, Connection, Job};

impl Connection {
    /// Returns the reply to a job that may start, if it is a plain read and no earlier job of its lane is in progress.
    /// The caller may omit the lane if all lanes are idle.
    #[inline]
    pub(crate) fn answer_locally(&self, lane: Option<LaneId>, job: &Job) -> Option<Reply> {
        let read = LocalRead::of(&job.request)?;
        if self.is_behind() || lane.is_some_and(|lane| self.order.borrow().is_busy(lane)) {
            return None;
        }
        let found = self.router.node.read_locally(read, &job.request.key)?;
        match &job.shape {
            Shape::Read(command) => answer::read(command, &found, &self.router)?.ok(),
            _ if found.is_bitmap() => None,
            shape => Some(self.answer(shape, Outcome::Found(found), read.namespace)),
        }
    }
}

/// Returns the reply to `MGET` if read leases cover all its keys, and no earlier command is in progress.
pub(crate) fn values(call: &Call<'_>, template: &Request) -> Option<Reply> {
    let (connection, router) = (call.connection, call.router());
    if call.len() > WINDOW || !connection.order.borrow().is_idle() {
        return None;
    }
    let all =
        router.node.read_all_locally(LocalRead::of(template)?, &mut call.arguments.skip(1))?;
    // Only a program can turn a bitmap into a string.
    if all.iter().any(Found::is_bitmap) {
        return None;
    }
    let value =
        |found| connection.answer(&Shape::StringOrNull, Outcome::Found(found), template.namespace);
    let (reply, bytes_max) =
        (Reply::Array(all.into_iter().map(value).collect()), router.settings.output_bytes_max);
    Some(if reply.weight() > bytes_max { reply_too_large(bytes_max) } else { reply })
}
