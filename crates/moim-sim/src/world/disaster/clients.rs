//! The client of a disaster: it writes one request at a time, and reads every key in the end.

use moim_core::clock::{Hlc, VersionVector};
use moim_core::object::{Context, Object, Version};
use moim_core::quorum::Level;
use moim_protocol::api::{Action, Expiry};
use moim_protocol::membership::ClusterRecord;
use moim_protocol::{Outcome, keyspace};
use moim_storage::Family;

use super::ledger::{Entry, Fate, Ledger};
use super::{Disaster, Failed, SECOND_US};
use crate::check::Property;
use crate::history::{Key, Use, Value};
use crate::world::clients::namespace;

/// The lifetime of values that expire, in milliseconds. The keys are read much later.
const BRIEF_MS: u64 = 1_000;

/// How often a final read is tried, because tight limits may refuse it.
/// `docs/errors.md` says: "A queue is full."
const READS_MAX: usize = 5;

/// Returns the keys of the client.
pub(super) fn keys() -> Vec<Key> {
    let key = |at| Key::strict(if at < 20 { Use::Register } else { Use::Cart }, format!("d{at}"));
    (0..24).map(key).collect()
}

impl Disaster<'_> {
    /// Makes `count` random writes through these nodes. `fate` judges a write by the version with
    /// which it was acknowledged, if it was.
    pub(super) fn write(
        &mut self,
        count: usize,
        nodes: &[usize],
        w: Option<Level>,
        fate: impl Fn(Option<Hlc>) -> Fate,
    ) {
        for _ in 0..count {
            let (key, node) = (self.random.pick(&self.keys).clone(), *self.random.pick(nodes));
            self.world.values += 1;
            let value = Value(self.world.values);
            let put = |expiry| Action::Put { value: value.bytes().into(), expiry, context: None };
            let (value, action) = match self.random.index(6) {
                0 if key.usage == Use::Register => (None, Action::Delete { context: None }),
                1 if key.usage == Use::Register => {
                    (None, put(Expiry::At(self.world.wall_ms(node) + BRIEF_MS)))
                }
                _ if key.usage == Use::Register => (Some(value), put(Expiry::Default)),
                _ => {
                    let context = Some(Context::Siblings(VersionVector::new()));
                    let (bytes, expiry) = (value.bytes().into(), Expiry::Default);
                    (Some(value), Action::Put { value: bytes, expiry, context })
                }
            };
            if !self.world.servers[node].is_up() {
                continue;
            }
            let version = match self.world.look_at(node, &key, action, (None, w)) {
                Some(Outcome::Written { version, .. }) => Some(version),
                _ => None,
            };
            self.ledger.0.entry(key).or_default().push(Entry { value, fate: fate(version) });
            self.wait(SECOND_US / 10);
        }
    }

    /// Returns the machines of a key's owners in the ring that is in force by this record.
    pub(super) fn owners(&self, record: &ClusterRecord, key: &Key) -> Vec<usize> {
        let partition =
            record.partition_of(namespace(&self.world.key_now(key)), key.name.as_bytes());
        let copies = self.world.plan.copies();
        let owners = record.ring.holders_of(partition, &copies);
        owners.filter_map(|owner| self.world.index_of(owner)).collect()
    }

    /// Protects the acknowledged writes of a key that a machine has synced.
    pub(super) fn protect_held(&mut self, record: &ClusterRecord, key: &Key, node: usize) {
        let (namespace, name) = (namespace(&self.world.key_now(key)), key.name.as_bytes());
        let data_key = keyspace::data_key(record.partition_of(namespace, name), namespace, name);
        let held = self.world.servers[node].disk.get_synced(Family::Data, &data_key);
        match held.and_then(|held| Object::decode(held).ok()) {
            Some(Object::Lww(held)) => {
                self.ledger.protect(key, |_, version| version == held.written);
            }
            Some(Object::Siblings(held)) => {
                let values: Vec<_> = held.versions().iter().map(value_of).collect();
                self.ledger.protect(key, |value, _| values.contains(&value));
            }
            Some(Object::Collection(_)) | None => {}
        }
    }

    /// Reads every key at the namespace's level. A read may fail, but must not miss an acknowledged write.
    pub(super) fn read_before_recovery(&mut self) -> Result<(), Failed> {
        let mut strict = Ledger(self.ledger.0.clone());
        for key in self.keys.clone() {
            strict.protect(&key, |_, _| true);
            let node = *self.random.pick(&self.world.members());
            let Some(Outcome::Found(found)) =
                self.world.look_at(node, &key, Action::Get, (None, None))
            else {
                self.world.count("reads rejected before a recovery");
                continue;
            };
            let seen: Vec<_> = found.versions.iter().map(|it| (value_of(it), it.written)).collect();
            if let Some(what) = strict.judge(&key, &seen) {
                return Err((Property::ReadsSeeWrites, format!("before the recovery, {what}")));
            }
        }
        Ok(())
    }

    /// Reads every key from all its owners through every member.
    pub(super) fn read_everything(&mut self) -> Result<(), Failed> {
        for key in self.keys.clone() {
            for node in self.world.members() {
                let seen = self.read(node, &key)?;
                if let Some(what) = self.ledger.judge(&key, &seen) {
                    return Err((Property::RecoveryKeepsWrites, what));
                }
            }
        }
        Ok(())
    }

    fn read(&mut self, node: usize, key: &Key) -> Result<Vec<(Option<Value>, Hlc)>, Failed> {
        let mut outcome = None;
        for _ in 0..READS_MAX {
            outcome = self.world.look_at(node, key, Action::Get, (Some(Level::All), None));
            if let Some(Outcome::Found(found)) = &outcome {
                return Ok(found.versions.iter().map(|it| (value_of(it), it.written)).collect());
            }
            if !self.world.plan.tight {
                break;
            }
            self.wait(SECOND_US / 10);
        }
        Err((Property::RequestsSucceed, format!("n{node} cannot read {key}: {outcome:?}")))
    }
}

fn value_of(version: &Version) -> Option<Value> {
    Value::of_bytes(version.value()?)
}
