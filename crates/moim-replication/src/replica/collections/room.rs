//! Decides which transfers may start, so that they fit into memory together.
//!
//! Transfers start in the order in which their keys first asked, but a key with a waiting vote goes first. A key keeps its place
//! for a while after its requests have expired, so a client that retries does not go to the back of the line.

use bytes::Bytes;
use moim_core::maps::SlabMap;

/// A key keeps its place for this many milliseconds after it last asked.
const TICKET_MS: u64 = 5_000;

/// A load is small if it takes at most this part of the cache.
const SMALL_PART: u64 = 64;

/// Each pool has its own memory and its own line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pool {
    /// A small load does not wait for a large one, which can take seconds.
    SmallLoads,
    /// A load never waits for a fetch, because two nodes that fetch from each other would wait forever.
    Loads,
    Fetches,
    /// A fetch within this data centre never waits for one from another.
    RemoteFetches,
}

/// The memory that one transfer reserves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    pool: Pool,
    /// The size of the pool.
    pool_bytes: u64,
    bytes: u64,
}

impl Reservation {
    pub(super) const NONE: Self = Self { pool: Pool::Fetches, pool_bytes: 0, bytes: 0 };

    pub(super) fn for_load(bytes: u64, cache_bytes: u64) -> Self {
        let (pool, pool_bytes) = if bytes <= cache_bytes / SMALL_PART {
            (Pool::SmallLoads, cache_bytes / 8)
        } else {
            (Pool::Loads, cache_bytes / 2)
        };
        Self { pool, pool_bytes, bytes: bytes.min(cache_bytes) }
    }

    pub(super) fn for_fetch(bytes: u64, cache_bytes: u64, is_remote: bool) -> Self {
        let (pool, part) = if is_remote { (Pool::RemoteFetches, 4) } else { (Pool::Fetches, 2) };
        Self { pool, pool_bytes: cache_bytes / part, bytes: bytes.min(cache_bytes) }
    }
}

/// The reserved memory, and the keys that wait for some.
#[derive(Debug, Default)]
pub(super) struct Room {
    reserved_bytes: [u64; 4],
    /// Whether a key waits for each pool, so that no later key may start.
    has_line: [bool; 4],
    /// The place of each key in its line, and the time until which it keeps that place.
    tickets: SlabMap<Bytes, (u64, u64)>,
    last_ticket: u64,
}

impl Room {
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.iter().sum()
    }

    pub(super) fn has_line(&self) -> bool {
        self.has_line.contains(&true)
    }

    pub(super) fn has_tickets(&self) -> bool {
        !self.tickets.is_empty()
    }

    /// Reserves memory for a key, or puts the key in line. A pool always has room for one transfer, unless it `is_closed`.
    pub(super) fn reserve(
        &mut self,
        key: &Bytes,
        Reservation { pool, pool_bytes, bytes }: Reservation,
        is_closed: bool,
        now_ms: u64,
    ) -> bool {
        let used = self.reserved_bytes[pool as usize];
        let fits = !is_closed && (used == 0 || used + bytes <= pool_bytes);
        if bytes == 0 || (fits && !self.has_line[pool as usize]) {
            self.tickets.remove(key);
            self.reserved_bytes[pool as usize] += bytes;
            return true;
        }
        self.has_line[pool as usize] = true;
        self.last_ticket += 1;
        let (_, until_ms) = self.tickets.entry(key.clone()).or_insert((self.last_ticket, 0));
        *until_ms = now_ms + TICKET_MS;
        false
    }

    pub(super) fn release(&mut self, Reservation { pool, bytes, .. }: Reservation) {
        self.reserved_bytes[pool as usize] -= bytes;
    }

    /// Dissolves the lines. The caller must let the keys ask again, in the order into which this sorts them.
    pub(super) fn reopen(&mut self, keys: &mut [Bytes], now_ms: u64) {
        self.has_line = [false; 4];
        self.tickets.retain(|_, (_, until_ms)| *until_ms > now_ms);
        keys.sort_by_cached_key(|key| self.tickets.get(key).map_or(u64::MAX, |it| it.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CACHE_BYTES: u64 = 64 << 20;

    #[test]
    fn loads_start_in_the_order_in_which_their_keys_first_asked() {
        let mut room = Room::default();
        let large = Reservation::for_load(CACHE_BYTES / 2, CACHE_BYTES);
        let [a, b, c] = ["a", "b", "c"].map(Bytes::from);
        assert!(room.reserve(&a, large, false, 0));
        assert!(!room.reserve(&c, large, false, 0) && !room.reserve(&b, large, false, 0));
        room.release(large);
        assert!(!room.reserve(&a, large, false, 0), "a new request has overtaken the line");
        let mut keys = [a.clone(), b.clone(), c.clone()];
        room.reopen(&mut keys, 0);
        assert_eq!(keys, [c, b, a]);
        assert_eq!(keys.map(|key| room.reserve(&key, large, false, 0)), [true, false, false]);
    }

    #[test]
    fn a_small_load_does_not_wait_for_large_ones() {
        let mut room = Room::default();
        let [large, small] = [CACHE_BYTES, 20_000].map(|it| Reservation::for_load(it, CACHE_BYTES));
        assert!(room.reserve(&"a".into(), large, false, 0));
        assert!(!room.reserve(&"b".into(), large, false, 0));
        assert!(room.reserve(&"c".into(), small, false, 0));
    }
}
