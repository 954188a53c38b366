//! The integration tests of this crate, as one program: each program is linked on its own, which costs build time.

mod addresses;
mod apply;
mod golden;
mod key_values;
mod own_images;
mod projects;
mod quota;
mod records;
mod volumes;
