//! Makes jemalloc the binary's allocator. Only Linux uses it, because its background threads don't run on macOS.

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static HEAP: Jemalloc = Jemalloc;

/// The settings that jemalloc reads when it starts. They return free memory to the system soon.
///
/// - `background_thread`, `dirty_decay_ms`: a background thread returns free memory after a second. Otherwise, an idle
///   node would keep all memory that it ever needed for messages.
/// - `oversize_threshold`: allocations of 72 KiB or more are returned at once. The response to a batch of 100 checks is
///   smaller, or batches would cost a tenth more. So is the 64 KiB buffer into which chitchat unpacks each message.
/// - `tcache_nslots_large`: each thread caches few large allocations.
///   Without this setting and the one above, the growing vectors of a table leave behind 200 bytes per key.
/// - `tcache_max`, `tcache_nslots_small_min`: each thread caches few allocations of some KiB, and none above 8 KiB. A
///   thread that sleeps never empties its cache, and those that write to the disk would keep about a megabyte. A lower
///   `tcache_max` would make batches cost a twentieth more.
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static HEAP_SETTINGS: &[u8; 132] = b"background_thread:true,dirty_decay_ms:1000,oversize_threshold:73728,\
    tcache_nslots_large:2,tcache_max:8192,tcache_nslots_small_min:2\0";
