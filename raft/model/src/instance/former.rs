//! Rebuilds of instances. A rebuild replaces the root file system with a new one, for example from another image. It
//! gives the instance a new epoch although the owner stays the same, and the new root volume is created under that
//! epoch.

use serde::{Deserialize, Serialize};

use super::{Config, Instance, Origin, Spec};
use crate::Epoch;
use crate::keys::instance::describes_image;

/// Root file system that a rebuild will replace. It stays until the new one is complete. If the rebuild fails, it is
/// aborted, and the instance keeps this file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerRoot {
    /// Epoch of its volume.
    pub epoch: Epoch,
    pub architecture: String,
    /// The source of its initial content, such as an image.
    pub origin: Origin,
    /// Config keys that describe its image.
    #[serde(rename = "image")]
    pub image_config: Config,
}

impl Instance {
    /// Whether the instance's current epoch was begun by a rebuild, so that a new root file system replaces that of the
    /// earlier epoch.
    pub fn replaces_root(&self) -> bool {
        self.pending.rebuild_epoch.is_some()
            && self.pending.rebuild_epoch == self.placement.owner().map(|(_, epoch)| epoch)
    }

    /// Whether the new root file system is being created. Anything written to the old one now will be lost.
    pub fn is_being_rebuilt(&self) -> bool {
        // A failed rebuild that could not be aborted leaves the instance settled and without a root volume. It is not
        // in progress: the owner does nothing until the next request.
        self.replaces_root() && !self.has_root_volume() && !self.is_settled()
    }
}

impl Spec {
    /// Returns the config keys that describe the image of the root file system.
    pub fn image_config(&self) -> Config {
        let image_keys = self.config.iter().filter(|(key, _)| describes_image(key));
        image_keys.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Replaces the config keys that describe the image.
    pub fn set_image_config(&mut self, image_config: Config) {
        self.config.retain(|key, _| !describes_image(key));
        self.config.extend(image_config);
    }
}

impl FormerRoot {
    pub(crate) fn of(spec: &Spec, epoch: Epoch) -> Self {
        let architecture = spec.architecture.clone();
        let origin = spec.origin.clone();
        FormerRoot { epoch, architecture, origin, image_config: spec.image_config() }
    }

    /// Restores the image keys, architecture and origin of this root file system in `spec`. Other changes that a user
    /// made during the rebuild are kept.
    pub(crate) fn restore_description(self, spec: &mut Spec) {
        spec.set_image_config(self.image_config);
        spec.architecture = self.architecture;
        spec.origin = self.origin;
    }
}
