//! What limits offer: plans, bans, calendars, quotas, and changes while the nodes run.

mod bans;
mod bills;
mod calendars;
mod file_changes;
mod growing_bans;
mod live;
mod plans;
mod quotas;
mod records;
mod reload;
mod usage;
