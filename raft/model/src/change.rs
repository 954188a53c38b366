//! What each kind of object defines about itself.
//!
//! The rest of the model asks all kinds the same questions and does not know which there are. A new kind needs a module
//! with its record, its commands and their `Change` (`address_set.rs` is a small one), a table in `state.rs`, and a row
//! in `command.rs`; if it has configuration keys, also a file in `keys/` and a row in `keys.rs`.

use crate::instance::Devices;
use crate::level::LEVEL_10;
use crate::rejected::Outcome;
use crate::{ClusterState, ProjectName, VolumeId};

/// A command for one kind of object. Only what most kinds share has a default: a new kind must not compile until it
/// defines the rest.
pub(crate) trait Change {
    /// Applies the command. Checks everything before it changes anything, so a refused command leaves the state
    /// unchanged.
    fn apply(&self, state: &mut ClusterState) -> Outcome;

    /// Returns the lowest feature level at which all members know the command, apart from its devices.
    fn feature_level(&self) -> u32;

    /// Returns the projects whose limits the command could violate.
    fn scope(&self, _state: &ClusterState) -> Scope {
        Scope::Nothing
    }

    /// Returns the devices of the instance or profile that the command creates or changes.
    fn devices(&self) -> Option<&Devices> {
        None
    }

    /// Returns the objects of this kind that a project holds.
    fn held(state: &ClusterState, project: &ProjectName) -> Vec<Held<Self>>
    where
        Self: Sized;

    /// Describes every invariant of this kind that the state violates.
    fn broken(state: &ClusterState, broken: &mut Vec<String>)
    where
        Self: Sized;
}

/// Projects whose limits a command could violate.
pub(crate) enum Scope {
    Nothing,
    One(ProjectName),
    /// All projects that use the profiles of this one.
    Profiles(ProjectName),
    /// A project that stores more, while its configuration stays the same: only its quotas are checked.
    Stored(ProjectName),
    /// A project that gets back what it had: only its restrictions are checked.
    Recovered(ProjectName),
}

impl Scope {
    /// Returns the scope of a command that adds snapshots or backups to a volume.
    pub(crate) fn stored(state: &ClusterState, volume: impl Into<VolumeId>) -> Self {
        state.owning_project(volume.into()).map_or(Scope::Nothing, |project| Scope::stored_in(state, project))
    }

    /// Returns the scope of a command that adds snapshots, backups or images to a project.
    pub(crate) fn stored_in(state: &ClusterState, project: &ProjectName) -> Self {
        if state.feature_level >= LEVEL_10 { Scope::Stored(project.clone()) } else { Scope::Nothing }
    }
}

/// An object that a project holds.
#[derive(Debug, Clone)]
pub struct Held<C> {
    pub section: Section,
    /// Kind of object, as users call it.
    pub what: &'static str,
    /// Collection below `/1.0`.
    pub collection: &'static str,
    pub name: String,
    /// Command that removes the object; `None` if one command cannot, or if the object goes with the project.
    pub removal: Option<C>,
}

impl<C> Held<C> {
    /// Returns the URL of the object, without its project.
    pub fn path(&self) -> String {
        format!("/1.0/{}/{}", self.collection, self.name)
    }

    pub(crate) fn map<D>(self, wrap: impl FnOnce(C) -> D) -> Held<D> {
        let Held { section, what, collection, name, removal } = self;
        Held { section, what, collection, name, removal: removal.map(wrap) }
    }
}

/// Section of what a project holds, in the order in which clients see them. A project has its own objects of a section,
/// or uses those of the default project; instances are always its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    Instances,
    Profiles,
    Zones,
    /// Networks, and the objects that they and their rules refer to.
    Networks,
    Images,
    Volumes,
}
