//! Storage volumes: custom volumes, root volumes of instances, and unpacked images. The last two kinds are listed here,
//! but are managed through their instances and images.
//!
//! ```text
//!  create, copy, edit, relocate, snapshot --> commands --> replicated state --> the owner's agent does the work
//!  upload, state, files --------------------------------> the owner itself
//! ```
//! The requests in the second line (uploading content, reading the used space, and accessing files) are served directly
//! by the volume's owner.
//!
//! Different members can have volumes of the same name. A request must then name the member with `?target=`.

pub(crate) mod config;
pub(crate) mod copy;
pub mod create;
pub mod edit;
pub mod find;
pub mod import;
// Transfers to and from other servers.
mod migrate;
// The description and the `user.*` keys of a root volume.
pub mod notes;
// Chooses the member that will own a volume.
pub mod owner;
// Builds the record of a new volume for the replicated state.
pub(crate) mod record;
mod refresh;
// Renames a volume, or moves it to another pool, project or member.
pub mod relocate;
pub mod snapshot;
// The space that a volume takes.
pub mod state;
pub mod upload;

use basalt_model::instance;
use basalt_model::volume::CustomVolume;

use crate::error::Error;
use crate::etag;

/// Names in the path of a request; those that the path does not have are empty.
#[derive(Debug)]
pub struct VolumeParams {
    /// The name of the pool.
    pub pool_name: String,
    /// The volume type, such as `custom` or `container`.
    pub kind: String,
    /// The name of the volume.
    pub volume: String,
}

/// Kind of volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Made by a user.
    Custom,
    /// Root volume of an instance.
    Root(instance::Kind),
    /// An image, unpacked for the instances that are made from it.
    Image,
}

impl VolumeParams {
    /// Returns the kind of volumes that the path names.
    pub fn kind(&self) -> Result<Kind, Error> {
        match self.kind.as_str() {
            "custom" => Ok(Kind::Custom),
            "container" => Ok(Kind::Root(instance::Kind::Container)),
            "virtual-machine" => Ok(Kind::Root(instance::Kind::VirtualMachine)),
            "image" => Ok(Kind::Image),
            other => {
                let why = format!("{other:?} is not one of custom, container, virtual-machine, image");
                Err(Error::invalid("type", why))
            }
        }
    }
}

/// Returns the ETag of a volume, which covers what `PUT` may change.
pub fn compute_etag(volume: &CustomVolume) -> String {
    etag::of(&(&volume.name, &volume.description, &volume.config))
}
