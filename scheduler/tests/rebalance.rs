//! Members are evened out by few moves, which never make it worse.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_model::instance::{Instance, Intent, Phase, Placement, Report};
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::{Duty, Member};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::port::{Liveness, Load};
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::{ClusterState, Epoch, Generation, InstanceId, MemberName, NodeId, Timestamp};
use basalt_scheduler::{Reason, Request, Step, Usage, check_member, rebalance};
use proptest::prelude::*;

const GIB: u64 = 1 << 30;
/// Memory and CPUs of each member. So a GiB is a hundredth of it.
const MEMORY: u64 = 100 * GIB;
const CPUS: u32 = 8;

/// Guests by name, with the member that each is on, and members whose load follows from that.
#[derive(Debug, Clone, Default)]
struct World {
    state: ClusterState,
    used: BTreeMap<InstanceId, Usage>,
    members: u64,
}

impl Liveness for World {
    fn load(&self, node: NodeId) -> Option<Load> {
        let owner = |id: &InstanceId| self.state.instances.get(id).unwrap().placement.owner().unwrap().0;
        let here = self.used.iter().filter(|(id, _)| owner(id) == node).map(|(_, usage)| usage);
        let (memory, cpus) =
            here.fold((0, 0.0), |(memory, cpus), usage| (memory + usage.memory, cpus + usage.busy_cpus));
        Some(Load { memory_available: MEMORY.saturating_sub(memory), load1: cpus, ..Load::default() })
    }
}

impl World {
    fn of(members: u64) -> Self {
        let mut world = World { members, ..World::default() };
        world.state.feature_level = FEATURE_LEVEL;
        let mut status = BTreeMap::new();
        for id in 1..=members {
            let mut member = testing::member(NodeId(id), &format!("node{id}"));
            (member.announced.memory_bytes, member.announced.cpus) = (MEMORY, CPUS);
            member.announced.engine_versions = map(&[("container", "lxc")]);
            status.insert(NodeId(id), PoolStatus::Ready { total_bytes: 1 << 40 });
            world.state.members.insert(NodeId(id), member);
        }
        let pool = Pool { status, ..testing::pool("default") };
        world.state.pools.insert(pool.name.clone(), pool);
        let mut profile = testing::profile("default");
        profile.devices = testing::root_disk("default");
        world.state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
        world
    }

    /// Adds a guest that runs on a member and uses this many GiB and CPUs.
    fn add(&mut self, name: &str, node: u64, memory: u64, cpus: f64) -> InstanceId {
        let id = InstanceId(uuid::Uuid::from_u128(self.used.len() as u128 + 1));
        let mut instance = Instance { id, ..testing::instance(name) };
        let epoch = Epoch(1);
        let generation = Generation(1);
        instance.placement = Placement::On { node: NodeId(node), epoch };
        instance.desired_run.intent = Intent::Running;
        let phase = Phase::Running;
        let request = instance.desired_run.request_number;
        let at = Timestamp(1);
        instance.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: request, reason: None, at });
        self.state.instance_names.insert((instance.project.clone(), instance.name.clone()), id);
        self.state.instances.insert(id, instance);
        self.used.insert(id, Usage { memory: memory * GIB, busy_cpus: cpus });
        id
    }

    fn change(&mut self, id: InstanceId, change: impl FnOnce(&mut Instance)) {
        change(&mut self.state.instances.get_mut(&id).unwrap());
    }

    fn plan(&self) -> Vec<Step> {
        rebalance(&self.state, self, &self.used)
    }

    fn execute(&mut self, step: Step) {
        assert_eq!(self.state.instances.get(&step.id).unwrap().placement.owner(), Some((step.from, Epoch(1))));
        self.change(step.id, |i| i.placement = Placement::On { node: step.to, epoch: Epoch(1) });
    }

    /// Difference between the fullest and the emptiest member.
    fn difference(&self) -> f64 {
        let share = |id| {
            let load = self.load(NodeId(id)).unwrap();
            let memory = 1.0 - load.memory_available as f64 / MEMORY as f64;
            memory.max(load.load1 / f64::from(CPUS))
        };
        let shares: Vec<f64> = (1..=self.members).map(share).collect();
        shares.iter().copied().fold(0.0, f64::max) - shares.iter().copied().fold(f64::MAX, f64::min)
    }
}

#[test]
fn a_guest_moves_if_its_volumes_can() {
    let mut world = World::of(2);
    let [first, second] = [("a", 30), ("b", 40)].map(|(name, memory)| world.add(name, 1, memory, 0.1));
    let volume = testing::volume("default", "data");
    let key = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
    world.state.volume_names.insert(key, volume.id);
    world.state.volumes.insert(volume.id, volume);
    let attach = |instance: &mut Instance| {
        let device = [("type", "disk"), ("pool", "default"), ("source", "data"), ("path", "/data")];
        instance.spec.devices.insert("data".into(), map(&device));
    };
    world.change(second, |instance| {
        instance.placement_target = PlacementTarget::Member(MemberName::new("node1").unwrap())
    });
    world.change(first, attach);
    assert_eq!(world.plan(), [Step { id: first, from: NodeId(1), to: NodeId(2) }]);
    world.change(second, attach);
    assert_eq!(world.plan(), [], "both use it");
}

#[test]
fn few_moves_even_out_memory_and_cpus() {
    let mut world = World::of(3);
    let [_, _, small, large] =
        [("a", 6), ("b", 31), ("c", 12), ("d", 38)].map(|(name, memory)| world.add(name, 1, memory, 0.1));
    world.add("e", 2, 25, 0.1);
    let step = |id, to| Step { id, from: NodeId(1), to: NodeId(to) };
    assert_eq!(world.plan(), [step(large, 3), step(small, 2)]);
    world.plan().into_iter().for_each(|step| world.execute(step));
    assert!(world.difference() < 0.02 && world.plan().is_empty(), "{}", world.difference());

    let mut busy = World::of(2);
    let [first, second] = ["a", "b"].map(|name| busy.add(name, 1, 1, 3.0));
    let steps = busy.plan();
    assert!(steps.len() == 1 && [first, second].contains(&steps[0].id) && steps[0].to == NodeId(2), "{steps:?}");
}

#[test]
fn what_is_bound_or_has_no_place_stays() {
    let mut world = World::of(2);
    let free = world.add("free", 1, 40, 0.1);
    world.add("rest", 1, 40, 0.1);
    assert_eq!(world.plan().len(), 1);
    let stays = |what: &str, change: &dyn Fn(&mut World)| {
        let mut other = world.clone();
        change(&mut other);
        assert_eq!(other.plan(), [], "{what}");
    };
    stays("placed by its user", &|world| {
        for id in world.used.clone().into_keys() {
            world.change(id, |i| i.placement_target = PlacementTarget::Member(MemberName::new("node1").unwrap()));
        }
    });
    stays("bound by a device", &|world| {
        for id in world.used.clone().into_keys() {
            let directory = map(&[("type", "disk"), ("source", "/srv"), ("path", "/srv")]);
            world.change(id, |i| drop(i.spec.devices.insert("srv".into(), directory)));
        }
    });
    stays("to be stopped rather than moved", &|world| {
        for id in world.used.clone().into_keys() {
            world.change(id, |i| drop(i.spec.config.insert("cluster.evacuate".into(), "stop".into())));
        }
    });
    stays("the other member is evacuated", &|world| {
        world.state.members.get_mut(&NodeId(2)).unwrap().duty = Duty::Evacuated;
    });
    stays("frozen or not measured", &|world| {
        world.change(free, |i| i.report.as_mut().unwrap().phase = Phase::Frozen);
        world.used.retain(|id, _| *id == free);
    });
}

/// The first of these members has another load than that of its guests.
struct Changed<'a>(&'a World, fn(&mut Load));

impl Liveness for Changed<'_> {
    fn load(&self, node: NodeId) -> Option<Load> {
        let mut load = self.0.load(node)?;
        if node == NodeId(1) {
            (self.1)(&mut load);
        }
        Some(load)
    }
}

#[test]
fn guests_do_not_make_space_for_what_passes() {
    let mut world = World::of(2);
    for (name, node) in [("a", 1), ("b", 1), ("c", 2), ("d", 2)] {
        world.add(name, node, 10, 0.1);
    }
    let plan = |change: fn(&mut Load)| rebalance(&world.state, &Changed(&world, change), &world.used);
    assert_eq!(plan(|load| load.load1 = 8.0), [], "a program of the host is busy");
    assert_eq!(
        plan(|load| *load = Load { heartbeat_age: Duration::from_secs(9), ..Load::default() }),
        [],
        "it is silent"
    );
    let cached = |load: &mut Load| {
        load.memory_available -= 50 * GIB;
        load.zfs_cache_bytes = 50 * GIB;
    };
    assert_eq!(plan(cached), [], "ZFS has filled its cache");
    assert_ne!(plan(|load| load.memory_available -= 50 * GIB), [], "a program of the host needs memory");
}

#[test]
fn what_is_planned_can_become_impossible() {
    let mut world = World::of(2);
    let id = world.add("a", 1, 40, 0.1);
    let can_come = |world: &World| {
        let request = Request::of(&world.state, world.state.instances.get(&id).unwrap());
        check_member(&world.state, world, &request, NodeId(2))
    };
    assert_eq!(can_come(&world), Ok(()));
    world.state.members.get_mut(&NodeId(2)).unwrap().config = map(&[("scheduler.instance", "manual")]);
    assert_eq!(can_come(&world), Err(Reason::ManualPlacementOnly));
}

#[test]
fn a_family_stays_apart() {
    let mut world = World::of(2);
    let domain = |member: &mut Member, name: &str| member.failure_domain = name.into();
    domain(world.state.members.get_mut(&NodeId(1)).unwrap(), "east");
    domain(world.state.members.get_mut(&NodeId(2)).unwrap(), "west");
    // It would be the better one to move.
    world.add("web-1", 1, 40, 0.1);
    let other = world.add("other", 1, 44, 0.1);
    world.add("web-2", 2, 5, 0.1);
    assert_eq!(world.plan(), [Step { id: other, from: NodeId(1), to: NodeId(2) }]);
}

proptest! {
    #[test]
    fn no_step_makes_it_worse(
        members in 2u64..6,
        guests in prop::collection::vec((1u64..6, 0u64..5, 0.0f64..3.0), 0..25),
    ) {
        let mut world = World::of(members);
        for (at, (node, memory, cpus)) in guests.into_iter().enumerate() {
            world.add(&format!("i{at}x"), node.min(members), memory, cpus);
        }
        let steps = world.plan();
        prop_assert_eq!(&steps, &world.plan());
        let mut moved: Vec<InstanceId> = steps.iter().map(|step| step.id).collect();
        moved.sort();
        moved.dedup();
        prop_assert_eq!(moved.len(), steps.len());
        for step in steps {
            let before = world.difference();
            world.execute(step);
            prop_assert!(world.difference() <= before + 1e-9, "{:?}: {} after {}", step, world.difference(), before);
        }
    }
}
