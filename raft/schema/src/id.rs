//! Typed ids and validated names. Names can only be created by their validating constructors, so paths, dataset names
//! and arguments of host commands can be built from them without further checks.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use uuid::Uuid;

use crate::generation::Epoch;
use crate::level::LEVEL_9;

/// Error for a text that is not a valid name or id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {name_kind} {rejected_text:?}: {why}")]
pub struct InvalidName {
    /// The kind of name, such as `instance name`.
    pub name_kind: &'static str,
    /// The rejected text.
    pub rejected_text: String,
    /// Rule that the text breaks.
    pub why: &'static str,
}

/// Id of a member in the Raft group. Drawn from a counter in the state and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for NodeId {
    type Err = std::num::ParseIntError;
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        s.parse().map(NodeId)
    }
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;
            fn from_str(s: &str) -> Result<Self, Self::Err> {
                Uuid::parse_str(s).map($name)
            }
        }
    };
}

uuid_id!(
    /// Id of an instance for its whole life, across renames and moves. The instance's dataset and runtime directory
    /// are named after it.
    InstanceId
);
uuid_id!(
    /// Id of a snapshot of an instance or a storage volume for its whole life, across renames. The snapshot's data in
    /// the pool is named after it.
    SnapshotId
);
uuid_id!(
    /// Id of a storage volume. The root volume of an instance has the instance's id.
    VolumeId
);
uuid_id!(
    /// Id of a one-time token, for joining the cluster or being trusted by it.
    TokenId
);
uuid_id!(
    /// Id of a warning, for as long as the warning is stored.
    WarningId
);

/// Marks the id of a standby copy. It is the highest bit of the UUID's version field, and is never set in the id of an
/// instance or an ordinary volume.
const STANDBY_BIT: u128 = 1 << 79;

impl VolumeId {
    /// Returns the id of a member's standby copy of a root or storage volume. The id differs on each member.
    pub fn standby(volume: impl Into<VolumeId>, node: NodeId) -> Self {
        VolumeId(Uuid::from_u128(volume.into().0.as_u128() ^ STANDBY_BIT ^ u128::from(node.0)))
    }

    /// Returns the id of the custom volume in which a former owner keeps a volume's data after a failover. The epoch
    /// is mixed into the id, so that the id differs for each failover.
    pub fn abandoned(volume: impl Into<VolumeId>, epoch: Epoch) -> Self {
        VolumeId(Uuid::from_u128(volume.into().0.as_u128() ^ u128::from(epoch.0) << 16))
    }

    /// Whether the volume is a standby copy.
    pub fn is_standby(self) -> bool {
        self.0.as_u128() & STANDBY_BIT != 0
    }

    /// Returns the id of the original volume, if this is the id of a standby copy on `node`.
    pub fn original_of_standby_copy_on(self, node: NodeId) -> VolumeId {
        VolumeId(Uuid::from_u128(self.0.as_u128() ^ STANDBY_BIT ^ u128::from(node.0)))
    }
}

impl From<InstanceId> for VolumeId {
    fn from(id: InstanceId) -> Self {
        VolumeId(id.0)
    }
}

/// Declares a validated name: its type, its name in messages, and its validation function.
macro_rules! text_name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $rule:path) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize)]
        #[serde(try_from = "String")]
        // Most lookups in the state clone names to build a key, which `SmolStr` does without allocating.
        pub struct $name(SmolStr);

        impl $name {
            /// Validates `text`; the error says which rule it breaks.
            pub fn new(text: impl Into<String>) -> Result<Self, InvalidName> {
                let text = text.into();
                match $rule(&text) {
                    Ok(()) => Ok($name(text.into())),
                    Err(why) => Err(InvalidName { name_kind: $what, rejected_text: text, why }),
                }
            }

            /// Returns the name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;
            fn try_from(text: String) -> Result<Self, InvalidName> {
                Self::new(text)
            }
        }

        impl std::str::FromStr for $name {
            type Err = InvalidName;
            fn from_str(text: &str) -> Result<Self, InvalidName> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.into()
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }
    };
}

/// Accepts RFC 1123 labels, because the name becomes the instance's host name.
fn check_host_label(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 63 {
        return Err("must be 1 to 63 characters long");
    }
    if !s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
        return Err("may only hold letters, digits and hyphens");
    }
    if s.starts_with('-') || s.ends_with('-') {
        return Err("may not start or end with a hyphen");
    }
    if s.bytes().all(|b| b.is_ascii_digit()) {
        return Err("may not be a number");
    }
    Ok(())
}

/// Accepts host names; dots and leading digits are allowed.
fn check_host_name(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 63 {
        return Err("must be 1 to 63 characters long");
    }
    if !s.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.') {
        return Err("may only hold letters, digits, hyphens and dots");
    }
    if s.starts_with(['-', '.']) || s.ends_with(['-', '.']) {
        return Err("may not start or end with a hyphen or a dot");
    }
    Ok(())
}

/// Accepts names that can be used as one path or URL segment.
fn check_segment(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 63 {
        return Err("must be 1 to 63 characters long");
    }
    if s == "." || s == ".." {
        return Err("may not be . or ..");
    }
    if !s.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.')) {
        return Err("may only hold letters, digits, hyphens, underscores and dots");
    }
    if s.starts_with('-') {
        return Err("may not start with a hyphen");
    }
    Ok(())
}

/// Accepts names of snapshots, which often contain a time of day.
fn check_snapshot_name(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 128 {
        return Err("must be 1 to 128 characters long");
    }
    if s == "." || s == ".." {
        return Err("may not be . or ..");
    }
    if !s.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b':' | b'+')) {
        return Err("may only hold letters, digits, hyphens, underscores, dots, colons and pluses");
    }
    if s.starts_with('-') {
        return Err("may not start with a hyphen");
    }
    Ok(())
}

/// Accepts names that are displayed and used in URLs, but never in a path on the host.
fn check_display_name(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.chars().count() > 128 {
        return Err("must be 1 to 128 characters long");
    }
    if s == "." || s == ".." {
        return Err("may not be . or ..");
    }
    if s.chars().any(|c| c.is_control() || c == '/') {
        return Err("may not hold slashes or control characters");
    }
    Ok(())
}

/// Accepts segments that begin with a letter.
fn check_segment_starting_with_letter(s: &str) -> Result<(), &'static str> {
    if s.starts_with(|c: char| c.is_ascii_alphabetic()) { check_segment(s) } else { Err("must begin with a letter") }
}

/// Accepts lower-case DNS domains short enough to be prefixed with an instance name: a DNS name has at most 253
/// characters, of which the instance name and its dot take up to 64.
fn check_zone_name(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 189 {
        return Err("must be 1 to 189 characters long");
    }
    if s.split('.').all(is_dns_label) && !s.contains('_') {
        Ok(())
    } else {
        Err("must be a DNS domain in lower case, without a dot at its end")
    }
}

fn is_dns_label(s: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_');
    !s.is_empty() && s.len() < 64 && s.bytes().all(is_allowed)
}

/// Accepts record names relative to a zone: `@` is the zone itself, and `*` is the DNS wildcard.
fn check_record_name(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 189 {
        return Err("must be 1 to 189 characters long");
    }
    let labels = s.trim_prefix("*.");
    if matches!(s, "@" | "*") || labels.split('.').all(is_dns_label) {
        Ok(())
    } else {
        Err("must be @, or DNS labels in lower case with dots between, the first of which may be *")
    }
}

/// Accepts names of kernel network interfaces (IFNAMSIZ is 16, including the NUL byte).
fn check_interface_name(s: &str) -> Result<(), &'static str> {
    if s.len() < 2 || s.len() > 15 {
        return Err("must be 2 to 15 characters long, as it names an interface");
    }
    check_segment(s)
}

/// Accepts image aliases, which may be paths such as `debian/12`.
fn check_alias(s: &str) -> Result<(), &'static str> {
    if s.is_empty() || s.len() > 255 {
        return Err("must be 1 to 255 characters long");
    }
    if s.chars().any(|c| c.is_control() || c.is_whitespace() || matches!(c, '?' | '#' | '%' | '"' | '\'')) {
        return Err("may not hold blanks, quotes, ?, # or %");
    }
    Ok(())
}

fn check_sha256_hex(s: &str) -> Result<(), &'static str> {
    if s.len() == 64 && s.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(())
    } else {
        Err("must be 64 lower-case hexadecimal digits (SHA-256)")
    }
}

text_name!(
    /// An address set's name.
    SetName,
    "network address set name",
    check_segment_starting_with_letter
);
text_name!(
    /// An instance's name: unique in its project, and the guest's host name.
    InstanceName,
    "instance name",
    check_host_label
);
text_name!(
    /// A snapshot's name: unique among those of its instance or storage volume.
    SnapshotName,
    "snapshot name",
    check_snapshot_name
);
text_name!(
    /// A backup's name: unique among those of its instance or storage volume.
    BackupName,
    "backup name",
    check_snapshot_name
);
text_name!(
    /// A member's name: unique in the cluster.
    MemberName,
    "member name",
    check_host_name
);
text_name!(
    /// A storage pool's name.
    PoolName,
    "storage pool name",
    check_segment
);
text_name!(
    /// A storage volume's name: unique in its pool and project on each member.
    VolumeName,
    "storage volume name",
    check_display_name
);
text_name!(
    /// A backup target's name, which is also used in the names of its files on the members.
    BackupTargetName,
    "backup target name",
    check_segment_starting_with_letter
);
text_name!(
    /// A network's name; for a bridge also its interface on every member.
    NetworkName,
    "network name",
    check_interface_name
);
text_name!(
    /// An access control list's name; cannot be mistaken for an address.
    AclName,
    "network ACL name",
    check_segment_starting_with_letter
);
text_name!(
    /// A peering's name: unique in its network.
    PeerName,
    "network peer name",
    check_segment
);
text_name!(
    /// A network zone's name: a DNS domain, unique in the cluster.
    ZoneName,
    "network zone name",
    check_zone_name
);
text_name!(
    /// The name of a record, relative to its zone.
    RecordName,
    "network zone record name",
    check_record_name
);
text_name!(
    /// A profile's name.
    ProfileName,
    "profile name",
    check_segment
);
text_name!(
    /// A project's name.
    ProjectName,
    "project name",
    check_segment
);
text_name!(
    /// A member group's name.
    GroupName,
    "cluster group name",
    check_segment
);
text_name!(
    /// The name of a group of identities.
    AuthGroupName,
    "group name",
    check_segment
);
text_name!(
    /// An image alias.
    AliasName,
    "image alias",
    check_alias
);
text_name!(
    /// A SHA-256, in lower-case hexadecimal: of an image, or of a certificate's DER form.
    Fingerprint,
    "fingerprint",
    check_sha256_hex
);

impl ProjectName {
    /// Returns the project that always exists.
    pub fn default_project() -> Self {
        ProjectName(SmolStr::new_inline("default"))
    }

    /// Whether this is the default project.
    pub fn is_default(&self) -> bool {
        self.0 == "default"
    }

    /// Returns the query string that follows the URL of an object in the project; empty for the default project.
    pub fn query_suffix(&self) -> String {
        if self.is_default() { String::new() } else { format!("?project={self}") }
    }
}

impl InstanceName {
    /// Returns the lowest feature level at which all members accept the name. Names may start with a digit only from
    /// level 9; all other names are valid from the first level.
    pub fn required_feature_level(&self) -> u32 {
        if self.0.starts_with(|c: char| c.is_ascii_digit()) { LEVEL_9 } else { 1 }
    }
}

impl VolumeName {
    /// Returns the name, percent-encoded for a URL.
    pub fn url_encoded(&self) -> String {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
        utf8_percent_encode(&self.0, ESCAPED).to_string()
    }
}

impl ProfileName {
    /// Returns the profile that always exists in a project.
    pub fn default_profile() -> Self {
        ProfileName(SmolStr::new_inline("default"))
    }
}

/// A MAC address, shown as `00:16:3e:aa:bb:cc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl FromStr for Mac {
    type Err = InvalidName;
    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let invalid = |why| InvalidName { name_kind: "MAC address", rejected_text: text.to_owned(), why };
        let mut bytes = [0u8; 6];
        let mut parts = text.split(':');
        for byte in &mut bytes {
            let part = parts.next().filter(|p| p.len() == 2).ok_or_else(|| invalid("must be six pairs of digits"))?;
            *byte = u8::from_str_radix(part, 16).map_err(|_| invalid("must be hexadecimal"))?;
        }
        if parts.next().is_some() {
            return Err(invalid("must be six pairs of digits"));
        }
        if bytes[0] & 1 == 1 {
            return Err(invalid("is a multicast address"));
        }
        Ok(Mac(bytes))
    }
}

impl TryFrom<String> for Mac {
    type Error = InvalidName;
    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

impl From<Mac> for String {
    fn from(mac: Mac) -> String {
        mac.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instance_names_are_host_labels() {
        for good in ["a", "web-1", "C3PO", "2fa"] {
            assert!(InstanceName::new(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "12", "a_b", "a/b", "..", "a.b", &"x".repeat(64)] {
            assert!(InstanceName::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn names_that_are_unsafe_in_paths_or_arguments_are_refused() {
        for bad in ["..", ".", "a/b", "-rf", "", "a b", "a\0"] {
            assert!(PoolName::new(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn volume_names_may_contain_spaces_and_unicode() {
        for (good, in_url) in [("data", "data"), ("old backups", "old%20backups"), ("Bücher?", "B%C3%BCcher%3F")] {
            assert_eq!(VolumeName::new(good).unwrap().url_encoded(), in_url);
        }
        assert!(VolumeName::new("ü".repeat(128)).is_ok());
        for bad in ["", ".", "..", "a/b", "a\nb", "a\0", &"x".repeat(129)] {
            assert!(VolumeName::new(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn macs_round_trip_and_refuse_multicast() {
        let mac: Mac = "00:16:3e:0a:0b:0c".parse().unwrap();
        assert_eq!(mac.to_string(), "00:16:3e:0a:0b:0c");
        assert!("01:00:5e:00:00:01".parse::<Mac>().is_err());
        assert!("00:16:3e:0a:0b".parse::<Mac>().is_err());
    }
}
