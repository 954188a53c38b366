//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod cuts;
mod native;
mod recall;
mod round_trips;
