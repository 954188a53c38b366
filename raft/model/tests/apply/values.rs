//! Names, ids and descriptions, each from a few bytes.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::instance::{CopyOf, Devices, Instance, Intent, Kind, Origin, Placement, Run, Spec};
use basalt_model::member::{Announcement, Duty, Health, Member};
use basalt_model::project::Project;
use basalt_model::target::PlacementTarget;
use basalt_model::{
    AliasName, ClusterState, Epoch, Fingerprint, Generation, GroupName, InProject, InstanceId, InstanceName,
    MemberName, NetworkName, NodeId, PoolName, ProfileName, ProjectName, SnapshotId, Timestamp, TokenId,
};
use uuid::Uuid;

pub(crate) fn pick<T>(from: &[T], by: u8) -> &T {
    &from[usize::from(by) % from.len()]
}

pub(crate) fn fingerprint(by: u8) -> Fingerprint {
    Fingerprint::new(format!("{:064x}", by % 4)).unwrap()
}

pub(crate) fn project(by: u8) -> ProjectName {
    ProjectName::new(*pick(&["default", "default", "dev", "lab"], by)).unwrap()
}

pub(crate) fn profile(by: u8) -> ProfileName {
    ProfileName::new(*pick(&["default", "default", "fast", "slow"], by)).unwrap()
}

pub(crate) fn member_name(by: u8) -> MemberName {
    MemberName::new(format!("node{}", by % 5)).unwrap()
}

pub(crate) fn group(by: u8) -> GroupName {
    GroupName::new(*pick(&["east", "west", "north"], by)).unwrap()
}

pub(crate) fn instance_name(by: u8) -> InstanceName {
    InstanceName::new(*pick(&["a", "b", "c", "d"], by)).unwrap()
}

/// One of six at a time: an id is never used again once its instance is gone, but for a few that try.
pub(crate) fn instance_id(state: &ClusterState, by: u8) -> InstanceId {
    let id = |life: u128| InstanceId(Uuid::from_u128(life * 6 + u128::from(by % 6)));
    match by {
        250.. => id(0),
        _ => (0..).map(id).find(|id| !state.instance_tombstones.contains_key(id)).expect("there are always more"),
    }
}

pub(crate) fn token_id(by: u8) -> TokenId {
    TokenId(Uuid::from_u128(u128::from(by % 4)))
}

pub(crate) fn pool(by: u8) -> PoolName {
    PoolName::new(*pick(&["local", "local", "fast", "none"], by)).unwrap()
}

pub(crate) fn network(by: u8) -> NetworkName {
    NetworkName::new(*pick(&["br0", "br0", "net0", "net0", "br1", "br2", "net1", "up0"], by)).unwrap()
}

/// A name of the default project, or now and then of one that has networks of its own.
pub(crate) fn owned<N>(state: &ClusterState, name: N, by: u8) -> InProject<N> {
    InProject { project: owner(state, "features.networks", by % 8 >= 5), name }
}

/// A project with its own resources, if one is requested and exists; otherwise the default project.
pub(crate) fn owner(state: &ClusterState, feature: &str, own: bool) -> ProjectName {
    let has = |p: &&Project| p.config.contains_key(feature);
    if own && let Some(project) = state.projects.values().find(has) {
        project.name.clone()
    } else {
        ProjectName::default_project()
    }
}

pub(crate) fn alias(by: u8) -> AliasName {
    AliasName::new(*pick(&["debian", "alpine", "x/y"], by)).unwrap()
}

pub(crate) fn device(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

pub(crate) fn devices(by: u8) -> Devices {
    let mut devices = Devices::new();
    if by & 1 == 0 {
        let name = if by & 16 == 0 { "root" } else { "disk" };
        devices.insert(name.into(), device(&[("type", "disk"), ("path", "/"), ("pool", pool(by / 32).as_str())]));
    }
    if by & 2 == 0 {
        let network = network(by / 8);
        let mut nic = device(&[("type", "nic"), ("network", network.as_str())]);
        if by & 128 == 128 && network.as_str().starts_with("net") {
            nic.insert("security.acls".into(), "web".into());
        }
        if by & 4 == 4 && network.as_str().starts_with("net") {
            nic.insert(
                "ipv4.address".into(),
                pick(&["10.3.0.5", "10.3.0.5", "10.3.0.9", "10.4.0.9"], by / 64).to_string(),
            );
        }
        devices.insert("eth0".into(), nic);
    }
    if by & 12 == 12 {
        devices.insert("root".into(), device(&[("type", *pick(&["none", "infiniband"], by / 16))]));
    }
    devices
}

pub(crate) fn config(by: u8) -> BTreeMap<String, String> {
    match by % 4 {
        0 => device(&[("security.protection.delete", "true")]),
        1 => device(&[("limits.cpu", "2"), ("user.colour", "red")]),
        2 if by % 8 == 2 => device(&[("limits.cpu", "1"), ("security.nesting", "true")]),
        _ => BTreeMap::new(),
    }
}

/// Limits and restrictions of a project.
pub(crate) fn bounds(by: u8) -> BTreeMap<String, String> {
    match by % 10 {
        0 => device(&[("limits.instances", "1")]),
        1 => device(&[("limits.cpu", "3")]),
        2 => device(&[("restricted", "true")]),
        3 => device(&[("limits.networks", "1"), ("limits.containers", "2")]),
        5 => device(&[("features.networks.zones", "true")]),
        4 => device(&[("restricted", "true"), ("restricted.containers.nesting", "allow")]),
        6 => device(&[("features.networks", "true")]),
        7 if by % 16 == 7 => device(&[("features.images", "true")]),
        7 => device(&[("features.profiles", "false")]),
        _ => BTreeMap::new(),
    }
}

pub(crate) fn expect(by: u8) -> Option<Generation> {
    (by % 3 == 0).then_some(Generation(u64::from(by / 3 % 4)))
}

pub(crate) fn node(by: u8) -> NodeId {
    NodeId(*pick(&[1, 1, 1, 2, 2, 3, 4, 5, 0], by))
}

pub(crate) fn member(id: NodeId, name: MemberName, by: u8) -> Member {
    Member {
        id,
        name,
        certificate_fingerprint: fingerprint(by),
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
        groups: if by % 4 == 0 { [group(by / 4)].into() } else { BTreeSet::new() },
        roles: BTreeSet::new(),
        config: BTreeMap::new(),
        announced: announcement(id.0, 2),
    }
}

pub(crate) fn announcement(address: u64, feature_level: u32) -> Announcement {
    Announcement {
        api_address: format!("10.0.0.{address}:8443"),
        cluster_address: format!("10.0.0.{address}:8444"),
        feature_level,
        cpus: 4,
        memory_bytes: 8 << 30,
        ..Announcement::default()
    }
}

pub(crate) fn instance(state: &ClusterState, [a, b, c, d, e]: [u8; 5]) -> Instance {
    let intent = *pick(&[Intent::Stopped, Intent::Running, Intent::Deleted, Intent::Frozen], e / 4);
    Instance {
        id: instance_id(state, a),
        project: project(b),
        name: instance_name(c),
        created_at: Timestamp(1),
        last_used_at: Timestamp::NEVER,
        generation: Generation(7),
        spec: spec(d, e),
        placement_target: match e % 8 {
            0 => PlacementTarget::Member(member_name(d)),
            1 => PlacementTarget::Group(group(d)),
            _ => PlacementTarget::Any,
        },
        desired_run: Run { intent, request_number: 9, start_number: 9, ..Run::stopped() },
        placement: Placement::On { node: node(a), epoch: Epoch(9) },
        report: None,
        pending: Default::default(),
    }
}

/// A copy of an instance that is made, if there is one, with its snapshots.
pub(crate) fn copy(state: &ClusterState, fields: [u8; 5]) -> Instance {
    let mut copy = instance(state, fields);
    let made = state.instances.values().filter(|i| i.has_root_volume()).nth(usize::from(fields[1] / 2 % 3));
    let Some(source) = made else { return copy };
    let ready = state.snapshots_of_instance(source.id).filter(|s| s.is_ready() || fields[2] % 8 == 0);
    let fresh = |s: &basalt_model::snapshot::Snapshot| {
        SnapshotId(Uuid::from_u128(s.id.0.as_u128() ^ copy.id.0.as_u128() << 64))
    };
    let snapshots: Vec<_> = ready.map(|s| (s.id, fresh(s))).collect();
    let is_from_snapshot = fields[3] % 2 == 0;
    let point = if is_from_snapshot { snapshots.first().map(|(old, _)| *old) } else { None };
    copy.spec = source.spec.clone();
    copy.spec.origin =
        Origin::Copy(Box::new(CopyOf { source: source.id, source_snapshot: point, snapshot_id_pairs: snapshots }));
    copy.project = source.project.clone();
    copy.placement_target = PlacementTarget::Any;
    copy
}

pub(crate) fn spec(a: u8, b: u8) -> Spec {
    Spec {
        kind: *pick(&[Kind::Container, Kind::Container, Kind::VirtualMachine], b),
        architecture: "x86_64".into(),
        origin: if b % 5 == 0 { Origin::Image(fingerprint(a)) } else { Origin::Empty },
        description: String::new(),
        ephemeral: a % 7 == 0,
        config: config(a),
        devices: if a % 3 == 0 { devices(b) } else { Devices::new() },
        profiles: if b % 4 == 0 { vec![profile(a), profile(b / 4)] } else { vec![ProfileName::default_profile()] },
    }
}
