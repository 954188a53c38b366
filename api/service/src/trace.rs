//! Audit records for what a request does to objects other than the one at its path. The audit log lists each record
//! (an `AuditTrace`) under the affected object.
//!
//! A record names its project together with the project's creation time, which distinguishes the project from a later
//! one with the same name.

use basalt_model::instance::Instance;
use basalt_model::volume::CustomVolume;
use basalt_model::{ProjectName, Timestamp};
use basalt_port::clock;
use basalt_types::backup_file::Index;

use crate::call::Call;
use crate::event::AuditTrace;
use crate::volume_resource;

impl Call {
    /// Records an action, such as `copied`, on the object at `path`.
    pub(crate) fn audit_action(&self, action: &'static str, path: String, project: &ProjectName) {
        let created_at = self.view.projects.get(project).map(|project| project.created_at).unwrap_or_default();
        self.tasks.events.publish_audit_trace(AuditTrace {
            caller: self.caller.clone(),
            action,
            object_url: path,
            project: project.to_string(),
            project_created_at: clock::to_rfc3339(created_at),
        });
    }

    pub(crate) fn audit_instance_action(&self, action: &'static str, instance: &Instance) {
        self.audit_action(action, format!("/1.0/instances/{}", instance.name), &instance.project);
    }

    pub(crate) fn audit_volume_action(&self, action: &'static str, volume: &CustomVolume) {
        self.audit_action(action, volume_resource::url(volume), &volume.project);
    }

    /// Records an action on a backup. The record is listed under the instance or volume that was backed up, which may
    /// have been deleted.
    pub fn audit_backup_action(&self, action: &'static str, index: &Index) {
        // `container` is the saved instance, even if it is a VM.
        let object = match index.config.container {
            Some(_) => format!("/1.0/instances/{}", index.name),
            None => format!("/1.0/storage-pools/{}/volumes/custom/{}", index.pool, index.name),
        };
        // Use the creation time from the backup, because the current project of that name may belong to another tenant.
        let project_created_at =
            index.project_created_at.clone().unwrap_or_else(|| clock::to_rfc3339(Timestamp::default()));
        let project = index.project().to_owned();
        self.tasks.events.publish_audit_trace(AuditTrace {
            caller: self.caller.clone(),
            action,
            object_url: object,
            project,
            project_created_at,
        });
    }
}
