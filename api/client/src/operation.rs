//! Operations: list, wait, cancel.
//!
//! Waiting is a series of requests of limited length, so that a dead connection is noticed. Progress comes from the
//! event stream and is optional: the wait continues without it.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_types::event::{Event, Kind};
use basalt_types::operation::Operation;
use http::Method;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::observe;
use crate::path::Path;

/// Length of one wait request, and the extra time for its response.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_GRACE: Duration = Duration::from_secs(30);
/// Number of consecutive failed wait requests after which the wait fails.
const MAX_FAILURES: u32 = 5;
/// The error text with which Incus 6.0 ends a wait request while the operation is still running.
const POLL_EXPIRED_TEXT: &str = "context deadline exceeded";

impl Client {
    /// Returns a client that does not send the parameter `?target=MEMBER`. Any member finds an operation by its id
    /// alone, and the parameter could send the request to a member that does not have the operation.
    fn without_target(&self) -> Self {
        self.with_target(None)
    }

    /// One operation.
    pub async fn operation(&self, id: &str) -> Result<Operation> {
        self.without_target().get(Path::of_collection("operations").segment(id)).await
    }

    /// All operations of the project, or of all projects.
    pub async fn operations(&self, all_projects: bool) -> Result<Vec<Operation>> {
        let list_path = Path::of_collection("operations").with_query("recursion", "1");
        let by_status: BTreeMap<String, Vec<Operation>> = match all_projects {
            // A list of all projects must not have the parameter `project`.
            true => self.in_project(None).get(list_path.with_query("all-projects", "true")).await?,
            false => self.get(list_path).await?,
        };
        Ok(by_status.into_values().flatten().collect())
    }

    /// Cancels an operation. The API represents pending tokens as operations, so this also revokes a token.
    pub async fn cancel_operation(&self, id: &str) -> Result<()> {
        let no_body = None::<&()>;
        self.without_target()
            .submit_and_wait(Method::DELETE, Path::of_collection("operations").segment(id), no_body)
            .await
    }

    /// Waits until the operation has finished. If it failed or was cancelled, returns [`Error::Operation`], and if its
    /// member was restarted meanwhile, [`Error::OperationLost`].
    pub async fn wait(&self, operation: &Operation) -> Result<Operation> {
        let mut failures = 0;
        loop {
            match self.poll_operation(&operation.id).await {
                Ok(operation_state) if operation_state.is_final() => {
                    if let Some(text) = observe::warning_of(&operation_state) {
                        self.transport.warn(text);
                    }
                    return into_result(operation_state);
                }
                Ok(_) => failures = 0,
                Err(Error::Api { text, .. }) if text == POLL_EXPIRED_TEXT => failures = 0,
                Err(error @ (Error::Transport { .. } | Error::Deadline { .. } | Error::Connect { .. })) => {
                    failures += 1;
                    if failures >= MAX_FAILURES {
                        return Err(error);
                    }
                    tokio::time::sleep(Duration::from_millis(300) * failures).await;
                }
                Err(error) if error.is_not_found() => return Err(Error::OperationLost),
                Err(error) => return Err(error),
            }
        }
    }

    async fn poll_operation(&self, id: &str) -> Result<Operation> {
        let path = Path::of_collection("operations")
            .segment(id)
            .segment("wait")
            .with_query("timeout", &POLL_TIMEOUT.as_secs().to_string());
        let client = self.without_target();
        client.send(client.new_call(Method::GET, path).with_timeout(POLL_TIMEOUT + RESPONSE_GRACE)).await?.metadata()
    }

    /// Waits like [`Self::wait`], and calls `progress` with each update of the operation.
    pub async fn wait_with_progress(
        &self,
        operation: &Operation,
        mut progress: impl FnMut(&Operation),
    ) -> Result<Operation> {
        progress(operation);
        let report_progress = async {
            let all_projects = true;
            let Ok(mut events) = self.events(&["operation"], all_projects).await else { return };
            while let Some(Ok(event)) = events.next().await {
                if let Some(operation_state) = operation_in_event(&event, &operation.id) {
                    progress(&operation_state);
                }
            }
        };
        tokio::pin!(report_progress);
        let completion = self.wait(operation);
        tokio::pin!(completion);
        // `completion` is polled by reference, so that it can still be awaited if the event stream ends first.
        tokio::select! {
            result = &mut completion => return result,
            () = &mut report_progress => {}
        }
        completion.await
    }
}

fn operation_in_event(event: &Event, id: &str) -> Option<Operation> {
    if event.kind != Kind::Operation {
        return None;
    }
    let operation: Operation = serde_json::from_value(event.metadata.clone()).ok()?;
    (operation.id == id).then_some(operation)
}

fn into_result(operation: Operation) -> Result<Operation> {
    if operation.succeeded() { Ok(operation) } else { Err(Error::Operation(Box::new(operation))) }
}
