//! Changes that a guest may make to its own instance. Through the guest API (`/dev/lxd` in LXD), a guest declares that
//! it is ready, usually when it has finished booting, or withdraws that declaration.

use std::time::Duration;

use basalt_model::Command;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::Instance;
use basalt_model::keys::instance as keys;

use crate::error::Error;
use crate::event::LifecycleEvent;
use crate::service::Service;

/// Delay before a guest is recorded as not ready. It limits the rate of changes, each of which is replicated to the
/// whole cluster.
const UNREADY_DELAY: Duration = Duration::from_secs(1);

pub fn is_marked_ready(instance: &Instance) -> bool {
    keys::VOLATILE_LAST_STATE_READY.of(&instance.spec.config)
}

/// Records whether the guest is ready, and notifies waiting clients.
pub async fn set_ready(service: &Service, instance: &Instance, is_ready: bool) -> Result<(), Error> {
    let Instance { id, name, project, placement, .. } = instance;
    // Serializes requests that the guest sends on several connections at once.
    let _lock = service.locks.acquire(format!("status of {id}")).await?;
    if service
        .latest_view()
        .instances
        .get(id)
        .is_none_or(|latest_instance| is_ready == is_marked_ready(latest_instance))
    {
        return Ok(());
    }
    if !is_ready {
        tokio::time::sleep(UNREADY_DELAY).await;
    }
    let (_, epoch) =
        placement.owner().ok_or_else(|| Error::Conflict("the instance is not placed on a member".into()))?;
    let changes = [(keys::VOLATILE_LAST_STATE_READY.name().to_owned(), Some(is_ready.to_string()))].into();
    service.tasks.propose(Command::Instance(InstanceCommand::SetVolatile { id: *id, epoch, changes })).await?;
    if is_ready {
        service.tasks.events.publish_lifecycle(LifecycleEvent {
            action: "instance-ready".into(),
            source_url: format!("/1.0/instances/{name}"),
            name: name.to_string(),
            project: Some(project.clone()),
            requestor: None,
            context: serde_json::Map::new(),
        });
    }
    Ok(())
}
