//! Moves of an instance to another member, pool or project, and copies to and from other servers.
//!
//! An instance's [`PlacementTarget`] says where it may run: on any member, on a named member, or in a cluster group. A
//! request sets it with `?target=`. In this file, "target" means the placement target, except in `target_member` and
//! `target_epoch`, which are the destination of a move and the instance's epoch there.

mod downtime;
pub mod plan;
pub(crate) mod receive;
pub(crate) mod send;

use basalt_model::command::{InstanceCommand, SnapshotCommand};
use basalt_model::instance::{Instance, MovePlan, Phase, Spec};
use basalt_model::keys::project::RESTRICTED_CLUSTER_GROUPS;
use basalt_model::snapshot::Snapshot;
use basalt_model::target::PlacementTarget;
use basalt_model::{Command, Epoch, InstanceId, InstanceName, NodeId, PoolName, ProjectName, StateView, device, quota};
use basalt_port::Downtime;
use basalt_scheduler::Choice;
use basalt_types::instance::Rename;
use serde_json::{Map, Value, json};

use super::{adapt, new_instance, stopped};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::instance_resource::instance_resources;
use crate::operation::{OperationHandle, OperationSpec};
use crate::outcome::{self, Outcome};
use crate::{spec, wait};

/// Whether the request does more than rename the instance. The API uses the body `Rename` for moves too.
pub(crate) fn is_move(call: &Call, body: &Rename) -> bool {
    body.migration || call.target().is_some() || !body.pool.is_empty() || !body.project.is_empty()
}

/// A move as this member would propose it.
struct MoveProposal {
    command: Command,
    /// The target, project, name and spec of the instance after the move.
    plan: MovePlan,
    guest_effect: GuestEffect,
}

/// What happens to the guest of an instance that is moved.
enum GuestEffect {
    /// The guest keeps running until the cutover, or it is a VM that stays paused.
    KeepsRunning,
    /// The user has to stop the guest first, for this reason.
    MustStop(String),
    /// The guest is not running.
    NotRunning,
}

impl MoveProposal {
    /// Converts a request into its command. `measured_downtime` is how long the guest takes to shut down and start.
    ///
    /// # Errors
    /// The instance cannot be changed as requested, or its owner is offline.
    fn from_request(
        call: &Call,
        instance: &Instance,
        body: &Rename,
        measured_downtime: Downtime,
    ) -> Result<Self, Error> {
        fail_if_some(wait::owner_offline_error(&call.view, instance.id))?;
        let plan = build_move_plan(call, instance, body)?;
        // The current owner, if the instance stays on it. Otherwise the leader chooses a member that fits the plan's
        // target.
        let unchanged_owner = match call.target() {
            Some(_) => {
                named_member(&call.view, &plan.placement_target).filter(|node| Some(*node) == owning_member(instance))
            }
            None => owning_member(instance),
        };
        if plan.project != instance.project
            && unchanged_owner.is_some_and(|owner| !call.view.project_may_use_member(&plan.project, owner))
        {
            let why = format!(
                "project {} may not use the instance's member ({RESTRICTED_CLUSTER_GROUPS}): choose another one \
                 with --target",
                plan.project
            );
            return Err(Error::invalid("target", why));
        }
        let is_unchanged =
            (&plan.project, &plan.name, &plan.spec) == (&instance.project, &instance.name, &instance.spec);
        let runs_without_move = instance.is_running_or_frozen() && instance.placement.current_move().is_none();
        if is_unchanged && runs_without_move && unchanged_owner.is_some() && call.target().is_some() {
            return Err(Error::Refused(format!("Instance {} is on that member already", instance.name)));
        }
        let guest = guest_effect(&call.view, instance, &plan, unchanged_owner);
        let id = instance.id;
        let expected_generation = Some(instance.generation);
        let boxed_plan = Box::new(plan.clone());
        let command = Command::Instance(match guest {
            GuestEffect::KeepsRunning => {
                let budget_ms = downtime::final_transfer_budget(body.max_downtime_ms, measured_downtime)?;
                InstanceCommand::MoveRunning {
                    id,
                    to: unchanged_owner,
                    plan: boxed_plan,
                    expected_generation,
                    cutover_budget_ms: budget_ms,
                    may_restart: false,
                }
            }
            GuestEffect::MustStop(_) | GuestEffect::NotRunning => {
                InstanceCommand::Move { id, to: unchanged_owner, plan: boxed_plan, expected_generation }
            }
        });
        Ok(MoveProposal { command, plan, guest_effect: guest })
    }
}

/// Returns what happens to the guest. This depends on whether the instance runs, not on the request's field `live`,
/// which some clients send for stopped instances and others never send. `unchanged_owner` is set only if the instance
/// stays on its member.
fn guest_effect(
    view: &StateView,
    instance: &Instance,
    plan: &MovePlan,
    unchanged_owner: Option<NodeId>,
) -> GuestEffect {
    let must_stop = |why: &str| GuestEffect::MustStop(why.to_owned());
    match view.first_member_bound_device(&plan.project, &plan.spec) {
        _ if !instance.is_running_or_frozen() => GuestEffect::NotRunning,
        _ if unchanged_owner.is_some() => {
            must_stop("it stays on its member, where nothing else can change while it is running")
        }
        Some(device) => GuestEffect::MustStop(format!("device {device} is tied to this member")),
        None if let Some(why) = view.paused_migration_blocker(instance) => GuestEffect::MustStop(why),
        None if view.can_move_unstopped(instance) => view
            .volume_live_migration_blocker(instance, &plan.project, &plan.spec)
            .map_or(GuestEffect::KeepsRunning, GuestEffect::MustStop),
        None if instance.phase() == Some(Phase::Frozen) => must_stop("it is frozen"),
        None => must_stop("it is about to start or stop"),
    }
}

/// Starts a move, and waits for its end in an operation.
pub(crate) async fn relocate(call: Call, instance: Instance, body: Rename) -> Outcome {
    let measured_downtime = match body.max_downtime_ms {
        Some(_) => call.ports.telemetry.live_states().await.remove(&instance.id).unwrap_or_default().downtime,
        None => Downtime::default(),
    };
    let MoveProposal { mut command, plan, guest_effect: guest } =
        MoveProposal::from_request(&call, &instance, &body, measured_downtime)?;
    let is_live = matches!(guest, GuestEffect::KeepsRunning);
    if let GuestEffect::MustStop(why) = guest {
        stopped::require_stopped(&call, &instance, &command, &format!("Stop the instance to move it: {why}"))?;
    }
    // A client can preview a move to learn which member the scheduler would choose, and then name that member in
    // `planned_member`. That member then becomes the destination in `command`.
    let planned_choice = plan::set_planned_destination(&call, instance.id, &mut command, &body.planned_member)?;
    let warning =
        spec::lost_interface::warning(&call.view, &instance.project, &instance.spec, &plan.project, &plan.spec);
    let MovePlan { name, project, .. } = plan;
    // `container_only` is the older name of `instance_only`.
    let without_snapshots = body.instance_only || body.container_only;
    let new_epoch = propose_move(&call, &instance, command).await?;
    if let (Some(Choice { node, why }), Some(epoch)) = (planned_choice, new_epoch) {
        // This command only records why the scheduler chose that member, so its failure is ignored. It is refused if
        // the move has already ended.
        let _ =
            call.propose(Command::Instance(InstanceCommand::ChooseMember { id: instance.id, epoch, node, why })).await;
    }
    // The operation stays in the project of the request, where the client looks for it.
    let operation_spec = OperationSpec {
        resources: instance_resources(&name),
        may_cancel: is_live,
        ..call.instance_operation("Migrating instance", &instance)
    };
    let operation = call.continue_in_operation(operation_spec, |call, handle| async move {
        let mut result = Map::new();
        if let Some(new_epoch) = new_epoch
            && let Some(downtime_metadata) = wait_for_move(&call, instance.id, new_epoch, is_live, &handle).await?
        {
            result.extend(downtime_metadata);
            if let Some(rounds) = wait::count_copy_rounds(&call.tasks, instance.id).await {
                result.insert("rounds".to_owned(), json!(rounds));
            }
        }
        let url = format!("/1.0/instances/{name}");
        call.publish_event("instance-migrated", url.clone(), Some(&project));
        if without_snapshots {
            delete_snapshots(&call, instance.id, &url, &project).await?;
        }
        Ok(result)
    });
    outcome::with_warnings(operation, warning)
}

/// Moves a running instance to another member within an existing operation. Its configured target does not change.
pub(crate) async fn move_running(
    call: &Call,
    instance: &Instance,
    target_member: NodeId,
    handle: &OperationHandle,
) -> Result<(), Error> {
    let Instance { id, generation, placement_target: target, project, name, spec, .. } = instance.clone();
    let url = format!("/1.0/instances/{name}");
    let plan = Box::new(MovePlan { placement_target: target, project, name, spec });
    let target_member = Some(target_member);
    let expected_generation = Some(generation);
    let move_command = InstanceCommand::MoveRunning {
        id,
        to: target_member,
        plan,
        expected_generation,
        cutover_budget_ms: None,
        may_restart: false,
    };
    if let Some(new_epoch) = propose_move(call, instance, Command::Instance(move_command)).await? {
        let is_live = true;
        wait_for_move(call, id, new_epoch, is_live, handle).await?;
    }
    call.publish_event("instance-migrated", url, Some(&instance.project));
    Ok(())
}

/// Begins a move. Returns the epoch that the instance gets with its new volume, or `None` if there is nothing to
/// transfer and the move is done.
async fn propose_move(call: &Call, instance: &Instance, command: Command) -> Result<Option<Epoch>, Error> {
    // If the instance's shared pool is reported as failed, give the members time to check it again.
    wait::pool::await_pool_recovery(&call.tasks, instance.id.into()).await;
    call.propose(command).await?;
    // A quick move may have ended by now, so its epoch is read from `highest_epoch`: the last epoch that was assigned
    // to a move or a rebuild of the instance.
    let highest_epoch = call.latest_view().instances.get(&instance.id).map(|i| i.pending.highest_epoch);
    Ok(highest_epoch.filter(|new_epoch| *new_epoch > instance.pending.highest_epoch))
}

/// Waits for the end of a move. For a live move, returns metadata about the downtime.
async fn wait_for_move(
    call: &Call,
    id: InstanceId,
    new_epoch: Epoch,
    is_live: bool,
    handle: &OperationHandle,
) -> Result<Option<Map<String, Value>>, Error> {
    let abort_guard = is_live.then(|| AbortGuard::new(call, id, new_epoch));
    let result = wait::moved(&call.tasks, id, new_epoch, is_live, handle).await;
    abort_guard.into_iter().for_each(AbortGuard::disarm);
    result
}

/// Aborts a migration when it is dropped, which happens when the operation is cancelled.
struct AbortGuard {
    call: Call,
    abort_command: Option<InstanceCommand>,
}

impl AbortGuard {
    fn new(call: &Call, id: InstanceId, target_epoch: Epoch) -> Self {
        AbortGuard { call: call.clone(), abort_command: Some(abort_command(id, target_epoch)) }
    }

    fn disarm(mut self) {
        self.abort_command = None;
    }
}

impl Drop for AbortGuard {
    fn drop(&mut self) {
        // The guard is also dropped when the agent shuts down, for example for a restart. The move then continues.
        let is_stopping = self.call.tasks.spawner.shutdown().is_cancelled();
        if is_stopping {
            return;
        }
        let Some(abort) = self.abort_command.take() else { return };
        let call = self.call.clone();
        self.call.tasks.spawner.spawn("abort move", async move {
            if let Err(error) = call.propose(Command::Instance(abort)).await {
                tracing::info!(%error, "a move could not be cancelled");
            }
        });
    }
}

/// Returns the command that aborts a move at a user's request.
pub(crate) fn abort_command(id: InstanceId, target_epoch: Epoch) -> InstanceCommand {
    InstanceCommand::AbortMove { id, target_epoch, reason: "it was cancelled".into() }
}

/// Deletes the snapshots that an instance had before its move. They are kept until the move has succeeded.
async fn delete_snapshots(call: &Call, id: InstanceId, url: &str, project: &ProjectName) -> Result<(), Error> {
    let snapshots: Vec<Snapshot> = call.view.snapshots_of_instance(id).cloned().collect();
    for snapshot in snapshots {
        match call.propose(Command::Snapshot(SnapshotCommand::Delete { instance: id, id: snapshot.id })).await {
            Ok(_) | Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        wait::snapshot::gone(&call.tasks, id.into(), snapshot.id).await?;
        call.publish_event("instance-snapshot-deleted", format!("{url}/snapshots/{}", snapshot.name), Some(project));
    }
    Ok(())
}

fn owning_member(instance: &Instance) -> Option<NodeId> {
    instance.placement.owner().map(|(node, _)| node)
}

fn named_member(view: &StateView, target: &PlacementTarget) -> Option<NodeId> {
    match target {
        PlacementTarget::Member(name) => view.member_named(name).map(|m| m.id),
        PlacementTarget::Any | PlacementTarget::Group(_) => None,
    }
}

/// Returns the target, project, name and spec that the instance gets.
fn build_move_plan(call: &Call, instance: &Instance, body: &Rename) -> Result<MovePlan, Error> {
    let project = match body.project.as_str() {
        "" => instance.project.clone(),
        text => call.project_named(text)?,
    };
    let name = match body.name.as_str() {
        "" => instance.name.clone(),
        text => InstanceName::new(text).map_err(|e| Error::invalid("name", e))?,
    };
    let target = match call.target() {
        Some(_) => new_instance::allowed_placement_target(call, &project)?,
        None => instance.placement_target.clone(),
    };
    let spec = planned_spec(call, instance, &project, body)?;
    check_foreign_volumes(&call.view, instance, &project, &spec, body)?;
    Ok(MovePlan { placement_target: target, project, name, spec })
}

/// Refuses a move after which the instance would write to the volume of another instance, only because that volume has
/// the same name in the new `project`.
fn check_foreign_volumes(
    view: &StateView,
    instance: &Instance,
    project: &ProjectName,
    spec: &Spec,
    body: &Rename,
) -> Result<(), Error> {
    if view.volume_project(project) == view.volume_project(&instance.project) {
        return Ok(());
    }
    for (device, disk) in view.volume_disks(project, spec) {
        let is_requested = body.devices.as_ref().is_some_and(|devices| devices.contains_key(&device));
        if disk.readonly || is_requested || !instance.spec.devices.contains_key(&device) {
            continue;
        }
        let mut same_name_volumes = view.volumes_named(&disk.pool, project, &disk.volume);
        if same_name_volumes.any(|volume| view.instances_using(volume).next().is_some()) {
            let volume = &disk.volume;
            let why = format!(
                "project {project} has another storage volume {volume}, which an instance there uses: detach the \
                 device, or name its volume with --device {device},source={volume}"
            );
            return Err(Error::invalid(format!("devices.{device}"), why));
        }
    }
    Ok(())
}

fn planned_spec(call: &Call, instance: &Instance, project: &ProjectName, body: &Rename) -> Result<Spec, Error> {
    let current_spec = &instance.spec;
    let mut requested_config = current_spec.config.clone();
    requested_config.extend(body.config.clone().unwrap_or_default());
    let mut devices = current_spec.devices.clone();
    devices.extend(body.devices.clone().unwrap_or_default());
    let profile_names: Vec<String> = match &body.profiles {
        Some(names) => names.clone(),
        None => current_spec.profiles.iter().map(ToString::to_string).collect(),
    };
    let mut spec = Spec {
        config: spec::validate_config(&call.view, spec::config_after_put(&current_spec.config, requested_config))?,
        devices: spec::validate_devices(&call.view, devices, &current_spec.devices)?,
        profiles: spec::resolve_profiles(&call.view, project, &profile_names)?,
        ..current_spec.clone()
    };
    if call.view.root_disk(project, &spec).is_none() {
        adapt::keep_root_disk(&call.view, &instance.project, current_spec, &mut spec);
    }
    if !body.pool.is_empty() {
        let pool = PoolName::new(body.pool.as_str()).map_err(|e| Error::invalid("pool", e))?;
        if !call.view.pools.contains_key(&pool) {
            return Err(Error::NotFound(format!("Storage pool {:?}", pool.as_str())));
        }
        set_root_pool(&call.view, project, &mut spec, &pool)?;
    } else if !body.devices.iter().flatten().any(|(_, device_config)| device::is_root(device_config)) {
        // Clients send the current profiles in every move. The instance therefore moves to the pool that its profiles
        // name only if the request changes the list of profiles.
        let has_new_profiles = spec.profiles != current_spec.profiles;
        stay_in_pool(&call.view, instance, project, &mut spec, has_new_profiles)?;
    }
    spec::check_ineffective_settings(&call.view, project, &spec, Some(instance))?;
    spec::unfulfilled::check_failover(&call.view, project, &spec, Some(instance))?;
    // `complete` validates the keys and devices as a whole, and gives new interfaces their MAC addresses.
    spec::complete(&call.view, project, spec, Some(current_spec))
}

/// Keeps an instance whose root disk comes from a profile in its current pool, whichever pool the profiles of `project`
/// name, unless the request has chosen other profiles.
///
/// # Errors
/// The instance would have two root disks, or `project` may not use its current pool.
fn stay_in_pool(
    view: &StateView,
    instance: &Instance,
    project: &ProjectName,
    spec: &mut Spec,
    has_new_profiles: bool,
) -> Result<(), Error> {
    let Some(current_pool) = view.root_pool(&instance.project, &instance.spec) else { return Ok(()) };
    let devices = view.parsed_devices(project, spec);
    let mut root_pools = devices.iter().filter_map(|(_, device)| Some(&device.root()?.pool));
    match (root_pools.next(), root_pools.next()) {
        (Some(first_pool), Some(second_pool)) => {
            let why = format!(
                "the instance would have two root disks, in the pools {first_pool} and {second_pool}: choose other profiles with \
                 --profile, or --no-profiles"
            );
            Err(Error::invalid("profiles", why))
        }
        (Some(profile_pool), None) if *profile_pool != current_pool && !has_new_profiles => {
            if view.projects.get(project).is_some_and(|project| quota::hides_pool(project, &current_pool)) {
                let why = format!(
                    "the instance is in pool {current_pool}, which project {project} may not use: move it to the pool of \
                     its profiles with --storage {profile_pool}"
                );
                return Err(Error::invalid("pool", why));
            }
            set_root_pool(view, project, spec, &current_pool)
        }
        (Some(_) | None, _) => Ok(()),
    }
}

/// Gives `spec` its own root disk in `pool`, otherwise identical to the current one.
fn set_root_pool(view: &StateView, project: &ProjectName, spec: &mut Spec, pool: &PoolName) -> Result<(), Error> {
    let current_root = view.root_device(project, spec);
    let (name, mut root_device) =
        current_root.ok_or_else(|| Error::invalid("pool", "the instance has no root disk"))?;
    root_device.insert("pool".into(), pool.to_string());
    spec.devices.insert(name, root_device);
    Ok(())
}
