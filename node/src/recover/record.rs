//! The recovery record, a file in a volume's directory. It holds the cluster's entry for the volume and the objects
//! that the volume depends on, so that `basalt recover` can recreate them if the cluster's state is lost.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use basalt_model::command::Allocation;
use basalt_model::instance::{Instance, Placement};
use basalt_model::network::{Network, port};
use basalt_model::pool::Pool;
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, InstanceId, NodeId, PoolName, ProjectName, VolumeId};
use basalt_storage::RECORD_FILE;
use basalt_storage::confined::Tree;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Format version of new records. All lower versions can be read.
const FORMAT: u32 = 1;
/// Largest record, in bytes. Each snapshot of an instance takes about one KiB.
const MAX_RECORD_SIZE: u64 = 64 << 20;
/// Only the agent reads the record, and it may hold secrets of users.
const FILE_MODE: u32 = 0o400;

/// A volume with everything that it refers to, in the same types as the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    #[serde(rename = "format")]
    format_version: u32,
    /// The id of the cluster that the volume belongs to.
    pub(super) cluster: Uuid,
    /// The instance or storage volume that this is the record of.
    #[serde(rename = "of")]
    pub(super) subject: Subject,
    pub(super) project: Project,
    /// The volume's pool, without the member-specific configuration of other members.
    pub(super) pool: Pool,
    #[serde(default)]
    pub(super) profiles: Vec<Profile>,
    #[serde(default)]
    pub(super) networks: Vec<Network>,
    /// The instance's IP addresses on bridges that span the cluster. They are recorded because a guest that is still
    /// running at the time of the recovery continues to use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) addresses: Vec<Allocation>,
}

/// The instance or storage volume that the record describes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Subject {
    Instance { instance: Box<Instance>, snapshots: Vec<Snapshot> },
    Volume { volume: Box<CustomVolume>, snapshots: Vec<Snapshot<VolumeSpec>> },
}

impl Subject {
    /// Returns the id of the volume.
    pub(super) fn id(&self) -> VolumeId {
        match self {
            Subject::Instance { instance, .. } => instance.id.into(),
            Subject::Volume { volume, .. } => volume.id,
        }
    }

    pub(super) fn project(&self) -> &ProjectName {
        match self {
            Subject::Instance { instance, .. } => &instance.project,
            Subject::Volume { volume, .. } => &volume.project,
        }
    }
}

/// The record that a volume should have, and the volume's pool.
#[derive(Debug, PartialEq)]
pub(super) struct ExpectedRecord {
    pub(super) pool: PoolName,
    pub(super) record: Record,
    /// Number of the volume's last restore or refresh. Such a job replaces the record file along with the volume's
    /// content, so the record must be written again when this number changes.
    pub(super) replacement_number: u64,
}

impl Record {
    /// Returns the record that a volume should have, if `local_member` owns it. `None` while the volume has no content,
    /// or while a job is replacing its content.
    pub(super) fn expected(state: &ClusterState, local_member: NodeId, id: VolumeId) -> Option<ExpectedRecord> {
        match state.volumes.get(&id) {
            Some(volume) => Self::of_volume(state, local_member, volume),
            None => Self::of_instance(state, local_member, state.instances.get(&InstanceId(id.0))?),
        }
    }

    fn of_instance(state: &ClusterState, local_member: NodeId, instance: &Instance) -> Option<ExpectedRecord> {
        let is_local = matches!(instance.placement, Placement::On { node, .. } if node == local_member);
        let pending = &instance.pending;
        if !is_local || !instance.has_root_volume() || instance.job().is_some() {
            return None;
        }
        let pool = state.root_pool(&instance.project, &instance.spec)?;
        let profiles = instance.spec.profiles.iter();
        let profiles = profiles.filter_map(|name| state.profile_of(&instance.project, name)).cloned().collect();
        let snapshots =
            state.snapshots_of_instance(instance.id).filter(|snapshot| snapshot.is_ready()).cloned().collect();
        let recorded_instance = Instance { report: None, pending: Default::default(), ..instance.clone() };
        let record = Record {
            format_version: FORMAT,
            cluster: state.cluster_id,
            subject: Subject::Instance { instance: Box::new(recorded_instance), snapshots },
            project: state.projects.get(&instance.project)?.clone(),
            pool: pool_for_member(state.pools.get(&pool)?, local_member),
            profiles,
            networks: networks_of(state, instance),
            addresses: allocated_addresses(state, instance),
        };
        Some(ExpectedRecord {
            pool,
            record,
            replacement_number: pending.last_restore.map_or(0, |restore| restore.request_number),
        })
    }

    fn of_volume(state: &ClusterState, local_member: NodeId, volume: &CustomVolume) -> Option<ExpectedRecord> {
        if volume.owner != local_member || !volume.is_ready() || volume.job.work.is_some() {
            return None;
        }
        let snapshots = state.snapshots_of_volume(volume.id).filter(|snapshot| snapshot.is_ready()).cloned().collect();
        let recorded_volume = CustomVolume { job: Default::default(), ..volume.clone() };
        let record = Record {
            format_version: FORMAT,
            cluster: state.cluster_id,
            subject: Subject::Volume { volume: Box::new(recorded_volume), snapshots },
            project: state.projects.get(&volume.project)?.clone(),
            pool: pool_for_member(state.pools.get(&volume.pool)?, local_member),
            profiles: Vec::new(),
            networks: Vec::new(),
            addresses: Vec::new(),
        };
        Some(ExpectedRecord { pool: volume.pool.clone(), record, replacement_number: volume.job.number })
    }

    pub(super) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    /// Writes an encoded record into the volume's directory. Does blocking I/O.
    pub(super) fn write(directory: &Path, bytes: &[u8]) -> io::Result<()> {
        Tree::open(directory)?.replace(RECORD_FILE, bytes, FILE_MODE)
    }

    /// Reads the record of a volume; `None` if it has none, or still has the record of the volume that it was copied
    /// from. Does blocking I/O.
    pub(super) fn read(directory: &Path, id: VolumeId) -> io::Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Format {
            #[serde(rename = "format")]
            format_version: u32,
        }
        let file = match Tree::open(directory)?.open_file(RECORD_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let mut bytes = Vec::new();
        file.take(MAX_RECORD_SIZE + 1).read_to_end(&mut bytes)?;
        let invalid_data = |why: &str| io::Error::new(ErrorKind::InvalidData, format!("{RECORD_FILE} {why}"));
        if bytes.len() as u64 > MAX_RECORD_SIZE {
            return Err(invalid_data("is too large"));
        }
        let Format { format_version: format } = serde_json::from_slice(&bytes)?;
        if format > FORMAT {
            return Err(invalid_data("was written by a newer release"));
        }
        let record: Record = serde_json::from_slice(&bytes)?;
        Ok(Some(record).filter(|record| record.subject.id() == id))
    }
}

/// Returns the definition of a pool as far as it concerns one member.
fn pool_for_member(pool: &Pool, member: NodeId) -> Pool {
    let mut member_config = pool.member_config.clone();
    member_config.retain(|node, _| *node == member);
    Pool { status: BTreeMap::new(), member_config, ..pool.clone() }
}

/// Returns the addresses of an instance's network interfaces (its "ports") on bridges that span the cluster.
fn allocated_addresses(state: &ClusterState, instance: &Instance) -> Vec<Allocation> {
    let ports =
        port::ports_with_stored_addresses(state, instance).into_iter().filter(|port| port.network.spans_cluster());
    let allocations = ports.filter_map(|port| {
        let address = port.allocated_addresses?;
        let network = port.network.id();
        Some(Allocation { instance: instance.id, device: port.device, network, ipv4: address.ipv4, ipv6: address.ipv6 })
    });
    allocations.collect()
}

/// Returns the networks of an instance, each preceded by its uplink.
fn networks_of(state: &ClusterState, instance: &Instance) -> Vec<Network> {
    let mut networks: Vec<Network> = Vec::new();
    for (_, device) in state.parsed_devices(&instance.project, &instance.spec) {
        let network = device.nic().and_then(|nic| state.network_of_nic(&instance.project, nic));
        let uplink = network.and_then(Network::uplink).and_then(|uplink| state.networks.get(&uplink));
        for network in uplink.into_iter().chain(network) {
            if !networks.iter().any(|listed_network| listed_network.is_same_network(network)) {
                // Omit the network's address allocations, which change whenever any instance gains or loses an
                // interface on the network.
                networks.push(Network {
                    project: network.project.clone(),
                    description: network.description.clone(),
                    config: network.config.clone(),
                    ..Network::new(network.name.clone(), network.kind)
                });
            }
        }
    }
    networks
}

#[cfg(test)]
mod tests {
    use basalt_model::command::{ClusterCommand, PoolCommand, VolumeCommand};
    use basalt_model::{Command, testing, volume};

    use super::*;

    #[test]
    fn a_record_is_of_one_volume() {
        let data = CustomVolume { origin: volume::Origin::Recovered, ..testing::volume("p", "data") };
        let mut state = ClusterState::default();
        let id = data.id;
        for command in [
            Command::Cluster(ClusterCommand::Init(Box::new(testing::init()))),
            Command::Pool(PoolCommand::Add(testing::pool("p"))),
            Command::Volume(VolumeCommand::Create { volume: Box::new(data), snapshots: Vec::new() }),
        ] {
            state.apply(&command).unwrap();
        }
        // Member 1 owns the volume, so member 2 writes no record for it.
        assert_eq!(Record::expected(&state, NodeId(2), id), None, "its home writes it");
        let record = Record::expected(&state, NodeId(1), id).unwrap().record;
        let directory = tempfile::tempdir().unwrap();
        let write = |record: &Record| Record::write(directory.path(), &record.encode().unwrap()).unwrap();
        let read = |id| Record::read(directory.path(), id);
        assert_eq!(read(id).unwrap(), None);
        write(&record);
        assert_eq!(read(id).unwrap(), Some(record.clone()));
        assert_eq!(read(VolumeId(Uuid::nil())).unwrap(), None, "a copy has that of its source at first");
        write(&Record { format_version: FORMAT + 1, ..record });
        assert!(read(id).unwrap_err().to_string().contains("newer release"));
    }
}
