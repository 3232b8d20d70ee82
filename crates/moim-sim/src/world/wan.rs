//! The long links between regions: their delay, their bandwidth and their traffic.
//!
//! Each direction between two regions is one *pipe*. The connections with waiting messages share
//! its bandwidth equally, as TCP connections do. The messages of one connection keep their order.

use std::collections::{BTreeMap, VecDeque};

use super::network::Link;
use crate::regions::Distance;

/// A pipe counts millionths of a byte, so that each microsecond sends a whole number of them.
const PARTS_PER_BYTE: u64 = 1_000_000;

/// The links between all regions. They carry items of the type `T`.
#[derive(Debug)]
pub(crate) struct Wan<T> {
    distance: Distance,
    /// The number of regions. The servers are assigned to them in turn.
    regions: usize,
    /// The number of nodes in each server.
    shards: usize,
    /// The pipes by their sending and their receiving region.
    pipes: BTreeMap<(usize, usize), Pipe<T>>,
    /// The pipes have sent their bytes up to this time.
    served_us: u64,
    /// The bytes that have crossed a link.
    pub(crate) bytes: u64,
    /// The longest time that an item has taken to pass a pipe, in microseconds.
    pub(crate) longest_wait_us: u64,
}

/// The waiting items of each connection. No queue is empty.
type Pipe<T> = BTreeMap<Link, VecDeque<Waiting<T>>>;

#[derive(Debug)]
struct Waiting<T> {
    item: T,
    bytes: u64,
    unsent_parts: u64,
    since_us: u64,
}

impl<T> Wan<T> {
    pub(crate) fn new(regions: usize, shards: usize, distance: Distance) -> Self {
        Self {
            distance,
            regions,
            shards,
            pipes: BTreeMap::new(),
            served_us: 0,
            bytes: 0,
            longest_wait_us: 0,
        }
    }

    /// Whether the messages of a link pass through a pipe.
    pub(crate) fn carries(&self, (from, to): Link) -> bool {
        self.distance != Distance::default() && self.region_of(from) != self.region_of(to)
    }

    fn region_of(&self, node: usize) -> usize {
        node / self.shards % self.regions
    }

    /// Returns the time that a message travels after it has left its pipe.
    pub(crate) fn delay_us(&self, link: Link) -> u64 {
        if self.carries(link) { self.distance.trip_us / 2 } else { 0 }
    }

    pub(crate) fn set_bandwidth(&mut self, now_us: u64, bytes_per_second: Option<u64>) {
        self.serve(now_us);
        self.distance.bytes_per_second = bytes_per_second;
    }

    /// Queues an item behind the earlier ones of its connection.
    pub(crate) fn push(&mut self, now_us: u64, link: Link, bytes: u64, item: T) {
        self.serve(now_us);
        let pipe = self.pipes.entry((self.region_of(link.0), self.region_of(link.1))).or_default();
        let waiting =
            Waiting { item, bytes, unsent_parts: bytes * PARTS_PER_BYTE, since_us: now_us };
        pipe.entry(link).or_default().push_back(waiting);
    }

    /// Drops the waiting items of a closed connection.
    pub(crate) fn close(&mut self, now_us: u64, link: Link) {
        self.serve(now_us);
        for pipe in self.pipes.values_mut() {
            pipe.remove(&link);
        }
    }

    /// Returns the time at which the next item leaves its pipe.
    pub(crate) fn next_us(&self) -> Option<u64> {
        let wait_us = |pipe: &Pipe<T>| {
            let parts = pipe.values().map(|queue| queue[0].unsent_parts).min()? * pipe.len() as u64;
            Some(self.distance.bytes_per_second.map_or(0, |rate| parts.div_ceil(rate)))
        };
        Some(self.served_us + self.pipes.values().filter_map(wait_us).min()?)
    }

    /// Removes an item whose last byte has been sent. Call it at the time of [`Self::next_us`].
    pub(crate) fn pop(&mut self, now_us: u64) -> Option<(Link, T)> {
        self.serve(now_us);
        let (link, sent) = self.pipes.values_mut().find_map(|pipe| {
            let (&link, queue) = pipe.iter_mut().find(|(_, queue)| queue[0].unsent_parts == 0)?;
            let sent = queue.pop_front()?;
            if queue.is_empty() {
                pipe.remove(&link);
            }
            Some((link, sent))
        })?;
        self.bytes += sent.bytes;
        self.longest_wait_us = self.longest_wait_us.max(now_us - sent.since_us);
        Some((link, sent.item))
    }

    /// Gives the first item of each connection its share of the time since the last call.
    fn serve(&mut self, now_us: u64) {
        let elapsed_us = now_us - std::mem::replace(&mut self.served_us, now_us);
        let rate = self.distance.bytes_per_second;
        let parts = rate.map_or(u64::MAX, |rate| rate.saturating_mul(elapsed_us));
        for pipe in self.pipes.values_mut() {
            let connections = pipe.len() as u64;
            for queue in pipe.values_mut() {
                queue[0].unsent_parts = queue[0].unsent_parts.saturating_sub(parts / connections);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_a_direction_equally_and_keep_their_order() {
        let mut wan = Wan::new(2, 1, Distance { trip_us: 0, bytes_per_second: Some(1_000) });
        wan.push(0, (0, 1), 900, "large");
        wan.push(0, (0, 1), 10, "behind");
        wan.push(0, (2, 1), 100, "beside");
        wan.push(0, (1, 0), 100, "back");
        wan.push(0, (2, 3), 500, "closed");
        wan.close(0, (2, 3));
        let next = || {
            let at_us = wan.next_us()?;
            Some((at_us / 1_000, wan.pop(at_us)?.1))
        };
        let sent: Vec<_> = std::iter::from_fn(next).collect();
        assert_eq!(sent, [(100, "back"), (200, "beside"), (1_000, "large"), (1_010, "behind")]);
        assert_eq!((wan.bytes, wan.longest_wait_us), (1_110, 1_010_000));
    }
}
