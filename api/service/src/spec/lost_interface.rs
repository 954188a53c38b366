//! Interfaces that an instance had from a profile, and that the profiles of another project do not have.

use basalt_model::instance::Spec;
use basalt_model::{ClusterState, ProjectName};

/// Returns a warning if an instance is missing interfaces that it, or the instance that it is copied from, has in
/// another project. A user may have replaced one with a device of the same name.
pub fn warning(
    state: &ClusterState,
    old_project: &ProjectName,
    old_spec: &Spec,
    project: &ProjectName,
    spec: &Spec,
) -> Option<String> {
    let kept = state.interfaces(project, spec);
    let mut lost: Vec<String> = state.interfaces(old_project, old_spec).difference(&kept).cloned().collect();
    lost.retain(|name| !spec.devices.contains_key(name));
    let why = || {
        format!(
            "the instance is missing interface {}, which its profiles in project {project} do not have: add it \
             with `config device add`",
            lost.join(", ")
        )
    };
    (old_project != project && !lost.is_empty()).then(why)
}

#[cfg(test)]
mod tests {
    use basalt_model::profile::Profile;
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn only_what_another_project_lacks_is_lost() {
        let mut state = ClusterState::default();
        let nic = || map(&[("type", "nic"), ("nictype", "p2p")]);
        let profile = Profile { devices: [("eth0".to_owned(), nic())].into(), ..testing::profile("default") };
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        let here = ProjectName::default_project();
        let there = ProjectName::new("lab").unwrap();
        let spec = testing::instance("c1").spec;
        let reported = |project: &ProjectName, after: &Spec| warning(&state, &here, &spec, project, after);
        assert!(reported(&there, &spec).unwrap().starts_with("the instance is missing interface eth0, which "));
        let without = Spec { profiles: Vec::new(), ..spec.clone() };
        assert_eq!(reported(&here, &without), None, "its user chose other profiles");
        for own in [nic(), map(&[("type", "none")])] {
            let devices = [("eth0".to_owned(), own)].into();
            assert_eq!(reported(&there, &Spec { devices, ..spec.clone() }), None);
        }
    }
}
