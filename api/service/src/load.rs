//! Hides the load and the capacity of members from callers that may not inspect them.

use basalt_model::access::Need;
use basalt_model::reason::Reason;
use basalt_scheduler::{Choice, Unplaceable};
use basalt_types::envelope::ErrorCause;
use basalt_types::operation::Operation;

use crate::error::Error;
use crate::identity::Identity;

/// Whether the caller may see the load and the capacity of members.
pub(crate) fn may_see_load(caller: &Identity) -> bool {
    caller.rights.has_on_server(Need::ViewCluster)
}

/// Returns as much of the scheduler's answer as the caller may know.
pub(crate) fn redact_choice(caller: &Identity, choice: Result<Choice, Unplaceable>) -> Result<Choice, String> {
    match choice {
        _ if may_see_load(caller) => choice.map_err(|refusal| refusal.to_string()),
        Ok(Choice { node, .. }) => Ok(Choice { node, why: String::new() }),
        Err(refusal) => Err(refusal.to_reason().text_without_capacity_figures()),
    }
}

/// Returns as much of an error as the caller may know.
pub(crate) fn redact_error(caller: &Identity, error: Error) -> Error {
    match error {
        Error::NoCapacity { message, .. } if !may_see_load(caller) => {
            Error::NoCapacity { detailed_message: message.clone(), message }
        }
        other => other,
    }
}

/// Returns as much of an operation as the caller may know. A user with more rights may have started the operation.
pub fn redact_operation(caller: &Identity, operation: Operation) -> Operation {
    if may_see_load(caller) {
        return operation;
    }
    let err = match &operation.err_cause {
        Some(ErrorCause::NoCapacity { summary }) => summary.clone(),
        Some(_) => return operation,
        // During an upgrade, the operation may run on a member of version 0.1.0, which sends only the text.
        None => Reason::from(operation.err.as_str()).text_without_capacity_figures(),
    };
    Operation { err, ..operation }
}
