//! The [`Change`] trait, which the command type of each kind of object implements.
//!
//! The rest of the model handles all kinds through this trait. A new kind needs a module with its record, its commands
//! and their `Change` (`address_set.rs` is a small example), a table in `state.rs`, and a row in `command.rs`. If it
//! has configuration keys, it also needs a file in `keys/` and a row in `keys.rs`.

use crate::instance::Devices;
use crate::level::LEVEL_10;
use crate::rejected::Outcome;
use crate::{ClusterState, ProjectName, VolumeId};

/// A command for one kind of object. Most methods deliberately have no default, so that the compiler forces a new kind
/// to define them.
pub(crate) trait Change {
    /// Applies the command. Checks everything before it changes anything, so a refused command leaves the state
    /// unchanged.
    fn apply(&self, state: &mut ClusterState) -> Outcome;

    /// Returns the lowest feature level at which all members know the command. The result does not include the level
    /// that the command's `devices` require.
    fn feature_level(&self) -> u32;

    /// Returns the projects whose limits the command could violate.
    fn scope(&self, _state: &ClusterState) -> Scope {
        Scope::Nothing
    }

    /// Returns the devices of the instance or profile that the command creates or changes.
    fn devices(&self) -> Option<&Devices> {
        None
    }

    /// Returns the objects of this kind that belong to a project.
    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>>
    where
        Self: Sized;

    /// Appends a description of every invariant of this kind that the state violates.
    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>)
    where
        Self: Sized;
}

/// Projects whose limits a command could violate.
pub(crate) enum Scope {
    /// No project's limits are checked.
    Nothing,
    Project(ProjectName),
    /// All projects that use the profiles of the named project.
    Profiles(ProjectName),
    /// A project that stores more data while its configuration stays the same: only its quotas are checked.
    StoredData(ProjectName),
    /// A project whose instances or volumes are being recovered from the disks of a member, after the cluster has lost
    /// their records. Only the project's restrictions are checked, and not its quotas.
    Recovered(ProjectName),
}

impl Scope {
    /// Returns the scope of a command that adds snapshots or backups to a volume.
    pub(crate) fn of_volume_data(state: &ClusterState, volume: impl Into<VolumeId>) -> Self {
        state.owning_project(volume.into()).map_or(Scope::Nothing, |project| Scope::of_project_data(state, project))
    }

    /// Returns the scope of a command that adds snapshots, backups or images to a project.
    pub(crate) fn of_project_data(state: &ClusterState, project: &ProjectName) -> Self {
        if state.feature_level >= LEVEL_10 { Scope::StoredData(project.clone()) } else { Scope::Nothing }
    }
}

/// An object that belongs to a project. `C` is the command type of its kind.
#[derive(Debug, Clone)]
pub struct ProjectObject<C> {
    pub section: Section,
    /// The name by which messages to users refer to this kind of object.
    pub object_type: &'static str,
    /// The part of the object's URL between `/1.0/` and its name.
    pub collection: &'static str,
    pub name: String,
    /// Command that removes the object; `None` if that takes several commands, or if it is removed with the project.
    pub removal_command: Option<C>,
}

impl<C> ProjectObject<C> {
    /// Returns the URL of the object, without its project.
    pub fn path(&self) -> String {
        format!("/1.0/{}/{}", self.collection, self.name)
    }

    /// Converts the removal command to another command type.
    pub(crate) fn map<D>(self, wrap: impl FnOnce(C) -> D) -> ProjectObject<D> {
        let ProjectObject { section, object_type, collection, name, removal_command: removal } = self;
        ProjectObject { section, object_type, collection, name, removal_command: removal.map(wrap) }
    }
}

/// Category of a project's objects, in the order in which clients see them. For each section, a project either has its
/// own objects or uses those of the default project. Instances are always its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    Instances,
    Profiles,
    /// Network zones (DNS).
    Zones,
    /// Networks and related objects, such as network ACLs and address sets.
    Networks,
    Images,
    Volumes,
}
