//! Programs as requests to a node. A program is a list of commands ([`moim_commands::program`])
//! with the keys that they name and the keys that the client has watched. The owner of the keys'
//! slot runs a program in one step.

pub(crate) mod runner;

use bytes::Bytes;
use moim_commands::program::{Access, Code, ProgramResult, ScriptCall, StepLimit, keys_of};
use moim_commands::publish::Publication;
use moim_commands::{EncodedReply, Held, KeyType, Protocol, Refusal, Reply, Value};
use moim_core::clock::Dot;
use moim_core::object::{Bitmap, Collection, Content, Context, ItemMeta};

use crate::api::{Failure, Found, Outcome};

/// The maximum size of the strings and small collections that one step keeps in memory. For further keys, it only records
/// that they exist. A node with little memory has a lower limit.
pub const KEPT_BYTES_MAX: u64 = 128 << 20;

/// The most bytes of a collection that a node fetches for a client, in order to work on all its elements.
pub const COPIED_BYTES_MAX: u64 = 16 << 20;

/// In an available namespace, bit commands store a longer string in blocks.
pub(crate) const WHOLE_BITMAP_BYTES_MAX: u64 = 16 << 10;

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
    access: Access,
    is_lock_request: bool,
}

impl Program {
    /// A program on these keys.
    pub fn new(keys: Vec<Bytes>, code: Code, watched: Vec<Watched>) -> Self {
        let of_locks = crate::locks::access_of(&code);
        let access = match of_locks.unwrap_or_else(|| code.access()) {
            Access::Overwrite if !watched.is_empty() => Access::Update,
            access => access,
        };
        Self { keys, code, watched, access, is_lock_request: of_locks.is_some() }
    }

    /// Whether the program carries a request of a wide step (see [`crate::locks`]).
    #[inline]
    pub(crate) fn is_lock_request(&self) -> bool {
        self.is_lock_request
    }

    /// Whether the program needs a wide step, in a namespace that has several slots.
    #[inline]
    pub fn spans_slots(&self) -> bool {
        let mut slots = self.keys.iter().map(|key| moim_core::ring::Slot::of_key(key));
        self.code.may_span
            && self.keys.len() > 1
            && slots.next().is_some_and(|first| slots.any(|it| it != first))
    }

    /// A program on the keys that its commands name and the keys that are watched.
    pub fn of(code: Code, watched: impl IntoIterator<Item = (Bytes, Watched)>) -> Self {
        let numbered = watched.into_iter().enumerate();
        let (mut keys, watched): (Vec<Bytes>, Vec<Watched>) =
            numbered.map(|(at, (key, seen))| (key, Watched { key: at, ..seen })).unzip();
        let mut named: Vec<&[u8]> =
            code.commands.iter().flat_map(|it| keys_of(it.borrow())).collect();
        named.sort_unstable();
        named.dedup();
        if !keys.is_empty() {
            let mut known: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
            known.sort_unstable();
            named.retain(|key| known.binary_search(key).is_err());
        }
        keys.extend(named.into_iter().map(Bytes::copy_from_slice));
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
    pub(crate) fn watched_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.watched.iter().map(|watched| &self.keys[watched.key])
    }

    /// The extra time that the program gets beyond the default timeout because of its size, in
    /// milliseconds.
    pub(crate) fn extra_time_ms(&self) -> u32 {
        let extra_ms = self.keys.len() / 4 + self.code.weight() / 10_000;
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

impl Found {
    /// The type of the key's value, if it has one.
    pub fn key_type(&self) -> Option<KeyType> {
        match &self.collection {
            Some(collection) => collection.kind().map(KeyType::of),
            None => (!self.versions.is_empty()).then_some(KeyType::String),
        }
    }

    /// The mark of a collection that an import or a restore has written only in part.
    pub fn unfinished(&self) -> Option<moim_commands::transfer::Unfinished> {
        moim_commands::transfer::Unfinished::of_deadline(self.collection.as_ref()?.expires_ms())
    }

    /// Shows a key as missing until an import or a restore has written its last part.
    pub fn hide_unfinished(&mut self) {
        if self.unfinished().is_some() {
            (self.collection, self.versions) = (None, Vec::new());
        }
    }

    /// The state that commands see for the key.
    pub fn held(&self) -> Held {
        match (&self.collection, &self.versions[..]) {
            (Some(collection), _) if !collection.has_elements() => omitted(collection),
            (Some(collection), _) => Held::Collection(collection.contents()),
            (None, []) => Held::Missing,
            (None, [version]) => Value::of(version).map_or(Held::Missing, Held::Value),
            (None, several) => Held::Siblings(u32::try_from(several.len()).unwrap_or(u32::MAX)),
        }
    }

    /// Like [`Self::held`], but omits a large collection that this node would have to index first.
    pub fn held_if_cheap(&self) -> Held {
        match &self.collection {
            Some(collection) if collection.is_large() && !collection.is_indexed() => {
                omitted(collection)
            }
            _ => self.held(),
        }
    }

    /// Like [`Self::held_if_cheap`]. If the command only looks up this `name`, the other elements may be left out.
    pub fn held_for(&self, name: Option<&[u8]>) -> Held {
        let excerpt = name.and_then(|name| self.collection.as_ref()?.excerpt(name));
        excerpt.map_or_else(|| self.held_if_cheap(), Held::Collection)
    }

    /// Whether the key holds a large collection whose elements only an [`Action::Fetch`](crate::api::Action::Fetch)
    /// would bring.
    pub fn lacks_elements(&self) -> bool {
        self.collection.as_ref().is_some_and(|it| !it.is_resident()) && !self.is_too_large_to_copy()
    }

    /// Whether the key holds a collection with more than [`COPIED_BYTES_MAX`].
    pub fn is_too_large_to_copy(&self) -> bool {
        self.collection
            .as_ref()
            .is_some_and(|it| it.is_large() && it.size().bytes > COPIED_BYTES_MAX)
    }

    /// Whether the key holds a bitmap in blocks. Clients see it as a string.
    pub fn is_bitmap(&self) -> bool {
        self.collection.as_ref().is_some_and(Collection::is_bitmap)
    }

    /// Replaces a bitmap in blocks with its string, if the blocks are in memory and it has at most [`COPIED_BYTES_MAX`].
    pub fn join_blocks(&mut self) {
        let blocks = self
            .collection
            .as_ref()
            .filter(|it| it.is_bitmap() && it.is_resident() && self.unfinished().is_none());
        if let Some(bitmap) = blocks.and_then(|it| Bitmap::of(it.contents()))
            && bitmap.len() as u64 <= COPIED_BYTES_MAX
            && let [version] = &mut self.versions[..]
        {
            version.content = Content::Value(bitmap.read(0..bitmap.len()).into());
            version.item = ItemMeta::new(0, bitmap.nonce());
            self.collection = None;
        }
    }

    /// Like [`Self::held`], but omits the value if the program's keys take more than `bytes_max`. `kept_bytes`
    /// counts the memory of the keys that were loaded so far.
    pub fn held_within(&self, kept_bytes: &mut u64, bytes_max: u64) -> Held {
        if let Some(collection) = self.collection.as_ref().filter(|_| *kept_bytes > bytes_max) {
            return omitted(collection);
        }
        let held = self.held();
        if let Held::Collection(contents) = &held {
            *kept_bytes += contents.size().memory_bytes();
            return held;
        }
        *kept_bytes += held.bytes();
        if *kept_bytes > bytes_max { held.omitted() } else { held }
    }
}

fn omitted(collection: &Collection) -> Held {
    if let Some(location) = collection.location() {
        let length = collection.known_length();
        return Held::Stub { collection: collection.to_stub(location), length };
    }
    let expires_ms = collection.expires_ms();
    collection.kind().map_or(Held::Missing, |kind| Held::OmittedCollection { kind, expires_ms })
}

/// Removes the messages that programs have published from their results, and passes them to
/// `publish` in order.
pub fn detach_publications(outcome: &mut Outcome, publish: &mut impl FnMut(Publication)) {
    match outcome {
        Outcome::Ran(result) => result.take_published().into_iter().for_each(publish),
        Outcome::Pipeline(outcomes) => {
            for outcome in outcomes {
                detach_publications(outcome, publish);
            }
        }
        _ => {}
    }
}

/// The outcome of a program that was rejected.
pub fn outcome_of(refusal: Refusal) -> Outcome {
    let error = match refusal {
        Refusal::TooLarge { pair_bytes, limit_bytes } => {
            return Outcome::Failed(Failure::TooLarge { pair_bytes, limit_bytes });
        }
        Refusal::Conflict { siblings } => return Outcome::Failed(Failure::Conflict { siblings }),
        Refusal::Full(fullness) => return Outcome::Failed(Failure::NamespaceFull(fullness)),
        Refusal::Needs(need) => return Outcome::Ran(ProgramResult::Needs(need)),
        Refusal::Omitted => Reply::error(format!(
            "{} take more than 128 MiB together, or more than half of \
             node.memory_bytes; nothing was changed. Read fewer keys at once",
            StepLimit::Values
        )),
        Refusal::Other(error) => error,
    };
    // An error has the same bytes in both protocols.
    Outcome::Ran(ProgramResult::of(EncodedReply::of(&error, Protocol::Resp2)))
}
