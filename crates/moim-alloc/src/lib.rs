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

pub use counting::Counting;

/// The number of mimalloc's *`purge_delay`* option. It is `mi_option_purge_delay` in `mimalloc.h`,
/// which the binding omits.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Sets how long freed memory is kept before it is returned to the operating system.
///
/// The default is one second, which is about when a busy node needs the memory again. With that
/// default, values are written to pages that the kernel has just taken back and must map and clear
/// again. That costs 0.6 page faults per write, a fifth of its time.
pub fn keep_freed_for(delay: Duration) {
    let delay_ms = delay.as_millis().try_into().unwrap_or(std::ffi::c_long::MAX);
    // SAFETY: the call only sets a number in mimalloc's option table. A test checks that the linked version has this
    // option.
    #[expect(unsafe_code, reason = "a foreign function")]
    unsafe {
        libmimalloc_sys::mi_option_set(PURGE_DELAY, delay_ms);
    }
}

/// Returns freed memory to the operating system now. Otherwise that happens only during later allocations.
pub fn return_freed() {
    // SAFETY: any thread may make this call at any time.
    #[expect(unsafe_code, reason = "a foreign function")]
    unsafe {
        libmimalloc_sys::mi_collect(true);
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
        let is_mimallocs = unsafe { libmimalloc_sys::mi_is_in_heap_region(value.as_ptr().cast()) };
        assert!(is_mimallocs);
    }

    #[test]
    fn the_purge_delay_option_has_the_expected_number() {
        // No neighbouring option has this default.
        assert_eq!(option(PURGE_DELAY), 1_000);
        keep_freed_for(Duration::from_secs(10));
        assert_eq!(option(PURGE_DELAY), 10_000);
    }
}
