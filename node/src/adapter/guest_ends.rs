//! Publishes lifecycle events for guests that stop or are deleted without an API request.

use basalt_agent::instance::end::{GuestExit, GuestExitKind};
use basalt_service::event::{EventHub, LifecycleEvent};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

/// Publishes an event for each guest exit that the agent reports. Returns when the agent is dropped.
pub async fn publish(mut exits: Receiver<GuestExit>, events: EventHub) {
    loop {
        match exits.recv().await {
            Ok(exit) => events.publish_lifecycle(lifecycle_event(exit)),
            Err(RecvError::Lagged(missed_count)) => {
                tracing::warn!(missed = missed_count, "too many guests have ended at once to report each")
            }
            Err(RecvError::Closed) => return,
        }
    }
}

fn lifecycle_event(GuestExit { project, name, kind }: GuestExit) -> LifecycleEvent {
    let (action, reason) = match kind {
        GuestExitKind::Shutdown => ("instance-shutdown", None),
        GuestExitKind::Crash(why) => ("instance-crashed", Some(why)),
        GuestExitKind::Deletion => ("instance-deleted", Some("ephemeral".to_owned())),
    };
    LifecycleEvent {
        action: action.into(),
        source_url: format!("/1.0/instances/{name}"),
        name: name.to_string(),
        project: Some(project),
        requestor: None,
        context: reason.into_iter().map(|why| ("reason".to_owned(), why.into())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_has_its_own_event() {
        let one = basalt_model::testing::instance("a");
        let event = |kind| lifecycle_event(GuestExit { project: one.project.clone(), name: one.name.clone(), kind });
        let crashed = event(GuestExitKind::Crash("panic".into()));
        assert_eq!([event(GuestExitKind::Shutdown).action, crashed.action], ["instance-shutdown", "instance-crashed"]);
        assert_eq!(crashed.context["reason"], "panic");
    }
}
