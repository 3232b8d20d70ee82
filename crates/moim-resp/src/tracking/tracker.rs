//! The tracking options of one connection, and the choice of the commands whose keys are tracked.

use std::collections::BTreeSet;

use bytes::Bytes;
use moim_commands::program::ScriptCall;
use moim_commands::table::Group;
use moim_commands::{Arguments, Flag, OwnedArguments};
use moim_protocol::tracking::Caller;

use super::delivery::Held;
use super::subscription::{Lease, Target};
use crate::command::Command;
use crate::connection::Connection;
use crate::encode::Reply;

/// The keys that a connection tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The keys of all reads.
    Reads,
    /// The keys of reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys of all reads except those after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with certain prefixes.
    Broadcast,
}

/// The options of `CLIENT TRACKING ON`.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    pub(crate) prefixes: BTreeSet<Bytes>,
    /// `NOLOOP`.
    pub(crate) skips_own_writes: bool,
    /// `OWNEXPIRY`: the client expires its copies by itself.
    pub(crate) knows_deadlines: bool,
    /// `ONEDB`: the origin of the only namespace whose keys the client caches.
    pub(crate) only: Option<moim_core::NamespaceId>,
    /// The id of the connection that receives the invalidations.
    pub(crate) redirect: Option<u64>,
}

/// The state of a connection that has enabled tracking.
#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) options: Options,
    /// Whether `CLIENT CACHING` applies to the current command.
    pub(crate) has_caching_flag: bool,
    /// Whether that flag outlasts the current command.
    keeps_caching_flag: bool,
    pub(crate) is_redirect_broken: bool,
    pub(super) remote_target: Option<Target>,
    pub(super) held: Held,
    /// The position of the current command.
    position: u64,
    /// The client may not know the outcome of its writes up to this position.
    doubtful_until: u64,
    _lease: Lease,
}

impl Tracker {
    fn tracks_reads(&self) -> bool {
        match self.options.mode {
            Mode::Reads => true,
            Mode::OptIn => self.has_caching_flag,
            Mode::OptOut => !self.has_caching_flag,
            Mode::Broadcast => false,
        }
    }

    fn tracks_read_of(&self, key: &[u8]) -> bool {
        let Options { skips_own_writes, prefixes, .. } = &self.options;
        // `knows_write` needs the reads of a broadcast client too.
        self.tracks_reads() || (*skips_own_writes && prefixes.iter().any(|it| key.starts_with(it)))
    }
}

impl Connection {
    /// Enables tracking, or changes its options. The new prefixes must include the old ones.
    pub(crate) async fn start_tracking(&self, options: Options) -> Result<(), Reply> {
        let lease = Lease::take(&self.server).await;
        let remote_target = match options.redirect {
            Some(id) if self.server.connection(id).is_none() => {
                Some(Target::attach(&self.server, id).await?)
            }
            _ => None,
        };
        let tracking = &self.server.tracking;
        tracking.clients.borrow_mut().insert(self.id);
        for prefix in &options.prefixes {
            tracking.table.borrow_mut().add_prefix(prefix.clone(), self.id);
        }
        let doubtful_until = tracking.position.replace(tracking.position.get() + 1);
        let held = self.tracker.take().map_or_default(|old| old.held);
        self.tracker.replace(Some(Box::new(Tracker {
            options,
            has_caching_flag: false,
            keeps_caching_flag: false,
            is_redirect_broken: false,
            remote_target,
            held,
            position: tracking.position.get(),
            doubtful_until,
            _lease: lease,
        })));
        Ok(())
    }

    pub(crate) fn stop_tracking(&self) {
        let Some(mut tracker) = self.tracker.take() else { return };
        let tracking = &self.server.tracking;
        tracker.held.clear(&tracking.held_bytes);
        tracking.clients.borrow_mut().remove(&self.id);
        let mut table = tracking.table.borrow_mut();
        table.take_keys(self.id);
        for prefix in tracker.options.prefixes {
            table.remove_prefix(prefix, self.id);
        }
    }

    /// Called for each command that arrives, even if it is queued or rejected.
    #[inline]
    pub(crate) fn begin_tracked_command(&self, command: &Command) {
        let Some(tracker) = &mut *self.tracker.borrow_mut() else { return };
        self.server.tracking.position.update(|position| position + 1);
        tracker.position = self.server.tracking.position.get();
        tracker.has_caching_flag &=
            tracker.keeps_caching_flag || self.routing.session.borrow().transaction.is_some();
        tracker.keeps_caching_flag = command.parent() == Some("client");
    }

    /// Tracks the keys of a command that is about to run, if it is a read or a script.
    #[inline]
    pub(crate) fn track_reads(&self, command: &Command, arguments: Arguments<'_>) {
        let mut borrowed = self.tracker.borrow_mut();
        let is_read = || command.has(Flag::READONLY) || command.group == Group::Scripting;
        let Some(tracker) = borrowed.as_mut().filter(|_| is_read()) else { return };
        let keys = command.key_places(arguments).map(|at| arguments.get(at));
        let keys: Vec<_> = keys.filter(|key| tracker.tracks_read_of(key)).collect();
        let (position, opened) = (tracker.position, self.flow.borrow().opened());
        let may_block = command.has(Flag::BLOCKING)
            && (command.name != "xread"
                || (1..arguments.len()).any(|at| arguments.is(at, "BLOCK")));
        if may_block {
            // Other invalidations cannot wait for this reply, so the client must not keep it.
            for key in keys {
                tracker.held.push(
                    opened,
                    Some(Bytes::copy_from_slice(key)),
                    &self.server.tracking.held_bytes,
                );
            }
            return;
        }
        tracker.held.awaited_replies = opened;
        drop(borrowed);
        for key in keys {
            self.server.track(key, self.id, position);
        }
    }

    /// The caller for a program of the current command, if this node needs a report about the program.
    ///
    /// Only the jobs in lanes may set `wants_writes`. They read and write a key in one step, and report their failures to
    /// [`Self::doubt_own_writes`].
    pub(crate) fn caller(&self, commands: &[OwnedArguments], wants_writes: bool) -> Option<Caller> {
        let tracker = self.tracker.borrow();
        let tracker = tracker.as_ref()?;
        let wants_reads =
            tracker.tracks_reads() && commands.iter().any(|it| ScriptCall::is_script(it.borrow()));
        (wants_reads || wants_writes).then(|| {
            let node = self.server.node.handle().view(|node| node.info().member.node);
            Caller { node, client: self.id, position: tracker.position, wants_reads, wants_writes }
        })
    }

    #[inline]
    pub(crate) fn skips_own_writes(&self) -> bool {
        self.tracker.borrow().as_ref().is_some_and(|it| it.options.skips_own_writes)
    }

    /// Whether `NOLOOP` hides a write. It does not after a later read, which a lagging replica may have answered.
    pub(super) fn knows_write(&self, author: Caller, read_at: Option<u64>) -> bool {
        author.client == self.id
            && read_at <= Some(author.position)
            && self.tracker.borrow().as_ref().is_some_and(|it| author.position > it.doubtful_until)
    }

    /// With `NOLOOP`, a failed request drops the client's cache, because its write may take effect anyway.
    pub(crate) fn doubt_own_writes(&self) {
        if let Some(tracker) = &mut *self.tracker.borrow_mut() {
            tracker.doubtful_until = tracker.position;
        }
        self.invalidate_all();
    }
}
