//! Publishes the ends of guests that nobody has requested as lifecycle events.

use basalt_agent::instance::end::End;
use basalt_service::event::{EventHub, Happening};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

/// Runs as long as the agent exists.
pub async fn publish(mut ends: Receiver<End>, events: EventHub) {
    loop {
        match ends.recv().await {
            Ok(end) => events.lifecycle(happening(end)),
            Err(RecvError::Lagged(missed)) => {
                tracing::warn!(missed, "too many guests have ended at once to report each")
            }
            Err(RecvError::Closed) => return,
        }
    }
}

fn happening(End { project, name, crash }: End) -> Happening {
    Happening {
        action: if crash.is_some() { "instance-crashed" } else { "instance-shutdown" }.into(),
        source: format!("/1.0/instances/{name}"),
        name: name.to_string(),
        project: Some(project),
        requestor: None,
        context: crash.into_iter().map(|why| ("reason".to_owned(), why.into())).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_has_its_own_event() {
        let one = basalt_model::testing::instance("a");
        let event = |crash| happening(End { project: one.project.clone(), name: one.name.clone(), crash });
        let crashed = event(Some("panic".into()));
        assert_eq!([event(None).action, crashed.action], ["instance-shutdown", "instance-crashed"]);
        assert_eq!(crashed.context["reason"], "panic");
    }
}
