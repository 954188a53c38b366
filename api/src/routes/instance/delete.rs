//! Deletes an instance. Its member does the work; while that is offline, the cluster records that it has to.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, StopMode};
use basalt_model::{Command, keys};
use basalt_port::clock;
use basalt_service::wait;
use basalt_types::instance::running;
use basalt_types::operation::Operation;
use serde_json::{Map, json};

use super::stopped;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::render;
use crate::reply::{self, Reply};

/// Refuses to delete an instance that is protected by its own configuration or by a profile.
pub(in crate::routes) fn may_be_deleted(call: &Call, instance: &Instance) -> Result<(), Error> {
    if call.view.protected(instance) {
        Err(Error::Refused(format!("instance {} is protected from deletion", instance.name)))
    } else {
        Ok(())
    }
}

/// Refuses to replace the content of such an instance, which would lose it just the same.
pub(super) fn may_be_replaced(call: &Call, instance: &Instance) -> Result<(), Error> {
    if call.view.protected(instance) {
        Err(Error::Refused(format!(
            "instance {} is protected, and this would replace its content: set security.protection.delete=false on it \
             first",
            instance.name
        )))
    } else {
        Ok(())
    }
}

pub(super) async fn delete(call: Call, Segment(name): Segment<String>) -> Reply {
    let instance = call.instance(&name)?;
    may_be_deleted(&call, &instance)?;
    let lost = wait::lost_home(&call.view, &instance);
    let delete = Command::Instance(InstanceCommand::SetRun {
        id: instance.id,
        intent: Intent::Deleted,
        restart: false,
        stop: StopMode { force: lost.is_some(), timeout_secs: None },
        at: clock::now(),
    });
    match &lost {
        None => stopped::check(&call, &instance, &delete, running::DELETE)?,
        Some(_) if call.view.is_off(&instance) || call.query("force").is_some_and(keys::parse::is_true) => {}
        Some(lost) => {
            let why = format!("{lost}: with force, it is deleted when the member is back online");
            return Err(Error::Unavailable(why));
        }
    }
    call.propose(delete).await?;
    reply::operation(&match lost {
        None => deleting(&call, instance),
        Some(_) => put_off(&call, &instance),
    })
}

fn deleting(call: &Call, instance: Instance) -> Operation {
    let request = call.api.view().instances.get(&instance.id).map_or(0, |i| i.run.request);
    let new = call.instance_operation("Deleting instance", &instance);
    let call = call.clone();
    let api = call.api.clone();
    api.start_operation(new, |_| async move {
        wait::gone(&call.api.tasks, instance.id, request).await?;
        happened(&call, &instance);
        Ok(Map::new())
    })
}

/// Says at once what is left to do: nobody knows when the member is back.
fn put_off(call: &Call, instance: &Instance) -> Operation {
    let (view, name) = (call.api.view(), &instance.name);
    let member = render::member(&view, instance.placement.home().map(|(home, _)| home));
    let warning = if view.instances.contains_key(&instance.id) {
        format!("{name} is deleted when member {member} is back online, and keeps its name until then")
    } else {
        happened(call, instance);
        format!("the disk of {name} is deleted when member {member} is back online")
    };
    let result = Map::from_iter([("warning".to_owned(), json!(warning))]);
    call.api.start_operation(call.instance_operation("Deleting instance", instance), |_| async { Ok(result) })
}

fn happened(call: &Call, instance: &Instance) {
    call.happened("instance-deleted", format!("/1.0/instances/{}", instance.name), Some(&instance.project));
}
