//! Finds the schedules of snapshots and backups that cannot run. Backups that have run and failed have warnings of their own.

use std::collections::BTreeMap;

use basalt_model::instance::Config;
use basalt_model::keys::instance::{BACKUPS_SCHEDULE, BACKUPS_TARGET, SNAPSHOTS_SCHEDULE, SNAPSHOTS_SCHEDULE_STOPPED};
use basalt_model::level::LEVEL_9;
use basalt_model::snapshot::Stage;
use basalt_model::warning::{Cause, Kind, Status, Warning};
use basalt_model::{InstanceId, NodeId, ProjectName, StateView, Timestamp, VolumeId};
use basalt_scheduler::snapshot_name;
use basalt_scheduler::snapshot_schedule::{are_allowed, is_at_limit};

use crate::backup_schedule::are_blocked;

/// Beginning of the message about a snapshot that has failed.
const FAILED: &str = "The last snapshot has failed";

/// An instance or a storage volume. Both have the same keys for their schedules.
struct Owner<'a> {
    /// The root volume of an instance has the instance's id.
    id: VolumeId,
    project: &'a ProjectName,
    /// API path, without `?project=`.
    path: String,
    owner: NodeId,
    config: Config,
}

/// Returns the problems with their messages.
pub(super) fn causes(view: &StateView, at: Timestamp) -> BTreeMap<Cause, String> {
    let mut found = BTreeMap::new();
    if view.feature_level < LEVEL_9 {
        return found;
    }
    let open = view.warnings.values().filter(|warning| warning.status != Status::Resolved);
    let open: BTreeMap<&Cause, &Warning> = open.map(|warning| (&warning.cause, warning)).collect();
    for owner in owners(view) {
        let (of_backups, of_snapshots) = (owner.cause(view, "backups"), owner.cause(view, "snapshots"));
        if let Some(why) = owner.no_backups(view) {
            found.insert(of_backups, format!("Scheduled backups are not created: {why}"));
        }
        if SNAPSHOTS_SCHEDULE.of(&owner.config).is_some_and(|schedule| schedule.has_times() || schedule.at_start) {
            let reported = owner.no_snapshots(view, at).map(|why| format!("Scheduled snapshots are not taken: {why}"));
            let reported = reported.or_else(|| owner.failed_snapshot(view, open.get(&of_snapshots).copied()));
            found.extend(reported.map(|reported| (of_snapshots, reported)));
        }
    }
    found
}

/// Returns the instances and volumes that have one of the keys.
fn owners(view: &StateView) -> Vec<Owner<'_>> {
    let keys = [BACKUPS_SCHEDULE.name(), BACKUPS_TARGET.name(), SNAPSHOTS_SCHEDULE.name()];
    let mut all = Vec::new();
    for found in view.instances.values().filter(|found| found.made()) {
        let has_key = keys.iter().any(|key| view.config_value(&found.project, &found.spec, key).is_some());
        let Some((owner, _)) = found.placement.owner().filter(|_| has_key) else { continue };
        let (project, path) = (&found.project, format!("/1.0/instances/{}", found.name));
        all.push(Owner {
            id: found.id.into(),
            project,
            path,
            owner,
            config: view.expanded_config(project, &found.spec),
        });
    }
    for found in view.volumes.values().filter(|found| found.is_ready()) {
        if keys.iter().any(|key| found.config.contains_key(*key)) {
            let path = found.url().split('?').next().unwrap_or_default().to_owned();
            all.push(Owner {
                id: found.id,
                project: &found.project,
                path,
                owner: found.owner,
                config: found.config.clone(),
            });
        }
    }
    all
}

impl Owner<'_> {
    fn cause(&self, view: &StateView, collection: &str) -> Cause {
        // Members may have volumes of the same name.
        let node = view.volumes.contains_key(&self.id).then_some(self.owner);
        let (project, entity) = (Some(self.project.clone()), format!("{}/{collection}", self.path));
        Cause { kind: Kind::BackupFailure, project, entity, node }
    }

    fn offline(&self, view: &StateView) -> Option<String> {
        let member = view.members.get(&self.owner).filter(|member| !view.online(member.id))?;
        Some(format!("member {} is offline", member.name))
    }

    fn no_backups(&self, view: &StateView) -> Option<String> {
        let Some(target) = BACKUPS_TARGET.of(&self.config) else {
            let has_schedule = BACKUPS_SCHEDULE.of(&self.config).is_some_and(|schedule| schedule.has_times());
            return has_schedule.then(|| format!("{BACKUPS_TARGET} is not set: set it, or unset {BACKUPS_SCHEDULE}"));
        };
        if are_blocked(view, self.project) {
            return Some(format!(
                "project {} has restricted.backups=block: unset that, or {BACKUPS_TARGET}",
                self.project
            ));
        }
        if !view.backup_targets.contains_key(&target) {
            return Some(format!("there is no backup target {target}: create it, or change {BACKUPS_TARGET}"));
        }
        let is_waiting = view.series.get(&(self.id, target)).is_some_and(|series| series.current.is_some());
        self.offline(view).filter(|_| is_waiting)
    }

    fn no_snapshots(&self, view: &StateView, at: Timestamp) -> Option<String> {
        if !are_allowed(view, self.project) {
            let project = self.project;
            return Some(format!(
                "project {project} blocks snapshots: set restricted.snapshots=allow, or unset {SNAPSHOTS_SCHEDULE}"
            ));
        }
        if is_at_limit(view, self.project) {
            let project = self.project;
            return Some(format!(
                "project {project} has reached limits.snapshots: delete some, set snapshots.expiry, or raise the limit"
            ));
        }
        let (name, expiry, is_active) = match view.instances.get(&InstanceId(self.id.0)) {
            Some(found) => {
                let is_active = found.runs() || SNAPSHOTS_SCHEDULE_STOPPED.of(&self.config);
                (snapshot_name::name(view, found, at), snapshot_name::expiry(view, found, at), is_active)
            }
            None => {
                let found = view.volumes.get(&self.id)?;
                (snapshot_name::name_for_volume(view, found, at), snapshot_name::expiry_for_volume(found, at), true)
            }
        };
        // Without the reason, which may hold the time: each new message would be a write to the log.
        match (name, expiry) {
            (Err(_), _) => Some("snapshots.pattern does not produce a valid name: change it".into()),
            (_, Err(_)) => Some("snapshots.expiry is not valid: change it".into()),
            (Ok(_), Ok(_)) => self.offline(view).filter(|_| is_active),
        }
    }

    /// Reports a failed snapshot until a later one succeeds. Its record is removed after minutes: then only the `open`
    /// warning remains.
    fn failed_snapshot(&self, view: &StateView, open: Option<&Warning>) -> Option<String> {
        let of_instance = view.snapshots_of(InstanceId(self.id.0)).map(|one| (one.created_at, &one.stage));
        let of_volume = view.snapshots_of_volume(self.id).map(|one| (one.created_at, &one.stage));
        let outcomes = of_instance.chain(of_volume).filter_map(|(created_at, stage)| match stage {
            Stage::Ready => Some((created_at, None)),
            Stage::Failed { reason } => Some((created_at, Some(format!("{FAILED}: {reason}")))),
            Stage::Pending | Stage::Deleting | Stage::Receiving | Stage::Former => None,
        });
        let reported = open.filter(|open| open.message.starts_with(FAILED));
        let reported = reported.map(|open| (open.last_seen, Some(open.message.clone())));
        outcomes.chain(reported).max_by_key(|(at, _)| *at)?.1
    }
}
