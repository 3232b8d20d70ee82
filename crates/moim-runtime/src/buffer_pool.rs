//! A pool that reuses the buffers of values that were overwritten, or read from a table and sent.
//!
//! A busy replica frees as many values of each size as it allocates. Going through the allocator
//! touches two cold cache lines each time, and two more for the value's reference count. So the loop
//! keeps the buffers that it frees, and writes the next value of the same size into one of them.
//!
//! Each node's thread has its own pool, limited to `POOL_BYTES_MAX`.

use std::cell::RefCell;

use bytes::{BufMut as _, Bytes, BytesMut};
use moim_core::object::{Draft, ItemMeta};
use moim_storage::heap::block_bytes;

/// Smaller values are not pooled, because the allocator handles them faster.
const BYTES_MIN: usize = 1 << 10;

/// Larger values are not pooled, because they are rare.
const BYTES_MAX: usize = 64 << 10;

/// The pool's size limit. It is a little more than group commits return at once.
const POOL_BYTES_MAX: usize = 2 << 20;

/// The number of blocks whose reference counts are prefetched together. A count is stored apart
/// from its block, and is rarely in the CPU cache. Each change of a count waits for earlier loads,
/// so the loads are batched.
const AHEAD: usize = 16;

/// The number of size classes between the two bounds. Each doubling has four.
const SIZES: usize = 4 * (BYTES_MAX / BYTES_MIN).ilog2() as usize + 1;

/// Keys up to this length share allocations.
const KEY_BYTES_MAX: usize = 128;

/// The size of an allocation that keys share. One key can keep all of it alive until its request
/// ends.
const KEYS_BYTES: usize = 4 << 10;

thread_local! {
    static KEYS: RefCell<BytesMut> = RefCell::default();
    static POOL: RefCell<BufferPool> = RefCell::default();
}

/// See the module's documentation.
#[derive(Default)]
struct BufferPool {
    /// A stack for each size class. The newest buffer is the most likely to be in the CPU cache.
    buffers: [Vec<Bytes>; SIZES],
    bytes: usize,
}

/// Copies a short-lived key into a shared allocation.
pub fn key(bytes: &[u8]) -> Bytes {
    if bytes.len() > KEY_BYTES_MAX {
        return Bytes::copy_from_slice(bytes);
    }
    KEYS.with_borrow_mut(|keys| {
        if keys.capacity() < bytes.len() {
            *keys = BytesMut::with_capacity(KEYS_BYTES);
        }
        keys.extend_from_slice(bytes);
        keys.split().freeze()
    })
}

/// A copy of a value, with room in front of it for its header.
pub fn draft(value: &[u8]) -> Draft {
    Draft::new_in(buffer(Draft::bytes_for(value)), value)
}

/// Like [`draft`], for a value that may have Memcached flags. Such a value gets a new buffer.
pub fn draft_with_item(value: &[u8], item: ItemMeta) -> Draft {
    if item == ItemMeta::NONE { draft(value) } else { Draft::with_item(value, item) }
}

/// Copies bytes that contain a value, and uses a pooled buffer if possible.
pub(crate) fn copy(bytes: &[u8]) -> Bytes {
    let mut buffer = buffer(bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.freeze()
}

/// Returns an empty buffer with a capacity of at least `bytes`.
pub(crate) fn buffer(bytes: usize) -> BytesMut {
    let Some(at) = size_of_block(bytes) else { return BytesMut::with_capacity(bytes) };
    let pooled = POOL
        .with_borrow_mut(|pooled| pooled.take(at))
        .and_then(|pooled| pooled.try_into_mut().ok());
    let Some(mut buffer) = pooled else { return shared(bytes_of(at)) };
    buffer.clear();
    // A buffer that was allocated elsewhere may be a little too small. A reallocation would double it.
    if buffer.try_reclaim(bytes) { buffer } else { shared(bytes_of(at)) }
}

/// Returns a value's memory to the pool, if this is the last reference to it.
pub(crate) fn give_back(value: Bytes) {
    if size_of_block(value.len()).is_none() {
        return;
    }
    let Ok(mut buffer) = value.try_into_mut() else { return };
    // A value is the end of its object, whose header may have put the block into the next size
    // class. A later reservation also reclaims the bytes before the value.
    buffer.clear();
    _ = buffer.try_reclaim(buffer.capacity() + 1);
    if let Some(at) = size_of_block(buffer.capacity()) {
        POOL.with_borrow_mut(|pooled| pooled.give(at, buffer.freeze()));
    }
}

/// Allocates a buffer that has a reference count from the start, and keeps it when it is reused.
fn shared(bytes: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(bytes);
    buffer.put_u8(0);
    buffer = buffer.split();
    buffer.clear();
    buffer.reserve(bytes);
    buffer
}

/// Returns the size class of a block for `bytes`, if the pool keeps that class.
fn size_of_block(bytes: usize) -> Option<usize> {
    if !(BYTES_MIN..=BYTES_MAX).contains(&bytes) {
        return None;
    }
    let block = block_bytes(bytes);
    let doubling = block.ilog2() as usize;
    let quarter = (block >> (doubling - 2)) & 3;
    Some(4 * (doubling - BYTES_MIN.ilog2() as usize) + quarter)
}

impl BufferPool {
    fn take(&mut self, at: usize) -> Option<Bytes> {
        let buffers = &mut self.buffers[at];
        let buffer = buffers.pop()?;
        if buffers.len().is_multiple_of(AHEAD) {
            let soon = buffers.iter().rev().take(AHEAD).filter(|buffer| buffer.is_unique());
            std::hint::black_box(soon.count());
        }
        self.bytes -= bytes_of(at);
        Some(buffer)
    }

    fn give(&mut self, at: usize, buffer: Bytes) {
        if self.bytes + bytes_of(at) <= POOL_BYTES_MAX {
            self.bytes += bytes_of(at);
            self.buffers[at].push(buffer);
        }
    }
}

/// Returns the block size of the size class `at`.
const fn bytes_of(at: usize) -> usize {
    (BYTES_MIN << (at / 4)) / 4 * (4 + at % 4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::out::Out;
    use crate::out::tests::arrived;

    fn value(bytes: usize) -> Bytes {
        copy(&vec![7; bytes])
    }

    #[test]
    fn sizes_are_those_of_blocks() {
        for bytes in BYTES_MIN..=BYTES_MAX {
            assert_eq!(bytes_of(size_of_block(bytes).unwrap()), block_bytes(bytes), "{bytes}");
        }
        assert_eq!(size_of_block(BYTES_MAX), Some(SIZES - 1));
        assert_eq!([size_of_block(BYTES_MIN - 1), size_of_block(BYTES_MAX + 1)], [None; 2]);
    }

    #[test]
    fn a_returned_buffer_is_reused_for_its_size() {
        let frame = value(2_102);
        let at = frame.as_ptr();
        // A replica keeps the end of a frame.
        let pooled = frame.slice(40..);
        give_back(pooled.clone());
        drop(pooled);
        assert_ne!(value(2_102).as_ptr(), at, "somebody has the frame");
        let pooled = frame.slice(40..);
        drop(frame);
        give_back(pooled);
        assert_ne!(value(1_500).as_ptr(), at, "another size");
        let again = value(2_102);
        assert_eq!((again.as_ptr(), &again[..]), (at, &[7; 2_102][..]));
        give_back(again);
        let draft = draft(&[8; 2_000]);
        assert_eq!(draft.value(), [8; 2_000]);
        let object = draft.into_value();
        assert_eq!(object, &[8; 2_000][..]);
        assert_eq!(object.as_ptr() as usize, at as usize + Draft::bytes_for(b""));
    }

    #[test]
    fn a_value_that_was_sent_is_used_again_for_the_size_of_its_object() {
        POOL.set(BufferPool::default());
        let object = value(2_101);
        let (at, mut out) = (object.as_ptr(), Out::default());
        out.share(object.slice(53..));
        drop(object);
        assert_eq!(arrived(out, usize::MAX).len(), 2_048);
        POOL.with_borrow(|pooled| assert_eq!(pooled.bytes, 2_560));
        assert_eq!(value(2_500).as_ptr(), at);
    }

    #[test]
    fn a_buffer_has_the_room_that_was_asked_for() {
        for bytes in [0, 1, 1_023, 1_024, 2_048, 2_049, 65_536, 100_000] {
            for _ in 0..3 {
                let fresh = buffer(bytes);
                assert!(fresh.is_empty() && fresh.capacity() >= bytes, "{bytes}");
                give_back(value(bytes));
            }
        }
        // A part of a block that has just enough for that part.
        let whole = value(2_048);
        let end = whole.slice(800..);
        drop(whole);
        give_back(end);
        assert!(buffer(1_280).capacity() >= 1_280);
    }

    #[test]
    fn keys_are_copies_and_most_share_an_allocation() {
        let lengths = [0, 1, 30, KEY_BYTES_MAX, KEY_BYTES_MAX + 1, KEYS_BYTES];
        let bytes = vec![5; KEYS_BYTES];
        let keys: Vec<_> = (0..200).map(|at| key(&bytes[..lengths[at % lengths.len()]])).collect();
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(key, &bytes[..lengths[at % lengths.len()]]);
        }
        let (one, next) = (key(b"one"), key(b"next"));
        let is_beside = next.as_ptr() as usize == one.as_ptr() as usize + 3;
        assert!(is_beside || key(b"third").as_ptr() as usize == next.as_ptr() as usize + 4);
    }

    #[test]
    fn the_pool_is_bounded() {
        // Tests may share a thread.
        POOL.set(BufferPool::default());
        for _ in 0..3 {
            let values: Vec<_> = (0..100).map(|_| value(60_000)).collect();
            values.into_iter().for_each(give_back);
        }
        POOL.with_borrow(|pooled| {
            assert_eq!(pooled.buffers[SIZES - 1].len() * BYTES_MAX, pooled.bytes);
            assert_eq!(pooled.bytes, POOL_BYTES_MAX);
        });
    }
}
