//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod northbound;
mod ovsdb_live;
mod reconcile;
mod rules;
mod seeing;
mod unchanged;
