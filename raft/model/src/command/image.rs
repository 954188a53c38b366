//! Commands that change images and their aliases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::image::{Alias, Edit, Image};
use crate::{AliasKey, AliasName, Fingerprint, ImageKey, NodeId, Timestamp};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageCommand {
    Add(Box<Image>),
    Update {
        #[serde(rename = "fingerprint")]
        image: ImageKey,
        public: bool,
        expires_at: Timestamp,
        properties: BTreeMap<String, String>,
    },
    Remove(ImageKey),
    /// Records that a member stores the files of all images with this fingerprint, in any project.
    AddHolder {
        fingerprint: Fingerprint,
        node: NodeId,
    },
    /// Records that a member does not store the files of the images with this fingerprint any more.
    DropHolder {
        fingerprint: Fingerprint,
        node: NodeId,
    },
    SetAlias {
        alias: Alias,
        /// Whether an existing alias of this name is overwritten.
        replace: bool,
    },
    RemoveAlias(AliasKey),
    RenameAlias {
        name: AliasKey,
        to: AliasName,
    },
    /// Changes the editable fields of an image. Requires feature level 2, and supersedes `Update`.
    Edit {
        #[serde(rename = "fingerprint")]
        image: ImageKey,
        edit: Box<Edit>,
    },
    /// Removes a cached image that has not been used since `unused_since`. Requires feature level 2.
    Expire {
        #[serde(rename = "fingerprint")]
        image: ImageKey,
        unused_since: Timestamp,
    },
}
