//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod backup_files;
mod changed_blocks;
