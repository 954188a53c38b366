//! The configuration of `basaltd`: one TOML file, overridden by a few command-line flags. `raw` mirrors the file, and
//! `resolved` holds typed values. The conversion from `Raw` to `Config` reports all mistakes together.

pub mod raw;
pub mod resolved;

pub use raw::{Flags, Raw};
pub use resolved::{Config, ConfigErrors, Engine};
