//! What the commands print, in browsers and shells.

mod findings;
mod report;
mod shells;
