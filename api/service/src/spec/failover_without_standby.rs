//! `replication.failover` of instances that no other member could take over, and what standby copies leave out.

use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::instance::{REPLICATION_FAILOVER, REPLICATION_TARGETS};
use basalt_model::{ClusterState, ProjectName};

/// Returns a warning if a spec asks for that, and the `present` one does not.
pub(super) fn warning(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    present: Option<&Spec>,
) -> Option<String> {
    let is_vain = |spec: &Spec| {
        let config = state.expanded_config(project, spec);
        let is_shared = state.root_pool(project, spec).is_some_and(|pool| state.is_shared_pool(&pool));
        REPLICATION_FAILOVER.of(&config) && REPLICATION_TARGETS.of(&config) == 0 && !is_shared
    };
    let is_new = is_vain(spec) && !present.is_some_and(is_vain);
    is_new.then(|| {
        "replication.failover has no effect without a copy on another member: set replication.targets, too".to_owned()
    })
}

/// Returns the gaps that a spec opens in the protection of an instance, or of those that share its storage volumes.
pub(super) fn gaps(state: &ClusterState, spec: &Spec, present: &Instance) -> Vec<String> {
    let (mut after, changed) = (state.clone(), Instance { spec: spec.clone(), ..present.clone() });
    after.instances.insert(changed.id, changed.clone());
    let mut gaps = Vec::new();
    for instance in after.group_of(&changed).instances.into_iter().filter(|i| i.project == present.project) {
        let known = state.instances.get(&instance.id).map(|old| state.standby_warnings(old)).unwrap_or_default();
        let new = after.standby_warnings(instance).into_iter().filter(|warning| !known.contains(warning));
        gaps.extend(new.map(|warning| format!("{}: {warning}", instance.name)));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn failover_needs_a_copy() {
        let (state, project) = (ClusterState::default(), ProjectName::default_project());
        let spec = |config: &[(&str, &str)]| Spec { config: map(config), ..testing::instance("web").spec };
        let vain = spec(&[("replication.failover", "true")]);
        let copied = spec(&[("replication.failover", "true"), ("replication.targets", "1")]);
        let warns = |spec: &Spec, present: Option<&Spec>| warning(&state, &project, spec, present).is_some();
        assert!(warns(&vain, None) && warns(&vain, Some(&copied)));
        assert!(!warns(&vain, Some(&vain)), "its user knows");
        assert!(!warns(&copied, None) && !warns(&spec(&[]), None));
    }
}
