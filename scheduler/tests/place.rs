//! Placement, with an example of each rule.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod random;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_model::cpu::CpuModel;
use basalt_model::instance::{Instance, Kind, Live, Move, MovePlan, Placement};
use basalt_model::member::{Duty, Health, Member, VmCapabilities};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::port::{Liveness, Load};
use basalt_model::profile::Profile;
use basalt_model::project::Project;
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::volume::CustomVolume;
use basalt_model::{
    ClusterState, Epoch, GroupName, InstanceId, MemberName, NetworkName, NodeId, PoolName, ProfileName, ProjectName,
    Timestamp, VolumeId,
};
use basalt_scheduler::{
    Decision, Request, choose_move_target, explained_choice, next_placements, only_eligible_member, place,
};

const GIB: u64 = 1 << 30;

#[derive(Debug, Default, Clone)]
struct Heard(BTreeMap<NodeId, Load>);

impl Liveness for Heard {
    fn load(&self, node: NodeId) -> Option<Load> {
        self.0.get(&node).cloned()
    }
}

fn member(id: u64) -> Member {
    let mut member = testing::member(NodeId(id), &format!("node{id}"));
    member.announced.cpus = 4;
    member.announced.memory_bytes = 8 * GIB;
    member.announced.engine_versions = map(&[("container", "lxc")]);
    member
}

fn instance(at: u128, name: &str) -> Instance {
    Instance { id: InstanceId(uuid::Uuid::from_u128(at)), ..testing::instance(name) }
}

fn add(state: &mut ClusterState, instance: Instance) {
    state.instance_names.insert((instance.project.clone(), instance.name.clone()), instance.id);
    state.instances.insert(instance.id, instance);
}

/// `members` identical hosts, with a pool of 100 GiB each, a network, and a default profile that uses both.
fn cluster(members: impl IntoIterator<Item = Member>) -> ClusterState {
    let mut state = ClusterState::default();
    let mut status = BTreeMap::new();
    for member in members {
        status.insert(member.id, PoolStatus::Ready { total_bytes: 100 * GIB });
        state.members.insert(member.id, member);
    }
    let pool = Pool { status, ..testing::pool("default") };
    state.pools.insert(pool.name.clone(), pool);
    let network = Network::new(NetworkName::new("br0").unwrap(), NetworkKind::Bridge);
    state.networks.insert(network.id(), network);
    let mut profile = testing::profile("default");
    profile.devices = testing::root_disk("default");
    profile.devices.insert("eth0".into(), map(&[("type", "nic"), ("network", "br0")]));
    state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
    state
}

fn set(instance: &mut Instance, key: &str, value: &str) {
    instance.spec.config.insert(key.into(), value.into());
}

fn root_of(instance: &mut Instance, size: &str) {
    instance.spec.devices.extend(testing::root_disk("default"));
    instance.spec.devices.get_mut("root").unwrap().insert("size".into(), size.into());
}

fn nodes(decisions: &[Decision]) -> Vec<u64> {
    let node = |d: &Decision| match d {
        Decision::Place { node, .. } => node.0,
        Decision::Refuse { reason, .. } => panic!("refused: {reason}"),
    };
    decisions.iter().map(node).collect()
}

#[test]
fn an_owner_is_known_in_advance_only_if_other_instances_do_not_matter() {
    let heard = Heard([1, 2].map(|node| (NodeId(node), Load::default())).into());
    let alone = cluster([member(1)]);
    let pair = cluster([member(1), member(2)]);
    let plain = instance(1, "a");
    assert_eq!(only_eligible_member(&alone, &heard, &plain), Some(NodeId(1)));
    assert_eq!(only_eligible_member(&alone, &Heard::default(), &plain), None);
    assert_eq!(only_eligible_member(&pair, &heard, &plain), None);
    let aimed =
        Instance { placement_target: PlacementTarget::Member(MemberName::new("node2").unwrap()), ..plain.clone() };
    assert_eq!(only_eligible_member(&pair, &heard, &aimed), Some(NodeId(2)));
    let [mut memory, mut disk, mut cpus] = [plain.clone(), plain.clone(), plain];
    set(&mut memory, "limits.memory", "1MiB");
    root_of(&mut disk, "1GiB");
    set(&mut cpus, "limits.cpu", "5");
    assert_eq!([memory, disk, cpus].map(|wanted| only_eligible_member(&alone, &heard, &wanted)), [None; 3]);
}

#[test]
fn networks_are_those_of_the_project() {
    let mut state = cluster([member(1)]);
    for (name, feature) in [("own", "true"), ("plain", "false")] {
        let project = Project { config: map(&[("features.networks", feature)]), ..testing::project(name) };
        let name = project.name.clone();
        state.projects.insert(name.clone(), project);
        let shared = state.profiles.values().next().unwrap().clone();
        state.profiles.insert((name.clone(), shared.name.clone()), Profile { project: name, ..shared });
    }
    let of = |project: &str, at| Instance { project: ProjectName::new(project).unwrap(), ..instance(at, "web") };
    add(&mut state, of("plain", 1));
    assert_eq!(nodes(&next_placements(&state, &Heard::default(), 10)), [1]);
    let mut alone = state.clone();
    add(&mut alone, of("own", 2));
    let decisions = next_placements(&alone, &Heard::default(), 10);
    let [_, Decision::Refuse { reason, .. }] = &decisions[..] else { panic!("{decisions:?}") };
    assert!(reason.to_string().contains("br0"), "{reason}");
    let own = ProjectName::new("own").unwrap();
    let network = Network { project: own, ..Network::new(NetworkName::new("br0").unwrap(), NetworkKind::Ovn) };
    alone.networks.insert(network.id(), network);
    assert_eq!(nodes(&next_placements(&alone, &Heard::default(), 10)), [1, 1]);
}

#[test]
fn an_instance_goes_where_its_volumes_are() {
    let mut state = cluster((1..=3).map(member));
    for (owner, name) in [(2, "data"), (3, "logs")] {
        let volume = CustomVolume { owner: NodeId(owner), ..testing::volume("default", name) };
        let key = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
        state.volume_names.insert(key, volume.id);
        state.volumes.insert(volume.id, volume);
    }
    let mut with = |at, volumes: &[&str]| {
        let mut new = instance(at, &format!("i{at}"));
        for name in volumes {
            let path = format!("/{name}");
            let device = [("type", "disk"), ("pool", "default"), ("source", *name), ("path", path.as_str())];
            new.spec.devices.insert((*name).to_owned(), map(&device));
        }
        add(&mut state, new);
    };
    with(1, &["data"]);
    with(2, &["data", "logs"]);
    with(3, &["lost"]);
    let decisions = next_placements(&state, &Heard::default(), 10);
    let [Decision::Place { node, .. }, Decision::Refuse { reason: apart, .. }, Decision::Refuse { reason: lost, .. }] =
        &decisions[..]
    else {
        panic!("{decisions:?}")
    };
    assert_eq!(*node, NodeId(2));
    let apart = apart.to_string();
    assert!(apart.contains("node1, node3: storage volume data is on member node2"), "{apart}");
    assert!(apart.contains("node2: storage volume logs is on member node3"), "{apart}");
    assert!(lost.to_string().contains("storage volume lost does not exist"), "{lost}");
}

#[test]
fn sizes_of_volumes_reserve_nothing() {
    let mut state = cluster([member(1)]);
    let volume = CustomVolume { config: map(&[("size", "10TiB")]), ..testing::volume("default", "data") };
    state.volumes.insert(volume.id, volume);
    let mut new = instance(1, "web");
    root_of(&mut new, "1GiB");
    add(&mut state, new);
    assert_eq!(nodes(&next_placements(&state, &Heard::default(), 10)), [1]);
}

#[test]
fn a_volume_of_the_same_name_is_another_one() {
    let mut state = cluster((1..=2).map(member));
    for owner in 1..=2 {
        let id = VolumeId(uuid::Uuid::from_u128(owner.into()));
        let volume = CustomVolume { id, owner: NodeId(owner), ..testing::volume("default", "data") };
        let key = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
        state.volume_names.insert(key, id);
        state.volumes.insert(id, volume);
    }
    let mut web = instance(1, "web");
    let device = [("type", "disk"), ("pool", "default"), ("source", "data"), ("path", "/data")];
    web.spec.devices.insert("data".to_owned(), map(&device));
    web.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
    let away = Request { excluded_member: Some(NodeId(1)), ..Request::of(&state, &web) };
    let refused = place(&state, &Heard::default(), &away).unwrap_err().to_string();
    assert!(refused.contains("storage volume data is on member node1"), "{refused}");
}

#[test]
fn a_burst_is_spread_evenly() {
    let mut state = cluster((1..=4).map(member));
    for at in 0..100 {
        add(&mut state, instance(at, &format!("bench-{at}")));
    }
    let mut counts: BTreeMap<u64, u32> = BTreeMap::new();
    for node in nodes(&next_placements(&state, &Heard::default(), 100)) {
        *counts.entry(node).or_default() += 1;
    }
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [25, 25, 25, 25]);
}

#[test]
fn a_family_is_spread_over_failure_domains_first() {
    let mut state = cluster((1..=4).map(|id| {
        let mut m = member(id);
        m.failure_domain = if id <= 3 { "a" } else { "b" }.into();
        m
    }));
    // Domain b's only member is the fullest one; the second of a family goes there all the same.
    let mut big = instance(900, "other");
    set(&mut big, "limits.memory", "4GiB");
    big.placement = Placement::On { node: NodeId(4), epoch: Epoch(1) };
    add(&mut state, big);
    add(&mut state, instance(1, "web-1"));
    add(&mut state, instance(2, "web-2"));
    let chosen = nodes(&next_placements(&state, &Heard::default(), 10));
    assert!(chosen[0] <= 3 && chosen[1] == 4, "{chosen:?}");
}

#[test]
fn busy_members_come_last_and_memory_decides_among_the_rest() {
    let mut state = cluster((1..=3).map(member));
    let mut held = instance(900, "held");
    set(&mut held, "limits.memory", "2GiB");
    held.placement = Placement::On { node: NodeId(2), epoch: Epoch(1) };
    add(&mut state, held);
    add(&mut state, instance(1, "web"));
    let load = |load1| Load { load1, memory_available: 4 * GIB, ..Load::default() };
    let heard = Heard([(NodeId(1), load(8.0)), (NodeId(2), load(0.1)), (NodeId(3), load(1.0))].into());
    assert_eq!(nodes(&next_placements(&state, &heard, 10)), [3]);
}

#[test]
fn a_move_goes_to_a_member_that_has_a_copy_and_is_online() {
    let offline = Member { health: Health::Offline { since: Timestamp(1) }, ..member(3) };
    let mut state = cluster([member(1), member(2), offline, member(4)]);
    let mut web = instance(1, "web");
    state.standby_members.insert(web.id, [3, 4].map(NodeId).into());
    let Instance { placement_target: target, project, name, spec, .. } = web.clone();
    let plan = MovePlan { placement_target: target, project, name, spec };
    let from = NodeId(1);
    let epoch = Epoch(1);
    let target_epoch = Epoch(2);
    web.placement = Placement::Moving(Box::new(Move { from, epoch, to: None, target_epoch, plan, live: None }));
    assert_eq!(choose_move_target(&state, &Heard::default(), &web), Some(Ok(NodeId(4))));
}

#[test]
fn the_refusal_names_every_member_with_its_reason() {
    let mut all: Vec<Member> = (1..=11).map(member).collect();
    all[0].health = Health::Offline { since: Timestamp(1) };
    all[1].duty = Duty::Evacuated;
    all[2].config.insert("scheduler.instance".into(), "manual".into());
    all[3].config.insert("scheduler.instance".into(), "group".into());
    all[4].announced.architecture = "aarch64".into();
    all[5].announced.engine_versions.clear();
    all[8].announced.cpus = 2;
    all[9].announced.memory_bytes = GIB;
    let mut state = cluster(all);
    let mut pool = state.pools.get(&PoolName::new("default").unwrap()).unwrap().clone();
    pool.status.remove(&NodeId(7));
    pool.status.insert(NodeId(8), PoolStatus::Ready { total_bytes: GIB });
    state.pools.insert(pool.name.clone(), pool);
    let heard = Heard([(NodeId(11), Load { memory_available: GIB / 2, ..Load::default() })].into());
    let mut web = instance(1, "web");
    set(&mut web, "limits.memory", "2GiB");
    set(&mut web, "limits.cpu", "0-3");
    root_of(&mut web, "10GiB");
    let text = place(&state, &heard, &Request::of(&state, &web)).unwrap_err().to_string();
    let wanted = "no member can take instance web: node1: offline; node2: evacuated; \
        node3: scheduler.instance=manual: takes only instances that name it as target; \
        node4: scheduler.instance=group: takes only instances that name it or one of its groups as target; \
        node5: architecture is aarch64, not x86_64; node6: cannot run instances of type container; \
        node7: storage pool default is not ready: the member has not created it yet; \
        node8: not enough space in storage pool default: 1 GiB of 1 GiB is neither used nor committed, 10 GiB needed; \
        node9: has no CPU 2: it has 2; node10: not enough memory: 1 GiB free of 1 GiB, 2 GiB needed; \
        node11: not enough memory: 512 MiB free of 8 GiB, 2 GiB needed";
    assert_eq!(text, wanted);
}

#[test]
fn a_choice_is_explained() {
    let mut state = cluster((1..=4).map(member));
    let mut big = instance(9, "big");
    set(&mut big, "limits.memory", "4GiB");
    big.placement = Placement::On { node: NodeId(2), epoch: Epoch(1) };
    add(&mut state, big);
    state.members.get_mut(&NodeId(4)).unwrap().duty = Duty::Evacuated;
    let web = instance(1, "web");
    let explained =
        |request: Request| explained_choice(&state, &Heard::default(), &request).map(|c| (c.node.0, c.why)).unwrap();
    let any = Request::of(&state, &web);
    assert_eq!(explained(any.clone()), (1, "it is as good as any (node4: evacuated)".to_owned()));
    // The member where the instance is now is no alternative.
    let away = Request { excluded_member: Some(NodeId(1)), ..any.clone() };
    assert_eq!(explained(away), (3, "it has committed less of its memory (node4: evacuated)".to_owned()));
    let named = Request { placement_target: PlacementTarget::Member(MemberName::new("node2").unwrap()), ..any };
    assert_eq!(explained(named), (2, "it is the target".to_owned()));
}

#[test]
fn a_restricted_project_keeps_to_its_groups() {
    let east = GroupName::new("east").unwrap();
    let mut state = cluster([member(1), Member { groups: [east].into(), ..member(2) }, member(3)]);
    let config = map(&[("restricted", "true"), ("restricted.cluster.groups", "west, east")]);
    let project = Project { config, ..testing::project("default") };
    state.projects.insert(project.name.clone(), project);
    for at in 1..=3 {
        add(&mut state, instance(at, &format!("c{at}")));
    }
    assert_eq!(nodes(&next_placements(&state, &Heard::default(), 10)), [2, 2, 2]);
    let mut named = instance(9, "c9");
    named.placement_target = PlacementTarget::Member(MemberName::new("node1").unwrap());
    let refused = place(&state, &Heard::default(), &Request::of(&state, &named)).unwrap_err().to_string();
    assert!(refused.contains("node1: not in any cluster group that the project may use"), "{refused}");
}

#[test]
fn a_batch_does_not_promise_the_same_memory_twice() {
    let mut state = cluster([member(1)]);
    for at in 1..=5 {
        let mut each = instance(at, &format!("web-{at}"));
        set(&mut each, "limits.memory", "2GiB");
        add(&mut state, each);
    }
    let decisions = next_placements(&state, &Heard::default(), 10);
    let placed = decisions.iter().filter(|d| matches!(d, Decision::Place { .. })).count();
    assert_eq!((placed, decisions.len()), (4, 5));
    // What the host could really give out counts too, less what the batch has just taken.
    let heard = Heard([(NodeId(1), Load { memory_available: 5 * GIB, ..Load::default() })].into());
    let placed = |d: &Vec<Decision>| d.iter().filter(|d| matches!(d, Decision::Place { .. })).count();
    assert_eq!(placed(&next_placements(&state, &heard, 10)), 2);
}

#[test]
fn a_member_promises_as_much_memory_as_its_operator_allows() {
    let placed = |percent: &str, heard: &Heard| {
        let mut member = member(1);
        member.config.insert("scheduler.memory_overcommit".into(), percent.into());
        let mut state = cluster([member]);
        for at in 1..=8 {
            let mut each = instance(at, &format!("web-{at}"));
            set(&mut each, "limits.memory", "2GiB");
            add(&mut state, each);
        }
        next_placements(&state, heard, 10).iter().filter(|d| matches!(d, Decision::Place { .. })).count()
    };
    let idle = Heard::default();
    assert_eq!([placed("", &idle), placed("150", &idle), placed("90", &idle)], [4, 6, 3]);
    // Of what is free now, too.
    let heard = Heard([(NodeId(1), Load { memory_available: 4 * GIB, ..Load::default() })].into());
    assert_eq!([placed("", &heard), placed("150", &heard)], [2, 3]);
}

#[test]
fn vms_go_where_they_can_run_well() {
    let qemu = |id, version: &str, emulates| {
        let mut member = member(id);
        member.announced.engine_versions = map(&[("virtual-machine", version)]);
        member.announced.emulates_vms = emulates;
        member
    };
    let mut state = cluster([qemu(1, "10.0.2", true), qemu(2, "7.2.22", false)]);
    let mut vm = instance(1, "v1");
    vm.spec.kind = Kind::VirtualMachine;
    let explained = |state: &ClusterState, vm: &Instance| {
        let found = explained_choice(state, &Heard::default(), &Request::of(state, vm)).unwrap();
        (found.node.0, found.why)
    };
    assert_eq!(explained(&state, &vm), (2, "it has KVM".to_owned()));
    set(&mut vm, "volatile.vm.definition", "pc-q35-7.2");
    assert_eq!(explained(&state, &vm).0, 2);
    set(&mut vm, "volatile.vm.definition", "pc-q35-9.1");
    let lacks = "no other member can take it (node2: its QEMU 7.2.22 does not support the machine type pc-q35-9.1)";
    assert_eq!(explained(&state, &vm), (1, lacks.to_owned()));
    let mut renewed = vm.clone();
    set(&mut renewed, "hardware.version", "2");
    assert_eq!(explained(&state, &renewed).0, 2, "it gets new hardware");
    set(&mut renewed, "volatile.vm.definition", "pc-q35-9.1 2");
    assert_eq!(explained(&state, &renewed).0, 1, "it has that");

    // One that runs on must find the same there.
    state.members.insert(NodeId(3), qemu(3, "10.0.2", false));
    let Instance { placement_target: target, project, name, spec, .. } = vm.clone();
    let plan = MovePlan { placement_target: target, project, name, spec };
    let from = NodeId(3);
    let live = Some(Live::new(None, false));
    let epoch = Epoch(1);
    let target_epoch = Epoch(2);
    vm.placement = Placement::Moving(Box::new(Move { from, epoch, to: None, target_epoch, plan, live }));
    let refused = choose_move_target(&state, &Heard::default(), &vm).unwrap().unwrap_err().to_string();
    assert!(refused.contains("node1: emulates virtual machines, and the running one has KVM"), "{refused}");

    // It must also find the features of its CPU there.
    let mut target = qemu(1, "10.0.2", false);
    target.announced.best_vm_cpu =
        Some(CpuModel { vendor: "AMD".into(), address_bits: 48, features: ["aes".to_owned()].into() });
    state.members.insert(NodeId(1), target);
    set(&mut vm, "volatile.vm.cpu", "43 aes AMD");
    assert_eq!(choose_move_target(&state, &Heard::default(), &vm), Some(Ok(NodeId(1))));
    set(&mut vm, "volatile.vm.cpu", "43 aes,avx2 AMD");
    let refused = choose_move_target(&state, &Heard::default(), &vm).unwrap().unwrap_err().to_string();
    assert!(
        refused.contains("node1: cannot take over the running VM: its processor does not support avx2"),
        "{refused}"
    );
}

#[test]
fn vms_go_where_they_are_offered_what_they_need() {
    let offering = |id, offer| {
        let mut member = member(id);
        member.announced.engine_versions = map(&[("virtual-machine", "7.2.22")]);
        member.announced.vm_capabilities = offer;
        member
    };
    let vm = |number, key: &str| {
        let mut vm = instance(number, &format!("v{number}"));
        vm.spec.kind = Kind::VirtualMachine;
        set(&mut vm, key, "true");
        vm
    };
    let rich = VmCapabilities { supports_nesting: true, huge_page_bytes: GIB };
    let mut state = cluster([offering(1, Some(VmCapabilities::default())), offering(2, Some(rich))]);
    // What is set aside in huge pages is not available for anything else.
    let heard = Heard([(NodeId(2), Load { memory_available: GIB / 2, ..Load::default() })].into());
    let chosen = |state: &ClusterState, heard: &Heard, vm: &Instance| {
        let found = explained_choice(state, heard, &Request::of(state, vm));
        found.map(|found| (found.node.0, found.why)).map_err(|refusal| refusal.to_string())
    };
    let lacks = "no other member can take it (node1: has no nested virtualisation (hardware.nested))";
    assert_eq!(chosen(&state, &Heard::default(), &vm(1, "hardware.nested")), Ok((2, lacks.to_owned())));
    let [mut first, second] = [2, 3].map(|number| vm(number, "limits.memory.hugepages"));
    assert_eq!(chosen(&state, &heard, &first).unwrap().0, 2);
    first.placement = Placement::On { node: NodeId(2), epoch: Epoch(1) };
    state.instances.insert(first.id, first);
    let refused = chosen(&state, &heard, &second).unwrap_err();
    let full = "node2: not enough huge pages (vm.nr_hugepages): 0 B free of 1 GiB, 1 GiB needed";
    assert!(refused.ends_with(full), "{refused}");

    // A member of an earlier release announces nothing.
    let state = cluster([offering(1, Some(VmCapabilities::default())), offering(3, None)]);
    assert_eq!(chosen(&state, &heard, &second).unwrap().0, 3);
    assert_eq!(chosen(&state, &heard, &vm(1, "hardware.nested")).unwrap().0, 3);

    let mut micro = vm(4, "user.x");
    set(&mut micro, "vm.engine", "micro");
    let refused = chosen(&state, &heard, &micro).unwrap_err();
    assert!(
        refused.contains("cannot run microVMs, which need KVM") && refused.contains("use vm.engine=qemu"),
        "{refused}"
    );
    let mut without_qemu = member(4);
    without_qemu.announced.engine_versions = map(&[("micro", "0.1.0")]);
    assert_eq!(chosen(&cluster([offering(1, None), without_qemu]), &heard, &micro).unwrap().0, 4);
}

#[test]
fn a_profile_asks_for_its_instances_unless_they_say_otherwise() {
    let mut state = cluster([member(1)]);
    let key = (ProjectName::default_project(), ProfileName::default_profile());
    let mut profile = state.profiles.get(&key).unwrap().clone();
    profile.config.insert("limits.memory".into(), "16GiB".into());
    state.profiles.insert(key, profile);
    let mut web = instance(1, "web");
    assert!(place(&state, &Heard::default(), &Request::of(&state, &web)).is_err());
    set(&mut web, "limits.memory", "");
    assert_eq!(place(&state, &Heard::default(), &Request::of(&state, &web)), Ok(NodeId(1)));
}

#[test]
fn refused_and_placed_instances_are_left_alone() {
    let mut state = cluster([member(1)]);
    let mut refused = instance(1, "refused");
    refused.placement = Placement::Unplaced { refusal: Some("no room".into()) };
    add(&mut state, refused);
    let mut placed = instance(2, "placed");
    placed.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
    add(&mut state, placed);
    assert_eq!(next_placements(&state, &Heard::default(), 10), []);
}

#[test]
fn a_large_cluster_is_summed_once_a_call() {
    let mut state = cluster((1..=5000).map(member));
    for at in 0..50_000u64 {
        let mut each = instance(u128::from(at), &format!("i{at}"));
        set(&mut each, "limits.memory", "64MiB");
        each.placement = Placement::On { node: NodeId(at % 5000 + 1), epoch: Epoch(1) };
        add(&mut state, each);
    }
    for at in 50_000..50_100u128 {
        add(&mut state, instance(at, &format!("new-{at}")));
    }
    let begin = Instant::now();
    let decisions = next_placements(&state, &Heard::default(), 100);
    let took = begin.elapsed();
    assert_eq!(decisions.len(), 100);
    // Generous for a debug build on a busy host; recomputing the sums per request would take minutes.
    assert!(took < Duration::from_secs(20), "{took:?}");
    println!("100 placements among 5,000 members and 50,000 instances: {took:?}");
}
