//! What confines tenants from feature level 11.

use basalt_model::command::VolumeCommand;
use basalt_model::instance::{Intent, Phase, Report, StopMode};
use basalt_model::level::{LEVEL_10, LEVEL_11};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{Epoch, NetworkName, NodeId, Timestamp};

use super::stored::{ROOT, made, snapshot};
use super::*;

const ID: InstanceId = InstanceId(Uuid::from_u128(1));

fn upgrade(state: &mut ClusterState) {
    state.members.get_mut(&NodeId(1)).unwrap().announced.feature_level = LEVEL_11;
    state.apply(&Command::Cluster(ClusterCommand::RaiseFeatureLevel { level: LEVEL_11 })).unwrap();
}

fn update(spec: Spec) -> Command {
    Command::Instance(InstanceCommand::UpdateSpec { id: ID, expected_generation: None, spec: Box::new(spec) })
}

#[test]
fn an_upgraded_tenant_keeps_its_networks_and_gets_no_others() {
    let mut state = begun(LEVEL_10);
    for name in ["basaltbr0", "lan", "office"] {
        let network = Network::new(NetworkName::new(name).unwrap(), NetworkKind::Bridge);
        state.networks.insert(network.id(), network);
    }
    let on = |network: &str| {
        update(Spec {
            devices: [("eth0".to_owned(), map(&[("type", "nic"), ("network", network)]))].into(),
            ..spec(&[])
        })
    };
    for command in [bound(&[("restricted", "true")]), create(1, &[]), on("lan")] {
        state.apply(&command).unwrap();
    }
    upgrade(&mut state);
    assert_eq!(state.projects.get(&p()).unwrap().config["restricted.networks.access"], "basaltbr0,lan");
    refused(&mut state, &on("office"), "restricted.networks.access", &["eth0"]);
    state.apply(&on("basaltbr0")).unwrap();
}

#[test]
fn an_upgraded_tenant_with_a_disk_quota_gets_limits_on_snapshots_and_backups() {
    let allowed = [("restricted", "true"), ("restricted.snapshots", "allow"), ("restricted.backups", "allow")];
    let disk_quota = ("limits.disk", "1GiB");
    for (limits, taken, expected) in [
        (&[disk_quota][..], 1, [Some("100"), Some("10")]),
        (&[disk_quota], 60, [Some("120"), Some("10")]),
        (&[disk_quota, ("limits.snapshots", "7")], 1, [Some("7"), Some("10")]),
        (&[], 1, [None, None]),
    ] {
        let mut state = begun(LEVEL_10);
        let data = made(&mut state, "data");
        state.apply(&bound(&[&allowed[..], limits].concat())).unwrap();
        for number in 1..=taken {
            state.apply(&Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(&data, number))))).unwrap();
        }
        upgrade(&mut state);
        let config = &state.projects.get(&p()).unwrap().config;
        let counts = ["limits.snapshots", "limits.backups"].map(|key| config.get(key).map(String::as_str));
        assert_eq!(counts, expected, "{limits:?}");
    }
}

#[test]
fn the_processes_of_a_tenant_are_limited() {
    let limit = |state: &ClusterState| quota::process_limit(state, state.instances.get(&ID).unwrap());
    let mut state = begun(LEVEL_11);
    state.apply(&create(1, &[])).unwrap();
    assert_eq!(limit(&state), None);
    state.apply(&bound(&[("restricted", "true")])).unwrap();
    assert_eq!(limit(&state), Some(10_000));
    let more = set(1, &[("limits.processes", "20000")]);
    refused(&mut state, &more, "limits.processes", &["10000", "on the project"]);
    let quota = bound(&[("restricted", "true"), ("limits.processes", "30000")]);
    for command in [set(1, &[("limits.processes", "50")]), quota, more] {
        state.apply(&command).unwrap();
    }
    assert_eq!(limit(&state), Some(20_000));
}

#[test]
fn memory_counts_until_the_guest_that_had_it_is_gone() {
    let machine = |memory: &str| Spec { kind: Kind::VirtualMachine, ..spec(&[("limits.memory", memory)]) };
    let epoch = Epoch(1);
    let run = |intent, restart| {
        Command::Instance(InstanceCommand::SetRun {
            id: ID,
            intent,
            restart,
            stop_mode: StopMode::default(),
            at: Timestamp(1),
        })
    };
    let report = |state: &mut ClusterState, phase| {
        let instance = state.instances.get(&ID).unwrap();
        let generation = instance.generation;
        let request = instance.desired_run.request_number;
        let report = Report {
            epoch,
            generation,
            phase,
            is_root_created: true,
            request_number: request,
            reason: None,
            at: Timestamp(1),
        };
        state.apply(&Command::Instance(InstanceCommand::Report { id: ID, report })).unwrap();
    };
    for (request, phase) in
        [(run(Intent::Stopped, false), Phase::Stopped), (run(Intent::Running, true), Phase::Running)]
    {
        let mut state = begun(LEVEL_11);
        let instance = Instance { id: ID, project: p(), spec: machine("1GiB"), ..testing::instance("v1") };
        for command in [
            bound(&[("limits.memory", "1GiB")]),
            Command::Instance(InstanceCommand::Create(Box::new(instance))),
            Command::Instance(InstanceCommand::Place { id: ID, node: NodeId(1), epoch }),
            run(Intent::Running, false),
            update(machine("256MiB")),
        ] {
            state.apply(&command).unwrap();
        }
        report(&mut state, Phase::Running);
        let second = create(2, &[("limits.memory", "512MiB")]);
        refused(&mut state, &second, "limits.memory", &["1536MiB", "v1", "restart"]);
        state.apply(&request).unwrap();
        refused(&mut state, &second, "limits.memory", &["1536MiB"]);
        report(&mut state, phase);
        state.apply(&second).unwrap();
    }
}

#[test]
fn a_disk_quota_that_no_pool_enforces_is_refused() {
    for key in ["limits.disk", "limits.disk.pool.default"] {
        let limited = bound(&[("restricted", "true"), (key, "1GiB")]);
        let mut state = begun(LEVEL_10);
        for command in [profile(&[], &ROOT), limited.clone(), create(1, &[])] {
            state.apply(&command).unwrap();
        }
        upgrade(&mut state);
        state.apply(&set(1, &[("limits.cpu", "1")])).unwrap();
        refused(&mut state, &create(2, &[]), key, &["container \"c2\"", "a ZFS or Btrfs pool"]);
        state.apply(&bound(&[("restricted", "true")])).unwrap();
        refused(&mut state, &limited, key, &["container \"c1\""]);
    }
}
