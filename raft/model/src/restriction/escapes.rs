//! Finds the values of ordinary keys that would let a tenant's container escape its project or its limits.
//!
//! Unlike the other restrictions, apply does not check these: an upgraded project may already have such values, and
//! would then be unable to change anything. The API refuses them as new values, and members refuse to start such a
//! container.

use super::{blocks, remedy};
use crate::instance::Config;
use crate::keys::{instance, project};
use crate::{ClusterState, ProjectName};

impl ClusterState {
    /// Returns the keys in the expanded configuration of a container that its project forbids, each with the reason.
    pub fn forbidden_container_keys(&self, name: &ProjectName, config: &Config) -> Vec<(&'static str, String)> {
        let lowlevel_key = project::RESTRICTED_CONTAINERS_LOWLEVEL;
        let Some(record) = self.projects.get(name).filter(|record| blocks(record, &lowlevel_key)) else {
            return Vec::new();
        };
        let mut escapes = Vec::new();
        if !instance::SECURITY_SYSCALLS_DENY_DEFAULT.of(config) {
            escapes.push((instance::SECURITY_SYSCALLS_DENY_DEFAULT.name(), "reach the VMs of its host"));
        }
        if instance::SECURITY_SYSCALLS_ALLOW.of(config).is_some() {
            escapes.push((instance::SECURITY_SYSCALLS_ALLOW.name(), "reach the VMs of its host"));
        }
        if instance::LIMITS_KERNEL_RTPRIO.of(config).is_some_and(|priority| priority != "0") {
            escapes.push((instance::LIMITS_KERNEL_RTPRIO.name(), "take the CPUs from other guests"));
        }
        if instance::LIMITS_MEMORY_ENFORCE.of(config) == "soft" && project::LIMITS_MEMORY.of(&record.config).is_some() {
            escapes.push((instance::LIMITS_MEMORY_ENFORCE.name(), "exceed the memory quota"));
        }
        let explain =
            |effect: &str| format!("would let the container {effect}: unset it, or {}", remedy(lowlevel_key.name()));
        escapes.into_iter().map(|(key, effect)| (key, explain(effect))).collect()
    }
}
