//! How operations refer to an instance.

use basalt_model::InstanceName;
use basalt_model::ProjectName;
use basalt_service::operation::New;
use basalt_types::operation::Class;

/// Returns the URLs of an instance, without `?project=`: lxc takes everything after the last slash as the name.
pub(super) fn instance_resources(name: &InstanceName) -> Vec<(&'static str, String)> {
    vec![("instances", format!("/1.0/instances/{name}")), ("containers", format!("/1.0/containers/{name}"))]
}

/// Returns the parameters of an operation that makes an instance.
pub(in crate::routes) fn operation(name: &InstanceName, project: &ProjectName) -> New {
    New {
        class: Class::Task,
        description: "Creating instance",
        project: Some(project.clone()),
        // Without `?project=`: lxc takes everything after the last slash as the name.
        resources: vec![
            ("instances", format!("/1.0/instances/{name}")),
            ("containers", format!("/1.0/containers/{name}")),
        ],
        ..New::default()
    }
}
