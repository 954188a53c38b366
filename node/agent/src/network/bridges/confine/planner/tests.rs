use std::sync::Arc;

use basalt_model::instance::{Intent, Move, MovePlan, Placement};
use basalt_model::level::LEVEL_11;
use basalt_model::network::{Network, NetworkKind, NicAddress};
use basalt_model::project::Project;
use basalt_model::target::PlacementTarget;
use basalt_model::testing::{self, map};
use basalt_model::{ClusterState, Epoch, Version};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use uuid::Uuid;

use super::*;

const HERE: NodeId = NodeId(1);
const PROJECTS: [&str; 4] = ["a", "b", "mirror", "free"];

fn bridge() -> Network {
    let config = map(&[("ipv4.address", "10.9.0.1/16"), ("bridge.scope", "cluster")]);
    Network { config, ..Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge) }
}

fn cluster() -> ClusterState {
    let mut state = ClusterState { feature_level: LEVEL_11, ..ClusterState::default() };
    state.networks.insert(bridge().id(), bridge());
    for name in PROJECTS {
        let config = match name {
            "free" => map(&[]),
            "a" => map(&[("restricted", "true"), ("restricted.networks.reachable", "mirror,free")]),
            _ => map(&[("restricted", "true")]),
        };
        let project = Project { config, ..testing::project(name) };
        state.projects.insert(project.name.clone(), project);
    }
    state
}

fn id(number: u8) -> InstanceId {
    InstanceId(Uuid::from_u128(number.into()))
}

fn put(state: &mut ClusterState, number: u8, project: &str, node: NodeId, intent: Intent) {
    let mut instance = testing::instance(&format!("c{number}"));
    instance.id = id(number);
    instance.project = ProjectName::new(project).unwrap();
    instance.placement = Placement::On { node, epoch: Epoch(1) };
    instance.desired_run.intent = intent;
    instance.spec.devices = [("eth0".to_owned(), map(&[("type", "nic"), ("network", "lab")]))].into();
    instance.spec.config = map(&[("volatile.eth0.hwaddr", &format!("00:16:3e:00:00:{number:02x}"))]);
    state.instances.insert(instance.id, instance);
}

fn plan(planner: &mut Planner, state: &ClusterState) -> Policy {
    planner.update_from_view(&StateView::new(Version(1), Arc::new(state.clone())), HERE);
    planner.refresh_policy().clone()
}

#[test]
fn following_changes_gives_the_policy_of_a_new_agent() {
    let mut random = StdRng::seed_from_u64(76);
    let mut state = cluster();
    let mut planner = Planner::default();
    let mut most_groups = 0;
    let mut most_addresses = 0;
    for step in 0..400 {
        let number = random.random_range(1..8);
        let project = PROJECTS[random.random_range(0..PROJECTS.len())];
        match random.random_range(0..40) {
            0 => {
                let project = state.projects.get_mut(&ProjectName::new(project).unwrap()).unwrap();
                project.config.insert("restricted".into(), random.random::<bool>().to_string());
            }
            1..8 => {
                state.instances.remove(&id(number));
            }
            8..16 => {
                let ipv4 = Some(Ipv4Addr::new(10, 9, number, random.random_range(2..9)));
                let address = NicAddress { network: bridge().id(), ipv4, ipv6: None };
                state.nic_addresses.insert((id(number), "eth0".into()), address);
            }
            16..18 => {
                state.nic_addresses.remove(&(id(number), "eth0".to_owned()));
            }
            _ => {
                let intent = if random.random() { Intent::Running } else { Intent::Stopped };
                put(&mut state, number, project, NodeId(random.random_range(1..3)), intent);
            }
        }
        let followed = plan(&mut planner, &state);
        assert_eq!(followed, plan(&mut Planner::default(), &state), "step {step}");
        most_groups = most_groups.max(followed.groups.len());
        most_addresses =
            followed.groups.values().map(|group| group.reachable_addresses.len()).fold(most_addresses, usize::max);
    }
    assert!(most_groups > 1 && most_addresses > 1, "{most_groups} groups, {most_addresses} addresses");
}

#[test]
fn a_start_changes_only_the_groups_that_may_reach_its_guest() {
    let mut state = cluster();
    for (number, project) in (1..).zip(PROJECTS) {
        put(&mut state, number, project, HERE, Intent::Stopped);
    }
    let mut planner = Planner::default();
    let before = plan(&mut planner, &state);
    put(&mut state, 3, "mirror", HERE, Intent::Running);
    let after = plan(&mut planner, &state);
    let kept = after.groups.iter().filter(|(id, group)| Arc::ptr_eq(group, &before.groups[*id]));
    assert_eq!(kept.map(|(id, _)| id.project.as_str()).collect::<Vec<_>>(), ["b"]);
}

#[test]
fn an_arriving_guest_is_confined_as_in_the_plan_of_its_move() {
    let source = NodeId(2);
    let mut state = cluster();
    put(&mut state, 1, "free", source, Intent::Running);
    let mut planner = Planner::default();
    assert!(plan(&mut planner, &state).groups.is_empty());
    let mut instance = state.instances.get(&id(1)).unwrap().clone();
    let planned = MovePlan {
        placement_target: PlacementTarget::Any,
        project: ProjectName::new("b").unwrap(),
        name: instance.name.clone(),
        spec: instance.spec.clone(),
    };
    let moving =
        Move { from: source, epoch: Epoch(1), to: Some(HERE), target_epoch: Epoch(2), plan: planned, live: None };
    instance.placement = Placement::Moving(Box::new(moving));
    state.instances.insert(id(1), instance);
    let policy = plan(&mut planner, &state);
    let groups: Vec<_> = policy.groups.iter().map(|(id, group)| (id.project.as_str(), group.ports.len())).collect();
    assert_eq!(groups, [("b", 1)]);
    assert!(policy.unconfined_interfaces.is_empty());
}
