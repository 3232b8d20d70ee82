//! What a turn will need is fetched from memory before it is needed, for many inputs at once.
//!
//! A busy node holds far more than the processor's caches do, so what an input costs is mostly waiting: for the index,
//! the entry, the old value and the Merkle tree of its key, one after the other. The waits of different keys do not
//! depend on each other. So before inputs are taken, their keys are found and looked for together; it changes nothing
//! that a node does or says.

use bytes::{Bytes, BytesMut};
use moim_core::NamespaceId;

use crate::api::{Action, Input, ReadId};
use crate::message::{Message, OpId};
use crate::target::{Prefetched, Target};

use super::Turn;

/// Inputs whose keys are prefetched together: enough for their waits to overlap, few enough that the first is still in the
/// processor's cache when its turn comes.
const AHEAD: usize = 64;

/// See the module's documentation.
#[derive(Debug, Default)]
pub(crate) struct Prefetcher {
    /// For each input of this turn the key that it is about, until it is taken.
    keys: Vec<Option<Prefetched>>,
    next: usize,
    /// The key of the input that is being taken.
    current: Option<Target>,
    /// Where these keys are put together.
    room: BytesMut,
}

impl Prefetcher {
    /// Where the key of the input that is being taken lies, if it is this one and was prefetched.
    pub(crate) fn take(&mut self, namespace: NamespaceId, key: &[u8]) -> Option<Target> {
        let is_it = |target: &mut Target| target.namespace == namespace && target.key() == key;
        self.current.take_if(is_it)
    }
}

impl Turn {
    /// Drops the prefetched keys of this turn, because a later record may place them elsewhere.
    pub(crate) fn forget_prefetched(&mut self) {
        self.prefetcher.keys.clear();
        self.prefetcher.current = None;
    }

    /// Finds out which keys a turn's inputs are about. `reply_to` reads what an answer to an operation will need.
    pub(crate) fn prefetch(&mut self, inputs: &[Input], reply_to: impl Fn(OpId) -> usize) {
        self.prefetcher.next = 0;
        self.prefetcher.keys.clear();
        // One alone has nobody to wait with.
        if inputs.len() > 1 {
            let answered = inputs.iter().map(|input| match input {
                Input::Peer(_, Message::WriteReply { op, .. } | Message::ReadReply { op, .. }) => {
                    reply_to(*op)
                }
                _ => 0,
            });
            std::hint::black_box(answered.sum::<usize>());
            let Prefetcher { keys, room, .. } = &mut self.prefetcher;
            keys.extend(inputs.iter().map(|input| {
                let (namespace, key, writes) = key_of(input)?;
                let partition = self.placement.partition_of(namespace, key)?;
                let target = Target::new_in(room, namespace, key, partition);
                Some(Prefetched { target, writes })
            }));
            // In a loop of its own: making a target counts who shares its key, and before that the processor waits for
            // whatever it has asked for.
            for pair in inputs.iter().zip(keys) {
                if let (Input::Request(..), Some(Prefetched { target, .. })) = pair {
                    self.heat.prefetch(target);
                }
            }
        }
    }

    /// The same for what has been read from disk. `key_of` tells which key a read was about.
    pub(crate) fn prefetch_loaded<'key>(
        &self,
        inputs: &[Input],
        key_of: impl Fn(ReadId) -> Option<&'key Bytes>,
    ) {
        let loaded = inputs.iter().filter_map(|input| match input {
            Input::Loaded(id, Ok(Some(value))) => Some((*id, value)),
            _ => None,
        });
        // One alone has nobody to wait with.
        if loaded.clone().nth(1).is_none() {
            return;
        }
        for (_, value) in loaded.clone() {
            std::hint::black_box((value.first().copied(), value.is_unique()));
        }
        self.store.prefetch_keys(loaded.filter_map(|(id, _)| key_of(id)));
    }

    /// The next input is about to be taken.
    pub(crate) fn prefetch_next(&mut self) {
        let Prefetcher { keys, next, current, .. } = &mut self.prefetcher;
        if *next % AHEAD == 0 {
            let soon = keys.iter().skip(*next).take(AHEAD).flatten();
            self.store.prefetch(soon);
        }
        *current = keys.get_mut(*next).and_then(Option::take).map(|prefetched| prefetched.target);
        *next += 1;
    }
}

/// The one key that an input is about, if it is, and whether it writes it.
fn key_of(input: &Input) -> Option<(NamespaceId, &Bytes, bool)> {
    match input {
        Input::Peer(_, Message::Write { namespace, key, .. }) => Some((*namespace, key, true)),
        Input::Peer(_, Message::Read { namespace, key, .. }) => Some((*namespace, key, false)),
        Input::Request(_, request) => {
            let writes = match request.action {
                Action::Get | Action::Peek | Action::Idle => false,
                Action::Put { .. }
                | Action::Delete { .. }
                | Action::Update(_)
                | Action::Run(_)
                | Action::Pipeline(_) => true,
                Action::Inspect | Action::Keys { .. } | Action::Count { .. } | Action::Heat => {
                    return None;
                }
            };
            Some((request.namespace, &request.key, writes))
        }
        _ => None,
    }
}
