//! Programs as requests to a node. A program is a list of commands ([`moim_commands::program`])
//! with the keys that they name and the keys that the client has watched. The owner of the keys'
//! slot runs a program in one step.

use bytes::Bytes;
use moim_commands::program::{Access, Code, ScriptCall, keys_of};
use moim_core::clock::Dot;
use moim_core::object::Context;
use moim_core::ring::{SLOTS, Slot};

use crate::found::Found;

/// From this number on, the keys of a program that only reads share one allocation.
const SHARING_KEYS_MIN: usize = 8;

/// A program on several slots takes a wide step if it has more keys than this. One step would hold up its whole
/// group for too long, while a wide step locks only the program's own keys.
pub const GROUP_KEYS_MAX: usize = 16_384;
/// The same for the bytes of its commands.
pub const GROUP_BYTES_MAX: usize = 8 << 20;

/// An `MSET`, `DEL` or `UNLINK` on more slots than this is a *bulk command*.
pub const BULK_SLOTS: usize = 1_024;

/// A pipeline across slots with at most this many programs returns to the router if it would have to lock its slots.
pub const SHORT_PIPELINE_MAX: usize = 32;

/// The size of commands.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// The keys that they name.
    pub keys: usize,
    /// The bytes of their arguments.
    pub bytes: usize,
}

impl Size {
    /// Whether a step of this size holds up its group only briefly.
    pub fn fits_group(self) -> bool {
        self.keys <= GROUP_KEYS_MAX && self.bytes <= GROUP_BYTES_MAX
    }
}

fn has_many_slots<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    let mut is_used = vec![false; SLOTS.into()];
    let mut slots = 0;
    keys.any(|key| {
        let was_used = std::mem::replace(&mut is_used[usize::from(Slot::of_key(key).get())], true);
        slots += usize::from(!was_used);
        slots > BULK_SLOTS
    })
}

/// Commands that take effect together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The distinct keys that the program names. The first is the request's key. The program may also use other keys of
    /// their slot. If [`Code::may_span`] is set and they are in several slots, it may use any key.
    pub keys: Vec<Bytes>,
    /// The program's commands.
    pub code: Code,
    /// Keys that must not have changed since the client read them; otherwise nothing is done.
    pub watched: Vec<Watched>,
    /// Whether the client's node has already counted its commands. It is not sent to peers.
    pub is_counted: bool,
    access: Access,
    is_lock_request: bool,
}

impl Program {
    /// A program on these keys.
    pub fn new(keys: Vec<Bytes>, code: Code, watched: Vec<Watched>) -> Self {
        let of_locks = lock_access(&code);
        let access = match of_locks.unwrap_or_else(|| code.access()) {
            Access::Overwrite if !watched.is_empty() => Access::Update,
            access => access,
        };
        Self { keys, code, watched, is_counted: false, access, is_lock_request: of_locks.is_some() }
    }

    /// Whether the program carries a request of a wide step (see `moim_state::locks`).
    #[inline]
    pub fn is_lock_request(&self) -> bool {
        self.is_lock_request
    }

    /// Whether the program needs a wide step, in a namespace that has several slots.
    #[inline]
    pub fn spans_slots(&self) -> bool {
        let mut slots = self.keys.iter().map(|key| Slot::of_key(key));
        self.code.may_span
            && self.keys.len() > 1
            && slots.next().is_some_and(|first| slots.any(|it| it != first))
    }

    /// Whether the program is one `MSET`, `DEL` or `UNLINK` on more than [`BULK_SLOTS`] slots.
    pub fn is_bulk(&self) -> bool {
        let [command] = &self.code.commands[..] else { return false };
        self.keys.len() > BULK_SLOTS
            && !self.code.is_transaction
            && ["mset", "del", "unlink"].iter().any(|name| command.borrow().is(0, name))
            && has_many_slots(self.keys.iter().map(|key| &**key))
    }

    /// Whether the program is too large for one step of a group, unless it has only one slot.
    pub fn is_large(&self) -> bool {
        !Size { keys: self.keys.len(), bytes: self.code.weight() }.fits_group()
    }

    /// A program on the keys that its commands name and the keys that are watched.
    pub fn of(code: Code, watched: impl IntoIterator<Item = (Bytes, Watched)>) -> Self {
        let numbered = watched.into_iter().enumerate();
        let (mut keys, watched): (Vec<Bytes>, Vec<Watched>) =
            numbered.map(|(at, (key, seen))| (key, Watched { key: at, ..seen })).unzip();
        let mut named: Vec<&[u8]> = Vec::new();
        for command in &code.commands {
            named.extend(keys_of(command.borrow()));
        }
        named.sort_unstable();
        named.dedup();
        if !keys.is_empty() {
            let mut known: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
            known.sort_unstable();
            named.retain(|key| known.binary_search(key).is_err());
        }
        // The keys of a write are kept for longer, so each gets its own allocation.
        if named.len() >= SHARING_KEYS_MIN && code.access() == Access::Read {
            let mut all = Bytes::from(named.concat());
            keys.extend(named.into_iter().map(|key| all.split_to(key.len())));
        } else {
            keys.extend(named.into_iter().map(Bytes::copy_from_slice));
        }
        Self::new(keys, code, watched)
    }

    /// How the program uses its keys.
    pub fn access(&self) -> Access {
        self.access
    }

    /// Whether one of its commands is a script.
    pub fn has_script(&self) -> bool {
        self.code.commands.iter().any(|command| ScriptCall::is_script(command.borrow()))
    }

    /// The keys of [`Self::watched`], in the same order.
    pub fn watched_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.watched.iter().map(|watched| &self.keys[watched.key])
    }

    /// The extra time that the program gets beyond the default timeout because of its size, in
    /// milliseconds.
    pub fn extra_time_ms(&self) -> u32 {
        let arguments: usize = self.code.commands.iter().map(|it| it.borrow().len()).sum();
        let extra_ms = self.keys.len() / 4 + arguments / 50 + self.code.weight() / 10_000;
        u32::try_from(extra_ms).unwrap_or(u32::MAX)
    }
}

/// The state of a key at the time when a client watched it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watched {
    /// The key's position in [`Program::keys`].
    pub key: usize,
    /// The context of the read.
    pub context: Option<Context>,
    /// The live version that the client saw. A version can expire without a write.
    pub live: Option<Dot>,
    /// When the read began, in Unix milliseconds.
    pub since_ms: u64,
}

impl Watched {
    /// Records the result of a read of the key at position `key` that began at `since_ms`.
    pub fn new(key: usize, found: &Found, since_ms: u64) -> Self {
        let live = found.versions.last().map(|version| version.dot);
        Self { key, context: found.context.clone(), live, since_ms }
    }
}

/// The name of the command that carries a lock request that only reads. No client can send it.
pub const LOCK_READS: &[u8] = b"\0read locks";
/// Like [`LOCK_READS`], for a request that writes.
pub const LOCK_WRITES: &[u8] = b"\0write locks";

/// Returns how a program uses its keys, if it carries a lock request.
#[inline]
pub(crate) fn lock_access(code: &Code) -> Option<Access> {
    let [command] = &code.commands[..] else { return None };
    match command.borrow().get(0) {
        LOCK_READS => Some(Access::Read),
        LOCK_WRITES => Some(Access::Update),
        _ => None,
    }
}
