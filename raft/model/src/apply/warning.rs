//! Applies the commands that raise, resolve, acknowledge and remove warnings.
//!
//! The `WarningKey` of a warning identifies its problem: the kind of problem, and the affected project, object and
//! member. There is at most one warning per key.

use std::collections::BTreeSet;

use super::{Outcome, already_exists, invalid, not_found};
use crate::change::{Change, ProjectObject};
use crate::command::WarningCommand;
use crate::warning::{Status, Warning, WarningKey};
use crate::{ClusterState, ProjectName, Rejected, Timestamp, WarningId};

impl Change for WarningCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            WarningCommand::Raise { id, cause, message, at } => raise(state, *id, cause, message.as_str(), *at),
            WarningCommand::Resolve { id, at } => {
                let warning = find_warning_mut(state, *id)?;
                warning.status = Status::Resolved;
                warning.last_seen = warning.last_seen.max(*at);
                Ok(())
            }
            WarningCommand::SetStatus { id, status } => match status {
                Status::New | Status::Acknowledged => {
                    find_warning_mut(state, *id)?.status = *status;
                    Ok(())
                }
                Status::Resolved => Err(invalid("status", "only the end of its cause resolves a warning")),
            },
            WarningCommand::Remove(id) => {
                if state.warnings.remove(id) {
                    Ok(())
                } else {
                    Err(not_found("warning", id))
                }
            }
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            WarningCommand::Raise { cause, .. } => cause.kind.required_feature_level(),
            // These commands were introduced at feature level 2.
            WarningCommand::Resolve { .. } | WarningCommand::SetStatus { .. } | WarningCommand::Remove(_) => 2,
        }
    }

    /// Returns no objects, because warnings are not counted among the objects that belong to a project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let mut causes = BTreeSet::new();
        for (id, warning) in state.warnings.iter() {
            if *id != warning.id || !causes.insert(&warning.cause) {
                violations.push(format!("warning {id} is kept under another id, or twice"));
            }
        }
    }
}

fn find_warning_mut(state: &mut ClusterState, id: WarningId) -> Result<&mut Warning, Rejected> {
    state.warnings.get_mut(&id).ok_or_else(|| not_found("warning", id))
}

/// Updates the warning that has this cause, or creates a warning with the id `id` if there is none.
fn raise(state: &mut ClusterState, id: WarningId, cause: &WarningKey, message: &str, seen_at: Timestamp) -> Outcome {
    let existing_id = state.warnings.values().find(|w| w.cause == *cause).map(|w| w.id);
    match existing_id {
        Some(existing_id) => {
            let warning = find_warning_mut(state, existing_id)?;
            // The same problem can be reported twice when the leader changes. The second report is ignored.
            if warning.status != Status::Resolved && warning.message == message {
                return Ok(());
            }
            if warning.status == Status::Resolved {
                warning.status = Status::New;
            }
            warning.message = message.to_owned();
            warning.count += 1;
            warning.last_seen = warning.last_seen.max(seen_at);
        }
        None if state.warnings.contains_key(&id) => return Err(already_exists("warning", id)),
        None => {
            let warning = Warning {
                id,
                cause: cause.clone(),
                message: message.to_owned(),
                status: Status::New,
                count: 1,
                first_seen: seen_at,
                last_seen: seen_at,
            };
            state.warnings.insert(id, warning);
        }
    }
    Ok(())
}
