//! Minimal valid records for tests. A test sets only the fields that it is about.
//!
//! All functions panic on an invalid name.

use std::collections::BTreeMap;

use uuid::Uuid;

use crate::backup_target::{BackupTarget, BackupTargetKind};
use crate::command::{Init, ProfileCommand};
use crate::image::{Format, Image};
use crate::instance::{Devices, Instance, Kind, Origin, Placement, Run, Spec};
use crate::level::FEATURE_LEVEL;
use crate::member::{Announcement, Duty, Health, Member};
use crate::pool::{Pool, PoolKind};
use crate::profile::Profile;
use crate::project::Project;
use crate::secrets::Secrets;
use crate::target::PlacementTarget;
use crate::volume::{self, Content, CustomVolume, Stage};
use crate::{
    BackupTargetName, Command, Epoch, Fingerprint, Generation, InstanceId, InstanceName, MemberName, NodeId, PoolName,
    ProfileName, ProjectName, Timestamp, VolumeId, VolumeName,
};

/// Builds the configuration of an object or a device.
pub fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns a fingerprint that repeats one hexadecimal digit.
pub fn fingerprint(digit: &str) -> Fingerprint {
    Fingerprint::new(digit.repeat(64)).expect("a hexadecimal digit")
}

/// Returns an active, online member with unique addresses and a unique certificate.
pub fn member(id: NodeId, name: &str) -> Member {
    let host = format!("127.0.{}.{}", id.0 >> 8, id.0 & 255);
    Member {
        id,
        name: MemberName::new(name).expect("a valid name"),
        certificate_fingerprint: Fingerprint::new(format!("{:064x}", id.0)).expect("64 digits"),
        certificate_pem: String::new(),
        joined_at: Timestamp(1),
        join_secret_hash: None,
        awaits_first_contact: false,
        duty: Duty::Active,
        evacuation_order: None,
        planned_members: Default::default(),
        health: Health::Online,
        failure_domain: "default".into(),
        description: String::new(),
        groups: Default::default(),
        roles: Default::default(),
        config: BTreeMap::new(),
        announced: Announcement {
            api_address: format!("{host}:8443"),
            cluster_address: format!("{host}:8444"),
            feature_level: FEATURE_LEVEL,
            architecture: "x86_64".into(),
            ..Announcement::default()
        },
    }
}

/// Returns the command that creates a cluster of one member: member 1, `node1`.
pub fn init() -> Init {
    Init {
        cluster_id: Uuid::from_u128(7),
        secrets: Secrets::default(),
        member: member(NodeId(1), "node1"),
        at: Timestamp(1),
    }
}

fn id_of(name: &str) -> Uuid {
    Uuid::from_u128(name.bytes().fold(0, |id: u128, byte| id.wrapping_mul(257).wrapping_add(byte.into())))
}

/// Returns an empty, stopped container that has no owner yet and uses the default profile. Its id is derived from the
/// name.
pub fn instance(name: &str) -> Instance {
    Instance {
        id: InstanceId(id_of(name)),
        project: ProjectName::default_project(),
        name: InstanceName::new(name).expect("a valid name"),
        created_at: Timestamp(1),
        last_used_at: Timestamp::NEVER,
        generation: Generation(1),
        spec: Spec {
            kind: Kind::Container,
            architecture: "x86_64".into(),
            origin: Origin::Empty,
            description: String::new(),
            ephemeral: false,
            config: BTreeMap::new(),
            devices: Devices::new(),
            profiles: vec![ProfileName::default_profile()],
        },
        placement_target: PlacementTarget::Any,
        desired_run: Run::stopped(),
        placement: Placement::Unplaced { refusal: None },
        report: None,
        pending: Default::default(),
    }
}

/// Returns a container image that member 1 holds. Its fingerprint repeats `digit`.
pub fn image(digit: &str) -> Image {
    Image {
        project: ProjectName::default_project(),
        fingerprint: fingerprint(digit),
        kind: Kind::Container,
        architecture: "x86_64".into(),
        format: Format::Unified,
        filename: String::new(),
        size: 1,
        public: false,
        properties: BTreeMap::new(),
        created_at: Timestamp(1),
        uploaded_at: Timestamp(1),
        expires_at: Timestamp::NEVER,
        last_used_at: Timestamp::NEVER,
        holders: [NodeId(1)].into(),
        cached: false,
        auto_update: false,
        update_source: None,
        tenant_project: None,
        profiles: None,
    }
}

/// Returns a pool of plain directories that no member has created yet.
pub fn pool(name: &str) -> Pool {
    Pool {
        name: PoolName::new(name).expect("a valid name"),
        kind: PoolKind::Dir,
        description: String::new(),
        config: BTreeMap::new(),
        member_config: BTreeMap::new(),
        status: BTreeMap::new(),
        generation: Generation(1),
    }
}

/// Returns an empty file system volume that is ready for use and is owned by member 1. Its id is derived from the name.
pub fn volume(pool: &str, name: &str) -> CustomVolume {
    CustomVolume {
        id: VolumeId(id_of(name)),
        pool: PoolName::new(pool).expect("a valid name"),
        project: ProjectName::default_project(),
        name: VolumeName::new(name).expect("a valid name"),
        owner: NodeId(1),
        epoch: Epoch(1),
        content: Content::Files,
        origin: volume::Origin::Empty,
        description: String::new(),
        config: BTreeMap::new(),
        created_at: Timestamp(1),
        generation: Generation(1),
        stage: Stage::Ready,
        job: Default::default(),
    }
}

/// Returns a backup target in a directory on member 1.
pub fn backup_target(name: &str) -> BackupTarget {
    BackupTarget {
        name: BackupTargetName::new(name).expect("a valid name"),
        kind: BackupTargetKind::Dir,
        owner: Some(NodeId(1)),
        description: String::new(),
        config: map(&[("path", "/srv/backups")]),
        generation: Generation(1),
        last_trial_restore: None,
    }
}

/// Returns a project without configuration.
pub fn project(name: &str) -> Project {
    Project {
        name: ProjectName::new(name).expect("a valid name"),
        description: String::new(),
        config: BTreeMap::new(),
        created_at: Timestamp(1),
        generation: Generation(1),
        traffic_excess: None,
    }
}

/// Returns an empty profile of the default project.
pub fn profile(name: &str) -> Profile {
    Profile {
        project: ProjectName::default_project(),
        name: ProfileName::new(name).expect("a valid name"),
        description: String::new(),
        config: BTreeMap::new(),
        devices: Devices::new(),
        generation: Generation(1),
    }
}

/// Returns devices that consist of a root disk in `pool`.
pub fn root_disk(pool: &str) -> Devices {
    [("root".to_owned(), map(&[("type", "disk"), ("path", "/"), ("pool", pool)]))].into()
}

/// Returns the command that gives the default profile these devices and no configuration.
pub fn set_default_profile(devices: Devices) -> Command {
    Command::Profile(ProfileCommand::Update {
        project: ProjectName::default_project(),
        name: ProfileName::default_profile(),
        expected_generation: None,
        description: String::new(),
        config: BTreeMap::new(),
        devices,
    })
}
