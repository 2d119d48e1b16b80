//! The program under test takes over from released versions: it reads their data, and runs beside the last of them.

mod facts;
mod fleet;
mod ledger;
mod load;
mod samples;
mod upgrade;
