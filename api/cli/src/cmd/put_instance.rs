//! Builds the body of the `PUT` request that updates an instance.

use basalt_types::instance::{Instance, Put};

/// The writable fields of an instance.
pub(crate) fn writable_fields(instance: Instance) -> Put {
    Put {
        architecture: Some(instance.architecture),
        config: Some(instance.config),
        devices: Some(instance.devices),
        ephemeral: Some(instance.ephemeral),
        profiles: Some(instance.profiles),
        stateful: Some(instance.stateful),
        description: Some(instance.description),
        restore: None,
    }
}
