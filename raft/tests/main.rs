//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod group;
mod limits;
mod processes;
mod warnings;
