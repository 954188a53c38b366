//! Finds the values of otherwise permitted configuration keys that would let a tenant's container escape its project or
//! its limits.
//!
//! Apply checks the other restrictions of a project, but not these values. A project from an earlier release may
//! already have such values, and apply would then refuse every change to it. Instead, the API refuses to set them, and
//! members refuse to start a container that has them.

use super::{is_blocked_by_restriction, remedy};
use crate::instance::Config;
use crate::keys::{instance, project};
use crate::{ClusterState, ProjectName};

impl ClusterState {
    /// Returns the keys in the expanded configuration of a container that its project forbids, each with the reason.
    pub fn forbidden_container_keys(&self, name: &ProjectName, config: &Config) -> Vec<(&'static str, String)> {
        let lowlevel_key = project::RESTRICTED_CONTAINERS_LOWLEVEL;
        let Some(record) = self.projects.get(name).filter(|record| is_blocked_by_restriction(record, &lowlevel_key))
        else {
            return Vec::new();
        };
        let mut escapes = Vec::new();
        // The default seccomp filter denies vsock sockets, through which a container could reach VMs. The first two
        // keys remove that filter.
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
