//! `moim ready`, and the meaning of a reply from `/healthz`.

use moim_api::document::Problem;

use super::node::{Call, Node, Reply};
use crate::ending::Ending;
use crate::options::Connection;
use crate::{Ended, print};

/// `moim ready`.
#[derive(Debug, clap::Args)]
pub struct Ready {
    #[command(flatten)]
    connection: Connection,
}

impl Ready {
    /// Runs the command.
    pub fn run(self) -> Ended {
        let node = Node::single(&self.connection)?;
        let reply = node.call(Call { path: "/readyz".to_owned(), ..Call::default() })?;
        if reply.status != 200 {
            return Err(node.refused(&reply));
        }
        print::line(if node.json() { r#"{"ready":true}"# } else { "ready" })?;
        Ok(Ending::Done)
    }
}

/// Whether a reply from `/healthz` says that a node has halted. A server at its limit of
/// connections also returns 503, with another type of problem.
pub fn has_halted(reply: &Reply) -> bool {
    let problem = serde_json::from_slice::<Problem>(&reply.body);
    problem.is_ok_and(|problem| problem.kind.ends_with(":not-ready"))
}
