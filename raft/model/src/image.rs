//! Images, from which root file systems are created. The metadata is replicated; the files are stored on some of the
//! members, which are called the image's holders.
//!
//! Each project that has [images of its own](own) has its own records and aliases. The files are shared: they are
//! identified by the fingerprint alone, and all records with the same fingerprint name the same holders.

// Projects that have their own images.
pub mod own;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::instance::Kind;
use crate::{
    AliasKey, AliasName, ClusterState, Fingerprint, ImageKey, NodeId, ProfileName, ProjectName, Timestamp, keys,
};

/// Upload format of an image, which is also its export format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    /// One tarball with `metadata.yaml` and `rootfs/`.
    Unified,
    /// A metadata tarball and a root file system (tarball or squashfs).
    Split,
}

impl ClusterState {
    /// Returns how many members should hold a copy of each image. A number above the cluster's size means all members.
    pub fn wanted_image_copies(&self) -> usize {
        usize::try_from(keys::cluster::IMAGES_MINIMAL_REPLICA.of(&self.config)).unwrap_or(usize::MAX)
    }
}

/// Protocol of an image server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// A tree of static files with an index.
    Simplestreams,
    /// The public images of an LXD, Incus or Basalt server; both names mean the same protocol.
    Lxd,
    Incus,
    /// One URL.
    Direct,
}

impl Protocol {
    /// Returns the name that clients use.
    pub fn as_str(self) -> &'static str {
        match self {
            Protocol::Simplestreams => "simplestreams",
            Protocol::Lxd => "lxd",
            Protocol::Incus => "incus",
            Protocol::Direct => "direct",
        }
    }
}

/// Where an image was pulled from, and where a newer version may be available.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateSource {
    /// `https://host[:port][/path]`; the image's own URL with [`Protocol::Direct`].
    pub server: String,
    pub protocol: Protocol,
    /// PEM of the only certificate accepted from the server; empty to accept those that the host trusts.
    pub certificate: String,
    /// Alias or fingerprint that was requested. A fingerprint never has a newer version.
    pub alias: String,
    /// Kind that was requested; `None` if any was acceptable.
    pub kind: Option<Kind>,
    /// Project on the image server; empty for the server's default.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub project: String,
}

/// Image settings that users can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    pub public: bool,
    pub auto_update: bool,
    /// Whether the image was fetched for an instance rather than imported: removed when no longer used.
    pub cached: bool,
    pub expires_at: Timestamp,
    pub properties: BTreeMap<String, String>,
    pub profiles: Option<Vec<ProfileName>>,
}

/// One image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Project that owns the image.
    #[serde(default = "ProjectName::default_project", skip_serializing_if = "ProjectName::is_default")]
    pub project: ProjectName,
    pub fingerprint: Fingerprint,
    pub kind: Kind,
    pub architecture: String,
    pub format: Format,
    pub filename: String,
    /// Total size of its files, in bytes.
    pub size: u64,
    pub public: bool,
    pub properties: BTreeMap<String, String>,
    pub created_at: Timestamp,
    pub uploaded_at: Timestamp,
    pub expires_at: Timestamp,
    pub last_used_at: Timestamp,
    /// Members that hold the files: the same for all images with this fingerprint.
    pub holders: BTreeSet<NodeId>,
    /// Whether the image was fetched for an instance rather than imported: removed when no longer used.
    #[serde(default, skip_serializing_if = "is_false")]
    pub cached: bool,
    /// Whether newer versions from the same source replace the image.
    #[serde(default, skip_serializing_if = "is_false")]
    pub auto_update: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_source: Option<UpdateSource>,
    /// Profiles for instances that specify none; `None` means the default profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profiles: Option<Vec<ProfileName>>,
    /// From feature level 10: the project in which a restricted client added the image. If the client's project shares
    /// the images of the default project, this field differs from `project`, which is then the default project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "tenant")]
    pub tenant_project: Option<ProjectName>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_false(value: &bool) -> bool {
    !value
}

impl Image {
    /// Returns the key of the image.
    pub fn id(&self) -> ImageKey {
        ImageKey { project: self.project.clone(), name: self.fingerprint.clone() }
    }

    /// Returns the project whose quotas and restrictions apply to the image.
    pub fn quota_project(&self) -> &ProjectName {
        self.tenant_project.as_ref().unwrap_or(&self.project)
    }

    /// Whether the image has settings that members of feature level 1 do not know.
    pub(crate) fn needs_feature_level_2(&self) -> bool {
        self.cached || self.auto_update || self.update_source.is_some() || self.profiles.is_some()
    }

    /// Returns when the image was last used: when an instance was last created from it, or else when it was uploaded.
    /// An image that replaces an older version inherits that version's time, because an update does not count as use.
    pub fn last_use(&self) -> Timestamp {
        if self.last_used_at == Timestamp::NEVER { self.uploaded_at } else { self.last_used_at }
    }
}

/// An alias for an image of the same project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    #[serde(default = "ProjectName::default_project", skip_serializing_if = "ProjectName::is_default")]
    pub project: ProjectName,
    pub name: AliasName,
    pub target: Fingerprint,
    pub description: String,
}

impl Alias {
    /// Returns the key of the alias.
    pub fn id(&self) -> AliasKey {
        AliasKey { project: self.project.clone(), name: self.name.clone() }
    }

    /// Returns the key of the image.
    pub fn image(&self) -> ImageKey {
        ImageKey { project: self.project.clone(), name: self.target.clone() }
    }
}

/// Compression of tarballs that the cluster creates: images and backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// No compression.
    None,
    /// Supported by every client.
    #[default]
    Gzip,
    /// Slow, and larger than xz. Supported only because some tools request it.
    Bzip2,
    /// Faster and smaller than gzip.
    Zstd,
    /// Smallest, but slow.
    Xz,
}

impl std::str::FromStr for Compression {
    type Err = &'static str;

    /// Parses the name of a program with optional options, such as `gzip --rsyncable`. The options are ignored, because
    /// the program itself is not run. The error lists the valid names.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut words = text.split_whitespace();
        let compression = match words.next() {
            Some("none") => Compression::None,
            Some("gzip" | "pigz") => Compression::Gzip,
            Some("bzip2") => Compression::Bzip2,
            Some("zstd") => Compression::Zstd,
            Some("xz") => Compression::Xz,
            Some(_) | None => return Err("is not one of none, gzip, bzip2, zstd, xz"),
        };
        if words.all(|word| word.starts_with('-')) {
            Ok(compression)
        } else {
            Err("may only have options, such as -9, after the name")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::check::Check;

    #[test]
    fn compressions_may_have_options() {
        for (text, expect) in [
            ("none", Compression::None),
            ("gzip --rsyncable", Compression::Gzip),
            ("pigz -9 -p4", Compression::Gzip),
            ("bzip2", Compression::Bzip2),
            (" zstd  -19", Compression::Zstd),
            ("xz -T0", Compression::Xz),
        ] {
            assert_eq!(text.parse(), Ok(expect), "{text}");
        }
        for bad in ["", "-9", "lz4", "GZIP", "gzip file", "xz -9 | sh"] {
            assert!(bad.parse::<Compression>().is_err(), "{bad}");
        }
        for key in [
            &keys::cluster::IMAGES_COMPRESSION_ALGORITHM.entry,
            &keys::cluster::BACKUPS_COMPRESSION_ALGORITHM.entry,
            &keys::project::BACKUPS_COMPRESSION_ALGORITHM.entry,
        ] {
            let Check::OneOf(words) = key.check else { panic!() };
            assert!(words.iter().all(|word| word.parse::<Compression>().is_ok()), "{words:?}");
        }
    }
}
