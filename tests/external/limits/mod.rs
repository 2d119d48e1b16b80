//! Limits that are compared with another program, or counted in Redis.

mod bills;
mod calendars;
