//! Warns about containers whose memory is unlimited because the kernel ignores soft memory limits. Such containers are
//! still allowed to run.

use basalt_driver::host::cgroup::Layout;
use basalt_model::ClusterState;
use basalt_model::instance::{Instance, Kind};
use basalt_model::keys::instance::{LIMITS_MEMORY, LIMITS_MEMORY_ENFORCE};

/// Whether the kernel of this host ignores soft memory limits.
pub fn are_ignored_by_kernel() -> bool {
    let probe_result = Layout::read_from_host().and_then(|layout| layout.discards_soft_limits());
    probe_result
        .inspect_err(|error| tracing::warn!(%error, "cannot determine whether soft memory limits work"))
        .unwrap_or(false)
}

/// Returns the warning for an instance on a host that ignores soft limits, if it is a running container with a soft
/// memory limit.
pub(super) fn warning(view: &ClusterState, instance: &Instance) -> Option<String> {
    if instance.spec.kind != Kind::Container || !instance.is_running_or_frozen() {
        return None;
    }
    let config = view.expanded_config(&instance.project, &instance.spec);
    (LIMITS_MEMORY_ENFORCE.of(&config) == "soft" && LIMITS_MEMORY.of(&config).is_some()).then(|| {
        format!(
            "{LIMITS_MEMORY_ENFORCE}=soft limits nothing, because the member's kernel ignores soft limits on \
             cgroup v1: set {LIMITS_MEMORY_ENFORCE}=hard, or boot the member with \
             systemd.unified_cgroup_hierarchy=1"
        )
    })
}
