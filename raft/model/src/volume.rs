//! Volumes: the root disks of instances, and the custom volumes that users create and attach.
//!
//! [`Volume`] is either kind. The code for snapshots, backups, jobs and transfers, and the code that waits for them,
//! takes a `Volume`, so that a feature works for both kinds. Only the stored [`Record`] differs: a root volume is part
//! of its instance's record and has the instance's id. The two forms are needed because members of released versions
//! must compute the same state during a rolling upgrade.

// Storage volumes that move along with an instance.
mod attached_move;
mod custom;
mod find;
// Instance groups: an instance, its storage volumes, and the instances that share them.
mod group;
mod job;
mod report;
// Access to volumes in shared pools.
mod shared;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use custom::{CustomVolume, DEFAULT_DISK_SIZE, Origin};
pub(crate) use custom::{POOLS_URL_SEGMENT, size};
pub use find::OWN_VOLUMES_KEY;
pub(crate) use find::has_own_volumes;
pub use group::InstanceGroup;
// `Work` is what a job does, and `CopyOf` names the source of a copy or a refresh.
pub use job::{CopyOf, Job, JobRecord, Work};
pub use report::Report;
// `Custody` is the access that a member has to a volume in a shared pool.
pub use shared::Custody;

use crate::instance::{self, Config, Instance, Intent, Kind};
use crate::pool::{Locality, Pool};
use crate::{ClusterState, Epoch, InstanceId, NodeId, PoolName, ProjectName, Timestamp, VolumeId};

/// Content type of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Content {
    /// A tree of files.
    #[serde(rename = "filesystem")]
    Files,
    /// A disk, for virtual machines.
    #[serde(rename = "block")]
    Block,
    /// A read-only ISO image, which virtual machines see as a CD.
    #[serde(rename = "iso")]
    Iso,
}

impl Content {
    /// Returns the API name.
    pub fn as_str(self) -> &'static str {
        match self {
            Content::Files => "filesystem",
            Content::Block => "block",
            Content::Iso => "iso",
        }
    }
}

/// Stage in the life of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Requested by the user; not yet created by the owner.
    #[serde(rename = "Wanted")]
    Pending,
    /// Available.
    Ready,
    /// Creation failed permanently. Its owner removes any partial data.
    Failed { reason: String },
    /// The user requested its deletion; not yet removed by the owner. Its name is free.
    #[serde(rename = "Doomed")]
    Deleting,
}

impl From<Kind> for Content {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Container => Content::Files,
            Kind::VirtualMachine => Content::Block,
        }
    }
}

/// The record in which a volume is stored.
#[derive(Debug, Clone, Copy)]
pub enum Record<'a> {
    Root(&'a Instance),
    Custom(&'a CustomVolume),
}

/// A root volume or a custom volume, in one version of the state.
#[derive(Clone, Copy)]
pub struct Volume<'a> {
    pub id: VolumeId,
    pub record: Record<'a>,
    pub state: &'a ClusterState,
}

impl ClusterState {
    /// Returns the volume with this id, in any stage.
    pub fn volume(&self, id: impl Into<VolumeId>) -> Option<Volume<'_>> {
        let id = id.into();
        let root = self.instances.get(&InstanceId(id.0)).map(|instance| Volume::root(self, instance));
        root.or_else(|| self.volumes.get(&id).map(|volume| Volume::custom(self, volume)))
    }

    /// Returns the volumes that exist on their members, root volumes first.
    pub fn ready_volumes(&self) -> impl Iterator<Item = Volume<'_>> {
        let root_volumes = self.instances.values().map(|instance| Volume::root(self, instance));
        let custom_volumes = self.volumes.values().map(|volume| Volume::custom(self, volume));
        root_volumes.chain(custom_volumes).filter(|volume| volume.stage() == Stage::Ready)
    }
}

impl<'a> Volume<'a> {
    pub fn root(state: &'a ClusterState, instance: &'a Instance) -> Self {
        Volume { id: instance.id.into(), record: Record::Root(instance), state }
    }

    pub fn custom(state: &'a ClusterState, volume: &'a CustomVolume) -> Self {
        Volume { id: volume.id, record: Record::Custom(volume), state }
    }

    /// Returns the instance whose root volume this is.
    pub fn instance(self) -> Option<&'a Instance> {
        match self.record {
            Record::Root(instance) => Some(instance),
            Record::Custom(_) => None,
        }
    }

    pub fn project(self) -> &'a ProjectName {
        match self.record {
            Record::Root(instance) => &instance.project,
            Record::Custom(volume) => &volume.project,
        }
    }

    pub fn created_at(self) -> Timestamp {
        match self.record {
            Record::Root(instance) => instance.created_at,
            Record::Custom(volume) => volume.created_at,
        }
    }

    /// Returns the API path of the volume, or of the instance for a root volume, without `?project=`. The paths of the
    /// volume's snapshots and backups begin with it.
    pub fn path(self) -> String {
        match self.record {
            Record::Root(instance) => format!("/1.0/instances/{}", instance.name),
            Record::Custom(volume) => format!("/1.0/{POOLS_URL_SEGMENT}/{}", volume.url_suffix()),
        }
    }

    pub fn content(self) -> Content {
        match self.record {
            Record::Root(instance) => instance.spec.kind.into(),
            Record::Custom(volume) => volume.content,
        }
    }

    pub fn stage(self) -> Stage {
        match self.record {
            Record::Root(instance) if instance.desired_run.intent == Intent::Deleted => Stage::Deleting,
            Record::Root(instance) if instance.has_root_volume() => Stage::Ready,
            Record::Root(instance) => match instance.current_report() {
                Some(report) if instance.is_settled() => {
                    Stage::Failed { reason: report.reason_text().unwrap_or_default() }
                }
                Some(_) | None => Stage::Pending,
            },
            Record::Custom(volume) => volume.stage.clone(),
        }
    }

    /// Returns the volume's configuration; for a root volume, the expanded configuration of its instance. The keys for
    /// snapshots and backups are the same in both.
    pub fn config(self) -> Config {
        match self.record {
            Record::Root(instance) => self.state.expanded_config(&instance.project, &instance.spec),
            Record::Custom(volume) => volume.config.clone(),
        }
    }

    /// Returns one value of [`Volume::config`], without copying the others.
    pub fn config_value(self, key: &str) -> Option<&'a str> {
        match self.record {
            Record::Root(instance) => self.state.config_value(&instance.project, &instance.spec, key),
            Record::Custom(volume) => volume.config.get(key).map(String::as_str),
        }
    }

    pub fn pool_name(self) -> Option<PoolName> {
        match self.record {
            Record::Root(instance) => self.state.root_pool(&instance.project, &instance.spec),
            Record::Custom(volume) => Some(volume.pool.clone()),
        }
    }

    pub fn pool(self) -> Option<&'a Pool> {
        self.state.pools.get(&self.pool_name()?)
    }

    /// Returns the only member that may change the volume, and its epoch. `None` until an instance is placed.
    pub fn owner(self) -> Option<(NodeId, Epoch)> {
        match self.record {
            Record::Root(instance) => instance.placement.owner(),
            Record::Custom(volume) => Some((volume.owner, volume.epoch)),
        }
    }

    /// Returns where the data is. This follows from the pool's driver, so it is not stored.
    pub fn locality(self) -> Option<Locality> {
        let (owner, _) = self.owner()?;
        Some(self.pool().map_or(Locality::Member(owner), |pool| pool.kind.locality(owner)))
    }

    /// Whether a member can access the data without copying it.
    pub fn is_reachable_from(self, node: NodeId) -> bool {
        self.locality().is_some_and(|locality| match locality {
            Locality::Member(member) => member == node,
            Locality::Shared => true,
        })
    }

    /// Returns the instances that have the volume as a disk.
    pub fn users(self) -> Vec<&'a Instance> {
        match self.record {
            Record::Root(instance) => vec![instance],
            Record::Custom(volume) => self.state.instances_using(volume).collect(),
        }
    }

    /// Whether the volume waits for content from outside the cluster, either for its creation or for a refresh.
    pub fn awaits_content(self) -> bool {
        match (self.stage(), self.record) {
            (Stage::Pending, Record::Root(instance)) => instance.spec.origin == instance::Origin::External,
            (Stage::Pending, Record::Custom(volume)) => volume.origin == Origin::External,
            (Stage::Ready, _) => self.job().is_some_and(|job| job.work == Work::Receive),
            (Stage::Failed { .. } | Stage::Deleting, _) => false,
        }
    }
}

/// Names the volume as users know it: `instance web`, or `storage volume data`.
impl fmt::Display for Volume<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.record {
            Record::Root(instance) => write!(f, "instance {}", instance.name),
            Record::Custom(volume) => write!(f, "storage volume {}", volume.name),
        }
    }
}

impl fmt::Debug for Volume<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.record.fmt(f)
    }
}
