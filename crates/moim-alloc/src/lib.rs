//! The program's memory allocator: mimalloc replaces the C library's allocator, for both Rust and C
//! code.
//!
//! A request makes about ten small allocations on each replica. Memory that threads pass to each
//! other is often freed by a different thread than the one that allocated it, although most returns
//! to the node's loop. mimalloc handles this pattern well.
//!
//! It is linked as `malloc` and `free`, and Rust reaches it through [`std::alloc::System`]. The
//! usual adapter would pass an alignment with every allocation. Allocations above a kilobyte, such
//! as values, would then be cut from a larger block and aligned manually.
//!
//! In the static program, `memory_functions` also replaces `memcpy` and its relatives.

mod counting;
#[cfg(all(target_arch = "x86_64", target_os = "linux", any(target_env = "musl", test)))]
mod memory_functions;

use std::time::Duration;

use libmimalloc_sys::{
    mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_page_max_reclaim,
    mi_option_purge_delay,
};

pub use counting::Counting;

fn set_option(option: libmimalloc_sys::mi_option_t, value: std::ffi::c_long) {
    // SAFETY: the call only sets a number in mimalloc's option table.
    #[expect(unsafe_code, reason = "a foreign function")]
    unsafe {
        libmimalloc_sys::mi_option_set(option, value);
    }
}

/// Sets whether new blocks go to the lowest pages that have room, so that the higher pages become empty.
///
/// By default a thread fills its partly used pages in turn. A cache then spreads over all pages that a
/// burst has added, and the process never shrinks. Packing adds about 0.1 µs to freeing an old block.
pub fn pack_blocks(packs: bool) {
    // A thread takes a page back only while it has at most this many of that block size.
    set_option(mi_option_page_max_reclaim, if packs { 2 } else { -1 });
}

/// Sets how long freed memory is kept before it is returned to the operating system.
///
/// The default is one second, which is about when a busy node needs the memory again. With that
/// default, values are written to pages that the kernel has just taken back and must map and clear
/// again. That costs 0.6 page faults per write, a fifth of its time.
pub fn keep_freed_for(delay: Duration) {
    // By default, mimalloc keeps whole free pages four times as long.
    set_option(mi_option_arena_purge_mult, 1);
    // By default, it returns only whole huge pages of 2 MiB.
    set_option(mi_option_allow_thp, 1);
    set_option(
        mi_option_purge_delay,
        delay.as_millis().try_into().unwrap_or(std::ffi::c_long::MAX),
    );
}

/// Returns freed memory to the operating system now. Otherwise that happens only during later allocations.
pub fn return_freed() {
    // SAFETY: any thread may make this call at any time.
    #[expect(unsafe_code, reason = "a foreign function")]
    unsafe {
        libmimalloc_sys::mi_collect(true);
    }
}

/// Gives up the empty pages of the calling thread, so that other threads or the system can have them.
///
/// A thread keeps its pages even after other threads have freed their blocks. Only its own later
/// allocations release them, so a thread that allocates little must call this.
pub fn release_thread_pages() {
    // SAFETY: any thread may make this call at any time.
    #[expect(unsafe_code, reason = "a foreign function")]
    unsafe {
        libmimalloc_sys::mi_collect(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn option(at: libmimalloc_sys::mi_option_t) -> std::ffi::c_long {
        // SAFETY: the call only reads a number from mimalloc's option table.
        #[expect(unsafe_code, reason = "a foreign function")]
        unsafe {
            libmimalloc_sys::mi_option_get(at)
        }
    }

    #[test]
    fn rust_allocates_from_mimalloc() {
        let value = vec![7_u8; 2_048];
        // SAFETY: the call checks whether mimalloc owns the address, and does not dereference it.
        #[expect(unsafe_code, reason = "a foreign function")]
        let is_mimallocs = unsafe { libmimalloc_sys::mi_any_heap_contains(value.as_ptr().cast()) };
        assert!(is_mimallocs);
    }

    #[test]
    fn a_packed_cache_leaves_the_pages_that_a_burst_has_added() {
        const BLOCKS: usize = 5_000;
        let block = |_| vec![1_u8; 2_200];
        let mut cache: Vec<_> = (0..BLOCKS).map(block).collect();
        let pages = |cache: &[Vec<u8>]| {
            let pages = cache.iter().map(|it| it.as_ptr().addr() >> 16);
            pages.collect::<std::collections::BTreeSet<_>>().len()
        };
        let before = pages(&cache);
        // The burst's blocks lie between those of the cache.
        cache.extend((0..BLOCKS).map(block));
        let mut cache: Vec<_> = cache.into_iter().step_by(2).collect();
        assert!(pages(&cache) > before * 3 / 2);
        assert_eq!(option(mi_option_page_max_reclaim), -1);
        pack_blocks(true);
        for number in 0..10 * BLOCKS {
            cache[number * 7_919 % BLOCKS] = block(number);
        }
        assert!(pages(&cache) < before * 5 / 4, "{} pages after {before}", pages(&cache));
    }

    /// Linux allows a process 65,530 mappings. The blocks are not touched, so they take little memory.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_heap_of_160_gib_needs_few_mappings() {
        let mappings = || std::fs::read_to_string("/proc/self/maps").unwrap().lines().count();
        let block = |bytes| Vec::<u8>::with_capacity(bytes);
        let large: Vec<_> = (0..160 << 5).map(|_| block(32 << 20)).collect();
        let sessions: Vec<_> = (0..30_000).map(|_| block(2_048)).collect();
        assert!(mappings() < 300, "{} mappings", mappings());
        drop(std::hint::black_box((large, sessions)));
    }

    #[test]
    fn the_purge_delay_can_be_set() {
        assert_eq!(option(mi_option_purge_delay), 1_000);
        keep_freed_for(Duration::from_secs(10));
        assert_eq!(option(mi_option_purge_delay), 10_000);
    }
}
