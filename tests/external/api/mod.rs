//! The API with a browser, and with the clients and tools of other projects.

mod dashboard;
mod openapi;
mod resp;
