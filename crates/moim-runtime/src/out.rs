//! The queue of bytes for a socket. Small parts are copied into one buffer, and values are referenced.
//!
//! A value is already in the object cache. A vectored write sends it from there, which saves one copy
//! for each peer and client that receives it.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf as _, Bytes};

use crate::buffer_pool;

/// The maximum number of slices in one vectored write. The system's limit is 1024.
const PARTS_MAX: usize = 256;

/// The slices of a usual write. Preparing all of them would touch 4 KiB of memory.
const FEW_PARTS: usize = 8;

/// An empty buffer is shrunk to this capacity, in bytes.
const OWN_BYTES_KEPT: usize = 1 << 20;

/// See [`Out::freeze_if_large`].
const OWN_BYTES_MAX: usize = 4 << 20;

/// A queue of outgoing frames.
#[derive(Debug, Default)]
pub struct Out {
    own: Vec<u8>,
    /// The number of bytes of `own` that have been written to the socket.
    taken: usize,
    /// The shared values in order, each with the offset in `own` at which it is inserted.
    shared: VecDeque<(usize, Bytes)>,
    shared_bytes: usize,
}

impl Out {
    /// Returns the number of bytes not yet written to the socket.
    pub fn bytes(&self) -> usize {
        self.own.len() - self.taken + self.shared_bytes
    }

    /// Returns the buffer to which small parts are appended.
    pub fn own(&mut self) -> &mut Vec<u8> {
        &mut self.own
    }

    /// Appends bytes without copying them.
    pub fn share(&mut self, bytes: Bytes) {
        self.shared_bytes += bytes.len();
        self.shared.push_back((self.own.len(), bytes));
    }

    /// Turns a large buffer into shared parts, and starts a new one. Each doubling would briefly hold its bytes twice.
    pub(crate) fn freeze_if_large(&mut self) {
        if self.own.len() < OWN_BYTES_MAX {
            return;
        }
        let old = std::mem::take(self);
        let own = Bytes::from(old.own);
        let mut at = old.taken;
        for (place, object) in old.shared.into_iter().chain([(own.len(), Bytes::new())]) {
            for part in [own.slice(at..place), object] {
                if !part.is_empty() {
                    self.share(part);
                }
            }
            at = place;
        }
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    /// Returns the memory in use, including shared parts.
    pub fn memory_bytes(&self) -> usize {
        self.own.capacity() + self.shared_bytes
    }

    /// Calls `write` once, with as many slices as one call allows. Returns the bytes written, and
    /// whether those were all that it offered.
    pub fn write(
        &mut self,
        write: impl FnOnce(&[IoSlice<'_>]) -> std::io::Result<usize>,
    ) -> std::io::Result<(usize, bool)> {
        let (taken, offered) = if self.shared.is_empty() {
            let own = &self.own[self.taken..];
            (write(&[IoSlice::new(own)])?, own.len())
        } else if self.shared.len() < FEW_PARTS / 2 {
            self.write_parts(&mut [IoSlice::new(&[]); FEW_PARTS], write)?
        } else {
            self.write_parts(&mut vec![IoSlice::new(&[]); PARTS_MAX], write)?
        };
        self.advance(taken);
        self.give_back();
        Ok((taken, taken == offered))
    }

    /// Returns the bytes written and the bytes offered.
    fn write_parts<'own>(
        &'own self,
        parts: &mut [IoSlice<'own>],
        write: impl FnOnce(&[IoSlice<'_>]) -> std::io::Result<usize>,
    ) -> std::io::Result<(usize, usize)> {
        let count = self.parts(parts);
        let offered = parts[..count].iter().map(|part| part.len()).sum();
        Ok((write(&parts[..count])?, offered))
    }

    fn parts<'own>(&'own self, parts: &mut [IoSlice<'own>]) -> usize {
        let (mut at, mut count) = (self.taken, 0);
        for (place, object) in &self.shared {
            if count + 2 > parts.len() {
                return count;
            }
            if *place > at {
                parts[count] = IoSlice::new(&self.own[at..*place]);
                at = *place;
                count += 1;
            }
            parts[count] = IoSlice::new(object);
            count += 1;
        }
        if at < self.own.len() && count < parts.len() {
            parts[count] = IoSlice::new(&self.own[at..]);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let step = match self.shared.front_mut() {
                Some((place, object)) if *place == self.taken => {
                    let step = bytes.min(object.len());
                    self.shared_bytes -= step;
                    if step < object.len() {
                        object.advance(step);
                    } else if let Some((_, object)) = self.shared.pop_front() {
                        buffer_pool::give_back(object);
                    }
                    step
                }
                next => {
                    let until = next.map_or(self.own.len(), |(place, _)| *place);
                    let step = bytes.min(until - self.taken);
                    self.taken += step;
                    step
                }
            };
            assert!(step > 0, "the kernel took no more than it was offered");
            bytes -= step;
        }
    }

    /// Drops the bytes that were sent, so that a slow reader does not make the buffer grow without
    /// limit.
    fn give_back(&mut self) {
        if self.bytes() == 0 {
            self.own.clear();
            self.own.shrink_to(OWN_BYTES_KEPT);
            self.taken = 0;
        } else if self.taken > self.own.len() / 2 {
            self.own.drain(..self.taken);
            self.shared.iter_mut().for_each(|(place, _)| *place -= self.taken);
            self.taken = 0;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the bytes that arrive if the kernel takes at most `step` bytes at a time.
    pub(crate) fn arrived(mut out: Out, step: usize) -> Vec<u8> {
        let mut arrived = Vec::new();
        while !out.is_empty() {
            let (taken, _) = out
                .write(|parts| {
                    let mut left = step;
                    for part in parts {
                        let bytes = &part[..left.min(part.len())];
                        arrived.extend_from_slice(bytes);
                        left -= bytes.len();
                    }
                    Ok(step - left)
                })
                .unwrap();
            assert!(taken > 0);
        }
        assert_eq!(out.own.capacity().min(OWN_BYTES_KEPT), out.own.capacity());
        arrived
    }

    #[test]
    fn a_frozen_buffer_keeps_its_order_with_shared_parts() {
        let mut out = Out::default();
        let mut expected = Vec::new();
        for number in 0..12_u8 {
            let bytes = vec![number; OWN_BYTES_MAX / 3];
            expected.extend_from_slice(&bytes);
            if number % 3 == 1 {
                out.share(bytes.into());
            } else {
                out.own().extend_from_slice(&bytes);
            }
            out.write(|_| Ok(1)).unwrap();
            out.freeze_if_large();
            assert!(out.own.len() < OWN_BYTES_MAX);
        }
        assert!(arrived(out, 100_000) == expected[12..]);
    }

    #[test]
    fn parts_arrive_in_their_order_however_little_is_taken_at_once() {
        for step in [97, 1_000, 65_536, usize::MAX] {
            let (mut out, mut expected) = (Out::default(), Vec::new());
            for number in 0..400_usize {
                let bytes = vec![number.to_le_bytes()[0]; (number * 37) % 3_000];
                expected.extend_from_slice(&bytes);
                if number % 3 == 0 {
                    out.own().extend_from_slice(&bytes);
                } else {
                    out.share(bytes.into());
                }
            }
            assert_eq!(out.bytes(), expected.len());
            assert!(arrived(out, step) == expected, "{step} bytes at a time");
        }
    }
}
