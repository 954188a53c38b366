//! Wire types of the `/1.0` API: field names and shapes as LXD 5.0 and Incus 6.0 speak them.
//!
//! **Purpose.** The contract between the client, the command line and the API: one module for each object.
//!
//! **Invariants.** Every type is both read and written. Unknown fields are ignored and missing ones take their empty
//! value, because clients of very different versions send whole objects back.
//!
//! **Not here.** Validation: the API does it when it turns these values into types of the model.

pub mod access;
pub mod acl;
pub mod address_set;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod backup_file;
pub mod backup_target;
pub mod balance;
pub mod certificate;
pub mod cluster;
pub mod diagnosis;
pub mod doctor;
pub mod envelope;
pub mod event;
pub mod file_name;
pub mod history;
pub mod image;
pub mod image_metadata;
pub mod instance;
pub mod login;
pub mod metadata;
pub mod migration;
pub mod multipart;
pub mod network;
pub mod operation;
pub mod peer;
pub mod placement;
pub mod pool;
pub mod profile;
pub mod project;
pub mod protection;
pub mod recover;
pub mod resources;
pub mod server;
pub mod state;
pub mod volume;
pub mod warning;
pub mod watch;
pub mod zone;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};

/// A map of strings, such as configuration keys and their values.
pub type Map = BTreeMap<String, String>;
/// Devices by name.
pub type Devices = BTreeMap<String, Map>;

/// The time that means "never".
pub const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// [`ZERO_TIME`] as a `String`, the default of a missing time.
pub fn zero_time() -> String {
    ZERO_TIME.to_owned()
}

/// Percent-decodes a URL path segment.
pub fn unescaped(segment: &str) -> String {
    let mut rest = segment.as_bytes();
    let mut name = Vec::new();
    while let [first, after @ ..] = rest {
        let code = if *first == b'%' { after.get(..2).and_then(|code| std::str::from_utf8(code).ok()) } else { None };
        let decoded = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        name.push(decoded.unwrap_or(*first));
        rest = if decoded.is_some() { &after[2..] } else { after };
    }
    String::from_utf8_lossy(&name).into_owned()
}

/// Deserializes null as the default. YAML has null for `key:` without a value, and Go clients send it for a nil map.
fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(from)?.unwrap_or_default())
}
