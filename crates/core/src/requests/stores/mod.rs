//! Requests that a central store decides.

mod backlog;
pub(super) mod memcached;
pub(super) mod redis;
pub(super) mod used_up;
