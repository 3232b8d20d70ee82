//! [`Values`]: the keys of a program and what they hold while it runs.
//!
//! It answers requests as a node does, but at once and from what is at hand, so that every command of the Redis
//! protocol runs on it as it is. Nothing leaves it before the program has ended.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::FixedState;
use moim_core::clock::{Actor, Dot, Epoch, Hlc};
use moim_core::object::{Content, Context, Version};
use moim_core::ring::{Member, Slot};
use moim_core::{MachineId, NodeId};
use moim_node::api::{Action, Expiry, Failure, Found};
use moim_node::membership::MemberInfo;
use moim_node::namespace::{Namespaces, PAIR_BYTES_MAX};
use moim_node::program::{Held, KeyChange};
use moim_node::update;
use moim_node::{Now, Outcome, Request};

use super::code::Lives;

/// Bytes by which `SETRANGE` may make the values of a program longer, all together: it needs hardly any to ask for many.
const GROWN_BYTES_MAX: u64 = 64 << 20;

/// The values at hand.
#[derive(Debug, Default)]
pub(crate) struct Values {
    /// In the order of the program's keys.
    entries: RefCell<Vec<Entry>>,
    /// Where each key is among them.
    places: RefCell<HashMap<Bytes, usize, FixedState>>,
    slot: Cell<Option<Slot>>,
    wall_ms: Cell<u64>,
    lives: Cell<Lives>,
    /// Writes of this program so far: each version is another one.
    writes: Cell<u64>,
    grown_bytes: Cell<u64>,
    /// Commands look namespaces up by number; here all are alike.
    namespaces: Namespaces,
}

#[derive(Clone, Debug)]
struct Entry {
    live: Option<Version>,
    written: bool,
    /// Whether what is written does not depend on what was there.
    blind: bool,
}

/// What the keys held at one moment.
#[derive(Debug)]
pub(crate) struct Snapshot(Vec<Entry>);

impl Values {
    /// A program begins, with these keys and what they hold.
    pub(crate) fn begin(&self, keys: Vec<Bytes>, held: Vec<Held>, wall_ms: u64, lives: Lives) {
        self.wall_ms.set(wall_ms);
        self.lives.set(lives);
        self.writes.set(0);
        self.grown_bytes.set(0);
        let entry = |held: Held| {
            let live = held.value.map(|value| self.version(value, held.expires_ms));
            Entry { live, written: false, blind: true }
        };
        self.entries.replace(held.into_iter().map(entry).collect());
        self.slot.set(keys.first().map(|key| Slot::of_key(key)));
        self.places.replace(keys.into_iter().zip(0..).collect());
    }

    /// The program has ended: what becomes of its keys.
    pub(crate) fn end(&self) -> Vec<KeyChange> {
        let change = |Entry { live, written, blind }| match live {
            _ if !written => KeyChange::None,
            Some(Version { expires_ms, content: Content::Value(value), .. }) => {
                let expiry = if expires_ms == 0 { Expiry::Never } else { Expiry::At(expires_ms) };
                KeyChange::Put { value, expiry, blind }
            }
            _ => KeyChange::Delete { blind },
        };
        self.entries.take().into_iter().map(change).collect()
    }

    /// What the keys hold now.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot(self.entries.borrow().clone())
    }

    /// Undoes what was done since.
    pub(crate) fn restore(&self, snapshot: Snapshot) {
        self.entries.replace(snapshot.0);
    }

    /// The total size of the values that the program has written and not replaced since.
    pub(crate) fn written_bytes(&self) -> usize {
        let entries = self.entries.borrow();
        let written = entries.iter().filter(|entry| entry.written);
        written.filter_map(|entry| entry.live.as_ref()?.value()).map(Bytes::len).sum()
    }

    /// Whether this is one of the program's keys.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.places.borrow().contains_key(key)
    }

    /// The slot of its keys, if it has any.
    pub(crate) fn slot(&self) -> Option<Slot> {
        self.slot.get()
    }

    /// The time of the program.
    pub(crate) fn now(&self) -> Now {
        Now { mono_ms: self.wall_ms.get(), wall_ms: self.wall_ms.get() }
    }

    /// Who runs it: nobody that a command could name.
    pub(crate) fn own() -> MemberInfo {
        let member = Member {
            node: NodeId(0),
            machine: MachineId(0),
            zone: String::new(),
            dc: String::new(),
            weight: 1,
        };
        let address = String::new;
        MemberInfo {
            member,
            peer_address: address(),
            redis_address: address(),
            cluster_address: address(),
            http_address: address(),
        }
    }

    /// The policies, all with their defaults.
    pub(crate) fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Does what a command asks of one key.
    pub(crate) fn answer(&self, request: &Request) -> Outcome {
        let mut entries = self.entries.borrow_mut();
        let place = self.places.borrow().get(&request.key).copied();
        let entry = place.and_then(|place| entries.get_mut(place));
        let Some(entry) = entry else { return Outcome::Failed(Failure::NoSuchNamespace) };
        entry.blind &= entry.written || is_blind(&request.action);
        if let Action::Update(update::Update::SetRange { offset, patch }) = &request.action
            && let Err(failure) = self.check_growth(entry, u64::from(*offset), patch)
        {
            return Outcome::Failed(failure);
        }
        let update = match &request.action {
            Action::Get => return Outcome::Found(found(entry)),
            Action::Put { value, expiry, .. } => &update::Update::Set {
                value: value.clone().into_value(),
                expiry: Some(*expiry),
                condition: update::Condition::Always,
            },
            Action::Delete { .. } => &update::Update::Delete,
            Action::Update(update) => update,
            _ => return Outcome::Failed(Failure::BadContext),
        };
        let deadline = |expiry| self.deadline(expiry);
        let decided = update::apply(update, entry.live.as_ref(), self.wall_ms.get(), deadline);
        let (change, reply) = match decided {
            Ok(decided) => decided,
            Err(error) => return Outcome::Failed(Failure::Update(error)),
        };
        match change {
            update::Change::None => {}
            update::Change::Put { value, expires_ms } => {
                (entry.live, entry.written) = (Some(self.version(value, expires_ms)), true);
            }
            update::Change::Delete => (entry.live, entry.written) = (None, true),
        }
        if let Action::Update(_) = request.action {
            return Outcome::Updated(reply);
        }
        let version = Hlc::from_millis(self.wall_ms.get());
        Outcome::Written { context: Context::Lww(version), version }
    }

    /// Refuses a patch far beyond the end of a value before there is memory for it.
    fn check_growth(&self, entry: &Entry, offset: u64, patch: &[u8]) -> Result<(), Failure> {
        if patch.is_empty() {
            return Ok(());
        }
        let held = entry.live.as_ref().and_then(Version::value).map_or(0, Bytes::len) as u64;
        let bytes = offset + patch.len() as u64;
        let grown_bytes = self.grown_bytes.get() + bytes.saturating_sub(held);
        for (pair_bytes, limit_bytes) in [(bytes, PAIR_BYTES_MAX), (grown_bytes, GROWN_BYTES_MAX)] {
            if pair_bytes > limit_bytes {
                return Err(Failure::TooLarge { pair_bytes, limit_bytes });
            }
        }
        self.grown_bytes.set(grown_bytes);
        Ok(())
    }

    /// As the node will say it when it writes the value.
    fn deadline(&self, expiry: Expiry) -> u64 {
        let (now_ms, lives) = (self.wall_ms.get(), self.lives.get());
        let wanted = match expiry {
            Expiry::Never => 0,
            Expiry::Default if lives.ttl_ms == 0 => 0,
            Expiry::Default => now_ms.saturating_add(lives.ttl_ms),
            Expiry::At(at_ms) => at_ms.max(1),
        };
        match now_ms.saturating_add(lives.ttl_ms_max) {
            _ if lives.ttl_ms_max == 0 => wanted,
            latest if wanted == 0 => latest,
            latest => wanted.min(latest),
        }
    }

    fn version(&self, value: Bytes, expires_ms: u64) -> Version {
        self.writes.set(self.writes.get() + 1);
        let actor = Actor { node: NodeId(0), epoch: Epoch { run: 0, serial: 0 } };
        let dot = Dot { actor, counter: self.writes.get() };
        let written = Hlc::from_millis(self.wall_ms.get());
        Version { expires_ms, ..Version::of_value(written, dot, value) }
    }
}

/// Whether an action does the same whatever the key holds. Deleting does, although it says what was there.
fn is_blind(action: &Action) -> bool {
    use update::Update;
    matches!(action, Action::Put { .. } | Action::Delete { .. } | Action::Update(Update::Delete))
}

fn found(entry: &Entry) -> Found {
    Found { context: None, versions: entry.live.iter().cloned().collect(), from_disk: false }
}
