//! Tests of whole runs in virtual time. They are in one program, so that it is built only once.

mod basic;
mod bills;
mod bursts;
mod bypass;
mod definitions;
mod engine;
mod floods;
mod flush;
mod held;
mod lower_rates;
mod matrix;
mod matrix_cells;
mod redis_nodes;
mod replacements;
mod scenarios;
mod searches;
mod strategies;
mod swarm;
mod tables;
mod uneven;
