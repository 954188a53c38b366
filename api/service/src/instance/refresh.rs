//! Brings a copy up to date. Configuration and placement stay the same; clients update the configuration themselves.

use std::collections::BTreeMap;

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{CopyOf, Instance, Kind, Origin};
use basalt_model::level::LEVEL_9;
use basalt_model::snapshot::Snapshot;
use basalt_model::{Command, InstanceName, PoolName, ProjectName, SnapshotId, SnapshotName, Timestamp};
use basalt_types::instance::Post;
use serde_json::Map;

use super::rebuild::{begin, finish, reachable};
use super::{copy, delete, stopped};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::Outcome;
use crate::wait;

/// Refusal for a guest that runs.
pub(crate) const RUNS: &str = "Cannot refresh a running instance";

/// Returns the instance to refresh; `None` if it does not exist and has to be copied instead.
pub(crate) fn target(call: &Call, body: &Post) -> Result<Option<Instance>, Error> {
    let project = call.project()?;
    let name = InstanceName::new(body.name.as_str()).ok();
    Ok(name.and_then(|name| call.view.instance(&project, &name).cloned()))
}

/// Gives `target` the content of its source, and the same snapshots if snapshots are copied at all.
pub(crate) async fn refresh(call: Call, target: Instance, body: Post) -> Outcome {
    delete::may_be_replaced(&call, &target)?;
    reachable(&call, &target)?;
    let project: ProjectName = call.project()?;
    let (source, point, from) = copy::source(&call, &project, &body)?;
    if source.id == target.id {
        return Err(Error::invalid("source.source", "an instance cannot be refreshed from itself"));
    }
    readable(&call, &source, &target, point.is_none())?;
    let alone = point.is_some() || body.source.instance_only || body.source.container_only;
    if call.view.feature_level >= LEVEL_9 {
        let (snapshots, obsolete) = if alone {
            Default::default()
        } else {
            differences(&call, (&source, &target), body.source.refresh_exclude_older)
        };
        return in_place(call, target, CopyOf { source: source.id, point, snapshots }, obsolete).await;
    }
    if alone && call.view.snapshots_of(target.id).next().is_some() {
        // They belong to the volume that members of earlier releases replace.
        return Err(Error::Refused(format!(
            "Instance {} has snapshots, which a refresh cannot keep: copy to a new name, delete them, or refresh \
             without --instance-only, which replaces them with those of {}",
            target.name, source.name
        )));
    }
    let snapshots = if alone { Vec::new() } else { copy::snapshots(&call, &source) };
    let mut spec = target.spec.clone();
    spec.origin = Origin::Copy(Box::new(CopyOf { source: source.id, point, snapshots }));
    spec.describe_image(from.about_image());
    let epoch = begin(&call, &target, (spec, !alone), RUNS).await?;
    finish(&call, target, "Refreshing instance", epoch)
}

/// Returns the snapshots missing from `target`, each with the id that it gets there, and those that only `target` has.
/// With `exclude_older`, snapshots older than the newest common one do not count as missing.
fn differences(
    call: &Call,
    (source, target): (&Instance, &Instance),
    exclude_older: bool,
) -> (Vec<(SnapshotId, SnapshotId)>, Vec<SnapshotId>) {
    let ready = |of: &Instance| -> BTreeMap<SnapshotId, (SnapshotName, Timestamp)> {
        let ready = call.view.snapshots_of(of.id).filter(|s| s.is_ready());
        ready.map(|s: &Snapshot| (s.id, (s.name.clone(), s.created_at))).collect()
    };
    let (theirs, own) = (ready(source), ready(target));
    let is_common = |snapshot: &(SnapshotName, Timestamp)| own.values().any(|held| held == snapshot);
    let common = theirs.values().filter(|snapshot| is_common(snapshot));
    let newest = common.map(|(_, created_at)| *created_at).max().filter(|_| exclude_older);
    let mut missing = copy::snapshots(call, source);
    missing.retain(|(id, _)| {
        theirs.get(id).is_some_and(|found| !is_common(found) && newest.is_none_or(|newest| found.1 > newest))
    });
    let obsolete = own.iter().filter(|(_, snapshot)| !theirs.values().any(|held| held == *snapshot));
    (missing, obsolete.map(|(id, _)| *id).collect())
}

/// Sends only what has changed.
async fn in_place(call: Call, target: Instance, source: CopyOf, obsolete: Vec<SnapshotId>) -> Outcome {
    let (id, expect) = (target.id, Some(target.generation));
    let refresh = InstanceCommand::Refresh { id, source: Box::new(source), obsolete, expect };
    let command = Command::Instance(refresh);
    stopped::check(&call, &target, &command, RUNS)?;
    call.propose(command).await?;
    // There is no job if it has ended already.
    let job = call.latest().instances.get(&id).and_then(Instance::job).map_or(0, |job| job.number);
    let new = call.instance_operation("Refreshing instance", &target);
    call.start(new, |call, handle| async move {
        handle.progress("fs_progress", "Refreshing the root file system");
        let ended = wait::job::ended(&call.tasks, id.into(), job);
        wait::following(&call.tasks, (&handle, "fs_progress"), id.into(), ended).await?;
        call.happened_to("instance-updated", &target);
        Ok(Map::new())
    })
}

/// Checks that the source can be copied. `present` says that its present state is copied, not a snapshot.
fn readable(call: &Call, source: &Instance, target: &Instance, present: bool) -> Result<(), Error> {
    if present && source.runs() && source.spec.kind == Kind::VirtualMachine && !copied_at_once(call, source, target) {
        let why = format!("Virtual machine {} is running: stop it first, or copy one of its snapshots", source.name);
        return Err(Error::Refused(why));
    }
    reachable(call, source)
}

/// Whether the disk copy is a point-in-time copy, unaffected by a running VM. Members of earlier releases can do that
/// only within a pool.
fn copied_at_once(call: &Call, source: &Instance, target: &Instance) -> bool {
    let place = |instance: &Instance| {
        let (node, _) = instance.placement.owner()?;
        Some((node, call.view.root_pool(&instance.project, &instance.spec)?))
    };
    let at_once = |pool: &PoolName| call.view.pools.get(pool).is_some_and(|pool| pool.kind.copies_at_once());
    let is_near = call.view.feature_level >= LEVEL_9 || place(source) == place(target);
    is_near && place(source).is_some_and(|(_, pool)| at_once(&pool))
}
