//! `replication.failover` of instances that no other member could take over, because none is assigned a copy.

use basalt_model::instance::Spec;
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
        REPLICATION_FAILOVER.of(&config) && REPLICATION_TARGETS.of(&config) == 0
    };
    let is_new = is_vain(spec) && !present.is_some_and(is_vain);
    is_new.then(|| {
        "replication.failover has no effect without a copy on another member: set replication.targets, too".to_owned()
    })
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
