//! Storage volumes: those that users create, and beside them the root volumes of instances and the unpacked images, which
//! users see but change in other places.
//!
//! ```text
//!  create, copy, edit, relocate, snapshot --> commands --> replicated state --> the owner's agent does the work
//!  upload, state, files --------------------------------> the owner itself
//! ```
//! Members can have volumes of the same name. A request then has to say which it means: `?target=`.

mod backup;
mod config;
mod copy;
mod create;
mod edit;
mod files;
mod find;
mod home;
pub(in crate::routes) mod import;
mod list;
mod migrate;
mod record;
mod relocate;
mod snapshot;
mod state;
mod upload;

use basalt_model::instance;
use basalt_model::volume::Volume;
use basalt_types::volume as wire;
use serde::Deserialize;

use crate::error::Error;
use crate::etag;
use crate::route::{Access, BYTES, Feature, Parameter, Route};
pub(in crate::routes) use edit::all_removed;
pub(in crate::routes) use find::named;

/// Requests that change volumes. Restricted clients may change those of their own projects.
const OWNER: Access = Access::Owner(Feature::Volumes);

pub(crate) fn routes() -> Vec<Route> {
    let below = vec![
        Route::get("", Access::Projects, list::list, "Volumes of a pool, with their snapshots.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post("", OWNER, create::post, "Creates a storage volume.")
            .takes::<wire::Post>()
            .takes_raw(BYTES)
            .returns_nothing()
            .starts_operation(),
        Route::get("/{kind}", Access::Projects, list::list, "Volumes of one kind, with their snapshots.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post(
            "/{kind}",
            OWNER,
            create::post,
            "Creates a storage volume: empty, as a copy (local or from another server), or from a backup file or \
             an ISO image.",
        )
        .takes::<wire::Post>()
        .takes_raw(BYTES)
        .returns_nothing()
        .starts_operation(),
        Route::get("/{kind}/{volume}", Access::Projects, list::get, "A volume.").returns_editable::<wire::Volume>(),
        Route::put("/{kind}/{volume}", OWNER, edit::put, "Replaces a volume's configuration, or restores a snapshot.")
            .takes::<wire::Put>()
            .edits(),
        Route::patch("/{kind}/{volume}", OWNER, edit::patch, "Changes a volume.").takes::<wire::Put>().edits(),
        Route::post(
            "/{kind}/{volume}",
            OWNER,
            relocate::post,
            "Renames a volume, or moves it to another pool, project, member or server.",
        )
        .takes::<wire::Change>()
        .creates()
        .starts_operation(),
        Route::delete("/{kind}/{volume}", OWNER, edit::delete, "Deletes a volume with its snapshots.")
            .returns_nothing(),
        Route::get("/{kind}/{volume}/state", Access::Projects, state::get, "Space that a volume takes.")
            .returns::<wire::State>(),
    ];
    let all = below.into_iter().chain(backup::routes()).chain(files::routes()).chain(snapshot::routes());
    all.map(|route| route.under("/1.0/storage-pools/{name}/volumes").in_project().at_member()).collect()
}

/// Names in the path of a request; those that the path does not have are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Place {
    /// The pool.
    name: String,
    kind: String,
    volume: String,
    snapshot: String,
    backup: String,
}

/// Kind of volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Made by a user.
    Custom,
    /// Root volume of an instance.
    Root(instance::Kind),
    /// An image, unpacked for the instances that are made from it.
    Image,
}

impl Place {
    /// Returns the kind of volumes that the path names.
    fn kind(&self) -> Result<Kind, Error> {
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
fn tag(volume: &Volume) -> String {
    etag::of(&(&volume.name, &volume.description, &volume.config))
}
