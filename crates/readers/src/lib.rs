//! Reads the files that users bring: access logs, and tables that a spreadsheet has saved.
#![allow(missing_docs)] // only spillgate's other crates use this one, so a name needs no comment that repeats it

pub mod log;
pub mod sheet;
