//! Publishes lifecycle events for guests that stop or are deleted without an API request.

use basalt_agent::instance::end::{GuestExit, GuestExitKind};
use basalt_service::event::{EventHub, LifecycleEvent};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

/// Runs as long as the agent exists.
pub async fn publish(mut ends: Receiver<GuestExit>, events: EventHub) {
    loop {
        match ends.recv().await {
            Ok(end) => events.publish_lifecycle(lifecycle_event(end)),
            Err(RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "too many guests have ended at once to report each")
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
        source: format!("/1.0/instances/{name}"),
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
