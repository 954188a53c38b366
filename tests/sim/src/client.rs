//! The users: they send random requests to random members, retry a creation that gets no response, and remember what
//! was acknowledged.

mod admin;
mod instance;

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::command::{MemberCommand, SnapshotCommand};
use basalt_model::instance::{Instance, Intent, Phase, Placement, StopMode};
use basalt_model::snapshot::{Snapshot, Stage};
use basalt_model::{Command, Fingerprint, InstanceId, NodeId, Timestamp};
use rand::RngExt;

use super::log::{Outcome, Proposer};
use super::member;
use super::world::World;

/// How often a creation is retried without a response.
const RETRIES: u8 = 4;

/// The users' knowledge of one of their instances.
#[derive(Debug, Default, Clone)]
pub(super) struct Known {
    /// The creation was acknowledged.
    pub(super) created: bool,
    /// It may have been deleted.
    pub(super) may_be_gone: bool,
    /// The last acknowledged edit.
    pub(super) marker: u64,
    /// It may have returned to an earlier configuration, and so have lost edits.
    pub(super) may_be_reverted: bool,
}

#[derive(Debug, Clone)]
enum Goal {
    Create(InstanceId),
    Edit(InstanceId, u64),
    Image(Fingerprint, NodeId),
    Token(NodeId),
    Other,
}

#[derive(Debug, Clone)]
struct Request {
    goal: Goal,
    retries: u8,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) known: BTreeMap<InstanceId, Known>,
    /// Images whose upload was acknowledged, with their holder, unless someone has asked to remove them.
    pub(super) images: BTreeMap<Fingerprint, NodeId>,
    removed_images: BTreeSet<Fingerprint>,
    requests: BTreeMap<u64, Request>,
    next: u64,
}

impl Client {
    /// From now on this instance may be missing.
    pub(super) fn may_vanish(&mut self, id: InstanceId) {
        self.known.entry(id).or_default().may_be_gone = true;
    }

    pub(super) fn idle(&self) -> bool {
        self.requests.is_empty()
    }
}

fn request(world: &mut World, goal: Goal, command: Command) {
    let up = world.up();
    let Some(at) = world.pick(&up) else { return };
    world.client.next += 1;
    let id = world.client.next;
    world.client.requests.insert(id, Request { goal, retries: 0 });
    world.count("requests");
    world.propose(Proposer::Client(id), at, command);
}

/// Updates the users' knowledge by the result of a request.
pub(super) fn on_reply(world: &mut World, request_id: u64, command: &Command, outcome: &Outcome) {
    let Some(Request { goal, retries }) = world.client.requests.remove(&request_id) else { return };
    match (goal, outcome) {
        (Goal::Create(id), Outcome::Applied) => world.client.known.entry(id).or_default().created = true,
        (Goal::Create(id), Outcome::Failed | Outcome::Unknown) if retries < RETRIES => {
            let up = world.up();
            if let Some(at) = world.pick(&up) {
                world.client.requests.insert(request_id, Request { goal: Goal::Create(id), retries: retries + 1 });
                world.propose(Proposer::Client(request_id), at, command.clone());
            }
        }
        (Goal::Edit(id, marker), Outcome::Applied) => {
            let record = world.client.known.entry(id).or_default();
            record.marker = record.marker.max(marker);
        }
        (Goal::Image(fingerprint, holder), Outcome::Applied) if !world.client.removed_images.contains(&fingerprint) => {
            world.client.images.insert(fingerprint, holder);
        }
        (Goal::Token(id), Outcome::Applied) => {
            let now = Timestamp(world.now);
            request(world, Goal::Other, member::join_commands(id, now).1);
        }
        (Goal::Create(_) | Goal::Edit(..) | Goal::Image(..) | Goal::Token(_) | Goal::Other, _) => {}
    }
}

/// A random user sends a random request.
pub(super) fn random(world: &mut World) -> Result<(), String> {
    let up = world.up();
    let Some(at) = world.pick(&up) else { return Ok(()) };
    match world.rng.random_range(0..102) {
        0..28 => instance::create(world, at),
        28..58 => instance::run(world, at),
        58..70 => instance::snapshot(world, at),
        70..76 => instance::edit(world, at),
        76..80 => instance::relocate(world, at),
        80..84 => instance::rename(world, at),
        84..88 => admin::add_image(world),
        88..90 => admin::remove_image(world, at),
        90..92 => admin::add_project(world),
        92..95 => clean_up(world, at),
        95..98 => admin::evacuate_or_restore(world),
        _ => change_members(world)?,
    }
    Ok(())
}

/// An operator changes which members there are, or which of them should vote.
pub(super) fn change_members(world: &mut World) -> Result<(), String> {
    let up = world.up();
    match (world.pick(&up), world.rng.random_range(0..5)) {
        (None, _) => {}
        (Some(at), 0..3) => admin::remove_empty_member(world, at),
        (Some(at), 3) => admin::change_roles(world, at),
        (Some(_), _) => admin::change_voters(world),
    }
    Ok(())
}

/// A host requests to join the cluster.
pub(super) fn join(world: &mut World) -> Result<(), String> {
    if world.log.head().members.len() < 5 {
        let id = NodeId(world.log.head().next_node_id);
        let now = Timestamp(world.now);
        request(world, Goal::Token(id), member::join_commands(id, now).0);
    }
    Ok(())
}

fn fingerprint(by: u32) -> Fingerprint {
    Fingerprint::new(format!("{by:064x}")).expect("a valid fingerprint")
}

/// Deletes failed snapshots and instances that could not be placed or created, as the API does automatically. Also
/// removes members whose host is lost, as an operator would.
pub(super) fn clean_up(world: &mut World, at: NodeId) {
    let failed = |i: &Instance| match &i.placement {
        Placement::Unplaced { refusal: refused } => refused.is_some(),
        Placement::Moving(_) => false,
        Placement::On { .. } => {
            i.desired_run.intent != Intent::Deleted
                && i.current_report().is_some_and(|r| r.phase == Phase::Failed && !r.is_root_created)
        }
    };
    let instances = world.nodes[&at].replica.state.instances.values();
    let failed: Vec<InstanceId> = instances.filter(|i| failed(i)).map(|i| i.id).collect();
    for id in failed {
        instance::set_run(world, id, Intent::Deleted, false, StopMode::default());
    }
    let failed = |s: &&Snapshot| matches!(s.stage, Stage::Failed { .. });
    let failed: Vec<_> =
        world.nodes[&at].replica.state.snapshots.values().filter(failed).map(|s| (s.instance(), s.id)).collect();
    for (instance, id) in failed {
        request(world, Goal::Other, Command::Snapshot(SnapshotCommand::Delete { instance, id }));
    }
    for id in member::lost(world) {
        request(world, Goal::Other, Command::Member(MemberCommand::Remove { id, force: true }));
    }
}
