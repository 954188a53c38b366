//! Placement over random clusters: a choice passes every filter by an independent reckoning, a refusal names every
//! member, and the same inputs give the same answer.

use std::collections::BTreeMap;

use basalt_model::instance::{Instance, Intent, Placement};
use basalt_model::limit::{Cpu, parse_bytes, parse_cpu, parse_memory};
use basalt_model::member::{Duty, Health, Member};
use basalt_model::pool::PoolStatus;
use basalt_model::port::{Liveness, Load};
use basalt_model::target::PlacementTarget;
use basalt_model::testing::map;
use basalt_model::{ClusterState, Epoch, GroupName, MemberName, NodeId, PoolName, Timestamp};
use basalt_scheduler::{Decision, Ledger, Request, next_placements, next_placements_with_ledger, place};
use proptest::prelude::*;

use super::{GIB, Heard, add, cluster, instance, member, root_of, set};

prop_compose! {
    fn any_member(id: u64)(
        health in prop::bool::weighted(0.8),
        duty in prop::bool::weighted(0.8),
        mode in prop::sample::select(vec!["", "all", "group", "manual"]),
        arch in prop::bool::weighted(0.9),
        runs in prop::bool::weighted(0.9),
        cpus in 1u32..6,
        memory in 1u64..8,
        domain in 0u8..3,
        grouped in any::<bool>(),
    ) -> Member {
        let mut m = member(id);
        if !health { m.health = Health::Offline { since: Timestamp(1) }; }
        if !duty { m.duty = Duty::Evacuated; }
        m.config.insert("scheduler.instance".into(), mode.into());
        if !arch { m.announced.architecture = "aarch64".into(); }
        if !runs { m.announced.engine_versions.clear(); }
        m.announced.cpus = cpus;
        m.announced.memory_bytes = memory * GIB;
        m.failure_domain = format!("d{domain}");
        if grouped { m.groups.insert(GroupName::new("fast").unwrap()); }
        m
    }
}

#[derive(Debug, Clone)]
struct Demand {
    owner: Option<u64>,
    memory: Option<&'static str>,
    cpu: Option<&'static str>,
    size: Option<&'static str>,
    target: PlacementTarget,
    deleted: bool,
}

prop_compose! {
    fn any_request()(
        owner in prop::option::of(1u64..6),
        memory in prop::option::of(prop::sample::select(vec!["512MiB", "1GiB", "3GiB", "25%", "90%"])),
        cpu in prop::option::of(prop::sample::select(vec!["1", "4", "0-1", "3-3", "0,5"])),
        size in prop::option::of(prop::sample::select(vec!["1GiB", "30GiB", "80GiB"])),
        target in 0u8..8,
        deleted in prop::bool::weighted(0.1),
    ) -> Demand {
        let target = match target {
            0 => PlacementTarget::Member(MemberName::new("node1").unwrap()),
            1 => PlacementTarget::Group(GroupName::new("fast").unwrap()),
            _ => PlacementTarget::Any,
        };
        Demand { owner, memory, cpu, size, target, deleted }
    }
}

fn any_cluster() -> impl Strategy<Value = (ClusterState, Heard)> {
    let members = (1u64..=5).map(any_member).collect::<Vec<_>>();
    let ready = prop::collection::vec(prop::bool::weighted(0.9), 5);
    let heard = prop::collection::vec(prop::option::of((0u64..8, 0u64..100, 0.0f64..10.0)), 5);
    (members, prop::collection::vec(any_request(), 0..30), ready, heard).prop_map(|(members, demands, ready, heard)| {
        let mut state = cluster(members);
        let mut pool = state.pools.get(&PoolName::new("default").unwrap()).unwrap().clone();
        for (at, _) in ready.iter().enumerate().filter(|(_, ready)| !**ready) {
            pool.status.insert(NodeId(at as u64 + 1), PoolStatus::Failed { reason: "no disk".into() });
        }
        state.pools.insert(pool.name.clone(), pool);
        for (at, demand) in demands.iter().enumerate() {
            let mut each = instance(at as u128, &format!("i{}-{at}", at % 3));
            for (key, value) in [("limits.memory", demand.memory), ("limits.cpu", demand.cpu)] {
                if let Some(value) = value {
                    set(&mut each, key, value);
                }
            }
            if let Some(size) = demand.size {
                root_of(&mut each, size);
            }
            each.placement_target = demand.target.clone();
            if let Some(owner) = demand.owner {
                each.placement = Placement::On { node: NodeId(owner), epoch: Epoch(1) };
                if demand.deleted {
                    each.desired_run.intent = Intent::Deleted;
                }
            }
            add(&mut state, each);
        }
        let load = |(memory, disk, load1): (u64, u64, f64)| Load {
            load1,
            memory_available: memory * GIB,
            pool_free_bytes: [("default".to_owned(), disk * GIB)].into(),
            ..Load::default()
        };
        let heard = heard.into_iter().enumerate();
        (state, Heard(heard.filter_map(|(at, h)| Some((NodeId(at as u64 + 1), load(h?)))).collect()))
    })
}

/// The rules once more, written down independently of the crate: whether `node` can take `wanted` beside what is there.
fn fits(state: &ClusterState, heard: &Heard, node: NodeId, wanted: &Instance, fresh: &[&Instance]) -> bool {
    let member = state.members.get(&node).unwrap();
    let config = |i: &Instance, key: &str| state.expanded_config(&i.project, &i.spec).get(key).cloned();
    let memory_of = |i: &Instance| {
        config(i, "limits.memory").map_or(0, |t| parse_memory(&t).unwrap().bytes_on_host(member.announced.memory_bytes))
    };
    let size_of = |i: &Instance| {
        let devices = state.expanded_devices(&i.project, &i.spec);
        devices["root"].get("size").map_or(0, |t| parse_bytes(t).unwrap())
    };
    let targeted = match (&wanted.placement_target, member.config["scheduler.instance"].as_str()) {
        (PlacementTarget::Member(name), _) => *name == member.name,
        (PlacementTarget::Group(group), mode) => member.groups.contains(group) && mode != "manual",
        (PlacementTarget::Any, mode) => matches!(mode, "" | "all"),
    };
    let here: Vec<&Instance> = state.instances_owned_by(node).collect();
    let living: u64 = here.iter().filter(|i| i.desired_run.intent != Intent::Deleted).map(|i| memory_of(i)).sum();
    let promised: u64 = fresh.iter().map(|i| memory_of(i)).sum();
    let disk: u64 = here.iter().map(|i| size_of(i)).sum();
    let fresh_disk: u64 = fresh.iter().map(|i| size_of(i)).sum();
    let load = heard.load(node);
    let ready = matches!(
        state.pools.values().next().unwrap().status.get(&node),
        Some(PoolStatus::Ready { total_bytes: total }) if disk + fresh_disk + size_of(wanted) <= *total || size_of(wanted) == 0
    );
    let cpus = config(wanted, "limits.cpu").is_none_or(|t| match parse_cpu(&t).unwrap() {
        Cpu::Count(n) => n <= member.announced.cpus,
        Cpu::Set(set) => set.iter().all(|c| *c < member.announced.cpus),
    });
    let need = memory_of(wanted);
    targeted
        && member.health == Health::Online
        && member.duty == Duty::Active
        && member.announced.architecture == "x86_64"
        && member.announced.engine_versions.contains_key("container")
        && ready
        && cpus
        && (need == 0 || living + promised + need <= member.announced.memory_bytes)
        && load.is_none_or(|l| {
            let free = l.pool_free_bytes["default"].saturating_sub(fresh_disk);
            (need == 0 || promised + need <= l.memory_available) && free > 0 && size_of(wanted) <= free
        })
}

proptest! {
    #[test]
    fn every_decision_is_right((state, heard) in any_cluster()) {
        let decisions = next_placements(&state, &heard, usize::MAX);
        prop_assert_eq!(&decisions, &next_placements(&state, &heard, usize::MAX));
        let waiting = state.instances.values().filter(|i| i.placement.owner().is_none()).count();
        prop_assert_eq!(decisions.len(), waiting);
        let mut fresh: BTreeMap<NodeId, Vec<&Instance>> = BTreeMap::new();
        for decision in &decisions {
            let of = |node: NodeId| fresh.get(&node).cloned().unwrap_or_default();
            match decision {
                Decision::Place { id, node, .. } => {
                    let wanted = state.instances.get(id).unwrap();
                    prop_assert!(fits(&state, &heard, *node, wanted, &of(*node)), "{} on {}", wanted.name, node);
                    fresh.entry(*node).or_default().push(wanted);
                }
                Decision::Refuse { id, reason, .. } => {
                    let wanted = state.instances.get(id).unwrap();
                    for member in state.members.values() {
                        prop_assert!(!fits(&state, &heard, member.id, wanted, &of(member.id)), "{}", member.name);
                        prop_assert!(reason.to_string().contains(member.name.as_str()), "{reason}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_ledger_changes_no_decision((mut state, heard) in any_cluster(), steps in prop::collection::vec((0..7u8, 0..64usize), 1..24)) {
        let mut ledger = Ledger::default();
        for (round, (step, which)) in steps.into_iter().enumerate() {
            let mut new = instance(1000 + round as u128, &format!("i{}-9{round}", which % 3));
            set(&mut new, "limits.memory", ["", "25%", "3GiB"][which % 3]);
            root_of(&mut new, "30GiB");
            add(&mut state, new);
            let decisions = next_placements_with_ledger(&mut ledger, &state, &heard, usize::MAX);
            prop_assert_eq!(&decisions, &next_placements(&state, &heard, usize::MAX));
            let id = *state.instances.keys().nth(which % state.instances.len()).unwrap();
            let node = *state.members.keys().nth(which % state.members.len()).unwrap();
            match step {
                0 => drop(state.instances.remove(&id)),
                1 => state.instances.get_mut(&id).unwrap().desired_run.intent = Intent::Deleted,
                2 => set(&mut state.instances.get_mut(&id).unwrap(), "limits.memory", "1GiB"),
                3 => state.members.get_mut(&node).unwrap().announced.memory_bytes += GIB,
                4 => {
                    let key = state.profiles.keys().next().unwrap().clone();
                    state.profiles.get_mut(&key).unwrap().config = map(&[("limits.memory", "2GiB")]);
                }
                _ => state.instances.get_mut(&id).unwrap().placement = Placement::On { node, epoch: Epoch(1) },
            }
        }
    }

    #[test]
    fn one_request_alone_is_the_first_of_a_batch((state, heard) in any_cluster()) {
        let first = next_placements(&state, &heard, 1).pop();
        let Some(first) = first else { return Ok(()) };
        let (Decision::Place { id, .. } | Decision::Refuse { id, .. }) = &first;
        let request = Request::of(&state, state.instances.get(id).unwrap());
        match (place(&state, &heard, &request), &first) {
            (Ok(chosen), Decision::Place { node, .. }) => prop_assert_eq!(chosen, *node),
            (Err(refusal), Decision::Refuse { reason, .. }) => {
                prop_assert_eq!(refusal.to_string(), reason.to_string());
                let named: Vec<_> = refusal.reasons.iter().map(|(name, _)| name).collect();
                let all: Vec<_> = state.members.values().map(|m| &m.name).collect();
                prop_assert_eq!(named, all);
            }
            (answer, first) => prop_assert!(false, "{answer:?} but {first:?}"),
        }
    }
}
