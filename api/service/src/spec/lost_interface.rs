//! Warns about interfaces that an instance loses when it is moved or copied to a project whose profiles lack them.

use basalt_model::instance::Spec;
use basalt_model::{ClusterState, ProjectName};

/// Returns a warning if a moved or copied instance (`spec` in `project`) lacks network interfaces that the original
/// (`old_spec` in `old_project`) has. An interface does not count as lost if the instance has a device of its own with
/// that name, because the user has then replaced the interface deliberately.
pub fn warning(
    state: &ClusterState,
    old_project: &ProjectName,
    old_spec: &Spec,
    project: &ProjectName,
    spec: &Spec,
) -> Option<String> {
    let new_interfaces = state.interface_names(project, spec);
    let mut lost_interfaces: Vec<String> =
        state.interface_names(old_project, old_spec).difference(&new_interfaces).cloned().collect();
    lost_interfaces.retain(|name| !spec.devices.contains_key(name));
    let format_warning = || {
        format!(
            "the instance is missing interface {}, which its profiles in project {project} do not have: add it \
             with `config device add`",
            lost_interfaces.join(", ")
        )
    };
    (old_project != project && !lost_interfaces.is_empty()).then(format_warning)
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
        let without_profiles = Spec { profiles: Vec::new(), ..spec.clone() };
        assert_eq!(reported(&here, &without_profiles), None, "its user chose other profiles");
        for own_device in [nic(), map(&[("type", "none")])] {
            let devices = [("eth0".to_owned(), own_device)].into();
            assert_eq!(reported(&there, &Spec { devices, ..spec.clone() }), None);
        }
    }
}
