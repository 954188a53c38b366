//! Devices that bind an instance to its member.

use crate::device::{Device, Reference};
use crate::instance::Spec;
use crate::{ClusterState, ProjectName};

impl ClusterState {
    /// Returns the name of a device that depends on the instance's current member, and so prevents a start elsewhere.
    pub fn first_member_bound_device(&self, project: &ProjectName, spec: &Spec) -> Option<String> {
        self.member_bound_devices(project, spec).into_iter().next()
    }

    /// Returns the names of all devices that depend on the instance's current member.
    pub(crate) fn member_bound_devices(&self, project: &ProjectName, spec: &Spec) -> Vec<String> {
        let is_bound = |device: &Device| {
            // `check_engine` fails if the engine does not support the device. The engine then ignores the device.
            let is_used = device.check_engine(spec.default_engine()).is_ok();
            // Managed bridges exist on every member, whether the interface names them with `network` or with `parent`.
            let is_on_managed_network = device.nic().is_some_and(|nic| self.network_of_nic(project, nic).is_some());
            // The references of a device are the resources that it uses. A resource is member-local if it exists on one
            // member and the cluster does not manage it, such as a host path or a host interface.
            is_used && !is_on_managed_network && device.references().iter().any(Reference::is_member_local)
        };
        self.parsed_devices(project, spec)
            .into_iter()
            .filter(|(_, device)| is_bound(device))
            .map(|(name, _)| name)
            .collect()
    }
}
