//! The configuration of a Ceph pool, in the form that Ceph's programs and QEMU need.

use std::collections::BTreeMap;

use basalt_model::PoolName;
use basalt_model::keys::pool::{
    CEPH_CLUSTER_NAME, CEPH_OSD_DATA_POOL_NAME, CEPH_OSD_PG_NUM, CEPH_OSD_POOL_NAME, CEPH_USER_NAME, SOURCE,
};
use basalt_storage::Error;
use serde_json::{Value, json};

use crate::Member;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Path of Ceph's configuration file, through which the keyring is found.
    pub(crate) config_file: String,
    pub(crate) user: String,
    pub(crate) osd_pool: String,
    pub(crate) data_pool: Option<String>,
    pub(crate) placement_groups: u32,
    pub(crate) may_use_kernel_client: bool,
}

impl Settings {
    pub(crate) fn from_config(
        name: &PoolName,
        config: &BTreeMap<String, String>,
        member: &Member,
    ) -> Result<Self, Error> {
        let osd_pool = match (SOURCE.of(config), CEPH_OSD_POOL_NAME.of(config)) {
            (Some(source), Some(osd_pool_name)) if source != osd_pool_name => {
                return Err(Error::invalid(SOURCE.name(), format!("differs from {CEPH_OSD_POOL_NAME}: set only one")));
            }
            (Some(source), _) => validate_name(SOURCE.name(), source)?,
            (None, osd_pool_name) => {
                validate_name(CEPH_OSD_POOL_NAME.name(), osd_pool_name.unwrap_or_else(|| name.to_string()))?
            }
        };
        let cluster_name = validate_name(CEPH_CLUSTER_NAME.name(), CEPH_CLUSTER_NAME.of(config))?;
        let config_file =
            if cluster_name == CEPH_CLUSTER_NAME.entry.default { member.ceph_config_file.clone() } else { None };
        let data_pool =
            CEPH_OSD_DATA_POOL_NAME.of(config).map(|pool| validate_name(CEPH_OSD_DATA_POOL_NAME.name(), pool));
        Ok(Settings {
            config_file: config_file.unwrap_or_else(|| format!("/etc/ceph/{cluster_name}.conf")),
            user: validate_name(CEPH_USER_NAME.name(), CEPH_USER_NAME.of(config))?,
            osd_pool,
            data_pool: data_pool.transpose()?,
            placement_groups: CEPH_OSD_PG_NUM.of(config),
            may_use_kernel_client: member.may_use_kernel_client,
        })
    }

    /// Returns the options of QEMU's block node for the RBD image `image`. They do not include the `node-name`.
    pub(crate) fn block_node(&self, image: &str) -> Value {
        json!({
            "driver": "rbd", "pool": self.osd_pool, "image": image, "user": self.user, "conf": self.config_file,
            // Without the client's cache, a write is in Ceph once it is acknowledged.
            "cache": { "direct": true }, "discard": "unmap",
        })
    }
}

/// Refuses a name that a program could take for an option, a path or a snapshot.
fn validate_name(key: &str, name: String) -> Result<String, Error> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_plain) {
        Ok(name)
    } else {
        Err(Error::invalid(key, format!("{name:?} must begin with a letter or digit, and have only these and - _ .")))
    }
}
