//! Tests the daemon from outside, with real processes and sockets. All tests are in one binary, so that it is built
//! only once.
#![allow(clippy::unwrap_used, clippy::panic)] // clippy exempts only functions with a test attribute

// the harness
mod browser;
mod command;
mod daemon;
mod http1;
mod mount;
mod nodes;
mod redis_server;
mod relay;
mod terminal;
mod world;

mod accuracy;
mod allow;
mod allow_lists;
mod certificates;
mod chaos;
mod charge;
mod churn;
mod cluster;
mod commands;
mod dashboard;
mod demo;
mod docs;
mod doctor;
mod foreign_page;
mod gateways;
mod history;
mod hostile;
mod http;
mod joining;
mod leases;
mod leaving;
mod limits;
mod listeners;
mod metrics;
mod multi;
mod openapi;
mod overload;
mod persistence;
mod private;
mod quotas;
mod reality;
mod redis;
mod redis_chaos;
mod redis_fallback;
mod redis_faults;
mod redis_resp;
mod redis_start;
mod redis_user;
mod refusals;
mod reload;
mod report;
mod resp;
mod returning;
mod rights;
mod rls;
mod rls_json;
mod secret;
mod start;
mod tls;
mod top;
mod troubles;
mod unstartable;
