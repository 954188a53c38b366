//! Requests about images, projects and members.

use basalt_model::command::{ClusterCommand, ImageCommand, MemberCommand, ProjectCommand};
use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::image::Image;
use basalt_model::member::{Duty, Member, Role};
use basalt_model::{Command, ImageKey, NodeId, Timestamp, testing};
use rand::RngExt;

use super::{Goal, fingerprint, request};
use crate::world::World;

pub(super) fn add_image(world: &mut World) {
    let fingerprint = fingerprint(world.rng.random_range(0..8));
    let members: Vec<NodeId> = world.log.head().members.keys().copied().collect();
    let Some(holder) = world.pick(&members) else { return };
    let image = Image { fingerprint: fingerprint.clone(), holders: [holder].into(), ..testing::image("a") };
    request(world, Goal::Image(fingerprint, holder), Command::Image(ImageCommand::Add(Box::new(image))));
}

pub(super) fn remove_image(world: &mut World, at: NodeId) {
    let known: Vec<ImageKey> = world.nodes[&at].replica.state.images.keys().cloned().collect();
    if let Some(image) = world.pick(&known) {
        world.client.images.remove(&image.name);
        world.client.removed_images.insert(image.name.clone());
        request(world, Goal::Other, Command::Image(ImageCommand::Remove(image)));
    }
}

pub(super) fn add_project(world: &mut World) {
    let name = world.pick(&["dev", "lab", "ops"]).expect("there are some");
    request(world, Goal::Other, Command::Project(ProjectCommand::Add(testing::project(name))));
}

/// Evacuates a member for maintenance, or restores one.
pub(super) fn evacuate_or_restore(world: &mut World) {
    let head = world.log.head();
    let members: Vec<NodeId> = head.members.keys().copied().collect();
    let evacuated: Vec<NodeId> = head.members.values().filter(|m| m.duty == Duty::Evacuated).map(|m| m.id).collect();
    let modes = [Mode::PerInstance, Mode::PerInstance, Mode::Migrate, Mode::Stop];
    let wanted = if let Some(id) = world.pick(&evacuated)
        && world.chance(60)
    {
        Some((id, Task::Restore))
    } else {
        world.pick(&members).zip(world.pick(&modes).map(Task::Evacuate))
    };
    let Some((id, task)) = wanted else { return };
    let order = Order { task, ordered_at: Timestamp(world.now) };
    request(
        world,
        Goal::Other,
        Command::Member(MemberCommand::OrderEvacuationOrRestore { id, order, planned_members: Default::default() }),
    );
}

/// Gives a member the role `database-client`, or takes it back.
pub(super) fn change_roles(world: &mut World, at: NodeId) {
    let members: Vec<Member> = world.nodes[&at].replica.state.members.values().cloned().collect();
    let Some(mut member) = world.pick(&members) else { return };
    if !member.roles.remove(&Role::DatabaseClient) {
        member.roles.insert(Role::DatabaseClient);
    }
    world.count("roles changed");
    let update = MemberCommand::Update {
        id: member.id,
        failure_domain: member.failure_domain,
        description: member.description,
        groups: member.groups,
        config: member.config,
        roles: Some(member.roles),
    };
    request(world, Goal::Other, Command::Member(update));
}

/// Changes how many members vote.
pub(super) fn change_voters(world: &mut World) {
    let number = world.pick(&["3", "5"]).expect("there are some");
    let set = [("cluster.max_voters".to_owned(), Some(number.to_owned()))].into();
    request(
        world,
        Goal::Other,
        Command::Cluster(ClusterCommand::SetConfig { changes: set, expected_generation: None }),
    );
}

/// Removes a member in good order: one without instances.
pub(super) fn remove_empty_member(world: &mut World, at: NodeId) {
    let view = &world.nodes[&at].replica.state;
    let empty = |id: &NodeId| view.instances_owned_by(*id).next().is_none();
    let able: Vec<NodeId> = view.members.keys().copied().filter(empty).collect();
    if view.members.len() > 1
        && let Some(id) = world.pick(&able)
    {
        request(world, Goal::Other, Command::Member(MemberCommand::Remove { id, force: false }));
    }
}
