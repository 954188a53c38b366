//! Blanks the secrets in what a caller may only view. Keys stay, so that it can tell which are set.

use basalt_model::ProjectName;
use basalt_model::access::Need;
use basalt_model::keys::{cluster, instance};
use basalt_model::profile::Profile;
use basalt_types::{Map, instance as wire};

use crate::call::Call;

/// Keys of instances whose values reach the guest, and often contain passwords.
const GUEST_SECRET_KEYS: [&str; 5] = [
    instance::CLOUD_INIT_NETWORK_CONFIG.name(),
    instance::CLOUD_INIT_USER_DATA.name(),
    instance::CLOUD_INIT_VENDOR_DATA.name(),
    instance::RAW_LXC.name(),
    instance::RAW_QEMU.name(),
];

/// Older keys for cloud-init, below `user`.
const USER_SECRET_KEYS: [&str; 4] = ["meta-data", "network-config", "user-data", "vendor-data"];

/// Keys of the cluster that are or may contain credentials.
const SERVER_SECRET_KEYS: [&str; 4] = [
    cluster::CORE_PROXY_HTTP.name(),
    cluster::CORE_PROXY_HTTPS.name(),
    cluster::NETWORK_OVN_CLIENT_KEY.name(),
    cluster::OIDC_CLIENT_SECRET.name(),
];

fn blank(config: &mut Map, is_secret: impl Fn(&str) -> bool) {
    config.iter_mut().filter(|(key, _)| is_secret(key)).for_each(|(_, value)| value.clear());
}

/// An object with the configuration of a guest.
pub trait Configured {
    fn blank(&mut self);
}

impl Configured for Map {
    fn blank(&mut self) {
        let families = [instance::CLOUD_INIT_SSH_KEYS, instance::ENVIRONMENT, instance::SMBIOS11];
        blank(self, |key| {
            GUEST_SECRET_KEYS.contains(&key)
                || families.iter().any(|family| family.rest(key).is_some())
                || instance::USER.rest(key).is_some_and(|rest| USER_SECRET_KEYS.contains(&rest))
        });
    }
}

impl Configured for wire::Instance {
    fn blank(&mut self) {
        self.config.blank();
        self.expanded_config.blank();
    }
}

impl Configured for wire::Snapshot {
    fn blank(&mut self) {
        self.config.blank();
        self.expanded_config.blank();
    }
}

impl Configured for wire::Full {
    fn blank(&mut self) {
        self.instance.blank();
        self.snapshots.iter_mut().for_each(Configured::blank);
    }
}

impl Call {
    /// Returns an instance or a snapshot of a project as the caller may see it. Filters must be applied to the result.
    pub fn redacted<T: Configured>(&self, project: &ProjectName, mut object: T) -> T {
        if !self.who.may(Need::Guest, project) {
            object.blank();
        }
        object
    }

    /// Whether the caller may read the secrets of a profile, because it can access guests that may use the profile.
    pub(crate) fn reads_secrets_of(&self, profile: &Profile) -> bool {
        let uses = |project: &ProjectName| self.view.profile_project(project) == profile.project;
        self.who.may(Need::Guest, &profile.project)
            || self.who.rights.projects.iter().any(|(project, needs)| needs.has(Need::Guest) && uses(project))
    }

    /// Returns the configuration of the server as the caller may see it.
    pub fn redacted_server(&self, mut config: Map) -> Map {
        if !self.who.rights.on_server(Need::Inspect) {
            config.clear();
        } else if !self.who.rights.on_server(Need::Cluster) {
            blank(&mut config, |key| SERVER_SECRET_KEYS.contains(&key));
        }
        config
    }
}
