//! The commands of the binary.

mod basics;
mod billing_files;
mod config;
mod demo;
mod doctor;
mod exports;
mod key;
mod key_files;
mod large_files;
mod losses;
mod messages;
mod replay;
mod replay_formats;
mod replay_proxies;
mod run;
mod simulate;
mod slips;
mod start;
mod top;
mod unstartable;
mod usage;
mod warnings;
