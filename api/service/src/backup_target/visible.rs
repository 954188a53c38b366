//! The backups that a caller may list and restore. A restricted client, which has access only to some projects, sees
//! the backups of those projects, in the backup targets that they may use. A series consists of the backups of one
//! instance or volume. The index of a backup describes what it contains, including the project.

use basalt_model::{BackupTargetName, ProjectName, restriction};
use basalt_port::backup_targets::StoredSeries;
use basalt_port::backups::BackupFile;
use basalt_port::{PortError, clock};
use basalt_types::backup_file::Index;

use super::series;
use crate::call::Call;
use crate::error::Error;

/// Finds a backup target that the caller may read from.
pub(super) fn find_target(call: &Call, name: &str) -> Result<BackupTargetName, Error> {
    let find_result = super::find(call, name).map(|target| target.name);
    if call.caller.has_full_access() {
        return find_result;
    }
    let mut caller_projects = call.view.projects.values().filter(|project| call.caller.is_allowed_in(&project.name));
    let is_allowed = caller_projects.any(|project| restriction::allows_backup_target(project, name));
    match find_result {
        Ok(target) if is_allowed => Ok(target),
        Ok(_) | Err(_) => Err(Error::NotFound("Backup target".into())),
    }
}

/// Returns the series whose newest backup the caller may restore.
pub(super) async fn list(call: &Call, target: &BackupTargetName) -> Result<Vec<StoredSeries>, Error> {
    let mut visible_series =
        call.ports.backup_targets.list(target).await.map_err(|error| redact_error(call, target, error))?;
    visible_series.retain(|series| is_visible(call, target, &series.index));
    // Show the current name, pool and project of each instance or volume that still exists.
    visible_series.iter_mut().for_each(|stored_series| series::apply_current_names(call, stored_series));
    Ok(visible_series)
}

/// Opens a backup. Access is decided by the backup's own index, as an instance may have changed projects within a
/// series. With `verifies_content`, a restore fails unless its result matches the saved data.
pub(super) async fn open(
    call: &Call,
    target: &BackupTargetName,
    id: &str,
    verifies_content: bool,
) -> Result<Box<dyn BackupFile>, Error> {
    let file = call
        .ports
        .backup_targets
        .open(target, id, verifies_content)
        .await
        .map_err(|error| redact_error(call, target, error))?;
    if !is_visible(call, target, file.index()) {
        return Err(not_found_error());
    }
    call.audit_backup_action("backup-read-for-restore", file.index());
    Ok(file)
}

fn is_visible(call: &Call, target: &BackupTargetName, index: &Index) -> bool {
    if call.caller.has_full_access() {
        return true;
    }
    let name = ProjectName::new(index.project()).ok().filter(|name| call.caller.is_allowed_in(name));
    // Backups outlive their project, and another tenant may get a project of the same name. So the creation time of the
    // project must match too.
    name.and_then(|name| call.view.projects.get(&name)).is_some_and(|project| {
        index.project_created_at == Some(clock::to_rfc3339(project.created_at))
            && restriction::allows_backup_target(project, target.as_str())
    })
}

fn not_found_error() -> Error {
    Error::NotFound("Backup".into())
}

/// Hides the details of an error from restricted clients, because they include the operator's paths and servers.
fn redact_error(call: &Call, target: &BackupTargetName, error: PortError) -> Error {
    if call.caller.has_full_access() {
        return error.into();
    }
    if matches!(error, PortError::NotFound(_)) {
        return not_found_error();
    }
    tracing::warn!(backup_target = %target, %error, "cannot read backups for a restricted client");
    Error::Refused(format!("cannot read from backup target {target}: ask an administrator"))
}
