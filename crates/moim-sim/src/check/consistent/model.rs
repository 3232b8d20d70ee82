//! The replies that a single copy of a round's keys would give.

use super::{Call, LOCK, Reply, Values};

/// The state of the keys of one round.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Model {
    values: Values,
    /// The highest fencing number so far.
    fencing_number: u64,
    /// The earliest time at which the lock may expire, in microseconds.
    lease_end_us: u64,
    /// For each register, the positions of the watches since its last write.
    watches: [u128; 2],
}

/// A request as the model needs it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step<'a> {
    pub(super) call: Call,
    pub(super) position: usize,
    /// The earliest time at which a lease that the request has taken may end, in microseconds.
    pub(super) lease_end_us: u64,
    /// `None` if the client got no reply.
    pub(super) reply: Option<&'a Reply>,
}

impl Model {
    /// The state after a request, or `None` if the request cannot have had its reply in this state.
    pub(super) fn after(&self, step: Step<'_>) -> Option<Self> {
        let mut next = self.clone();
        // A transaction may abort although nothing has changed, for example if the log is too short to tell.
        // `docs/internals/edge-cases.md` says: "The transaction aborts, because the key may have come
        // and gone."
        if let (Call::Exec { .. }, Some(Reply::NotDone)) = (step.call, step.reply) {
            return Some(next);
        }
        match (next.run(step), step.reply) {
            (_, None) => {}
            (Reply::Done(_), Some(&Reply::Done(Some(fencing_number))))
                if fencing_number > self.fencing_number =>
            {
                next.fencing_number = fencing_number;
            }
            (expected, Some(reply)) if expected == *reply => {}
            _ => return None,
        }
        Some(next)
    }

    /// The state without the lock, if its lease may have ended by this time.
    /// `docs/consistent-namespaces.md` says: "a change of leader can move the lease by the difference
    /// between two clocks."
    pub(super) fn expired(&self, by_us: u64) -> Option<Self> {
        self.values.strings[LOCK].filter(|_| self.lease_end_us <= by_us)?;
        let mut next = self.clone();
        next.release();
        Some(next)
    }

    fn run(&mut self, step: Step<'_>) -> Reply {
        let strings = self.values.strings;
        match step.call {
            Call::Read(key) => return Reply::Value(strings[key]),
            Call::ReadAll => return Reply::All(self.values.clone()),
            Call::Watch(key) => {
                self.watches[key] |= 1 << step.position;
                return Reply::Value(strings[key]);
            }
            Call::Put(key, value) => self.set(key, Some(value)),
            Call::Delete(key) => self.set(key, None),
            Call::PutIfMissing(key, value) => {
                if strings[key].is_none() {
                    self.set(key, Some(value));
                }
                return Reply::Value(strings[key]);
            }
            Call::Replace { key, expected, value } if strings[key] == Some(expected) => {
                self.set(key, Some(value));
            }
            Call::PutBoth(value) => (0..2).for_each(|key| self.set(key, Some(value))),
            Call::Exchange(key, value) => {
                self.set(key, Some(value));
                return Reply::Value(strings[1 - key]);
            }
            Call::Exec { watch, key, value } if self.watches[key] >> watch & 1 == 1 => {
                self.watches[key] &= !(1 << watch);
                self.set(1 - key, Some(value));
            }
            Call::Increment(bit) => {
                self.values.counter += 1 << bit;
                return Reply::Sum(self.values.counter);
            }
            Call::Lock(holder) if strings[LOCK].is_none() => {
                (self.values.strings[LOCK], self.lease_end_us) = (Some(holder), step.lease_end_us);
            }
            Call::Unlock(holder) if strings[LOCK] == Some(holder) => self.release(),
            Call::Push(item) => self.values.queue.push(item),
            Call::Pop => {
                let queue = &mut self.values.queue;
                return Reply::Value((!queue.is_empty()).then(|| queue.remove(0)));
            }
            Call::Replace { .. } | Call::Exec { .. } | Call::Lock(_) | Call::Unlock(_) => {
                return Reply::NotDone;
            }
        }
        Reply::Done(None)
    }

    fn set(&mut self, key: usize, value: Option<u64>) {
        if std::mem::replace(&mut self.values.strings[key], value) != value || value.is_some() {
            self.watches[key] = 0;
        }
    }

    fn release(&mut self) {
        (self.values.strings[LOCK], self.lease_end_us) = (None, 0);
    }
}
