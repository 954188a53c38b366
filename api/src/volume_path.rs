//! Lets one handler serve both a route of instances, such as the one for snapshots, and the corresponding route of
//! storage volumes.

use basalt_model::VolumeId;
use basalt_model::volume::Volume;
use basalt_service::Call;
use basalt_service::volume::{VolumeParams, find};

use crate::error::Error;

/// The volume that the path of a request names.
#[derive(Debug)]
pub(crate) enum VolumePath {
    /// The root volume of the instance with this name.
    Instance(String),
    /// A custom volume in a storage pool.
    Pool(VolumeParams),
}

impl VolumePath {
    /// Returns the volume, if the caller may access it.
    pub(crate) fn find<'a>(&self, call: &'a Call) -> Result<Volume<'a>, Error> {
        let id: VolumeId = match self {
            VolumePath::Instance(name) => call.find_instance(name)?.id.into(),
            VolumePath::Pool(params) => find::custom_volume(call, params)?.id,
        };
        call.view.volume(id).ok_or_else(|| Error::NotFound("Storage volume".into()))
    }
}
