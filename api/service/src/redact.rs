//! Blanks secret values in the configuration that is shown to a caller with read-only rights. The keys stay, so that
//! the caller can tell which are set.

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

/// The older keys for cloud-init data, without their prefix `user.`.
const USER_SECRET_KEYS: [&str; 4] = ["meta-data", "network-config", "user-data", "vendor-data"];

/// Keys of the cluster that are or may contain credentials.
const SERVER_SECRET_KEYS: [&str; 4] = [
    cluster::CORE_PROXY_HTTP.name(),
    cluster::CORE_PROXY_HTTPS.name(),
    cluster::NETWORK_OVN_CLIENT_KEY.name(),
    cluster::OIDC_CLIENT_SECRET.name(),
];

fn blank_values(config: &mut Map, is_secret: impl Fn(&str) -> bool) {
    config.iter_mut().filter(|(key, _)| is_secret(key)).for_each(|(_, value)| value.clear());
}

/// An object that contains the configuration of an instance, and may therefore contain secrets.
pub trait HasGuestSecrets {
    fn blank_secrets(&mut self);
}

impl HasGuestSecrets for Map {
    fn blank_secrets(&mut self) {
        let families = [instance::CLOUD_INIT_SSH_KEYS, instance::ENVIRONMENT, instance::SMBIOS11];
        blank_values(self, |key| {
            GUEST_SECRET_KEYS.contains(&key)
                // A family is a set of keys with a common prefix, such as `environment.*`.
                || families.iter().any(|family| family.wildcard_part(key).is_some())
                || instance::USER.wildcard_part(key).is_some_and(|rest| USER_SECRET_KEYS.contains(&rest))
        });
    }
}

impl HasGuestSecrets for wire::Instance {
    fn blank_secrets(&mut self) {
        self.config.blank_secrets();
        self.expanded_config.blank_secrets();
    }
}

impl HasGuestSecrets for wire::Snapshot {
    fn blank_secrets(&mut self) {
        self.config.blank_secrets();
        self.expanded_config.blank_secrets();
    }
}

impl HasGuestSecrets for wire::Full {
    fn blank_secrets(&mut self) {
        self.instance.blank_secrets();
        self.snapshots.iter_mut().for_each(HasGuestSecrets::blank_secrets);
    }
}

impl Call {
    /// Returns an instance or a snapshot of a project as the caller may see it. Reading its secrets requires
    /// `Need::GuestData`. The `filter` of a list request must be applied to the redacted object, because a caller could
    /// otherwise guess a secret by testing which filters match.
    pub fn redact_guest_secrets<T: HasGuestSecrets>(&self, project: &ProjectName, mut object: T) -> T {
        if !self.caller.has_right(Need::GuestData, project) {
            object.blank_secrets();
        }
        object
    }

    /// Whether the caller may read the secrets of a profile, because it can access guests that may use the profile.
    pub(crate) fn may_read_secrets_of(&self, profile: &Profile) -> bool {
        let shares_profiles = |project: &ProjectName| self.view.profile_project(project) == profile.project;
        self.caller.has_right(Need::GuestData, &profile.project)
            || self
                .caller
                .rights
                .needs_granted_by_project
                .iter()
                .any(|(project, permissions)| permissions.has(Need::GuestData) && shares_profiles(project))
    }

    /// Returns the configuration of the server as the caller may see it: nothing without the right to read server-wide
    /// objects (`Need::ViewCluster`), and no secrets without the right to change them (`Need::EditCluster`).
    pub fn redact_server_config(&self, mut config: Map) -> Map {
        if !self.caller.rights.has_on_server(Need::ViewCluster) {
            config.clear();
        } else if !self.caller.rights.has_on_server(Need::EditCluster) {
            blank_values(&mut config, |key| SERVER_SECRET_KEYS.contains(&key));
        }
        config
    }
}
