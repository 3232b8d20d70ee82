//! Bounds the memory of a write's reply before the write runs. Such a reply is never dropped afterwards.
//!
//! The programs that are in flight share the room for replies. A program whose reply exceeds its part is rejected
//! without a change. It then waits for the whole room, which one program has at a time, and runs again.

use std::rc::Rc;
use std::time::Duration;

use moim_commands::program::{Access, ScriptCall};
use moim_commands::{Arguments, Flag, Reply};
use moim_protocol::membership::FeatureLevel;
use moim_protocol::program::Program;

use crate::sync::Ticket;
use crate::{Connection, PAUSE_POLL_INTERVAL};

/// A program's part of the room. The number of these references is the number of programs that share it.
pub(crate) type Part = Rc<()>;

/// Limits the reply of a program that may return stored values. A single read needs no limit, because its reply can be dropped.
pub(crate) fn share(connection: &Connection, program: &mut Program) -> Option<Part> {
    let (router, code) = (&connection.router, &program.code);
    let is_read = program.access() == Access::Read && !code.is_transaction;
    if is_read || !code.commands.iter().any(|it| returns_values(it.borrow())) {
        return None;
    }
    // A leader of the previous release would run the rest of a pipeline before the second attempt.
    if router.node.borrow_node().feature_level() < FeatureLevel::SEVEN {
        return None;
    }
    let room_bytes = connection.client.reply_room_bytes(Rc::strong_count(&router.reply_parts));
    program.code.reply_bytes_max = room_bytes.min(router.settings.output_bytes_max);
    Some(Rc::clone(&router.reply_parts))
}

/// Waits until a reply of more than `rejected_bytes` may fit. Returns the new limit, and the turn that goes with it.
pub(crate) async fn wait(
    connection: &Connection,
    rejected_bytes: usize,
) -> Result<(usize, Ticket<'_>), Reply> {
    let router = &connection.router;
    let bytes_max = router.settings.output_bytes_max;
    let patience = Duration::from_millis(router.settings.long_timeout_ms.into());
    let began = router.node.uptime();
    loop {
        let turn = router.large_reply.lock().await;
        let waited = router.node.uptime().saturating_sub(began);
        if waited >= patience || (waited >= PAUSE_POLL_INTERVAL && connection.client.has_left()) {
            return Err(no_room());
        }
        let room_bytes = connection.client.reply_room_bytes(1).min(bytes_max);
        if room_bytes >= (2 * rejected_bytes).min(bytes_max) {
            return Ok((room_bytes, turn));
        }
        drop(turn);
        connection.client.reclaim_reply_room();
        router.node.sleep(PAUSE_POLL_INTERVAL).await;
    }
}

/// The error for a command whose reply has found no memory.
pub fn no_room() -> Reply {
    Reply::error(
        "OVERLOADED unread replies fill the clients' buffers, so this reply does not fit; nothing was changed. Retry later, \
         request fewer large values at once, or raise node.memory_bytes",
    )
}

/// Whether the reply to a command may contain stored values.
fn returns_values(command: Arguments<'_>) -> bool {
    let Some(row) = moim_commands::table::find(command) else {
        return ScriptCall::is_script(command);
    };
    match row.name {
        "set" => (3..command.len()).any(|at| command.is(at, "get")),
        "lpop" | "rpop" | "lmpop" | "lmove" | "rpoplpush" | "spop" | "zpopmin" | "zpopmax"
        | "zmpop" | "getdel" | "getex" | "getset" | "hgetdel" | "hgetex" | "xclaim"
        | "xautoclaim" | "sort" | "georadius" | "georadiusbymember" => true,
        _ => row.has(Flag::BLOCKING) || !row.has(Flag::WRITE),
    }
}
