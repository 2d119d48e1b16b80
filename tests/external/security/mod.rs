//! What browsers and TLS clients may read.

mod foreign_page;
mod tls;
