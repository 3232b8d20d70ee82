//! Loads the data that a turn's inputs will need into the CPU cache, for many inputs at once.
//!
//! A busy node holds far more data than the CPU caches do. Most of an input's cost is therefore a
//! chain of cache misses: the index, the entry, the old value and the Merkle tree of its key. The
//! misses of different keys are independent, so looking up many keys together lets them overlap.
//! Prefetching does not change the node's behaviour.

use bytes::{Bytes, BytesMut};
use moim_core::NamespaceId;
use moim_protocol::api::{Action, Input, ReadId};
use moim_protocol::message::{Message, OpId};
use moim_protocol::target::{PrefetchedKey, Target};

use super::NodeState;

/// The number of inputs whose keys are prefetched together. It is large enough for their cache
/// misses to overlap, and small enough that the first is still cached when it is processed.
const AHEAD: usize = 64;

/// The keys of the current turn's inputs, located in advance.
#[derive(Debug, Default)]
pub(crate) struct Prefetcher {
    /// The key of each input of this turn, until that input is processed.
    keys: Vec<Option<PrefetchedKey>>,
    next: usize,
    /// The key of the input that is being processed.
    current: Option<Target>,
    /// The buffer in which these keys are built.
    room: BytesMut,
}

impl Prefetcher {
    /// Takes the prefetched target of the current input, if it matches this key.
    pub(crate) fn take(&mut self, namespace: NamespaceId, key: &[u8]) -> Option<Target> {
        let is_it = |target: &mut Target| target.namespace == namespace && target.key() == key;
        self.current.take_if(is_it)
    }
}

impl NodeState {
    /// Drops the prefetched keys of this turn, because a later record may place them elsewhere.
    pub fn forget_prefetched(&mut self) {
        self.prefetcher.keys.clear();
        self.prefetcher.current = None;
    }

    /// Locates the keys of a turn's inputs. `reply_to` prefetches the operation that a reply
    /// belongs to.
    pub fn prefetch(&mut self, inputs: &[Input], reply_to: impl Fn(OpId) -> usize) {
        self.prefetcher.next = 0;
        self.prefetcher.keys.clear();
        // A single input has no other cache misses to overlap with.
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
                Some(PrefetchedKey { target, writes })
            }));
            // Use a separate loop. Creating a target increments an atomic reference count, which
            // makes the CPU wait for all outstanding loads.
            for pair in inputs.iter().zip(keys) {
                if let (Input::Request(..), Some(PrefetchedKey { target, .. })) = pair {
                    self.heat.prefetch(target);
                }
            }
        }
    }

    /// Prefetches the results of disk reads. `key_of` returns the key of a read.
    pub fn prefetch_loaded<'key>(
        &self,
        inputs: &[Input],
        key_of: impl Fn(ReadId) -> Option<&'key Bytes>,
    ) {
        let loaded = inputs.iter().filter_map(|input| match input {
            Input::Loaded(id, Ok(Some(value))) => Some((*id, value)),
            _ => None,
        });
        // A single read has no other cache misses to overlap with.
        if loaded.clone().nth(1).is_none() {
            return;
        }
        for (_, value) in loaded.clone() {
            std::hint::black_box((value.first().copied(), value.is_unique()));
        }
        self.store.prefetch_keys(loaded.filter_map(|(id, _)| key_of(id)));
    }

    /// Called before each input is processed.
    pub fn prefetch_next(&mut self) {
        let Prefetcher { keys, next, current, .. } = &mut self.prefetcher;
        if *next % AHEAD == 0 && !keys.is_empty() {
            let soon = keys.iter().skip(*next).take(AHEAD).flatten();
            self.store.prefetch(soon.map(|it| (&it.target, it.writes)));
        }
        *current = keys.get_mut(*next).and_then(Option::take).map(|prefetched| prefetched.target);
        *next += 1;
    }
}

/// The key of an input that concerns a single key, and whether the input writes it.
fn key_of(input: &Input) -> Option<(NamespaceId, &Bytes, bool)> {
    match input {
        Input::Peer(_, Message::Write { namespace, key, .. }) => Some((*namespace, key, true)),
        Input::Peer(_, Message::Read { namespace, key, .. }) => Some((*namespace, key, false)),
        Input::Request(_, request) => {
            let writes = match request.action {
                Action::Get | Action::Peek | Action::Fetch | Action::GetEach(..) | Action::Idle => {
                    false
                }
                Action::Put { .. }
                | Action::Delete { .. }
                | Action::Update(_)
                | Action::Run(_)
                | Action::Pipeline(_) => true,
                Action::Inspect
                | Action::Keys(_)
                | Action::Count { .. }
                | Action::Objects { .. }
                | Action::Consistent(_)
                | Action::Moment(_)
                | Action::Heat => {
                    return None;
                }
            };
            Some((request.namespace, &request.key, writes))
        }
        _ => None,
    }
}
