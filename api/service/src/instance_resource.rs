//! How operations refer to an instance.

use basalt_model::{InstanceName, ProjectName};

use crate::operation::OperationSpec;

/// Returns the resources of an operation on an instance, as pairs of resource type and URL. The URLs omit `?project=`,
/// because the `lxc` client takes everything after the last slash as the instance's name.
pub(crate) fn instance_resources(name: &InstanceName) -> Vec<(&'static str, String)> {
    vec![("instances", format!("/1.0/instances/{name}")), ("containers", format!("/1.0/containers/{name}"))]
}

/// Returns the parameters of an operation that creates an instance.
pub(crate) fn creation_operation_spec(name: &InstanceName, project: &ProjectName) -> OperationSpec {
    OperationSpec {
        description: "Creating instance",
        project: Some(project.clone()),
        resources: instance_resources(name),
        ..OperationSpec::default()
    }
}
