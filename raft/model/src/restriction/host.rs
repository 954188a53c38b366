//! Finds the settings that give an instance of an unrestricted project access to its host.

use super::{devices, is_lowlevel_key, is_restricted};
use crate::instance::{Config, Devices, Spec};
use crate::keys::{instance, project};
use crate::network::NetworkKind;
use crate::project::Project;
use crate::{ClusterState, ProjectName, device};

/// Keys that are classed as low-level (see `is_lowlevel_key`), like those that give control over the host, but that can
/// only delay the host's shutdown.
const HARMLESS_KEYS: [&str; 2] =
    [instance::BOOT_HOST_SHUTDOWN_ACTION.name(), instance::BOOT_HOST_SHUTDOWN_TIMEOUT.name()];

impl ClusterState {
    /// Names the first key or device that gives access to the host. Returns `None` for a restricted project, because
    /// its instances can only have the settings that an administrator has allowed in the project's restrictions.
    pub fn find_host_access(&self, project: &ProjectName, config: &Config, devices: &Devices) -> Option<String> {
        let project = self.projects.get(project).filter(|project| !is_restricted(project))?;
        if instance::SECURITY_PRIVILEGED.of(config) {
            return Some(instance::SECURITY_PRIVILEGED.name().to_owned());
        }
        if let Some(key) =
            config.keys().find(|key| is_lowlevel_key(self, config, key) && !HARMLESS_KEYS.contains(&key.as_str()))
        {
            return Some(key.clone());
        }
        // A device gives access to the host if a restricted project without any exceptions would refuse it.
        let strictest_config = Config::from([(project::RESTRICTED.name().to_owned(), true.to_string())]);
        let restricted_project = Project { config: strictest_config, ..project.clone() };
        let (name, _) =
            devices.iter().find(|(_, device_config)| self.is_host_device(&restricted_project, device_config))?;
        Some(format!("device {name:?}"))
    }

    /// Like [`ClusterState::find_host_access`], for an instance with its profiles. A setting counts even if a later
    /// profile or the instance overrides it, so that two individually harmless changes cannot combine to give access.
    pub fn find_host_access_in_spec(&self, project: &ProjectName, spec: &Spec) -> Option<String> {
        self.find_host_access(project, &spec.config, &spec.devices).or_else(|| {
            let mut profiles = spec.profiles.iter().filter_map(|name| self.profile_of(project, name));
            profiles.find_map(|profile| {
                let setting = self.find_host_access(project, &profile.config, &profile.devices)?;
                Some(format!("{setting} of profile {}", profile.name))
            })
        })
    }

    fn is_host_device(&self, restricted_project: &Project, device_config: &Config) -> bool {
        let parsed_device = device::parse(device_config).ok();
        let nic = parsed_device.as_ref().and_then(device::Device::nic);
        match nic.and_then(|nic| self.network_of_nic(&restricted_project.name, nic)) {
            // The NIC is on a managed network, which it may name in `network` or, for a bridge, in `parent`. That is
            // harmless, unless the network is physical or is not among the networks that the project uses.
            Some(network) => {
                network.kind == NetworkKind::Physical
                    || network.project != self.network_project(&restricted_project.name)
            }
            None => devices::check(restricted_project, device_config).is_err(),
        }
    }
}
