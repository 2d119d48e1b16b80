//! Each thread counts in one of several stripes, so that checks don't wait for each other.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub(super) const STRIPES: usize = 32;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
}

/// The index of this thread's stripe.
#[inline]
pub(super) fn own_stripe() -> usize {
    STRIPE.with(|stripe| *stripe)
}
