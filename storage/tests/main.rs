//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod conformance;
mod disks;
mod images;
mod layers;
mod long_paths;
