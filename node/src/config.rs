//! Configuration: one TOML file, overridden by a few flags. `raw` mirrors the file, `resolved` holds typed values. The
//! conversion reports all mistakes together.

pub mod raw;
pub mod resolved;

pub use raw::{Flags, Raw};
pub use resolved::{Config, ConfigErrors, Engine};
