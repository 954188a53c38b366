//! Settings with which an instance of an unrestricted project reaches its host.

use super::{devices, is_lowlevel_key, is_restricted};
use crate::instance::{Config, Devices, Spec};
use crate::keys::{instance, project};
use crate::network::NetworkKind;
use crate::project::Project;
use crate::{ClusterState, ProjectName, device};

/// Low-level keys that only delay the shutdown of a host.
const HARMLESS_KEYS: [&str; 2] =
    [instance::BOOT_HOST_SHUTDOWN_ACTION.name(), instance::BOOT_HOST_SHUTDOWN_TIMEOUT.name()];

impl ClusterState {
    /// Names the first key or device that gives access to the host. Returns `None` for a restricted project, because an
    /// administrator has allowed all of its settings.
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
        let strictest = Config::from([(project::RESTRICTED.name().to_owned(), true.to_string())]);
        let confined = Project { config: strictest, ..project.clone() };
        let (name, _) = devices.iter().find(|(_, properties)| self.is_host_device(&confined, properties))?;
        Some(format!("device {name:?}"))
    }

    /// Like [`ClusterState::find_host_access`], for an instance with its profiles. A setting counts even if a later layer
    /// overrides it, so that no two harmless changes add up to access.
    pub fn find_host_access_in_spec(&self, project: &ProjectName, spec: &Spec) -> Option<String> {
        self.find_host_access(project, &spec.config, &spec.devices).or_else(|| {
            let mut profiles = spec.profiles.iter().filter_map(|name| self.profile_of(project, name));
            profiles.find_map(|profile| {
                let setting = self.find_host_access(project, &profile.config, &profile.devices)?;
                Some(format!("{setting} of profile {}", profile.name))
            })
        })
    }

    fn is_host_device(&self, confined: &Project, properties: &Config) -> bool {
        let parsed = device::parse(properties).ok();
        let nic = parsed.as_ref().and_then(device::Device::nic);
        match nic.and_then(|nic| self.network_of_nic(&confined.name, nic)) {
            // A managed bridge may also be named as the `parent`, if the project uses the networks of its owner.
            Some(network) => {
                network.kind == NetworkKind::Physical || network.project != self.network_project(&confined.name)
            }
            None => devices::check(confined, properties).is_err(),
        }
    }
}
