//! Which allocator a process has: its `main` names one, since it can be chosen only when a binary
//! is linked.
//!
//! [`Fast`] is for processes that make and drop many small buffers on many threads: each thread has
//! a few of every size at hand, so little is contended. The agent is one process on every node,
//! mostly waits, and its bursts are short: it has the system's allocator with [`one_heap`], which
//! holds little more than what is in use.

use std::ffi::{CStr, c_char, c_int};

/// The jemalloc allocator.
pub use tikv_jemallocator::Jemalloc as Fast;

/// Configures jemalloc for a busy process: four arenas, and a background thread that returns memory
/// to the kernel once it has been free for half a second. Without that thread, a process that has
/// become idle would keep all of its free memory.
///
/// A thread's cache is trimmed after each MiB of allocations. With the default of 64 KiB, jemalloc
/// 5.4 empties and refills the cache so often that it takes up to 7 % of a request's instructions.
pub const BUSY: Configuration = Configuration::new(
    c"narenas:4,background_thread:true,max_background_threads:1,dirty_decay_ms:500,\
      muzzy_decay_ms:0,tcache_gc_incr_bytes:1048576",
);
/// Configures jemalloc for a mostly idle process: one arena, which returns free memory to the
/// kernel at once. A thread's cache is trimmed as with [`BUSY`].
pub const QUIET: Configuration =
    Configuration::new(c"narenas:1,dirty_decay_ms:0,muzzy_decay_ms:0,tcache_gc_incr_bytes:1048576");

/// A string of jemalloc options in the syntax of `MALLOC_CONF`. jemalloc reads it before `main`
/// runs.
#[repr(transparent)]
pub struct Configuration(*const c_char);

// SAFETY: what it points to lives as long as the process, and nobody writes to it.
unsafe impl Sync for Configuration {}

impl Configuration {
    const fn new(options: &'static CStr) -> Self {
        Self(options.as_ptr())
    }
}

/// Makes jemalloc the binary's allocator, with the given [`Configuration`]. The variable
/// `_RJEM_MALLOC_CONF` overrides it.
#[macro_export]
macro_rules! fast_allocator {
    ($configuration:path) => {
        #[global_allocator]
        static ALLOCATOR: $crate::allocator::Fast = $crate::allocator::Fast;

        // SAFETY: it is the name under which jemalloc looks for a pointer to its options, and
        // nobody else has it.
        #[unsafe(export_name = "_rjem_malloc_conf")]
        pub static ALLOCATOR_CONFIGURATION: $crate::allocator::Configuration = $configuration;
    };
}

/// Tunes glibc's allocator to hold little memory: it uses one arena for all threads, maps buffers
/// of 64 KiB or more separately, and trims the heap when that much is free. Call this before the
/// process starts a second thread.
pub fn one_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the calls take plain numbers. One that is refused leaves the default.
    unsafe {
        const LARGE: c_int = 64 << 10;
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE);
        libc::mallopt(libc::M_TRIM_THRESHOLD, LARGE);
    }
}
