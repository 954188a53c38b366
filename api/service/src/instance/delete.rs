//! Deletes an instance. Its owner does the work. If the owner is offline, the deletion is recorded and runs when the
//! owner is back online.

use basalt_model::Command;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, StopMode};
use basalt_port::clock;
use basalt_types::instance::running;
use serde_json::{Map, json};

use super::stopped;
use crate::call::Call;
use crate::error::Error;
use crate::incomplete_copies;
use crate::outcome::Outcome;
use crate::{render, wait};

/// Refuses to delete an instance that is protected by its own configuration or by a profile.
pub(crate) fn check_deletable(call: &Call, instance: &Instance) -> Result<(), Error> {
    if call.view.is_delete_protected(instance) {
        Err(Error::Refused(format!("instance {} is protected from deletion", instance.name)))
    } else {
        Ok(())
    }
}

/// Refuses to replace the content of a protected instance, because that destroys the data just as a deletion does.
pub(crate) fn check_not_protected_from_replacement(call: &Call, instance: &Instance) -> Result<(), Error> {
    if call.view.is_delete_protected(instance) {
        Err(Error::Refused(format!(
            "instance {} is protected, and this would replace its content: set security.protection.delete=false on it \
             first",
            instance.name
        )))
    } else {
        Ok(())
    }
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let instance = call.find_instance(&name)?;
    check_deletable(&call, &instance)?;
    let offline_error = wait::owner_offline_error(&call.view, instance.id);
    let delete_command = Command::Instance(InstanceCommand::SetRun {
        id: instance.id,
        intent: Intent::Deleted,
        restart: false,
        stop_mode: StopMode { force: offline_error.is_some(), timeout_secs: None },
        at: clock::now(),
    });
    match &offline_error {
        // `running::DELETE` is the error message for an instance that is running.
        None => stopped::require_stopped(&call, &instance, &delete_command, running::DELETE)?,
        Some(_) if call.view.is_owner_fenced(&instance) || call.parameters.force => {}
        Some(offline_error) => {
            let why = format!("{offline_error}: with force, it is deleted when the member is back online");
            return Err(Error::Unavailable(why));
        }
    }
    // `lxc move` and `incus move` delete an instance after copying it to another server. If that copy is incomplete,
    // the first request to delete the instance is refused, to prevent data loss. A second request is carried out.
    incomplete_copies::check_deletion(&call, instance.id.into()).await?;
    call.propose(delete_command).await?;
    match offline_error {
        None => start_deletion(&call, instance),
        Some(_) => report_deferred_deletion(&call, &instance),
    }
}

fn start_deletion(call: &Call, instance: Instance) -> Outcome {
    // Requests to start, stop or delete an instance are numbered. The latest one is the deletion.
    let request_number = call.latest_view().instances.get(&instance.id).map_or(0, |i| i.desired_run.request_number);
    let operation_spec = call.instance_operation("Deleting instance", &instance);
    call.continue_in_operation(operation_spec, |call, _| async move {
        wait::until_deleted(&call.tasks, instance.id, request_number).await?;
        call.publish_instance_event("instance-deleted", &instance);
        Ok(Map::new())
    })
}

/// Responds at once with a warning that the deletion is pending, because the member may be offline for a long time.
fn report_deferred_deletion(call: &Call, instance: &Instance) -> Outcome {
    let view = call.latest_view();
    let name = &instance.name;
    let member = render::member_name(&view, instance.placement.owner().map(|(owner, _)| owner));
    let warning = if view.instances.contains_key(&instance.id) {
        format!("{name} is deleted when member {member} is back online, and keeps its name until then")
    } else {
        call.publish_instance_event("instance-deleted", instance);
        format!("the disk of {name} is deleted when member {member} is back online")
    };
    let result = Map::from_iter([("warning".to_owned(), json!(warning))]);
    call.continue_in_operation(call.instance_operation("Deleting instance", instance), |_, _| async { Ok(result) })
}
