use basalt_model::command::{
    ClusterCommand, InstanceCommand, PoolCommand, ProjectCommand, SnapshotCommand, VolumeCommand,
};
use basalt_model::instance::{Instance, Intent, Origin, Phase, Placement, Report};
use basalt_model::network::NetworkKind;
use basalt_model::pool::PoolKind;
use basalt_model::testing::{self, map};
use basalt_model::{Epoch, NetworkName, SnapshotId, SnapshotName, Timestamp, invariant, volume};
use uuid::Uuid;

use super::*;
use crate::recover::search::NewPool;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const SHOT: SnapshotId = SnapshotId(Uuid::from_u128(77));

fn apply(state: &mut ClusterState, command: &Command) {
    state.apply(command).unwrap_or_else(|why| panic!("{command:?}: {why}"));
    assert_eq!(invariant::check(state), Vec::<String>::new(), "{command:?}");
}

/// A cluster of two members without pools.
fn fresh() -> ClusterState {
    let mut state = ClusterState::default();
    apply(&mut state, &Command::Cluster(ClusterCommand::Init(Box::new(testing::init()))));
    state.members.insert(B, testing::member(B, "node2"));
    state.next_node_id = 3;
    state
}

fn instance() -> InstanceId {
    testing::instance("mail").id
}

fn data() -> VolumeId {
    testing::volume("p", "data").id
}

/// A cluster with an instance, its snapshot, and what it needs: a pool, a network, a profile and a volume.
fn old() -> ClusterState {
    let mut state = fresh();
    let lan = Network::new(NetworkName::new("lan").unwrap(), NetworkKind::Bridge);
    let mut devices = testing::root_disk("p");
    devices.insert("eth0".into(), map(&[("type", "nic"), ("network", "lan")]));
    let mut mail = testing::instance("mail");
    mail.spec.origin = Origin::External;
    mail.spec.devices =
        [("data".into(), map(&[("type", "disk"), ("pool", "p"), ("source", "data"), ("path", "/d")]))].into();
    mail.placement = Placement::On { node: A, epoch: Epoch(1) };
    mail.desired_run.intent = Intent::Running;
    let id = mail.id;
    let report = Report {
        epoch: Epoch(1),
        generation: Generation(1),
        phase: Phase::Running,
        is_root_created: true,
        request_number: 1,
        reason: None,
        at: Timestamp(5),
    };
    let data = volume::CustomVolume { origin: volume::Origin::Recovered, ..testing::volume("p", "data") };
    let name = SnapshotName::new("s0").unwrap();
    let at = Timestamp(9);
    for command in [
        Command::Network(NetworkCommand::Add(lan)),
        Command::Pool(PoolCommand::Add(testing::pool("p"))),
        testing::set_default_profile(devices),
        Command::Volume(VolumeCommand::Create { volume: Box::new(data), snapshots: Vec::new() }),
        Command::Instance(InstanceCommand::Import { instance: Box::new(mail), snapshots: Vec::new() }),
        Command::Instance(InstanceCommand::Report { id, report }),
        Command::Snapshot(SnapshotCommand::Create { instance: id, id: SHOT, name, at, expires_at: Timestamp::NEVER }),
        Command::Snapshot(SnapshotCommand::Taken { instance: id, id: SHOT, epoch: Epoch(1), size: 1 }),
    ] {
        apply(&mut state, &command);
    }
    state
}

/// What a search finds of a volume.
fn find(state: &ClusterState, id: VolumeId) -> UnknownVolume {
    let due = Record::expected(state, A, id).unwrap();
    let snapshots = if id == instance().into() { vec![SHOT] } else { Vec::new() };
    UnknownVolume {
        pool: due.pool,
        id,
        epoch: Epoch(1),
        snapshots,
        running_start_number: None,
        record_status: RecordStatus::Record(Box::new(due.record)),
    }
}

/// The pool of that cluster with both volumes, on the first member.
fn finds() -> SearchResult {
    let state = old();
    let pool = NewPool { name: PoolName::new("p").unwrap(), kind: PoolKind::Dir, config: BTreeMap::new() };
    let volumes = vec![find(&state, instance().into()), find(&state, data())];
    SearchResult { pools: vec![pool], volumes, refusals: Vec::new() }
}

fn record(find: &mut UnknownVolume) -> &mut Record {
    match &mut find.record_status {
        RecordStatus::Record(record) => record,
        RecordStatus::Unavailable { why } => panic!("{why}"),
    }
}

/// Executes a plan, and returns the instance if it was recovered.
fn execute(state: &mut ClusterState, plan: &Plan) -> Option<Instance> {
    for step in &plan.steps {
        if let Step::Propose(command) = step {
            apply(state, command);
        }
    }
    state.instances.get(&instance()).cloned()
}

#[test]
fn everything_comes_back_with_what_it_needs() {
    let before = old();
    let mut state = fresh();
    let plan = plan(&state, &[(A, finds())].into(), false);
    assert_eq!((&plan.missing_prerequisites, &plan.notes), (&BTreeSet::new(), &Vec::new()));
    let shown: Vec<_> = plan.volumes.iter().map(|v| (v.kind.as_str(), v.name.as_str(), v.snapshots)).collect();
    assert_eq!(shown, [("container", "mail", 1), ("volume", "data", 0)]);
    let back = execute(&mut state, &plan).unwrap();
    let was = before.instances.get(&instance()).unwrap();
    assert_eq!((&back.spec, back.desired_run.intent), (&was.spec, Intent::Stopped));
    assert_eq!(state.expanded_devices(&back.project, &back.spec), before.expanded_devices(&was.project, &was.spec));
    assert!(state.volumes.get(&data()).unwrap().is_ready());
    let again = super::plan(&state, &[(A, finds())].into(), false);
    assert!(again.volumes.is_empty(), "it is known now: {again:?}");
}

#[test]
fn no_quota_keeps_anything_behind() {
    let mut state = fresh();
    let mut finds = finds();
    let safe = basalt_model::pool::Pool { kind: PoolKind::Btrfs, ..testing::pool("safe") };
    apply(&mut state, &Command::Pool(PoolCommand::Add(safe)));
    let update = |limit: &str| {
        let config = map(&[("restricted", "true"), ("limits.disk", limit), ("limits.instances", "0")]);
        let name = ProjectName::default_project();
        Command::Project(ProjectCommand::Update { name, expected_generation: None, description: String::new(), config })
    };
    apply(&mut state, &update("1MiB"));
    let Subject::Volume { volume, .. } = &mut record(&mut finds.volumes[1]).subject else { panic!("not a volume") };
    volume.config = map(&[("size", "5MiB")]);
    let plan = plan(&state, &[(A, finds)].into(), false);
    assert_eq!((&plan.missing_prerequisites, &plan.notes), (&BTreeSet::new(), &Vec::new()));
    assert!(execute(&mut state, &plan).is_some() && state.volumes.contains_key(&data()));
    // The project can still be changed, but gets nothing new.
    apply(&mut state, &update("2MiB"));
    let new = InstanceCommand::Create(Box::new(testing::instance("new")));
    assert!(state.apply(&Command::Instance(new)).unwrap_err().to_string().contains("limits."));
}

#[test]
fn guests_run_if_they_still_do_or_the_operator_wants_it() {
    for (running, start, intent) in
        [(None, false, Intent::Stopped), (Some(7), false, Intent::Running), (None, true, Intent::Running)]
    {
        let mut state = fresh();
        let mut finds = finds();
        finds.volumes[0].running_start_number = running;
        let plan = plan(&state, &[(A, finds)].into(), start);
        let run = execute(&mut state, &plan).unwrap().desired_run;
        assert_eq!(run.intent, intent);
        assert!(running.is_none_or(|count| run.start_number == count), "it continues, and is not started again");
    }
}

#[test]
fn of_two_copies_the_newer_one_comes_back() {
    let mut state = fresh();
    let mut newer = finds();
    newer.volumes.iter_mut().for_each(|find| find.epoch = Epoch(2));
    let plan = plan(&state, &[(A, finds()), (B, newer)].into(), false);
    assert!(plan.volumes.iter().all(|volume| volume.location == "node2"), "{plan:?}");
    assert_eq!(plan.notes.len(), 2);
    assert_eq!(execute(&mut state, &plan).unwrap().placement, Placement::On { node: B, epoch: Epoch(2) });
}

/// Its member was away when the other copy came back.
#[test]
fn a_newer_copy_than_the_cluster_has_is_reported() {
    let mut state = fresh();
    let mut newer = finds();
    let first = plan(&state, &[(A, finds())].into(), false);
    execute(&mut state, &first).unwrap();
    newer.volumes.iter_mut().for_each(|find| find.epoch = Epoch(2));
    let plan = plan(&state, &[(A, finds()), (B, newer)].into(), false);
    assert!(plan.volumes.is_empty(), "{plan:?}");
    let reported =
        plan.notes.iter().filter(|note| note.contains("on node2 stays as it is: the cluster continues with an older"));
    assert_eq!(reported.count(), 2, "{:?}", plan.notes);
}

#[test]
fn what_is_missing_is_named_and_holds_up_nothing_else() {
    let mut state = fresh();
    let mut finds = finds();
    let found = record(&mut finds.volumes[0]);
    found.networks.clear();
    let Subject::Instance { instance: mail, .. } = &mut found.subject else { panic!("not an instance") };
    mail.spec.devices.insert("eth1".into(), map(&[("type", "nic"), ("network", "dmz")]));
    let plan = plan(&state, &[(A, finds)].into(), false);
    let missing = ["dmz", "lan"].map(|name| format!("Network \"{name}\" in project \"default\""));
    assert_eq!(plan.missing_prerequisites, BTreeSet::from(missing));
    assert_eq!(plan.volumes.len(), 2, "both are shown");
    assert_eq!(execute(&mut state, &plan), None);
    assert!(state.volumes.contains_key(&data()));
}

#[test]
fn the_root_disk_stays_where_it_was_found() {
    let mut state = fresh();
    apply(&mut state, &Command::Pool(PoolCommand::Add(testing::pool("q"))));
    apply(&mut state, &testing::set_default_profile(testing::root_disk("q")));
    let plan = plan(&state, &[(A, finds())].into(), false);
    assert!(plan.notes.iter().any(|note| note.contains("profile default")), "{:?}", plan.notes);
    let back = execute(&mut state, &plan).unwrap();
    assert_eq!(state.root_pool(&back.project, &back.spec), Some(PoolName::new("p").unwrap()));
}

#[test]
fn records_are_checked_like_requests() {
    let mut state = fresh();
    let mut finds = finds();
    let Subject::Instance { instance: mail, .. } = &mut record(&mut finds.volumes[0]).subject else {
        panic!("not an instance")
    };
    mail.spec.config = map(&[("limits.cpu", "many"), ("user.a", "b")]);
    let Subject::Volume { volume, .. } = &mut record(&mut finds.volumes[1]).subject else { panic!("not a volume") };
    volume.project = ProjectName::new("gone").unwrap();
    let plan = plan(&state, &[(A, finds)].into(), false);
    assert!(plan.notes.iter().any(|note| note.contains("limits.cpu")), "{:?}", plan.notes);
    let missing: Vec<&str> = plan.missing_prerequisites.iter().map(String::as_str).collect();
    assert_eq!(missing, ["Project \"gone\"", "Storage volume \"data\" in project \"default\""]);
    assert_eq!((execute(&mut state, &plan), state.volumes.len()), (None, 0));
}

#[test]
fn an_instance_gets_its_address_back() {
    let mut before = old();
    let mut state = fresh();
    let name = before.networks.keys().next().unwrap().clone();
    let config = map(&[("ipv4.address", "10.9.0.1/24"), ("bridge.scope", "cluster")]);
    let network = name.clone();
    let device = "eth0".to_owned();
    let ipv4 = "10.9.0.77".parse().ok();
    let leased = vec![basalt_model::command::Allocation { instance: instance(), device, network, ipv4, ipv6: None }];
    let span = NetworkCommand::SpanCluster {
        name,
        expected_generation: None,
        description: String::new(),
        config,
        leased_addresses: leased,
    };
    apply(&mut before, &Command::Network(span));
    let volumes = vec![find(&before, instance().into()), find(&before, data())];
    let plan = plan(&state, &[(A, SearchResult { volumes, ..finds() })].into(), false);
    execute(&mut state, &plan).unwrap();
    assert_eq!(state.nic_addresses.values().map(|held| held.ipv4).collect::<Vec<_>>(), [ipv4]);
}
