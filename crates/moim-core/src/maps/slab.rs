//! The values of a [`super::SlabMap`]: a vector whose vacant slots are reused.

/// A slab with at most this many slots is never compacted, so a small map does not reallocate often.
pub(super) const SLOTS_KEPT: usize = 16;

/// A larger slab is compacted when it has more than this many slots for each value.
pub(super) const SLOTS_PER_VALUE_MAX: usize = 4;

#[derive(Clone)]
enum Slot<V> {
    Used(V),
    /// Holds the position of the next vacant slot.
    Vacant(Option<u32>),
}

/// Values at positions that stay valid until the value is removed or the slab is compacted.
#[derive(Clone)]
pub(super) struct Slab<V> {
    slots: Vec<Slot<V>>,
    first_vacant: Option<u32>,
}

impl<V> Slab<V> {
    pub(super) const fn new() -> Self {
        Self { slots: Vec::new(), first_vacant: None }
    }

    pub(super) fn get(&self, at: u32) -> &V {
        let Slot::Used(value) = &self.slots[at as usize] else { vacant() };
        value
    }

    pub(super) fn get_mut(&mut self, at: u32) -> &mut V {
        let Slot::Used(value) = &mut self.slots[at as usize] else { vacant() };
        value
    }

    /// Stores a value, and returns its position.
    pub(super) fn insert(&mut self, value: V) -> u32 {
        let Some(at) = self.first_vacant else {
            let at = u32::try_from(self.slots.len()).expect("a map has fewer than 2^32 entries");
            self.slots.push(Slot::Used(value));
            return at;
        };
        let slot = std::mem::replace(&mut self.slots[at as usize], Slot::Used(value));
        let Slot::Vacant(next) = slot else { unreachable!("the vacant list names a used slot") };
        self.first_vacant = next;
        at
    }

    pub(super) fn remove(&mut self, at: u32) -> V {
        let next = Slot::Vacant(self.first_vacant.replace(at));
        let Slot::Used(value) = std::mem::replace(&mut self.slots[at as usize], next) else {
            vacant()
        };
        value
    }

    /// Whether the slab is too large for this number of values.
    pub(super) fn is_sparse(&self, values: usize) -> bool {
        self.slots.len() > SLOTS_KEPT.max(values * SLOTS_PER_VALUE_MAX)
    }

    /// Moves the values into a vector of their own size, and updates `positions`, which must name them all.
    #[cold]
    pub(super) fn compact(&mut self, positions: &mut dyn ExactSizeIterator<Item = &mut u32>) {
        let mut dense = Self { slots: Vec::with_capacity(positions.len()), first_vacant: None };
        for at in positions {
            *at = dense.insert(self.remove(*at));
        }
        *self = dense;
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.slots.capacity()
    }
}

#[cold]
fn vacant() -> ! {
    unreachable!("the index names a vacant slot")
}
