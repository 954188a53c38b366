//! Tests the client with real ovsdb-servers: the reported outcome of each request is compared with the database.
//!
//! Everything runs in temporary directories and on loopback. Missing programs are reported.
#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // the tests run shell tools, and fail by panicking

mod bed;
mod cluster;
mod faults;
mod requests;
mod switch;
mod tls;
