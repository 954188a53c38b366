//! The replicated state: everything the cluster agrees on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::access::Access;
use crate::acl::Acl;
use crate::address_set::AddressSet;
use crate::backup::Backup;
use crate::backup_target::{BackupTarget, Series};
use crate::failover::Failover;
use crate::identity::{Certificate, Token};
use crate::image::{Alias, Image};
use crate::instance::Instances;
use crate::member::{Group, Member};
use crate::network::zone::Zone;
use crate::network::{Network, NicAddress};
use crate::pending;
use crate::pool::Pool;
use crate::profile::Profile;
use crate::project::Project;
use crate::secrets::Secrets;
use crate::snapshot::{Snapshot, VolumeSpec};
use crate::snapshot_group::GroupVolume;
use crate::volume::CustomVolume;
use crate::warning::Warning;
use crate::{
    AclKey, AliasKey, BackupTargetName, Epoch, Fingerprint, Generation, GroupName, ImageKey, InstanceId, InstanceName,
    NetworkKey, NodeId, PoolName, ProfileName, ProjectName, SetKey, SnapshotId, Table, TokenId, VolumeId, VolumeName,
    WarningId, ZoneName,
};

/// Replicated state of the cluster. A `Table` is a persistent ordered map, whose clones share their nodes, so cloning
/// the state for a reader costs only a few pointer copies.
///
/// The fields are public for reading only; changes to the replicated state must go through [`ClusterState::apply`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// Nil until [`crate::command::ClusterCommand::Init`].
    pub cluster_id: Uuid,
    /// The cluster's certificates and private keys.
    pub secrets: Secrets,
    /// Commands above this level are refused.
    pub feature_level: u32,
    /// Id of the next member. Ids are never reused.
    #[serde(rename = "next_node")]
    pub next_node_id: u64,
    pub config: BTreeMap<String, String>,
    pub config_generation: Generation,
    pub members: Table<NodeId, Member>,
    /// Groups of members. The groups of identities are in `access`.
    #[serde(rename = "groups")]
    pub cluster_groups: Table<GroupName, Group>,
    pub certificates: Table<Fingerprint, Certificate>,
    /// Tokens for joining the cluster and for trusting a client.
    pub tokens: Table<TokenId, Token>,
    pub projects: Table<ProjectName, Project>,
    pub profiles: Table<(ProjectName, ProfileName), Profile>,
    pub instances: Instances,
    /// Index of `instances` by project and name.
    pub instance_names: Table<(ProjectName, InstanceName), InstanceId>,
    /// Recently removed instances, each with the value of `removed_instance_count` at its removal. New entries displace
    /// the oldest. A create command may be proposed twice; these entries prevent the late duplicate from recreating an
    /// instance that has been deleted in between.
    #[serde(rename = "graves")]
    pub instance_tombstones: Table<InstanceId, u64>,
    /// Total number of instances removed.
    #[serde(rename = "burials")]
    pub removed_instance_count: u64,
    pub images: Table<ImageKey, Image>,
    #[serde(rename = "aliases")]
    pub image_aliases: Table<AliasKey, Alias>,
    pub networks: Table<NetworkKey, Network>,
    /// Serial number that was given to the most recently created network. Numbers are never reused.
    #[serde(rename = "networks_numbered")]
    pub last_network_number: u32,
    pub acls: Table<AclKey, Acl>,
    /// Serial number that was given to the most recently created access control list.
    #[serde(rename = "acls_numbered")]
    pub last_acl_number: u32,
    /// DNS zones.
    pub zones: Table<ZoneName, Zone>,
    pub address_sets: Table<SetKey, AddressSet>,
    /// Serial number that was given to the most recently created address set.
    #[serde(rename = "address_sets_numbered")]
    pub last_address_set_number: u32,
    /// Addresses of interfaces on logical networks and on bridges that span the cluster, by instance and device.
    #[serde(rename = "addresses")]
    pub nic_addresses: Table<(InstanceId, String), NicAddress>,
    /// Index of `nic_addresses` by network and address.
    #[serde(rename = "address_holders")]
    pub nics_by_address: Table<(NetworkKey, IpAddr), (InstanceId, String)>,
    pub pools: Table<PoolName, Pool>,
    /// Instance copies that are in progress: maps the id of each new instance to the id of the instance that it is
    /// copied from. The original must exist until the copy is complete.
    #[serde(rename = "copies")]
    pub instance_copy_sources: Table<InstanceId, InstanceId>,
    /// From feature level 9: members that keep a standby copy of an instance.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[serde(rename = "standbys")]
    pub standby_members: Table<InstanceId, BTreeSet<NodeId>>,
    /// From feature level 9: decisions about lost members.
    #[serde(skip_serializing_if = "Failover::is_unused")]
    pub failover: Failover,
    /// From feature level 9: instances that were deleted while their member was fenced, each with that member and the
    /// pool of its root disk. The member removes these disks when it returns.
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[serde(rename = "leftovers")]
    pub leftover_root_disks: Table<InstanceId, (NodeId, PoolName)>,
    /// Keyed by instance first, so that snapshots of one instance are adjacent; ids increase with time.
    pub snapshots: Table<(InstanceId, SnapshotId), Snapshot>,
    /// Recently removed snapshots of instances and storage volumes, and backups, like `instance_tombstones` for instances.
    #[serde(rename = "snapshot_graves")]
    pub snapshot_tombstones: Table<SnapshotId, u64>,
    /// Total number of snapshots and backups removed, which numbers the entries of `snapshot_tombstones`.
    #[serde(rename = "snapshot_burials")]
    pub removed_snapshot_count: u64,
    pub warnings: Table<WarningId, Warning>,
    /// Custom storage volumes. The root volumes of instances are not included.
    pub volumes: Table<VolumeId, CustomVolume>,
    /// Index of the `volumes` that are not being deleted, by pool, project, name and owner.
    pub volume_names: Table<(PoolName, ProjectName, VolumeName, NodeId), VolumeId>,
    /// From feature level 9: the instance that a volume will move with to another member, and the epoch of that move.
    /// The entry remains after the move is aborted, so that the epoch is not reused.
    /// [`ClusterState::instance_moving_volume`] ignores such entries.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub volume_moves: Table<VolumeId, (InstanceId, Epoch)>,
    /// From feature level 10: for each storage volume, the epochs of the former owners from which a failover has taken
    /// it. Such a member may still have data that the standby copy lacked. See [`ClusterState::was_abandoned`].
    #[serde(skip_serializing_if = "Table::is_empty")]
    #[serde(rename = "abandoned_volumes")]
    pub abandoned_volume_epochs: Table<VolumeId, BTreeSet<Epoch>>,
    /// Keyed by volume first, like `snapshots`.
    pub volume_snapshots: Table<(VolumeId, SnapshotId), Snapshot<VolumeSpec>>,
    /// Keyed by volume first, like `snapshots`.
    pub backups: Table<(VolumeId, SnapshotId), Backup>,
    /// Recently removed volumes, like `instance_tombstones` for instances.
    pub volume_tombstones: Table<VolumeId, u64>,
    /// Total number of volumes removed, which numbers the entries of `volume_tombstones`.
    #[serde(rename = "volumes_removed")]
    pub removed_volume_count: u64,
    /// Custom and root volumes that were lost with a member that was removed by force. They have tombstones, but their
    /// data is still on that member's disks, and can be recovered.
    pub lost_volumes: Table<VolumeId, ()>,
    #[serde(rename = "vaults")]
    pub backup_targets: Table<BackupTargetName, BackupTarget>,
    /// The status of the scheduled backups of each volume, by backup target.
    #[serde(rename = "series")]
    pub backup_series: Table<(VolumeId, BackupTargetName), Series>,
    /// From feature level 10: for a snapshot or backup of an instance's root volume, the snapshots of the attached
    /// storage volumes that belong to it.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub snapshot_groups: Table<(VolumeId, SnapshotId), Vec<GroupVolume>>,
    /// From feature level 10: groups, identities and logins.
    #[serde(skip_serializing_if = "Access::is_empty")]
    pub access: Access,
    /// From feature level 10: pools and networks that are set up for some members, but not created yet.
    #[serde(skip_serializing_if = "Table::is_empty")]
    pub pending_objects: Table<pending::Object, pending::PendingSettings>,
}
