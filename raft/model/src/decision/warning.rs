//! Warnings derived from the state, and the commands that record them.
//!
//! A warning is identified by its kind, its project, its member, and its `entity`: the URL of the object concerned.

use std::collections::BTreeMap;

use crate::command::WarningCommand;
use crate::instance::{Instance, Intent, Phase, Placement};
use crate::level::LEVEL_10;
use crate::member::Health;
use crate::network::nic::fixed;
use crate::pool::PoolStatus;
use crate::reason::Reason;
use crate::volume::{CustomVolume, Origin, POOLS_URL_SEGMENT};
use crate::warning::{Kind, Status, Warning, WarningKey};
use crate::{ClusterState, NodeId, Timestamp, VolumeId, WarningId, traffic};

/// Seconds to keep resolved warnings: one day.
const RESOLVED_RETENTION_SECS: u64 = 24 * 3600;
/// Seconds that members have to replicate a new image before a warning is raised.
const REPLICATION_GRACE_SECS: u64 = 300;
/// Maximum number of failed trial restores that a warning names after the first.
const MAX_OTHER_FAILED_TRIALS: usize = 10;

/// Returns the problems visible in the replicated state, with their messages. `voters` are the voting members.
pub fn find_problems(state: &ClusterState, voters: &[NodeId], now: Timestamp) -> BTreeMap<WarningKey, String> {
    let mut problems = BTreeMap::new();
    for member in state.members.values().filter(|m| m.health != Health::Online) {
        let entity = format!("/1.0/cluster/members/{}", member.name);
        let cause = WarningKey { kind: Kind::OfflineMember, project: None, entity, node: Some(member.id) };
        problems.insert(cause, format!("Member {} does not answer", member.name));
    }
    for pool in state.pools.values() {
        for (node, status) in &pool.status {
            let PoolStatus::Failed { reason } = status else { continue };
            let entity = format!("/1.0/storage-pools/{}", pool.name);
            let cause = WarningKey { kind: Kind::PoolUnavailable, project: None, entity, node: Some(*node) };
            problems.insert(cause, reason.clone());
        }
    }
    for instance in state.instances.values() {
        let failure = instance_failure(instance);
        let unusable_addresses = fixed::unusable_address_warnings(state, instance);
        // A deferred change is a change of the configuration that waits for the next start of the guest.
        let is_deferred = failure.as_ref().is_some_and(Reason::is_deferred) && unusable_addresses.is_empty();
        let message: Vec<String> = failure.iter().map(Reason::to_string).chain(unusable_addresses).collect();
        if message.is_empty() {
            continue;
        }
        let entity = format!("/1.0/instances/{}", instance.name);
        let node = instance.placement.owner().map(|(node, _)| node);
        let project = Some(instance.project.clone());
        let message = message.join("; ");
        let is_deferred_change = state.feature_level >= LEVEL_10 && instance.is_running_or_frozen() && is_deferred;
        let kind = if is_deferred_change { Kind::DeferredChange } else { Kind::InstanceFailure };
        problems.insert(WarningKey { kind, project, entity, node }, message);
    }
    let online_voters = voters.iter().filter(|node| state.is_online(**node)).count();
    if state.members.len() >= 3 && online_voters < 3 {
        let cause = WarningKey { kind: Kind::LowVoters, project: None, entity: "/1.0/cluster".into(), node: None };
        let advice = "one more failure stops the cluster. Bring back or replace the offline members";
        problems.insert(cause, format!("Only {online_voters} voting members answer: {advice}"));
    }
    add_image_replicas(state, now, &mut problems);
    add_backup_failures(state, &mut problems);
    add_lost_disks(state, &mut problems);
    add_incomplete_copies(state, &mut problems);
    add_traffic_limits(state, &mut problems);
    // Warns about private keys that were exposed, because they were stored as part of a certificate.
    crate::exposed_keys::add_warnings(state, &mut problems);
    problems
}

/// Keeps the warnings about incomplete copies to LXD or Incus open while their original volumes exist. The member that
/// sends the copy resolves them.
fn add_incomplete_copies(state: &ClusterState, problems: &mut BTreeMap<WarningKey, String>) {
    for warning in state.warnings.values() {
        let is_open = warning.cause.kind == Kind::IncompleteCopy && warning.status != Status::Resolved;
        // The id of such a warning is the same UUID as the id of the original volume.
        if is_open && state.volume(VolumeId(warning.id.0)).is_some() {
            problems.insert(warning.cause.clone(), warning.message.clone());
        }
    }
}

fn add_traffic_limits(state: &ClusterState, problems: &mut BTreeMap<WarningKey, String>) {
    for project in state.projects.values() {
        let effect = match traffic::over_limit_action(project) {
            None => continue,
            Some("throttle") => ", and its interfaces are throttled",
            Some("suspend") => ", and its network traffic is blocked",
            Some(_) => "",
        };
        let name = &project.name;
        let entity = format!("/1.0/projects/{}", project.name);
        let cause = WarningKey { kind: Kind::TrafficLimit, project: Some(name.clone()), entity, node: None };
        let advice = "raise the limit, or wait for the next month";
        problems.insert(cause, format!("Project {name} has reached limits.traffic{effect}: {advice}"));
    }
}

/// Adds a warning for each lost disk: a disk that its former owner still had after a failover, and has kept as a
/// storage volume with `Origin::Abandoned`. It takes up space until a user deletes it.
fn add_lost_disks(state: &ClusterState, problems: &mut BTreeMap<WarningKey, String>) {
    let abandoned_volumes =
        state.volumes.values().filter(|volume| volume.origin == Origin::Abandoned && volume.is_not_being_deleted());
    for volume in abandoned_volumes {
        let Some(member) = state.members.get(&volume.owner) else { continue };
        let project = Some(volume.project.clone());
        let entity = format!("/1.0/{POOLS_URL_SEGMENT}/{}", volume.url_suffix());
        let cause = WarningKey { kind: Kind::LostDisk, project, entity, node: Some(volume.owner) };
        let name = &volume.name;
        let pool = &volume.pool;
        let member = &member.name;
        let original = describe_original(state, volume).unwrap_or_else(|| "a root disk or volume".into());
        let message = format!(
            "Storage volume {name} has {original} as it was on {member} before another member took over: look for \
             missing data, then use `basalt storage volume delete {pool} {name}`"
        );
        problems.insert(cause, message);
    }
}

/// Describes the instance or volume that a lost disk belonged to. The only evidence is the disk's name, `NAME-lost-…`,
/// so the result is `None` if both an instance and a volume are called `NAME`.
fn describe_original(state: &ClusterState, lost_disk: &CustomVolume) -> Option<String> {
    let (name, _) = lost_disk.name.as_str().rsplit_once("-lost-")?;
    let is_root = state
        .instances
        .values()
        .any(|instance| instance.name.as_str() == name && state.volume_project(&instance.project) == lost_disk.project);
    let mut volumes = state
        .volumes
        .values()
        .filter(|candidate| candidate.pool == lost_disk.pool && candidate.project == lost_disk.project);
    let Some(volume) = volumes.find(|candidate| candidate.name.as_str() == name) else {
        return is_root.then(|| format!("the root disk of instance {name}"));
    };
    // The users of this project see the warning, and must not learn the names of instances in other projects.
    let instance = state.instances_using(volume).find(|instance| instance.project == lost_disk.project);
    let instance_suffix = instance.map(|instance| format!(" of instance {}", instance.name)).unwrap_or_default();
    (!is_root).then(|| format!("volume {name}{instance_suffix}"))
}

/// Adds warnings for failed scheduled backups and failed trial restores, which test whether a backup can be restored.
fn add_backup_failures(state: &ClusterState, problems: &mut BTreeMap<WarningKey, String>) {
    for ((volume, backup_target), series) in state.backup_series.iter() {
        let Some(why) = series.last_attempt.as_ref().and_then(|run| run.failure.as_ref()) else { continue };
        let Some(volume) = state.volume(*volume) else { continue };
        let project = volume.project();
        let entity = volume.path();
        let cause = WarningKey { kind: Kind::BackupFailure, project: Some(project.clone()), entity, node: None };
        // Backups of one volume may have failed in several targets, which share one warning.
        let message = problems.entry(cause).or_default();
        let separator = if message.is_empty() { "" } else { "; " };
        message.push_str(&format!("{separator}The last backup to {backup_target} has failed: {why}"));
    }
    for backup_target in state.backup_targets.values() {
        let failed_trials = state.failed_trial_restores(backup_target);
        let Some((first_trial, other_trials)) = failed_trials.split_first() else { continue };
        let other_failures: String = other_trials
            .iter()
            .take(MAX_OTHER_FAILED_TRIALS)
            .map(|trial| format!("; so has that of {}", trial.restored_name))
            .collect();
        let Some(why) = &first_trial.failure else { continue };
        let entity = format!("/1.0/backup-targets/{}", backup_target.name);
        let cause = WarningKey { kind: Kind::BackupUnusable, project: None, entity, node: None };
        problems.insert(
            cause,
            format!("The trial restore of {} has failed: {why}{other_failures}", first_trial.restored_name),
        );
    }
}

fn instance_failure(instance: &Instance) -> Option<Reason> {
    match (&instance.placement, instance.current_report()) {
        (Placement::Unplaced { refusal: Some(why) }, _) => Some(why.clone()),
        // The report of a running guest has a failure reason if part of its configuration could not be applied, but
        // also if the guest refused to stop. The second case is no warning: the user who requested the stop already got
        // the error.
        (Placement::On { .. }, Some(report)) => match (report.phase, instance.desired_run.intent) {
            // The report of a stopped guest has a reason if the guest failed to start. That can happen even if the
            // user wants it stopped, because `boot.autostart` starts a guest after a host boot whatever its intent.
            (Phase::Stopped, Intent::Running | Intent::Stopped) => report.reason.clone(),
            (Phase::Stopped, _) | (Phase::Running | Phase::Frozen, Intent::Stopped) => None,
            (Phase::Running | Phase::Frozen | Phase::Failed, _) => report.reason.clone(),
        },
        (Placement::Unplaced { refusal: None } | Placement::On { .. } | Placement::Moving(_), _) => None,
    }
}

fn add_image_replicas(state: &ClusterState, now: Timestamp, problems: &mut BTreeMap<WarningKey, String>) {
    let online_members = state.members.keys().filter(|node| state.is_online(**node)).count();
    let required_copies = state.wanted_image_copies().min(online_members);
    // Skip new images, which are still being copied to other members.
    for image in state.images.values().filter(|image| now > image.uploaded_at.plus_secs(REPLICATION_GRACE_SECS)) {
        let online_copies = image.holders.iter().filter(|node| state.is_online(**node)).count();
        if online_copies < required_copies {
            let entity = format!("/1.0/images/{}", image.fingerprint);
            // Images of the default project concern all projects.
            let project = Some(&image.project).filter(|project| !project.is_default()).cloned();
            let cause = WarningKey { kind: Kind::ImageReplicas, project, entity, node: None };
            problems.insert(cause, format!("It is on {online_copies} reachable members; {required_copies} are wanted"));
        }
    }
}

/// Returns the commands that make the recorded warnings match `problems`, limited to the warnings for which
/// `is_responsible` returns true. Empty if nothing has changed.
pub fn update_commands(
    state: &ClusterState,
    problems: &BTreeMap<WarningKey, String>,
    is_responsible: impl Fn(&WarningKey) -> bool,
    now: Timestamp,
    mut new_id: impl FnMut() -> WarningId,
) -> Vec<WarningCommand> {
    let mut commands = Vec::new();
    let existing_warnings: BTreeMap<&WarningKey, &Warning> = state.warnings.values().map(|w| (&w.cause, w)).collect();
    for (cause, message) in problems.iter().filter(|(cause, _)| is_responsible(cause)) {
        let is_up_to_date = |w: &&Warning| w.status != Status::Resolved && w.message == *message;
        if existing_warnings.get(cause).is_none_or(|w| !is_up_to_date(w)) {
            let id = existing_warnings.get(cause).map_or_else(&mut new_id, |w| w.id);
            commands.push(WarningCommand::Raise { id, cause: cause.clone(), message: message.clone(), at: now });
        }
    }
    for (cause, warning) in existing_warnings {
        if !is_responsible(cause) || problems.contains_key(cause) {
            continue;
        }
        match warning.status {
            Status::New | Status::Acknowledged => commands.push(WarningCommand::Resolve { id: warning.id, at: now }),
            Status::Resolved if now > warning.last_seen.plus_secs(RESOLVED_RETENTION_SECS) => {
                commands.push(WarningCommand::Remove(warning.id));
            }
            Status::Resolved => {}
        }
    }
    commands
}
