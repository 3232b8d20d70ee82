//! `moim node cancel`: cancels the running change of the ring and all queued ones.

use clap::Args;
use moim_api::client::Method;
use moim_api::document::Cancellation;

use super::{bar, warn};
use crate::Ended;
use crate::client::node::{Call, Node};
use crate::client::path;
use crate::ending::Ending;
use crate::options::Connection;
use crate::print;

/// `moim node cancel`.
#[derive(Debug, Args)]
pub(super) struct Cancel {
    /// Print what would be cancelled, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Cancel {
    pub(super) fn run(self) -> Ended {
        let node = Node::choose(&self.connection)?;
        let path =
            path(&[b"ring", b"change", b"cancel"], &[("dry_run", self.dry_run.then_some("true"))]);
        let reply = node.call(Call { method: Method::POST, path, ..Call::default() })?;
        let result: Cancellation = node.document(&reply)?;
        if node.json() {
            print::json(&result)?;
            return Ok(Ending::Done);
        }
        warn(&result.warnings);
        let verb = if self.dry_run { "would cancel" } else { "cancelled" };
        print::line(&format!(
            "{verb}: {}",
            print::visible(result.cancelled.join(", ").as_bytes())
        ))?;
        if !self.dry_run && result.change.stage != "rests" {
            print::line(&format!(
                "a removal cannot be cancelled, and continues: {}",
                bar(&result.change)
            ))?;
        }
        Ok(Ending::Done)
    }
}
