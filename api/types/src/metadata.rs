//! Machine-readable list of configuration keys, in the format of Incus.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /1.0/metadata/configuration`: the keys, by kind of object and then by group.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Configuration"))]
#[serde(default)]
pub struct Configuration {
    pub configs: BTreeMap<String, BTreeMap<String, Group>>,
}

/// A group of keys.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ConfigurationGroup"))]
#[serde(default)]
pub struct Group {
    /// Each entry has one key, by its name.
    pub keys: Vec<BTreeMap<String, Key>>,
}

/// One key.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "ConfigurationKey"))]
#[serde(default)]
pub struct Key {
    pub shortdesc: String,
    pub longdesc: String,
    /// `bool`, `integer` or `string`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The allowed values, if there are only a few.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// Whether the value is text without a syntax of its own.
    pub freeform: bool,
    /// The default, or a description of it.
    pub defaultdesc: String,
    /// `yes` when a change applies to a running guest at once, else `no`.
    pub liveupdate: String,
    /// `global`, or `local` when each member has its own value.
    pub scope: String,
    /// `container` or `virtual machine` when the key is for this type of instance only, else empty.
    pub condition: String,
}
