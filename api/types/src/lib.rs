//! Wire types of the `/1.0` API, with the field names and shapes of LXD 5.0 and Incus 6.0. They are shared by the
//! server, the client and the command line, with one module for each kind of object.
//!
//! Unknown fields are ignored and missing ones take their empty value, because clients of very different versions send
//! whole objects back. Values are not validated here: the API does that when it converts them to the types of the
//! model.

pub mod access;
pub mod acl;
pub mod address_set;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod backup_file;
pub mod backup_target;
// Network forwards and load balancers.
pub mod balance;
pub mod certificate;
pub mod cluster;
// Faults and packet traces of logical networks.
pub mod diagnosis;
pub mod doctor;
pub mod envelope;
pub mod event;
pub mod file_name;
// Past resource usage.
pub mod history;
pub mod image;
pub mod image_metadata;
pub mod instance;
pub mod login;
// References to the manual in messages.
pub mod manual;
// The list of configuration keys.
pub mod metadata;
pub mod migration;
pub mod multipart;
pub mod network;
pub mod operation;
// Peerings of networks.
pub mod peer;
pub mod placement;
pub mod pool;
pub mod profile;
pub mod project;
// The state of failover, standby copies and backups.
pub mod protection;
pub mod recover;
// The hardware of a member.
pub mod resources;
pub mod server;
// The live state of instances.
pub mod state;
pub mod volume;
pub mod warning;
// The stream of changes to the table of instances.
pub mod watch;
// Network zones (DNS).
pub mod zone;

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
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

/// Percent-encodes a URL path segment or a query value: all but the unreserved characters of RFC 3986.
pub fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Percent-decodes a URL path segment.
pub fn percent_decode(segment: &str) -> String {
    percent_decode_str(segment).decode_utf8_lossy().into_owned()
}

/// Deserializes null as the default. YAML has null for `key:` without a value, and Go clients send it for a nil map.
fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}
